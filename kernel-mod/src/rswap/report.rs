//! The ioctls that report this node's state as a holder and as an owner.

use alloc::{boxed::Box, vec::Vec};

use holon_uapi::{base::List, memory as uapi};
use kapi::{
    alloc::boxed,
    thread::cond_resched,
    uaccess::{self, UserSlice},
    Errno, Result,
};
use netproto::Slot;
use vm_remote::{
    latency::{floor_ns, Histogram, BUCKETS},
    rswap::owner::{Owner, Reachability},
};
use zerocopy::{FromZeros, Immutable, IntoBytes};

use super::{holder, owner, peers};
use crate::base::ioctl::{must_be_zero, read_arg, OpenFile};

/// The number of entries to scan before the owner's spinlock is dropped.
const SCAN_STEP: u32 = 2048;
/// The maximum number of processes in an impact report.
const PROCESSES_MAX: usize = 4096;

/// Fills a `MemStatus`.
pub(super) fn status(_file: &OpenFile, arg: u64) -> Result<u64> {
    let status = collect_status()?;
    uaccess::write(arg, &*status).map(|()| 0)
}

fn collect_status() -> Result<Box<uapi::MemStatus>> {
    let mut status = boxed(uapi::MemStatus::new_zeroed())?;
    let lent = holder::snapshot();
    let short = if lent.is_short { uapi::MEM_SHORT } else { 0 };
    status.flags = short | if lent.is_draining { uapi::MEM_DRAINING } else { 0 };
    status.lend_max = u64::from(lent.max_frames);
    status.frames = u64::from(lent.frames);
    status.promised = u64::from(lent.reserved);
    status.held = u64::from(lent.held);
    (status.faults, status.prefetched) = owner::fetched();
    status.fetched = status.faults + status.prefetched;
    owner::inspect(|owner, latency| {
        fill_owner_stats(&mut status, owner);
        fill_latencies(&mut status, latency);
    });
    Ok(status)
}

fn fill_owner_stats(status: &mut uapi::MemStatus, owner: &Owner) {
    let stats = owner.stats();
    status.swapped = owner.in_use() as u64;
    status.to_repair = u64::from(owner.to_repair());
    status.evicted = stats.evicted;
    status.lost = stats.lost;
    status.repaired = stats.repaired;
    status.misread = stats.misread;
}

fn fill_latencies(status: &mut uapi::MemStatus, latency: &Histogram) {
    let quantile = |per_mille| latency.quantile_ns(per_mille).unwrap_or(0);
    (status.median_ns, status.max_ns) = (quantile(500), latency.max_ns());
    (status.p99_ns, status.p999_ns) = (quantile(990), quantile(999));
    for bucket in 0..BUCKETS {
        let log2 = (u64::BITS - floor_ns(bucket).leading_zeros()) as usize;
        status.latencies[log2.min(uapi::MEM_LATENCIES - 1)] += latency.in_bucket(bucket);
    }
}

/// Lists the nodes that share memory with this one or were declared dead.
pub(super) fn peers(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut list: List = read_arg(arg)?;
    must_be_zero(&[list.flags])?;
    let mut entries = Vec::new();
    for slot in Slot::all() {
        if let Some(entry) = peer(slot) {
            entries.try_reserve(1)?;
            entries.push(entry);
        }
    }
    list.count = write_list(list.ptr, list.count, &entries)?;
    uaccess::write(arg, &list).map(|()| 0)
}

fn peer(slot: Slot) -> Option<uapi::MemPeer> {
    let (lent_held, lent_limit) = holder::usage_of(slot);
    let holder = owner::inspect(|owner, _| owner.holder(slot).copied()).flatten();
    let link = holder.map_or(Reachability::Dead, |holder| holder.reachability());
    let declared_dead = peers::get().ok().and_then(|peers| peers.declared_dead(slot));
    if link == Reachability::Dead && lent_limit == 0 && declared_dead.is_none() {
        return None;
    }
    Some(uapi::MemPeer {
        slot: u32::from(slot.get()),
        link: match link {
            Reachability::Dead => uapi::MEM_DEAD,
            Reachability::Up => uapi::MEM_UP,
            Reachability::Silent => uapi::MEM_SILENT,
        },
        lent_limit,
        lent_held,
        limit: holder.map_or(0, |holder| holder.limit()),
        used: holder.map_or(0, |holder| holder.used()),
        spare: holder.map_or(0, |holder| holder.spare()),
        reserved: 0,
        declared_dead: declared_dead.map_or([0; 16], |peer| peer.incarnation.0),
    })
}

/// Copies up to `capacity` entries to user space, and returns the total number of entries.
fn write_list<T: IntoBytes + Immutable>(ptr: u64, capacity: u32, entries: &[T]) -> Result<u32> {
    let capacity = usize::try_from(capacity).map_err(|_| Errno::EINVAL)?;
    let bytes = entries.get(..capacity.min(entries.len())).unwrap_or_default().as_bytes();
    UserSlice::new(ptr, bytes.len()).write(bytes)?;
    u32::try_from(entries.len()).map_err(|_| Errno::EOVERFLOW)
}

/// Lists the processes that would lose pages with a given node, or that have any swapped out.
pub(super) fn impact(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut call: uapi::MemImpact = read_arg(arg)?;
    let slot = match call.slot {
        uapi::MEM_ANYWHERE => None,
        number => Some(u8::try_from(number).ok().and_then(Slot::new).ok_or(Errno::EINVAL)?),
    };
    let entries = affected_processes(slot)?;
    call.count = write_list(call.ptr, call.count, &entries)?;
    uaccess::write(arg, &call).map(|()| 0)
}

/// Counts the affected pages of each process. The result is approximate, because the lock is
/// dropped between steps: a page that moves meanwhile may be missed or counted twice.
fn affected_processes(slot: Option<Slot>) -> Result<Vec<uapi::MemProcess>> {
    let (mut found, mut tags) = (Vec::new(), Vec::new());
    // Each list of processes asks for this, and the table is large even while it is empty.
    if owner::inspect(|owner, _| owner.in_use()).unwrap_or(0) == 0 {
        return Ok(found);
    }
    found.try_reserve_exact(PROCESSES_MAX)?;
    tags.try_reserve_exact(SCAN_STEP as usize)?;
    let table_len = owner::inspect(|owner, _| owner.table_len()).unwrap_or(0);
    for first in (0..table_len).step_by(SCAN_STEP as usize) {
        tags.clear();
        owner::inspect(|owner, _| tags.extend(owner.tags_of((first, SCAN_STEP), slot)));
        for tag in &tags {
            count_page(&mut found, owner::pid_of(*tag));
        }
        cond_resched();
    }
    Ok(found)
}

/// Counts one page of a process. Processes beyond [`PROCESSES_MAX`] are ignored.
fn count_page(found: &mut Vec<uapi::MemProcess>, pid: u32) {
    // The entries of a process tend to be adjacent, so search from the end.
    if let Some(entry) = found.iter_mut().rev().find(|entry| entry.pid == pid) {
        entry.pages += 1;
    } else if found.len() < PROCESSES_MAX {
        found.push(uapi::MemProcess { pid, reserved: 0, pages: 1 });
    }
}
