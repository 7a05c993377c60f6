//! The driver thread. It feeds messages, task exits and timeouts one at a time to the migration
//! state machines (`sched_migrate::Mover`), and has the resulting effects carried out.

mod assembly;
mod checkpoint;
pub(crate) mod counters;
mod effects;
mod notify;
mod target;

use alloc::sync::Arc;
use core::{sync::atomic::Ordering, time::Duration};

use kapi::{clock, task::exits, thread, wait::Mode};
use netproto::{AttemptId, GlobalPid, Instant, Kind, Message, Slot};
use sched_migrate::{attempt::Issuer, Failure};

use self::assembly::Assemblies;
use super::{
    dump::outgoing::OUTGOING,
    object::usage,
    placement::{
        learn::{self, LEARNING},
        listed::{self, uncount_local},
    },
    restore::incoming::{restores_of, Incoming, INCOMING},
    runtime::{
        residents::{SPACES, WITHOUT_SURROGATE},
        watches::{self, WATCHES},
        with_mover, Input, Runtime,
    },
    surrogate::{
        departures::{self, DEPARTURES},
        record::{ExitStatus, Record, Role, RECORDS},
        shutdown,
        signals::{self, EXITED_GROUPS},
    },
    types::{ids::is_local, outcome::StepResult},
};
use crate::{
    base::node,
    job::{events, Tables},
    net,
};

/// The high bytes of the message kinds that the driver handles.
pub(super) const MIGRATE: u8 = 0x02;
pub(super) const SURROGATE: u8 = 0x03;

/// The delay before retrying messages for which there was no queue space or memory, and before
/// checking again whether the tasks that moves have left behind have exited.
const RETRY_NS: u64 = 200_000_000;
/// The most inputs that are handled before task exits and timeouts are checked.
const BATCH_MAX: usize = 64;

/// The main loop of the driver thread.
pub(crate) fn run(proc: &'static Runtime) {
    let mut assemblies = Assemblies::default();
    while !thread::should_stop() {
        wait(proc);
        proc.waiting.store(false, Ordering::Release);
        let mut more = true;
        while more {
            more = step(proc, &mut assemblies);
        }
    }
}

fn wait(proc: &Runtime) {
    let deadline = proc.mover.lock().as_ref().and_then(|mover| mover.poll_timeout());
    let deadline_ns = earliest_deadline(proc);
    let has_old_tasks = departures::forget_exited_tasks(&mut proc.tables.lock());
    let retry_ns =
        if proc.outbox.retry() || has_old_tasks { clock::now_ns() + RETRY_NS } else { u64::MAX };
    let wanted_ns = deadline.map_or(u64::MAX, Instant::as_ns).min(deadline_ns).min(retry_ns);
    let left = (wanted_ns != u64::MAX)
        .then(|| Duration::from_nanos(wanted_ns.saturating_sub(clock::now_ns())));
    if left == Some(Duration::ZERO) {
        return;
    }
    let ready = || proc.waiting.load(Ordering::Acquire) || exits::any() || thread::should_stop();
    // The loop checks for all kinds of work, however the wait ends.
    let _ = proc.wake.wait(Mode::Idle, left, ready);
}

/// Handles a batch of inputs and their effects. Returns whether there was any input.
fn step(proc: &'static Runtime, assemblies: &mut Assemblies) -> bool {
    let mut any = false;
    for _ in 0..BATCH_MAX {
        let Some(input) = proc.pop() else { break };
        any = true;
        handle(proc, assemblies, input);
        effects::perform_all(proc);
    }
    while let Some(report) = exits::next() {
        any = true;
        let ended =
            ExitStatus { status: report.status, usage: Some(usage::from_raw(&report.usage)) };
        let group_killer = (report.with_group != 0).then_some(report.killer);
        process_exited(proc, watches::watched(report.id), &ended, group_killer);
        effects::perform_all(proc);
    }
    while let Some(id) = exits::next_stopped() {
        any = true;
        process_stopped(proc, watches::watched(id));
        effects::perform_all(proc);
    }
    with_mover(proc, |mover, now| mover.handle_timeout(now));
    expire_overdue(proc);
    effects::perform_all(proc);
    with_mover(proc, |mover, _| counters::publish(mover.stats()));
    any
}

/// The earliest deadline of all outgoing migrations.
fn earliest_deadline(proc: &Runtime) -> u64 {
    let tables = proc.tables.lock();
    let all = tables[&OUTGOING].iter().map(|(_, outgoing)| outgoing.deadline_ns());
    all.min().unwrap_or(u64::MAX)
}

