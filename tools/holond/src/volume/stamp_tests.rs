//! Stamps on real file systems.

use super::super::spare::{self, Room};
use super::*;
use std::path::PathBuf;
use std::process::Command;

const ID: u32 = 9;
const EXT4: &str = "mkfs.ext4 -qF -b4096";

/// A file system on a loop device, which is mounted only through the descriptor.
struct Volume {
    directory: tempfile::TempDir,
    device: String,
    top: Option<std::os::fd::OwnedFd>,
}

impl Volume {
    fn new(format: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut new = Self { directory, device: String::new(), top: None };
        new.device =
            new.sh(&format!("truncate -s 300M disk; {format} disk; losetup -f --show disk"));
        let kind = device::file_system(&new.device).expect("formatted").kind;
        new.top = Some(super::super::mount::detached(&new.device, &kind, false).expect("mounted"));
        new
    }

    fn top(&self) -> BorrowedFd<'_> {
        self.top.as_ref().expect("mounted").as_fd()
    }

    fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}/", std::process::id(), self.top().as_raw_fd()).into()
    }

    fn sh(&self, line: &str) -> String {
        let mut shell = Command::new("sh");
        shell.args(["-ec", line]).current_dir(&self.directory);
        let output = shell.envs(self.top.is_some().then(|| ("TOP", self.path()))).output();
        let output = output.expect("started");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().into()
    }

    fn listing(&self) -> String {
        self.sh("find $TOP -mindepth 1 -printf '%P\\n' | sort | xargs")
    }

    fn stamp(&self, logged: &[u64]) -> io::Result<Stamp> {
        write(self.top(), &self.device, ID, Stamp { epoch: 1, ..Stamp::default() }, logged)
    }

    /// Whether a node of any release finds the stamp in the copy.
    fn has(&self, stamp: Stamp) -> bool {
        let image = File::open(self.directory.path().join("disk")).expect("opened");
        stamp.offset != 0 && !lacks(&image, ID, stamp).expect("read")
    }

    /// Overwrites all free blocks, and checks the data and the file system after a further stamp.
    fn survives_use(&mut self, check: &str) {
        let before = self.stamp(&[]).expect("stamped");
        self.sh("yes >$TOP/full || sync $TOP/full");
        assert!(self.has(before));
        let after = self.stamp(&[]).expect("stamped while full");
        assert!(after > before && after.offset == before.offset && self.has(after));
        assert_eq!(self.sh("dd if=$TOP/full iflag=direct bs=1M | tr -d 'y\\n' | wc -c"), "0");
        self.top = None;
        assert!(device::wait(std::time::Duration::from_secs(60), || !device::is_busy(
            &self.device
        )));
        self.sh(&format!("{check} {}", self.device));
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.top = None;
        let _ = Command::new("losetup").args(["-d", &self.device]).status();
    }
}

/// `mkfs.xfs` is optional on the host, as it is on a node.
fn xfs(options: &str) -> Option<Volume> {
    let is_known = fs::read_to_string("/proc/filesystems").is_ok_and(|it| it.contains("xfs"));
    if !is_known || Command::new("mkfs.xfs").arg("-V").output().is_err() {
        holon_simkit::privileges::skip("XFS needs xfsprogs and its driver");
        return None;
    }
    Some(Volume::new(&format!("mkfs.xfs -q {options}")))
}

/// Whether the kernel lets a stamp do without a file. If not, the file has to work.
fn allows_spare_places() -> bool {
    let volume = Volume::new(EXT4);
    let [first, second] = [(); 2].map(|()| volume.stamp(&[]).expect("stamped"));
    assert!(second > first && volume.has(first) && volume.has(second));
    let rewrite = |disk: spare::Device| match disk.room().expect("read") {
        Room::At(place) => disk.write(place, "holon "),
        room => panic!("{room:?}"),
    };
    let disk = spare::Device::open(&volume.device).expect("opened");
    let is_allowed = disk.is_some_and(|it| !rewrite(it).is_err_and(|it| spare::is_forbidden(&it)));
    assert_eq!(volume.listing().ends_with(FILE), !is_allowed);
    if !is_allowed {
        holon_simkit::privileges::skip("this kernel forbids writes to mounted devices");
    }
    is_allowed
}

fn stamp_as_release_0_3_0(volume: &Volume, count: u64) -> Stamp {
    write_file(volume.top(), ID, Stamp { epoch: 1, count, offset: 0 }).expect("written").0
}

