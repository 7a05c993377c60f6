//! The holder's background thread, `holon-lend`.
//!
//! Each pass removes obsolete records, asks the lending policy for a target, and allocates or frees
//! frames to reach it. It then offers spare frames to owners, or asks them to take pages back.

use core::{sync::atomic::Ordering, time::Duration};

use kapi::{clock, mm::page::Page, thread, wait::Mode};
use netproto::{
    msg::rswap::{HandBack, Offer},
    Class, Slot,
};
use vm_remote::rswap::{
    lending::{Plan, Usage},
    Peer,
};

use super::{sysctls, HolderDriver, State};
use crate::{net, rswap::wire};

/// The maximum interval between passes.
const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// The number of frames to add or remove per acquisition of the lock.
const BATCH: usize = 32;

pub(super) fn run(driver: &HolderDriver) {
    while !thread::should_stop() {
        driver.wake_pending.store(false, Ordering::Release);
        let pause = run_pass(driver);
        let ready = || thread::should_stop() || driver.wake_pending.load(Ordering::Acquire);
        // An idle wait cannot be interrupted, and a timeout starts the next pass too.
        let _ = driver.wake.wait(Mode::Idle, Some(pause), ready);
    }
}

/// Runs one pass, and returns the time until the next.
fn run_pass(driver: &HolderDriver) -> Duration {
    driver.last_pass_ns.store(clock::now_ns(), Ordering::Relaxed);
    driver.ensure_capacity();
    while driver.with(|state| state.machine.walk()) == Some(true) && !thread::should_stop() {
        thread::cond_resched();
    }
    let Some(plan) = plan(driver) else { return PASS_INTERVAL };
    resize(driver, &plan);
    offer(driver);
    hand_back(driver)
}

fn plan(driver: &HolderDriver) -> Option<Plan> {
    let mut guard = driver.state.lock();
    let state = guard.as_mut()?;
    let limits = sysctls::limits(state.frames.capacity());
    let (frames, reserved) = (state.machine.frames(), state.machine.reserved());
    let usage = Usage { available: super::available(), frames, reserved };
    let mode = driver.lending_mode();
    let mut plan = state.lending.plan(&limits, &usage, mode);
    if clock::now_ns() < driver.backoff_until_ns.load(Ordering::Relaxed) {
        plan.frames = plan.frames.min(frames);
    }
    state.apply_policy(mode, plan.pressure);
    let quota = sysctls::owner_max();
    Slot::all().for_each(|slot| state.machine.set_quota(slot, quota));
    sysctls::publish(state.machine.stats());
    Some(plan)
}

/// Allocates or frees frames until the plan is met or no progress is possible.
fn resize(driver: &HolderDriver, plan: &Plan) {
    while !thread::should_stop() {
        let have = driver.with(|state| state.machine.frames()).unwrap_or(plan.frames);
        let moved = if have < plan.frames {
            alloc_frames(driver, (plan.frames - have) as usize)
        } else if have > plan.frames {
            free_frames(driver, (have - plan.frames) as usize)
        } else {
            0
        };
        if moved == 0 {
            return;
        }
        thread::cond_resched();
    }
}

/// Adds up to `max` frames, and returns their number. They are allocated before the lock is taken.
fn alloc_frames(driver: &HolderDriver, max: usize) -> usize {
    let mut pages: [Option<Page>; BATCH] = [const { None }; BATCH];
    for dest in pages.iter_mut().take(max) {
        *dest = Page::new_noretry().inspect_err(|_| sysctls::FRAMES_FAILED.add(1)).ok();
        if dest.is_none() {
            break;
        }
    }
    let added = driver.with(|state| {
        let pages = pages.iter_mut().map_while(Option::take);
        pages.map_while(|page| state.add_frame(page).then_some(())).count()
    });
    added.unwrap_or(0)
}

/// Returns up to `max` unreserved frames to the kernel, and returns their number.
fn free_frames(driver: &HolderDriver, max: usize) -> usize {
    let mut pages: [Option<Page>; BATCH] = [const { None }; BATCH];
    let freed = driver.with(|state| {
        for page in pages.iter_mut().take(max) {
            *page = state.take_frame();
        }
        pages.iter().flatten().count()
    });
    // `pages` is freed here, outside the lock.
    freed.unwrap_or(0)
}

/// Whether a new OFFER is worthwhile: it is the first, the amount has changed to or from zero, or
/// it has changed by more than a quarter and at least 64 frames.
fn should_offer(offered: Option<u32>, spare: u32) -> bool {
    offered.is_none_or(|offered| {
        let change = offered.abs_diff(spare);
        change > offered / 4 && change >= 64 || (offered == 0) != (spare == 0)
    })
}

/// Sends an OFFER to each owner whose available amount has changed significantly.
fn offer(driver: &HolderDriver) {
    for slot in Slot::all() {
        let update = driver.with(|state| {
            let owner = state.up[slot.index()]?;
            let (_, limit) = state.machine.usage_of(slot);
            let spare = state.machine.spare().min(sysctls::owner_max().saturating_sub(limit));
            should_offer(state.offered[slot.index()], spare).then_some((owner, spare))
        });
        if let Some((owner, spare)) = update.flatten() {
            send_offer(driver, owner, spare);
        }
    }
}

fn send_offer(driver: &HolderDriver, owner: Peer, spare: u32) {
    let offer = Offer { spare }.encode();
    // An offer that fails is not recorded, so the next pass repeats it.
    if wire::send(owner, Class::Control, Offer::KIND, &[&offer]).is_ok() {
        sysctls::count_offer();
        driver.with(|state| state.offered[owner.slot.index()] = Some(spare));
    }
}

/// Sends the HAND_BACK messages that are due, and returns the time until the next pass.
fn hand_back(driver: &HolderDriver) -> Duration {
    let now = net::now();
    while let Some((owner, message)) =
        driver.with(|state| state.machine.poll_hand_back(now)).flatten()
    {
        // HAND_BACK is repeated for as long as there is an excess.
        let _ = wire::send(owner, Class::Control, HandBack::KIND, &[&message.encode()]);
    }
    let next = driver.with(|state: &mut State| state.machine.poll_timeout(now)).flatten();
    next.map_or(PASS_INTERVAL, |at| Duration::from_nanos(at.since(now).as_ns()).min(PASS_INTERVAL))
}
