//! Handles a fault on a remote page, in the context of the faulting task.
//!
//! An access normally faults twice. The first fault registers a request, releases the fault's locks
//! and waits for the reply. The kernel then retries the access, and the second fault finds the page
//! in the request table and installs it. All state between the two is kept in that table, so tasks
//! that fault on the same page share a request, and any of them can be killed at any time.
//!
//! The waiting tasks retransmit the request themselves. A wait ends with the reply, the loss of the
//! address space, the request's deadline or a fatal signal.

use core::sync::atomic::Ordering;

use kapi::{
    mm::{
        page::Page,
        page_fault::{backoff, InstallResult, PageFault},
    },
    wait::Mode,
    Errno, Result,
};
use netproto::{msg::page::GetFlags, RequestId};
use vm_remote::{
    fetch::PageRequest,
    retry::Step,
    tag::Tag,
    target::{Loss, Phase},
};

use super::{
    fetch::{to_core_duration, Lookup, Shard},
    get, stats, sysctls,
    target::TargetSpace,
    Postcopy,
};
use crate::pager::{
    alloc_fault_page,
    lost::{self, Cause},
};

/// Installs the page if it has arrived, and otherwise fetches it for the retry of the access. `EIO`
/// raises `SIGBUS`.
pub(crate) fn page_fault(fault: PageFault<'_>, tag: Tag) -> Result {
    let postcopy = get()?;
    let space = postcopy.targets.get(tag.handle()).ok_or(Errno::EIO)?;
    let result = handle_fault(postcopy, &space, tag.page(), fault);
    stats::PAGES_LOST.add(u64::from(result == Err(Errno::EIO)));
    result
}

/// Accounts for `pages` freed frames, of which the first had `tag`. May be called in any context.
pub(crate) fn pages_freed(tag: Tag, pages: u64) {
    if let Ok(postcopy) = get() {
        postcopy.targets.pages_freed(tag.handle(), pages);
    }
}

#[inline(never)]
fn handle_fault(
    postcopy: &Postcopy,
    space: &TargetSpace,
    number: u64,
    fault: PageFault<'_>,
) -> Result {
    let range =
        PageRequest { source: space.source, space: space.id, first: number, count: 1, skipped: 0 };
    let shard = postcopy.fetches.shard_of(&range);
    let request = match shard.find(&range) {
        Lookup::Ready(request, page) => {
            return install(postcopy, space, (shard, request, page), fault)
        }
        Lookup::Gone => return fail(&fault, Cause::Refused(space.source)),
        Lookup::TimedOut => return fail(&fault, Cause::TimedOut),
        _ if space.is_lost() => {
            let cause = match space.state(|state| state.phase()) {
                Phase::Lost(Loss::Refused) => Cause::Refused(space.source),
                _ => Cause::PeerDown(space.source),
            };
            return fail(&fault, cause);
        }
        Lookup::Pending(request) => request,
        Lookup::Absent => {
            let (fault, page) = match alloc_fault_page(fault) {
                Ok(found) => found,
                Err(result) => return result,
            };
            let Some(request) = shard.begin_fault(range, page, space.fault_policy()) else {
                return wait_for_room(shard, fault);
            };
            return wait(postcopy, space, (shard, request), fault);
        }
    };
    wait(postcopy, space, (shard, request), fault)
}

fn fail(fault: &PageFault<'_>, cause: Cause) -> Result {
    lost::report(fault, cause);
    Err(Errno::EIO)
}

/// Waits for a free entry in the request table. It can fill up because all threads of a process
/// fault at once when it resumes.
fn wait_for_room(shard: &Shard, fault: PageFault<'_>) -> Result {
    if !fault.may_wait() {
        return Err(Errno::EAGAIN);
    }
    let _unlocked = fault.unlock();
    let timeout = to_core_duration(sysctls::policy().longest);
    shard
        .queue
        .wait_in_turn(&shard.room_turn, timeout, || shard.has_room())
        .map(drop)
        .map_err(killed)
}

fn killed(_: Errno) -> Errno {
    Errno::EINTR
}

fn install(
    postcopy: &Postcopy,
    space: &TargetSpace,
    (shard, request, page): (&Shard, RequestId, Page),
    fault: PageFault<'_>,
) -> Result {
    match fault.install(page) {
        InstallResult::Done => {
            if let Some(elapsed) = shard.end_fault(request) {
                stats::record_fault_latency(elapsed.as_ns() / 1000);
            }
            stats::PAGES_FETCHED_FAULT.add(1);
            let tag = Tag::from_word(fault.tag()).ok_or(Errno::EIO)?;
            space.record_fault(tag.page());
            if !space.busy.load(Ordering::Relaxed) && postcopy.targets.has_work(space) {
                postcopy.targets.enqueue(space.handle);
            }
        }
        // The frame is no longer mapped here, but a forked child may still need the data.
        InstallResult::Stale(page) => drop(shard.put_back(request, page)),
        InstallResult::Busy(page) => {
            if shard.put_back(request, page) {
                backoff();
            }
        }
    }
    Ok(())
}

/// Releases the fault's locks and waits for the request. `Ok` does not mean that the page has
/// arrived: the retried access looks up the outcome.
#[inline(never)]
fn wait(
    postcopy: &Postcopy,
    space: &TargetSpace,
    (shard, request): (&Shard, RequestId),
    fault: PageFault<'_>,
) -> Result {
    if !fault.may_wait() {
        // Start the transfer anyway, since the caller will retry.
        if shard.poll_retry(request) == Some(Step::Send) {
            shard.send(space.source, request, GetFlags::FAULT);
        }
        return Err(Errno::EAGAIN);
    }
    let _unlocked = fault.unlock();
    postcopy.fetches.begin_fault_wait();
    space.begin_fault_wait();
    let result = wait_unlocked(space, shard, request);
    space.end_fault_wait();
    postcopy.fetches.end_fault_wait();
    result
}

fn wait_unlocked(space: &TargetSpace, shard: &Shard, request: RequestId) -> Result {
    while !space.is_lost() {
        match shard.poll_retry(request) {
            Some(Step::Send) => {
                let is_retransmission = shard.transmissions(request) > 1;
                stats::REQUESTS_AGAIN.add(u64::from(is_retransmission));
                let mut flags = GetFlags::FAULT;
                flags.set(GetFlags::RETRY, is_retransmission);
                shard.send(space.source, request, flags);
            }
            Some(Step::Wait(timeout)) => {
                let ready = || shard.is_finished(request) || space.is_lost();
                shard
                    .fault_queue(request)
                    .wait(Mode::Killable, Some(to_core_duration(timeout)), ready)
                    .map_err(killed)?;
            }
            Some(Step::GiveUp) => break,
            None => {
                if let Some(elapsed) = shard.round_trip(request) {
                    space.sample_rtt(elapsed);
                }
                break;
            }
        }
    }
    Ok(())
}
