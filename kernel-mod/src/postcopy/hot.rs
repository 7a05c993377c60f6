//! Fetches the hot pages of a frozen process, in the context of its restore helper.
//!
//! The requests are sent like those of faults, so that the replies wait neither for the streams of
//! other processes nor for the congestion window of an idle link. Nothing paces these replies, so
//! only a few may be in flight. A page that does not arrive in time simply stays remote.
//!
//! [`copy`] uses the same requests for pages that have no frame, and must therefore all arrive.

use alloc::{collections::VecDeque, vec::Vec};

use kapi::{
    mm::page::{frame_kind, frame_tag, FrameKind, Page, SwapInBatch},
    wait::Mode,
    Errno, Result,
};
use netproto::{msg::page::GetFlags, Duration, Instant, RequestId};
use sched_migrate::Timing;
use vm_remote::{
    fetch::PageRequest, huge::HugeFetch, limits::FETCH_PAGES_MAX, run::RunSet, tag::Tag,
};

use super::{
    fetch::{to_core_duration, Fetches, PageSet, Shard},
    stats, sysctls,
    target::TargetSpace,
};
use crate::net::{now, timescale};

/// The pages that a tree has in flight. Their datagrams fit a receive ring of 256 entries.
const WINDOW: usize = 64;
/// The smallest share of the window that a process gets.
const WINDOW_MIN: usize = 8;
/// The most time that this adds to the freeze, multiplied by the time scale.
const TIME_MAX: Duration = Duration::from_ms(400);

const PAGES_MAX: usize = FETCH_PAGES_MAX as usize;

/// A remote page. Its frame and tag are 0 if it is copied.
struct Wanted {
    page: u64,
    frame: u64,
    tag: u64,
}

/// A registered request, which is removed when this is dropped.
struct InFlight<'a> {
    shard: &'a Shard,
    request: RequestId,
    pages: &'a [Wanted],
}

impl Drop for InFlight<'_> {
    #[inline(never)]
    fn drop(&mut self) {
        drop(self.shard.end(self.request));
    }
}

/// Fetches and installs those of the ascending `pages` that are remote. The other `processes` of
/// the tree do the same meanwhile.
#[inline(never)]
pub(super) fn fetch(
    fetches: &Fetches,
    space: &TargetSpace,
    pages: &[u64],
    processes: usize,
) -> Result {
    let deadline = now().after(TIME_MAX.times(u64::from(timescale())));
    let (wanted, mut installer) = (remote_pages(space, pages)?, SwapInBatch::new()?);
    let limits = Limits { processes, deadline, waits_for_room: false };
    transfer(fetches, space, &wanted, limits, |flight| install(flight, &mut installer))
}

/// Fetches all `pages`, and passes each to `write` with its number. Fails with `EIO` if the source
/// does not have one.
#[inline(never)]
pub(super) fn copy(
    fetches: &Fetches,
    space: &TargetSpace,
    pages: &RunSet,
    processes: usize,
    mut write: impl FnMut(u64, &[u8]) -> Result,
) -> Result {
    let mut wanted = Vec::new();
    wanted.try_reserve_exact(pages.pages() as usize)?;
    let numbers = pages.iter().flat_map(|run| run.first()..run.end());
    wanted.extend(numbers.map(|page| Wanted { page, frame: 0, tag: 0 }));
    let copy_time = Timing::standard().scaled(timescale()).copy_time(pages.pages());
    let deadline = now().after(sysctls::policy().give_up.plus(copy_time));
    let limits = Limits { processes, deadline, waits_for_room: true };
    transfer(fetches, space, &wanted, limits, |flight| hand_over(flight, &mut write))
}

#[derive(Clone, Copy)]
struct Limits {
    /// The number of processes that share the window.
    processes: usize,
    deadline: Instant,
    /// Whether a full request table only delays the transfer. A large tree can fill it.
    waits_for_room: bool,
}

