//! Writes the stamps that date a volume's content, and finds copies that were restored.
//!
//! A stamp is the content of a file, which the owner overwrites in place. The log has the position
//! of its block, so a node can read the stamp of its copy without mounting or even starting it.

use super::catalog::{self, Named};
use super::device;
use super::drbd::{Resource, Status};
use crate::cluster::Cluster;
use crate::host::sys;
use anyhow::{bail, Context, Result};
use holon_cluster_state::volumes::{Action, Stamp};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

/// Programs expect this directory in a volume, and leave it alone.
const DIRECTORY: &str = "lost+found";
const FILE: &str = "lost+found/holon-stamp";
/// The text fits into one sector, which is written atomically. The file fills a block, so that it
/// is not stored in its inode.
const TEXT_LEN_MAX: usize = 64;
const FILE_LEN: usize = 4096;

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
    let parse = || {
        let line = str::from_utf8(&bytes).ok()?.lines().next()?;
        let (epoch, count) = line.strip_prefix(&format!("holon {id:08x} "))?.split_once(' ')?;
        Some(Stamp { epoch: epoch.parse().ok()?, count: count.parse().ok()?, offset })
    };
    Ok(parse())
}

/// Writes the stamp that follows `last` into the file system at `top`, and syncs it.
pub(super) fn write(top: impl AsFd, id: u32, last: Stamp) -> io::Result<Stamp> {
    // The service's user controls the names, and must not redirect the write.
    let open = || {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        rustix::fs::openat2(&top, FILE, flags, Mode::RUSR | Mode::WUSR, resolve)
    };
    let create = |_| {
        // ext4 has the directory from the start.
        let _ = rustix::fs::mkdirat(&top, DIRECTORY, Mode::RWXU);
        open()
    };
    let file = File::from(open().or_else(create)?);
    let found = read(&file, id, 0)?.filter(|it| it.epoch == last.epoch).unwrap_or_default();
    let (epoch, count) = (last.epoch, last.count.max(found.count).saturating_add(1));
    let mut bytes = format!("holon {id:08x} {epoch} {count}\n").into_bytes();
    bytes.resize(FILE_LEN, 0);
    file.write_all_at(&bytes, 0)?;
    file.sync_data()?;
    Ok(Stamp { epoch, count, offset: position(&file).unwrap_or(0) })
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

/// Whether this node's copy is older than `named` knows it to be.
pub(super) fn is_older(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> Result<bool> {
    let (volume, path) = (&named.volume, resource.backing().path);
    let Some(known) = volume.stamps.get(&cluster.node.own()) else { return Ok(false) };
    if *known == Stamp::GIVEN_UP {
        return Ok(true);
    }
    let file = device::open_copy(&path)?;
    // Anything else is either being filled, or another disk, which must not be overwritten.
    let is_copy = device::file_system_in(&file, &path).ok() == volume.file_system;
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
    let stamp = write(top, named.volume.id, last)?;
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
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_lacks_the_stamps_that_came_after_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let top = File::open(directory.path()).expect("opened");
        let stamp = |epoch| {
            let stamp = write(&top, 9, Stamp { epoch, ..Stamp::default() }).expect("written");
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
        assert!(write(File::open(volume.path()).expect("opened"), 9, Stamp::default()).is_err());
        assert_eq!(fs::read_dir(other.path()).expect("listed").count(), 0);
    }

    #[test]
    fn the_released_stamp_is_read() {
        let stamp = |count| Stamp { epoch: 3, count, offset: 0 };
        holon_simkit::samples::check(
            "stamp",
            |dir| {
                write(File::open(dir).expect("opened"), 0xbeef, stamp(40)).expect("written");
            },
            |dir| {
                let file = File::open(dir.join(FILE)).expect("opened");
                assert_eq!(read(&file, 0xbeef, 0).expect("read"), Some(stamp(41)));
            },
        );
    }
}