#[test]
fn ext4_shows_no_stamp_and_does_without_lost_and_found() {
    holon_simkit::needs_root!();
    if !allows_spare_places() {
        return;
    }
    for (prepare, listing) in [(":", "lost+found"), ("rmdir $TOP/lost+found", "")] {
        let mut volume = Volume::new(EXT4);
        volume.sh(prepare);
        let first = volume.stamp(&[]).expect("stamped");
        assert!(volume.has(first));
        assert_eq!(volume.listing(), listing);
        volume.sh("test ! -e $TOP/lost+found || rmdir $TOP/lost+found");
        assert_eq!(volume.stamp(&[]).expect("stamped"), Stamp { count: 2, ..first });
        assert_eq!(volume.listing(), "");
        volume.survives_use("e2fsck -fn");
    }
}

#[test]
fn xfs_shows_no_stamp() {
    holon_simkit::needs_root!();
    if !allows_spare_places() {
        return;
    }
    let Some(mut volume) = xfs("-ssize=512") else { return };
    assert!(volume.has(volume.stamp(&[]).expect("stamped")));
    assert_eq!(volume.listing(), "");
    volume.survives_use("xfs_repair -n");
}

#[test]
fn a_released_file_goes_only_when_the_log_does_not_need_its_block() {
    holon_simkit::needs_root!();
    if !allows_spare_places() {
        return;
    }
    let ext4 = Volume::new(EXT4);
    let old = stamp_as_release_0_3_0(&ext4, 10);
    assert_eq!(ext4.stamp(&[old.offset]).expect("stamped"), Stamp { count: 12, ..old });
    // The volume has been back on a node with that release.
    for (volume, listing) in [(Some(ext4), "lost+found"), (xfs("-ssize=512"), "")] {
        let Some(volume) = volume else { continue };
        let old = stamp_as_release_0_3_0(&volume, 40);
        let new = volume.stamp(&[old.offset; 2]).expect("stamped");
        assert!(new > old && new.offset != old.offset && volume.has(new));
        for logged in [&[][..], &[new.offset, old.offset]] {
            volume.stamp(logged).expect("stamped");
            assert!(volume.listing().ends_with(FILE) && volume.has(old));
        }
        volume.stamp(&[new.offset; 2]).expect("stamped");
        assert_eq!(volume.listing(), listing);
    }
}

#[test]
fn a_file_system_without_room_keeps_the_file() {
    holon_simkit::needs_root!();
    let ext4 = Volume::new(EXT4);
    ext4.sh("yes boot | head -c 4096 >$TOP/loader");
    let loader = File::options().read(true).write(true).open(ext4.path().join("loader"));
    spare::hide(&loader.expect("opened")).expect("installed");
    for volume in [Some(ext4), xfs("-ssize=4096")].into_iter().flatten() {
        let disk = spare::Device::open(&volume.device).expect("opened");
        assert!(disk.is_none_or(|it| it.room().expect("read") == Room::None));
        let first = volume.stamp(&[]).expect("stamped");
        assert!(volume.has(volume.stamp(&[first.offset]).expect("stamped")));
        assert!(volume.listing().ends_with(FILE));
    }
}

#[test]
fn a_shared_disk_loses_the_released_file() {
    holon_simkit::needs_root!();
    let volume = Volume::new(EXT4);
    stamp_as_release_0_3_0(&volume, 1);
    check_disk(volume.top(), &volume.device).expect("checked");
    assert_eq!(volume.listing(), "lost+found");
}

#[test]
fn a_file_that_stays_on_xfs_is_readable_unless_it_has_company() {
    holon_simkit::needs_root!();
    for (others, modes) in [("", "755 644"), ("recovered", "700 600")] {
        let Some(volume) = xfs("-ssize=4096") else { return };
        volume.sh(&format!(
            "umask 77; mkdir $TOP/{DIRECTORY}; touch $TOP/{FILE} $TOP/{DIRECTORY}/{others}"
        ));
        volume.stamp(&[]).expect("stamped");
        assert_eq!(volume.sh(&format!("stat -c %a $TOP/{DIRECTORY} $TOP/{FILE} | xargs")), modes);
    }
}

#[test]
fn a_file_system_that_has_shut_down_fails_the_stamp() {
    const FS_IOC_SHUTDOWN: u32 = 0x8004_587d;
    holon_simkit::needs_root!();
    for volume in [Some(Volume::new(EXT4)), xfs("-ssize=512")].into_iter().flatten() {
        volume.stamp(&[]).expect("stamped");
        let top = File::open(volume.path()).expect("opened");
        sys::ioctl_record(top.as_fd(), FS_IOC_SHUTDOWN, &mut 1_u32).expect("shut down");
        let results = [volume.stamp(&[]).map(drop), check_disk(volume.top(), &volume.device)];
        assert_eq!(results.map(|it| it.expect_err("dead").raw_os_error()), [Some(libc::EIO); 2]);
    }
}