/// Requests the ascending `wanted` pages, and passes each finished request to `take`.
fn transfer(
    fetches: &Fetches,
    space: &TargetSpace,
    wanted: &[Wanted],
    Limits { processes, deadline, waits_for_room }: Limits,
    mut take: impl FnMut(&InFlight<'_>) -> Result,
) -> Result {
    let window = (WINDOW / processes.max(1)).max(WINDOW_MIN);
    // The window opens as pages arrive, or a slow link would queue it ahead of the commit.
    let initial = window / 4;
    let (mut rest, mut room, mut unopened) = (wanted, initial, window - initial);
    let mut flights = VecDeque::new();
    flights.try_reserve_exact(window)?;
    loop {
        while let Some(first) = rest.first() {
            let is_near = |it: &&Wanted| it.page - first.page < u64::from(FETCH_PAGES_MAX);
            let (next, later) =
                rest.split_at(rest.iter().take(initial).take_while(is_near).count());
            let Some(left) = room.checked_sub(next.len()) else { break };
            let shard = fetches.next_shard();
            let flight = match begin(shard, space, first.page, next) {
                Err(Errno::EBUSY) if waits_for_room && flights.is_empty() => {
                    wait_for_room(shard, space, deadline)?;
                    continue;
                }
                Err(Errno::EBUSY) if waits_for_room => break,
                flight => flight?,
            };
            flight.shard.send(space.source, flight.request, GetFlags::FAULT);
            flights.push_back(flight);
            (rest, room) = (later, left);
        }
        if let Err(errno) = wait_for_oldest(space, &flights, deadline) {
            let mut finished = flights.iter().filter(|it| it.shard.is_finished(it.request));
            return finished.try_for_each(&mut take).and(Err(errno));
        }
        let Some(flight) = flights.pop_front() else { return Ok(()) };
        take(&flight)?;
        let opened = flight.pages.len().min(unopened);
        (room, unopened) = (room + flight.pages.len() + opened, unopened - opened);
    }
}

/// Finds the frames of `pages`. Parts of huge frames are left to faults and to the stream.
fn remote_pages(space: &TargetSpace, pages: &[u64]) -> Result<Vec<Wanted>> {
    let mut wanted = Vec::new();
    wanted.try_reserve_exact(pages.len())?;
    let inserted = space.pages.lock();
    for &page in pages {
        let tag = Tag::new(space.handle, page).ok_or(Errno::EINVAL)?.word();
        let is_remote = |frame: &u64| {
            frame_tag(*frame) == tag
                && HugeFetch::containing(*frame, page)
                    .is_none_or(|huge| frame_kind(huge.frame()) == FrameKind::Single)
        };
        if let Some(frame) = inserted.stream.frames_of(page).find(is_remote) {
            wanted.push(Wanted { page, frame, tag });
        }
    }
    Ok(wanted)
}

/// Registers a request for `pages`, which are less than [`PAGES_MAX`] above `first`.
#[inline(never)]
fn begin<'a>(
    shard: &'a Shard,
    space: &TargetSpace,
    first: u64,
    pages: &'a [Wanted],
) -> Result<InFlight<'a>> {
    let (mut set, mut skipped) = (PageSet::empty(), u32::MAX);
    for offset in pages.iter().map(|it| (it.page - first) as usize) {
        *set.pages.get_mut(offset).ok_or(Errno::EINVAL)? = Some(Page::new()?);
        skipped &= !(1 << offset);
    }
    let (source, count) = (space.source, FETCH_PAGES_MAX);
    let range = PageRequest { source, space: space.id, first, count, skipped };
    let request = shard.begin(range, &mut Some(set)).ok_or(Errno::EBUSY)?;
    Ok(InFlight { shard, request, pages })
}

fn wait_for_room(shard: &Shard, space: &TargetSpace, deadline: Instant) -> Result {
    if space.is_lost() || now() >= deadline {
        return Err(Errno::ETIMEDOUT);
    }
    let time = to_core_duration(sysctls::policy().longest);
    shard.queue.wait(Mode::Killable, Some(time), || shard.has_room() || space.is_lost()).map(drop)
}

/// Waits until the oldest request has finished. If it stalls, all unfinished ones are repeated.
fn wait_for_oldest(
    space: &TargetSpace,
    flights: &VecDeque<InFlight<'_>>,
    deadline: Instant,
) -> Result {
    let Some(&InFlight { shard, request, .. }) = flights.front() else { return Ok(()) };
    let (mut timeout, mut open_before) = (sysctls::policy().first, 0);
    loop {
        let open = shard.open_pages(request);
        if open == 0 {
            return Ok(());
        }
        if space.is_lost() || now() >= deadline {
            return Err(Errno::ETIMEDOUT);
        }
        if open == open_before {
            for flight in flights.iter().filter(|it| !it.shard.is_finished(it.request)) {
                stats::REQUESTS_AGAIN.add(1);
                flight.shard.send(space.source, flight.request, GetFlags::FAULT | GetFlags::RETRY);
            }
            timeout = timeout.times(2);
        }
        open_before = open;
        let time = to_core_duration(timeout.min(deadline.since(now())));
        let ready = || shard.is_finished(request) || space.is_lost();
        shard.queue.wait(Mode::Killable, Some(time), ready)?;
    }
}

/// Passes the pages of a finished request to `write`.
#[inline(never)]
fn hand_over(flight: &InFlight<'_>, write: &mut impl FnMut(u64, &[u8]) -> Result) -> Result {
    let (fetch, set) = flight.shard.end(flight.request).ok_or(Errno::ESTALE)?;
    flight.pages.iter().try_for_each(|wanted| {
        let offset = (wanted.page - fetch.range().first) as u16;
        let page = set.pages.get(usize::from(offset)).and_then(Option::as_ref);
        write(wanted.page, page.filter(|_| !fetch.is_gone(offset)).ok_or(Errno::EIO)?.bytes())
    })
}

/// Installs the pages of a finished request. One that is gone is left for a fault to report.
#[inline(never)]
fn install(flight: &InFlight<'_>, installer: &mut SwapInBatch) -> Result {
    let (fetch, mut set) = flight.shard.end(flight.request).ok_or(Errno::ESTALE)?;
    let (mut frames, mut tags, mut len) = ([0; PAGES_MAX], [0; PAGES_MAX], 0);
    for wanted in flight.pages {
        let offset = (wanted.page - fetch.range().first) as u16;
        if !fetch.is_gone(offset) {
            (frames[len], tags[len]) = (wanted.frame, wanted.tag);
            set.pages.swap(len, offset.into());
            len += 1;
        }
    }
    let installed = installer.swap_in(&frames[..len], &tags[..len], &mut set.pages[..len])?;
    stats::PAGES_FETCHED_HOT.add(installed as u64);
    Ok(())
}