/// Aborts a migration whose deadline has passed, unless its target may already commit it or its
/// progress has earned it overtime.
fn expire_overdue(proc: &Runtime) {
    let now_ns = clock::now_ns();
    if earliest_deadline(proc) > now_ns {
        return;
    }
    let late = {
        let tables = proc.tables.lock();
        let mut all = tables[&OUTGOING].iter();
        all.find(|(_, outgoing)| outgoing.deadline_ns() <= now_ns)
            .map(|(process, outgoing)| (process, outgoing.clone()))
    };
    if let Some((process, outgoing)) = late {
        outgoing.set_deadline(u64::MAX);
        with_mover(proc, |mover, now| mover.expire(now, process));
        proc.wake_driver();
    }
}

fn handle(proc: &'static Runtime, assemblies: &mut Assemblies, input: Input) {
    match input {
        Input::Message(message) => handle_message(proc, assemblies, message),
        Input::PeerUp(slot) => {
            peer_up(proc, slot);
        }
        Input::PeerDown(slot) => {
            assemblies.forget(slot);
            proc.tables.lock().jobs.fence_addresses(slot);
            with_mover(proc, |mover, now| mover.handle_peer_down(now, slot));
            crate::job::fence::kill_guests(slot);
        }
        Input::Source(attempt, outcome) => {
            with_mover(proc, |mover, now| match outcome {
                Ok(StepResult::Frozen) => mover.frozen(now, attempt),
                Ok(StepResult::Incompatible) => mover.incompatible(now, attempt),
                Ok(_) => {}
                Err(failure) => mover.capture_failed(now, attempt, failure),
            });
        }
        Input::DumpProgressed(process) => {
            with_mover(proc, |mover, now| mover.dump_progressed(now, process));
        }
        Input::RestoreProgressed(attempt) => {
            with_mover(proc, |mover, now| mover.restore_progressed(now, attempt));
        }
        Input::Killed(process) => {
            with_mover(proc, |mover, now| mover.killed(now, process));
        }
        Input::Fetched(process) => {
            with_mover(proc, |mover, now| mover.fetched(now, process));
        }
        Input::Target(attempt, outcome) if Issuer::Checkpoint.has_issued(attempt) => {
            checkpoint::advance(proc, attempt, outcome);
        }
        Input::Target(attempt, outcome) => {
            with_mover(proc, |mover, now| match outcome {
                Ok(StepResult::Applied(bytes)) => mover.applied(now, attempt, bytes),
                Ok(_) => mover.restored(now, attempt),
                Err(failure) => mover.restore_failed(now, attempt, failure),
            });
        }
        Input::DiedBeforeRelease(process, origin, epoch) => {
            signals::report_exit(process, origin, epoch, &ExitStatus::KILLED);
            with_mover(proc, |mover, now| mover.ended(now, process));
        }
        Input::Adopted(process) => {
            with_mover(proc, |mover, now| mover.ended(now, process));
        }
        Input::Discarded(attempt) => {
            proc.tables.lock()[&INCOMING].remove(attempt);
            with_mover(proc, |mover, now| mover.discarded(now, attempt));
        }
    }
}

fn peer_up(proc: &Runtime, slot: Slot) {
    let version = net::peer(slot).map(|(_, info, _)| info.module_version);
    let is_compatible =
        version.is_some_and(|it| netproto::release::are_compatible(it, node::MODULE_VERSION));
    with_mover(proc, |mover, _| match is_compatible {
        true => mover.handle_peer_up(slot),
        false => mover.handle_incompatible_peer_up(slot),
    });
    if !is_compatible {
        log::warn!("node {slot} runs an incompatible module; no process can move to or from it");
    }
}

#[inline(never)]
fn handle_message(proc: &'static Runtime, assemblies: &mut Assemblies, message: Message) {
    let [class, _] = message.kind.0.to_be_bytes();
    if class == SURROGATE {
        signals::message(proc, &message);
        return;
    }
    if message.kind == Kind::MIGRATE_ABORT {
        assemblies.abort(message.from, &message.payload);
    }
    match message.kind {
        Kind::MIGRATE_PREPARE => assemblies.handle_manifest(proc, message.from, &message.payload),
        Kind::MIGRATE_FREEZE_CHUNK => {
            assemblies.handle_freeze_image(proc, message.from, &message.payload)
        }
        kind => match sched_migrate::Message::decode(kind, &message.payload) {
            Some(Ok(decoded)) => {
                with_mover(proc, |mover, now| mover.handle_message(now, message.from, decoded));
            }
            Some(Err(error)) => {
                log::warn!("invalid message {:#06x} from node {}: {error}", kind.0, message.from);
            }
            None => log::warn!("unknown message {:#06x} from node {}", kind.0, message.from),
        },
    }
}

