//! What each node does to enlarge a volume.

use super::catalog::{self, Named};
use super::drbd::{Resource, Status};
use super::{device, mount, owner, stamp};
use crate::cluster::Cluster;
use crate::host::sys;
use crate::rpc::ACTION_TIME;
use anyhow::{ensure, Context, Result};
use holon_cluster_state::volumes::{Refusal, Storage};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;

const EXT4_IOC_RESIZE_FS: u32 = 0x4008_6610;
const XFS_IOC_FSGROWFSDATA: u32 = 0x4010_586e;
/// The offset of `sb_imax_pct` in XFS's superblock, which a growth would otherwise reset.
const XFS_INODE_SHARE_AT: u64 = 127;

pub(super) fn measure(cluster: &Cluster, name: &str, bytes: u64) -> Result<u64> {
    let named = catalog::latest(cluster, name)?;
    Resource::of(&cluster.node.config, &named).context(Refusal::NoCopy)?.backing().room(bytes)
}

pub(super) fn extend(cluster: &Cluster, name: &str) -> Result<()> {
    Named::during_turn(cluster, name, |named| {
        let resource = Resource::of(&cluster.node.config, named);
        let resource = resource.filter(|it| it.is(Status::has_data)).context(Refusal::NoCopy)?;
        resource.backing().extend(copy_size(named))?;
        resource.expose_growth()
    })
}

fn copy_size(named: &Named) -> u64 {
    match &named.volume.storage {
        Storage::Mirror(mirror) => mirror.bytes,
        Storage::Disk { .. } => 0,
    }
}

/// The least that a copy of this size holds besides DRBD's metadata, which has a bit for each 4 KiB
/// and less than 64 KiB more.
fn payload(bytes: u64) -> u64 {
    bytes.saturating_sub(bytes / (8 * 4096) + (64 << 10))
}

/// Grows the mirror to the size of its copies, and the file system to that of its device.
pub(super) fn finish(cluster: &Cluster, name: &str) -> Result<u64> {
    Named::during_turn(cluster, name, |named| {
        let (path, volume) = (named.device(), &named.volume);
        ensure!(volume.node == cluster.node.own() && !volume.is_in_repair, Refusal::Changed);
        let is_taken = owner::user(named).is_some_and(|(_, epoch)| epoch == volume.epoch);
        let is_mounted = is_taken && device::is_busy(&path);
        let kind = match volume.file_system.as_ref().filter(|_| is_mounted) {
            Some(file_system) => file_system.kind.clone(),
            None => owner::open(cluster, named, false).and_then(|()| named.file_system())?,
        };
        if let Some(resource) = Resource::of(&cluster.node.config, named) {
            resource.resize()?;
            // DRBD grows when the other node has answered with its own size.
            let has_grown = || resource.size().is_ok_and(|it| it >= payload(copy_size(named)));
            let has_grown = device::wait(cluster.node.time(ACTION_TIME), has_grown);
            ensure!(has_grown, "DRBD has not grown; see `dmesg`, and run the command again");
        }
        let mount = mount::detached(&path, &kind, true)?;
        let size =
            fill(&mount, &path, &kind).context("cannot grow the file system (see `dmesg`)")?;
        if !is_mounted {
            // No probe does this, and a snapshot from before the growth must not pass.
            stamp::renew(cluster, named, &mount).context("it has grown, but has no new stamp")?;
        }
        Ok(size)
    })
}

/// Both file systems journal their growth.
fn fill(mount: &OwnedFd, path: &str, kind: &str) -> Result<u64> {
    let (top, disk) =
        (File::open(format!("/proc/self/fd/{}", mount.as_raw_fd()))?, File::open(path)?);
    let size = device::size(&disk)?;
    let blocks = size / rustix::fs::fstatvfs(&top)?.f_frsize;
    if kind == "xfs" {
        let mut share = [0];
        disk.read_exact_at(&mut share, XFS_INODE_SHARE_AT)?;
        sys::ioctl_record(top.as_fd(), XFS_IOC_FSGROWFSDATA, &mut [blocks, share[0].into()])?;
    } else {
        sys::ioctl_record(top.as_fd(), EXT4_IOC_RESIZE_FS, &mut [blocks])?;
    }
    top.sync_all()?;
    Ok(size)
}
