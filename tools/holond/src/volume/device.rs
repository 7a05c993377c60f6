//! Inspects and formats block devices.

use crate::host::sys;
use anyhow::{ensure, Context, Result};
use holon_cluster_state::volumes::FileSystem;
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const BLKFLSBUF: u32 = 0x1261;
const BLOCK: usize = 4096;
/// How much of a device is searched for data at once.
const CHUNK_LEN: u64 = 4 << 20;
/// The preferred names in `/dev/disk/by-id`, which are the same on all nodes.
const STABLE_NAMES: [&str; 4] = ["dm-uuid-", "wwn-", "nvme-eui.", "nvme-uuid."];

/// Runs a program, and returns its output.
pub(crate) fn run(program: &str, args: &[&str]) -> Result<String> {
    let package = match program {
        "drbdadm" | "drbdmeta" | "drbdsetup" => "drbd-utils",
        "mkfs.ext4" => "e2fsprogs",
        "mkfs.xfs" => "xfsprogs",
        _ => program,
    };
    let output = Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {program} (install {package})"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let words: Vec<_> = errors.split_whitespace().collect();
    ensure!(output.status.success(), "`{program} {}` failed: {}", args.join(" "), words.join(" "));
    Ok(String::from_utf8_lossy(&output.stdout).trim().into())
}

/// Polls for a state of a device for which the kernel has no notification.
pub(super) fn wait(time: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !is_done() {
        if start.elapsed() >= time {
            return false;
        }
        std::thread::sleep(Duration::from_millis(10) + start.elapsed() / 20);
    }
    true
}

/// Whether the device is mounted in any namespace, or claimed by another driver.
pub(super) fn is_busy(path: &str) -> bool {
    let opened = File::options().read(true).custom_flags(libc::O_EXCL).open(path);
    opened.is_err_and(|error| error.raw_os_error() == Some(libc::EBUSY))
}

/// Opens a device, and drops its cached blocks, which another node may have overwritten.
pub(super) fn open(path: &str) -> Result<File> {
    let data = fs::metadata(path).with_context(|| format!("cannot find {path}"))?;
    ensure!(data.file_type().is_block_device(), "{path} is not a block device");
    let file = File::open(path).with_context(|| format!("cannot open {path}"))?;
    sys::ioctl_record(file.as_fd(), BLKFLSBUF, &mut ())?;
    Ok(file)
}

/// Opens a copy's device or file for reading, and drops its cached blocks, which DRBD bypasses.
pub(super) fn open_copy(path: &str) -> Result<File> {
    let file = File::open(path).with_context(|| format!("cannot open {path}"))?;
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    Ok(file)
}

pub(super) fn size(mut file: &File) -> io::Result<u64> {
    file.seek(SeekFrom::End(0))
}

/// Replaces a name such as `/dev/sdb`, which can mean another disk after a reboot.
pub(super) fn stable_path(path: &str) -> Result<String> {
    let is_plain = |it: &str| it.chars().all(|c| c.is_ascii_alphanumeric() || "/-_.:+".contains(c));
    ensure!(path.starts_with('/') && is_plain(path), "{path:?} is not a plain absolute path");
    let entries = fs::read_dir("/dev/disk/by-id").into_iter().flatten().flatten();
    let same =
        entries.filter(|it| fs::canonicalize(it.path()).is_ok_and(|to| to == Path::new(path)));
    let names = same.filter_map(|it| it.file_name().into_string().ok());
    // LVM's name comes from the content, and disappears with it.
    let usable = names.filter(|name| is_plain(name) && !name.starts_with("lvm-pv-"));
    let best = usable.max_by_key(|name| STABLE_NAMES.iter().any(|it| name.starts_with(it)));
    Ok(best.map_or(path.into(), |name| format!("/dev/disk/by-id/{name}")))
}