/// Handles the exit of a watched process.
#[inline(never)]
fn process_exited(
    proc: &'static Runtime,
    process: GlobalPid,
    ended: &ExitStatus,
    group_killer: Option<u32>,
) {
    let (record, outgoing) = {
        let mut tables = proc.tables.lock();
        tables[&WATCHES].remove(process);
        tables[&SPACES].remove(process);
        learn::exited(&mut tables, process, ended);
        forget_resident(&mut tables, process);
        let record = tables[&RECORDS].remove(process);
        record.iter().for_each(|record| tables[&EXITED_GROUPS].note(record));
        tables[&DEPARTURES].forget(process);
        (record, tables[&OUTGOING].get(process).cloned())
    };
    let mut last = None;
    while let Some(incoming) = next_incoming(proc, process, last) {
        last = Some(incoming.attempt);
        helper_exited(proc, &incoming, process);
    }
    if outgoing.is_some() {
        with_mover(proc, |mover, now| mover.killed(now, process));
        effects::perform_all(proc);
    }
    if let Some(record) = record {
        let (slot, epoch) = record.peer();
        match record.role() {
            Role::Body => {
                signals::report_exit(process, slot, epoch, ended);
                events::process(process, events::ProcessEvent::Exited, slot, ended.status as u64);
            }
            Role::Surrogate => {
                listed::count(&mut proc.tables.lock(), &record, None);
                signals::hang_up_foreground(&record);
                let told = record.state.lock().exit.is_some();
                if !told && Some(slot) != net::own_slot() && !is_lost_guest(proc, &record, ended) {
                    signals::forward_kill(&record, group_killer);
                }
            }
        }
    }
    with_mover(proc, |mover, now| mover.ended(now, process));
}

/// Whether this node's shutdown has killed a surrogate in another home's job. The body then counts
/// as lost when the session ends. A forwarded `SIGKILL` would look like a user's.
fn is_lost_guest(proc: &Runtime, surrogate: &Record, ended: &ExitStatus) -> bool {
    let is_ours = proc.tables.lock().jobs.get(surrogate.process.job).is_ok_and(|it| !it.is_away());
    !is_ours && shutdown::is_lost(surrogate.peer().0, ended)
}

/// A watched process has received `SIGSTOP`. A surrogate forwards that itself, except while its
/// process is returning: then it runs the restore helper, which the kernel simply stops.
fn process_stopped(proc: &Runtime, process: GlobalPid) {
    let mut last = None;
    while let Some(incoming) = next_incoming(proc, process, last) {
        last = Some(incoming.attempt);
        let Some(record) = incoming.record.as_ref().filter(|it| it.process == process) else {
            continue;
        };
        let is_known = record.state.lock().stopped;
        let stays = || with_mover(proc, |mover, now| mover.helper_stopped(now, incoming.attempt));
        // This precedes the discard, after which the surrogate may forward a `SIGCONT`.
        if !is_known && stays() == Some(true) {
            signals::forward_stop(record);
        }
    }
}

/// The next restore after `last` that includes the process. The tables cannot stay locked while the
/// caller handles one, so this replaces an iterator.
fn next_incoming(
    proc: &Runtime,
    process: GlobalPid,
    last: Option<AttemptId>,
) -> Option<Arc<Incoming>> {
    let tables = proc.tables.lock();
    let mut all = restores_of(&tables, process);
    all.find(|incoming| last.is_none_or(|last| incoming.attempt > last)).cloned()
}

fn helper_exited(proc: &Runtime, incoming: &Incoming, process: GlobalPid) {
    let was_helper = incoming.member(process).is_some_and(|member| incoming.forget_helper(member));
    if is_local(incoming.attempt) {
        // The state machines do not know a local restart, so they will not discard it.
        proc.tables.lock()[&INCOMING].remove(incoming.attempt);
    } else if was_helper {
        let attempt = incoming.attempt;
        let failure = Failure::Helper { step: sched_migrate::Step::Park, errno: 0 };
        if incoming.checkpoint.is_some() {
            // A report that the helper has queued before its exit says more, and has to come first.
            return incoming.report(Err(failure));
        }
        with_mover(proc, |mover, now| mover.restore_failed(now, attempt, failure));
    }
}

/// Forgets a process without a surrogate that has exited or left this node.
pub(crate) fn forget_resident(tables: &mut Tables, process: GlobalPid) {
    tables[&WITHOUT_SURROGATE].retain(|one| *one != process);
    tables[&LEARNING].forget(process);
    uncount_local(tables, process);
}
