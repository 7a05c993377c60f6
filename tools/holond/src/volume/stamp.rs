//! Writes the stamps that date a volume's content, and finds copies that were restored.
//!
//! The owner overwrites a stamp in a [spare place](super::spare) of the file system. If there is
//! none, it uses a file, as release 0.3.0 always does. The log has the stamp's position, so a node
//! can read the stamp of its copy without mounting or even starting it.

use super::catalog::{self, Named};
use super::device;
use super::drbd::{Resource, Status};
use super::spare::{self, Room, BLOCK, MAGIC};
use crate::cluster::Cluster;
use crate::host::sys;
use anyhow::{bail, Context, Result};
use holon_cluster_state::volumes::{Action, Stamp, Volume};
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

/// Programs expect this directory in a volume, and leave it alone.
const DIRECTORY: &str = "lost+found";
const NAME: &str = "holon-stamp";
const FILE: &str = "lost+found/holon-stamp";
/// The text fits into one sector, which is written atomically.
const TEXT_LEN_MAX: usize = 64;

const FS_IOC_FIEMAP: u32 = 0xc020_660b;

#[derive(Debug, thiserror::Error)]
#[error("the node's copy was restored from an older state; see `clusterctl volume list`")]
pub(super) struct Restored;

/// The stamp of the volume `id` at an offset of a file or device.
fn read(file: &File, id: u32, offset: u64) -> io::Result<Option<Stamp>> {
    let mut bytes = [0; TEXT_LEN_MAX];
    match file.read_exact_at(&mut bytes, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    Ok(parse(&bytes, id, offset))
}

fn parse(bytes: &[u8], id: u32, offset: u64) -> Option<Stamp> {
    let line = str::from_utf8(bytes.get(..TEXT_LEN_MAX)?).ok()?.lines().next()?;
    let (epoch, count) = line.strip_prefix(&format!("holon {id:08x} "))?.split_once(' ')?;
    Some(Stamp { epoch: epoch.parse().ok()?, count: count.parse().ok()?, offset })
}

/// The stamp that follows `last` and those that were `found`, and its text.
fn next(id: u32, last: Stamp, found: &[Option<Stamp>]) -> (Stamp, String) {
    let counts = found.iter().flatten().filter(|it| it.epoch == last.epoch).map(|it| it.count);
    let (epoch, count) = (last.epoch, counts.fold(last.count, u64::max).saturating_add(1));
    (Stamp { epoch, count, offset: 0 }, format!("holon {id:08x} {epoch} {count}\n"))
}

/// The offsets at which the log expects the stamps of a mirror's copies.
pub(super) fn logged_offsets(named: &Named) -> Vec<u64> {
    named.volume.stamps.values().filter(|it| **it != Stamp::GIVEN_UP).map(|it| it.offset).collect()
}

/// Durably writes the stamp that follows `last` to the mirror `device`, which is mounted at `top`.
/// `logged` are its [`logged_offsets`].
pub(super) fn write(
    top: BorrowedFd<'_>,
    device: &str,
    id: u32,
    last: Stamp,
    logged: &[u64],
) -> io::Result<Stamp> {
    let Some(device) = spare::Device::open(device)? else {
        return Ok(write_file(top, id, last)?.0);
    };
    let room = device.room()?;
    let Room::At(place) = room else {
        let (stamp, file) = write_file(top, id, last)?;
        let is_plain = file.metadata()?.len() == BLOCK as u64;
        if room == Room::Vacant && is_plain && spare::hide(&file).is_ok() {
            remove_file(top);
        }
        return Ok(stamp);
    };
    check_file_system(top)?;
    let file = former_file(top);
    let in_file = file.as_ref().and_then(|it| read(it, id, 0).ok()?);
    let (stamp, text) = next(id, last, &[in_file, parse(&device.read(place)?, id, 0)]);
    match device.write(place, &text) {
        Err(error) if spare::is_forbidden(&error) => return Ok(write_file(top, id, stamp)?.0),
        result => result?,
    }
    // Once the file's block is reused, a copy whose stamp is expected there looks restored.
    if file.is_some() && !logged.is_empty() && logged.iter().all(|it| *it == place.offset) {
        remove_file(top);
    }
    Ok(Stamp { offset: place.offset, ..stamp })
}

/// Tests a shared disk, which has only one copy and thus needs no stamp. Even a file without a name
/// would raise events for a service that watches its volume.
pub(super) fn check_disk(top: BorrowedFd<'_>, device: &str) -> io::Result<()> {
    check_file_system(top)?;
    if former_file(top).is_some() {
        remove_file(top);
    }
    spare::read_first_block(device)
}

/// Fails if the file system was aborted or shut down, which I/O to its device does not notice.
/// Removing an attribute that does not exist needs a transaction, but changes nothing.
fn check_file_system(top: BorrowedFd<'_>) -> io::Result<()> {
    match rustix::fs::removexattr(format!("/proc/self/fd/{}", top.as_raw_fd()), "trusted.holon") {
        Err(errno @ (Errno::IO | Errno::ROFS | Errno::SHUTDOWN)) => Err(errno.into()),
        _ => Ok(()),
    }
}

/// The service's user controls the names, and must not redirect the access.
fn open(top: BorrowedFd<'_>, path: &str, flags: OFlags) -> rustix::io::Result<File> {
    let mode = if flags.contains(OFlags::CREATE) { Mode::RUSR | Mode::WUSR } else { Mode::empty() };
    let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    let flags = flags | OFlags::NONBLOCK | OFlags::CLOEXEC;
    rustix::fs::openat2(top, path, flags, mode, resolve).map(File::from)
}

fn write_file(top: BorrowedFd<'_>, id: u32, last: Stamp) -> io::Result<(Stamp, File)> {
    let open = || open(top, FILE, OFlags::RDWR | OFlags::CREATE);
    let create = |_| {
        // ext4 has the directory from the start.
        let _ = rustix::fs::mkdirat(top, DIRECTORY, Mode::RWXU);
        open()
    };
    let file = open().or_else(create)?;
    if file.metadata()?.mode() & 0o044 == 0 {
        // The stamp works without this.
        let _ = make_readable(top, &file);
    }
    let (stamp, text) = next(id, last, &[read(&file, id, 0)?]);
    // It fills a block, so that it is not stored in its inode.
    let mut bytes = text.into_bytes();
    bytes.resize(BLOCK, 0);
    file.write_all_at(&bytes, 0)?;
    file.sync_data()?;
    Ok((Stamp { offset: position(&file).unwrap_or(0), ..stamp }, file))
}

/// What [`write_file`] has left, which is empty after an interrupted [`spare::hide`].
fn former_file(top: BorrowedFd<'_>) -> Option<File> {
    let (file, mut start) = (open(top, FILE, OFlags::RDONLY).ok()?, [0; MAGIC.len()]);
    let len = file.read_at(&mut start, 0).ok()?;
    (len == 0 || start == MAGIC).then_some(file)
}

/// The directory, and whether it was made for the file and has nothing else. The one that
/// `mkfs.ext4` makes has several blocks.
fn directory(top: BorrowedFd<'_>) -> io::Result<(File, bool)> {
    let directory = open(top, DIRECTORY, OFlags::RDONLY | OFlags::DIRECTORY)?;
    let data = directory.metadata()?;
    // The first two entries are `.` and `..`.
    let has_others = rustix::fs::Dir::read_from(&directory)?.nth(3).is_some();
    Ok((directory, data.uid() == 0 && data.len() <= BLOCK as u64 && !has_others))
}

/// Keeps programs such as `tar` from failing when the service's user runs them on the volume.
fn make_readable(top: BorrowedFd<'_>, file: &File) -> io::Result<()> {
    if let (directory, true) = directory(top)? {
        directory.set_permissions(Permissions::from_mode(0o755))?;
        file.set_permissions(Permissions::from_mode(0o644))?;
    }
    Ok(())
}

/// Also removes a directory that was made for the file. The next stamp repeats a failed attempt.
fn remove_file(top: BorrowedFd<'_>) {
    let Ok((directory, is_ours)) = directory(top) else { return };
    if rustix::fs::unlinkat(&directory, NAME, AtFlags::empty()).is_ok() && is_ours {
        let _ = rustix::fs::unlinkat(top, DIRECTORY, AtFlags::REMOVEDIR);
    }
}

/// The offset of a file's first block on its device.
fn position(file: &File) -> nix::Result<u64> {
    // A `fiemap` for the first byte, and a `fiemap_extent`, which stays zero for a hole.
    let mut words: [u64; 11] = [0, 1, 0, 1, 0, 0, 0, 0, 0, 0, 0];
    sys::ioctl_record(file.as_fd(), FS_IOC_FIEMAP, &mut words)?;
    Ok(words[5])
}

/// Whether the image of a volume lacks a stamp that it has had.
fn lacks(file: &File, id: u32, known: Stamp) -> io::Result<bool> {
    Ok(known.offset != 0 && read(file, id, known.offset)? < Some(known))
}

/// Whether an image has any stamp of the volume where the log expects that of the copy on `node`.
pub(super) fn is_in(file: &File, volume: &Volume, node: u32) -> bool {
    let known = volume.stamps.get(&node).filter(|it| it.offset != 0);
    known.is_some_and(|it| read(file, volume.id, it.offset).is_ok_and(|it| it.is_some()))
}

/// Whether the log has given up knowing the stamp of the copy on `node`.
pub(super) fn is_waived(volume: &Volume, node: u32) -> bool {
    volume.stamps.get(&node).is_some_and(|it| it.offset == 0 && *it != Stamp::GIVEN_UP)
}

/// Whether this node's copy is older than `named` knows it to be.
pub(super) fn is_older(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> Result<bool> {
    let (volume, path) = (&named.volume, resource.backing().path);
    let Some(known) = volume.stamps.get(&cluster.node.own()) else { return Ok(false) };
    if *known == Stamp::GIVEN_UP {
        return Ok(true);
    }
    let (file, content) = (device::open_copy(&path)?, resource.content()?);
    // Anything else is either being filled, or another disk, which must not be overwritten.
    let is_copy = content.has_file_system() || content.is_used_copy();
    Ok(is_copy && lacks(&file, volume.id, *known).with_context(|| format!("cannot read {path}"))?)
}

/// Fails with [`Restored`] if this node's copy [`is_older`], and remembers that for
/// [`is_restored`]. `named` must be up to date, because a stamp's block can be reused.
pub(super) fn verify(cluster: &Cluster, named: &Named) -> Result<()> {
    let Some(resource) = Resource::of(&cluster.node.config, named) else { return Ok(()) };
    if is_older(cluster, named, &resource)? {
        named.write_file("restored", "")?;
        bail!(Restored);
    }
    // A running copy may have received a later stamp since the verdict, but not the missing data.
    match resource.status() {
        Some(_) if is_restored(named) => bail!(Restored),
        Some(_) => {}
        None => forget_verdict(named),
    }
    Ok(())
}

pub(super) fn is_restored(named: &Named) -> bool {
    named.file("restored").exists()
}

pub(super) fn forget_verdict(named: &Named) {
    // It is usually missing.
    let _ = fs::remove_file(named.file("restored"));
}

/// Logs a stamp that the owner's copy has, and the other one too if it `is_shared`.
pub(super) fn record(
    cluster: &Cluster,
    named: &Named,
    stamp: Stamp,
    is_shared: bool,
) -> Result<()> {
    catalog::require_upgrade(cluster)?;
    let (by, epoch) = (cluster.node.own(), named.volume.epoch);
    named.propose(cluster, Action::Stamp { by, epoch, stamp, is_shared })
}

/// Writes and logs a stamp of a mirror that this node has just taken, and mounted at `top`.
pub(super) fn renew(cluster: &Cluster, named: &Named, top: impl AsFd) -> Result<()> {
    let Some(resource) = Resource::of(&cluster.node.config, named) else { return Ok(()) };
    let last = Stamp { epoch: named.volume.epoch, ..Stamp::default() };
    let stamp = write(top.as_fd(), &named.device(), named.volume.id, last, &logged_offsets(named))?;
    record(cluster, named, stamp, resource.is(Status::is_in_sync))
}

/// Logs the last stamp of a lost peer, before any write has completed without it. The one in this
/// node's copy may not have reached it, but was written only after the one before it had.
pub(super) fn record_last_shared(cluster: &Cluster, named: &Named) -> Result<()> {
    if named.volume.stale.is_some() {
        return Ok(());
    }
    let own = || {
        let known = named.volume.stamps.get(&cluster.node.own()).filter(|it| it.offset != 0)?;
        let path = Resource::of(&cluster.node.config, named)?.backing().path;
        read(&device::open_copy(&path).ok()?, named.volume.id, known.offset).ok()?
    };
    let Some(own) = own().filter(|it| it.count > 1 && it.epoch <= named.volume.epoch) else {
        return Ok(());
    };
    record(cluster, named, Stamp { count: own.count - 1, ..own }, true)
}

/// Requires the owner's stamp of a copy that has begun to catch up. DRBD forgets which blocks it
/// has sent, so the copy must not go back to where it has started.
pub(super) fn require_of(cluster: &Cluster, named: &Named, node: u32) -> Result<()> {
    let stamps = &named.volume.stamps;
    match stamps.get(&cluster.node.own()).filter(|own| stamps.get(&node) < Some(own)) {
        Some(own) => record(cluster, named, *own, true),
        None => Ok(()),
    }
}

#[cfg(test)]
#[path = "stamp_tests.rs"]
mod mounted_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_lacks_the_stamps_that_came_after_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let top = File::open(directory.path()).expect("opened");
        let stamp = |epoch| {
            let last = Stamp { epoch, ..Stamp::default() };
            let (stamp, _) = write_file(top.as_fd(), 9, last).expect("written");
            let image = tempfile::tempfile().expect("a file");
            let block = fs::read(directory.path().join(FILE)).expect("read");
            image.write_all_at(&block, 8192).expect("written");
            (Stamp { offset: 8192, ..stamp }, image)
        };
        let history = [2, 2, 3].map(stamp);
        for (taken, (_, image)) in history.iter().enumerate() {
            for (logged, (known, _)) in history.iter().enumerate() {
                assert_eq!(lacks(image, 9, *known).expect("read"), taken < logged);
            }
        }
        let (known, image) = &history[0];
        assert!(lacks(image, 8, *known).expect("read"), "another volume");
        for (offset, expected) in [(0, false), (4096, true), (1 << 20, true)] {
            assert_eq!(lacks(image, 9, Stamp { offset, ..*known }).expect("read"), expected);
        }
    }

    #[test]
    fn a_link_does_not_redirect_the_stamp() {
        let [volume, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        std::os::unix::fs::symlink(other.path(), volume.path().join(DIRECTORY)).expect("linked");
        assert!(write_file(
            File::open(volume.path()).expect("opened").as_fd(),
            9,
            Stamp::default()
        )
        .is_err());
        assert_eq!(fs::read_dir(other.path()).expect("listed").count(), 0);
    }

    #[test]
    fn the_released_stamp_is_read() {
        let stamp = |count| Stamp { epoch: 3, count, offset: 0 };
        holon_simkit::samples::check(
            "stamp",
            |dir| {
                write_file(File::open(dir).expect("opened").as_fd(), 0xbeef, stamp(40))
                    .expect("written");
            },
            |dir| {
                let file = File::open(dir.join(FILE)).expect("opened");
                assert_eq!(read(&file, 0xbeef, 0).expect("read"), Some(stamp(41)));
            },
        );
    }
}