/// Reads a device from `offset` for about `time`. Returns how far it is zero, or `None` if it holds
/// data. A search for signatures would miss encrypted data and raw databases.
pub(super) fn scan(file: &File, mut offset: u64, time: Duration) -> io::Result<Option<u64>> {
    let (size, start) = (size(file)?, Instant::now());
    let (mut bytes, zeros) = (vec![0; CHUNK_LEN as usize], vec![0; CHUNK_LEN as usize]);
    loop {
        let len = size.saturating_sub(offset).min(CHUNK_LEN);
        file.read_exact_at(&mut bytes[..len as usize], offset)?;
        if bytes != zeros {
            return Ok(None);
        }
        offset += len;
        if offset >= size || start.elapsed() >= time {
            return Ok(Some(offset));
        }
    }
}

/// A quick test that finds most data.
pub(super) fn has_blank_ends(file: &File) -> io::Result<bool> {
    let is_blank = |offset| scan(file, offset, Duration::ZERO).map(|it| it.is_some());
    Ok(is_blank(0)? && is_blank(size(file)?.saturating_sub(CHUNK_LEN))?)
}

/// Zeroes both ends of a device, where partition tables and superblocks are.
pub(super) fn wipe(path: &str) -> Result<()> {
    let file = File::options().write(true).custom_flags(libc::O_EXCL).open(path);
    let file = file.with_context(|| format!("cannot open {path} for writing"))?;
    let zeros = vec![0; 1 << 20];
    file.write_all_at(&zeros, 0)?;
    file.write_all_at(&zeros, size(&file)?.saturating_sub(zeros.len() as u64))?;
    Ok(file.sync_all()?)
}

/// Tries to write the last block of a device back unchanged.
pub(super) fn is_writable(path: &str) -> Result<bool> {
    let (file, mut block) = (open(path)?, [0; BLOCK]);
    let offset = size(&file)?.saturating_sub(BLOCK as u64);
    file.read_exact_at(&mut block, offset)?;
    let file = File::options().write(true).open(path)?;
    Ok(file.write_all_at(&block, offset).and_then(|()| file.sync_all()).is_ok())
}

/// Creates a file system. A discard would punch holes into the files of a mirror.
pub(super) fn format(path: &str, kind: &str) -> Result<()> {
    match kind {
        "xfs" => run("mkfs.xfs", &["-q", "-f", "-K", path]),
        _ => run("mkfs.ext4", &["-q", "-F", "-b4096", "-m0", "-Enodiscard", path]),
    }
    .map(drop)
}

/// Reads the superblock of ext4 or XFS.
pub(super) fn file_system(path: &str) -> Result<FileSystem> {
    file_system_in(&open(path)?, path)
}

/// The same for a device or an image that is open.
pub(super) fn file_system_in(file: &File, path: &str) -> Result<FileSystem> {
    let mut block = [0; BLOCK];
    file.read_exact_at(&mut block, 0).with_context(|| format!("cannot read {path}"))?;
    // The type, its magic number, and the offsets of that and of the UUID.
    let known: [(&str, &[u8], usize, usize); 2] =
        [("xfs", b"XFSB", 0, 32), ("ext4", b"\x53\xef", 1080, 1128)];
    let found = known.into_iter().find(|(_, magic, at, _)| block[*at..].starts_with(magic));
    let (kind, .., at) = found.with_context(|| format!("{path} has no ext4 or XFS file system"))?;
    Ok(FileSystem { kind: kind.into(), uuid: hex::encode(&block[at..at + 16]) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_without_a_signature_is_found() {
        const SIZE: u64 = 4 * CHUNK_LEN + 512;
        for (offset, is_inside) in [(0, false), (2 * CHUNK_LEN + 5000, true), (SIZE - 1, false)] {
            let file = tempfile::tempfile().expect("a file");
            file.set_len(SIZE).expect("resized");
            assert_eq!(scan(&file, CHUNK_LEN, Duration::ZERO).expect("read"), Some(2 * CHUNK_LEN));
            assert_eq!(scan(&file, 0, Duration::MAX).expect("read"), Some(SIZE));
            file.write_all_at(b"x", offset).expect("written");
            assert_eq!(scan(&file, 0, Duration::MAX).expect("read"), None, "{offset}");
            assert_eq!(has_blank_ends(&file).expect("read"), is_inside, "{offset}");
        }
    }
}
