//! Carries out the effects that the migration state machines request. This runs on the driver
//! thread, which must not block: slow work goes to a worker, and work that needs a task's own
//! context is handed to that task.

use alloc::sync::Arc;

use kapi::{task::relatives::ReservedPids, Errno, Result};
use netproto::{msg::migrate::ImageKind, AttemptId, Epoch, GlobalPid, Slot};
use sched_migrate::{effect::Report, Effect, Failure, Work};

use super::{forget_resident, notify, target};
use crate::{
    fs,
    job::{
        events::{self, ProcessEvent},
        list::Relocation,
    },
    postcopy::address_space,
    proc::{
        dump::{
            freeze::{Command, Freezer},
            frozen,
            image::Plan,
            outgoing::{Outgoing, OUTGOING},
        },
        exec::retry,
        migrate::{finish::remove_outgoing, homeward, source},
        runtime::{
            self,
            residents::{SPACES, WITHOUT_SURROGATE},
            watches::WATCHES,
            with_mover, Input, Runtime,
        },
        surrogate::{
            delegation,
            departures::{self, Departure, DEPARTURES},
            record::{record, Record, Role, RECORDS},
            signals,
        },
        types::outcome::{dump_failure, StepResult},
    },
};

/// Carries out all pending effects.
pub(crate) fn perform_all(proc: &'static Runtime) {
    while let Some(effect) = with_mover(proc, |mover, _| mover.poll_effect()).flatten() {
        perform(proc, effect);
    }
}

#[inline(never)]
fn perform(proc: &'static Runtime, effect: Effect) {
    log::debug!("{effect:?}");
    match effect {
        Effect::Send { to, message } => {
            let encoded = message.encode();
            runtime::send(to, encoded.kind, encoded.payload());
        }
        Effect::Prepare { attempt, process, target, origin, epoch, .. } => {
            prepare(proc, process, Plan { attempt, target, origin, epoch });
        }
        Effect::Freeze { attempt, process, has_failed } => {
            freeze(proc, attempt, process, has_failed)
        }
        Effect::SendFreezeImage { attempt, process, target } => {
            send_freeze_image(proc, attempt, process, target)
        }
        Effect::DropImage { attempt } => drop_image(proc, attempt),
        Effect::Thaw { process, epoch } => thaw(proc, process, epoch),
        Effect::BecomeSurrogate { process, slot, epoch } => {
            become_surrogate(proc, process, slot, epoch);
        }
        Effect::End { process, slot, epoch } => end(proc, process, slot, epoch),
        Effect::PlaceAgain { process, epoch, not_at } => retry::place(proc, process, epoch, not_at),
        Effect::Kill { process, failure } => kill(proc, process, failure),
        Effect::Restore { attempt, arrival, .. } => target::restore(proc, attempt, arrival),
        Effect::Apply { attempt, .. } => {
            if let Some(incoming) = target::incoming(proc, attempt) {
                incoming.begin_apply();
            }
        }
        Effect::Release { attempt, origin, epoch, .. } => {
            target::release(proc, attempt, origin, epoch)
        }
        Effect::Discard { attempt, .. } => target::discard(proc, attempt),
        Effect::Moved { process, slot, epoch } => {
            if let Some(record) = record(proc, process) {
                record.update(|state| (state.slot, state.epoch) = (slot, epoch));
            }
        }
        Effect::BodyLost { process, slot, epoch } => body_lost(proc, process, slot, epoch),
        Effect::OriginLost { process } => origin_lost(proc, process),
        Effect::KillBody { process, slot, epoch } => signals::pass_on_kill(process, 0, slot, epoch),
        Effect::Report(outcome) => report(proc, &outcome),
    }
}

fn outgoing(proc: &Runtime, process: GlobalPid) -> Option<Arc<Outgoing>> {
    proc.tables.lock()[&OUTGOING].get(process).cloned()
}

fn prepare(proc: &'static Runtime, process: GlobalPid, plan: Plan) {
    let attempt = plan.attempt;
    let fail = |failure| proc.push(Input::Source(attempt, Err(failure)));
    let Some(outgoing) = outgoing(proc, process) else {
        return fail(Failure::Aborted);
    };
    // Create the freeze here, so that a thaw finds it even if the worker has not started.
    if let Some(Err(errno)) = outgoing.is_relocation().then(|| outgoing.freezer()) {
        return fail(dump_failure(errno));
    }
    let work = move || {
        if let Err(failure) = source::prepare(&outgoing, &plan) {
            proc.push(Input::Source(attempt, Err(failure)));
        }
    };
    if proc.spawn(work).is_err() {
        fail(Failure::NoMemory);
    }
}

fn freeze(proc: &'static Runtime, attempt: AttemptId, process: GlobalPid, has_failed: bool) {
    let Some(outgoing) = outgoing(proc, process) else {
        return;
    };
    if outgoing.kind == ImageKind::Exec {
        // The task of a restarted exec is already a surrogate, so there is nothing to freeze.
        if record(proc, process).is_some() {
            proc.push(Input::Source(attempt, Ok(StepResult::Frozen)));
        } else if !outgoing.proceed() {
            proc.push(Input::Source(attempt, Err(Failure::Aborted)));
        }
        return;
    }
    // Create the freeze here, so that a thaw finds it even if the worker has not started.
    let begun = outgoing.freezer().and_then(|freezer| {
        proc.spawn(move || {
            proc.push(Input::Source(attempt, frozen::compare(&outgoing, &freezer, has_failed)))
        })
    });
    if let Err(errno) = begun {
        proc.push(Input::Source(attempt, Err(dump_failure(errno))));
    }
}

fn send_freeze_image(proc: &'static Runtime, attempt: AttemptId, process: GlobalPid, target: Slot) {
    let Some(outgoing) = outgoing(proc, process) else {
        return;
    };
    // If sending fails, the target never replies, and the source then asks the origin.
    let work = move || {
        if let Err(failure) = source::send_freeze_image(&outgoing, attempt, target) {
            log::warn!("{process}: cannot send the freeze image: {failure}");
        }
    };
    if let Err(errno) = proc.image_senders.push(work) {
        log::warn!("{process}: cannot queue the freeze image: {errno}");
    }
}

fn next_outgoing(proc: &Runtime, last: Option<GlobalPid>) -> Option<(GlobalPid, Arc<Outgoing>)> {
    let tables = proc.tables.lock();
    let mut all = tables[&OUTGOING].iter();
    all.find(|(process, _)| last.is_none_or(|last| *process > last))
        .map(|(process, outgoing)| (process, outgoing.clone()))
}

fn drop_image(proc: &Runtime, attempt: AttemptId) {
    let mut last = None;
    // Drop the image outside the locks, because its destructors take locks of their own.
    while let Some((process, outgoing)) = next_outgoing(proc, last) {
        last = Some(process);
        let mut out = outgoing.dump.lock();
        let dropped = out.take_if(|out| out.attempt == attempt);
        drop(out);
        drop(dropped);
    }
}

fn thaw(proc: &Runtime, process: GlobalPid, epoch: Epoch) {
    if let Some(record) = record(proc, process) {
        record.update(|state| state.epoch = epoch);
    }
    if let Some(outgoing) = outgoing(proc, process) {
        outgoing.command(Command::Thaw);
    }
}

/// Detaches the old address spaces from the attempt, so that they stay available to the target.
/// Returns whether there were any.
fn keep_memory(outgoing: &Outgoing) -> bool {
    let spaces = outgoing.dump.lock().as_mut().map(|out| core::mem::take(&mut out.spaces));
    spaces.into_iter().flatten().map(address_space::settle_source).count() != 0
}

fn become_surrogate(proc: &Runtime, process: GlobalPid, slot: Slot, epoch: Epoch) {
    let Some(outgoing) = outgoing(proc, process) else {
        return;
    };
    if outgoing.is_adopted {
        end(proc, process, slot, epoch);
        return proc.push(Input::Adopted(process));
    }
    let keeps = keep_memory(&outgoing);
    if outgoing.kind == ImageKind::Exec {
        if let Some(record) = record(proc, process) {
            record.update(|state| (state.slot, state.epoch) = (slot, epoch));
            events::process(process, ProcessEvent::Placed, slot, 0);
        }
        return;
    }
    let record = new_surrogate(proc, &outgoing, slot, epoch, keeps).inspect_err(|errno| {
        log::error!("{process}: killed, because its surrogate cannot be created: {errno}");
        signals::kill_body(process, slot, epoch);
        outgoing.task.kill();
    });
    dismiss_tasks(proc, &outgoing, (slot, epoch), record.ok());
}

/// Has the tasks of a tree that has left exit, except for the one that becomes its surrogate.
#[inline(never)]
fn dismiss_tasks(
    proc: &Runtime,
    outgoing: &Outgoing,
    (slot, epoch): (Slot, Epoch),
    surrogate: Option<Arc<Record>>,
) {
    let root = outgoing.process;
    let note = |freezer: Arc<Freezer>| {
        if let (Some(record), Ok(ids)) = (&surrogate, freezer.further_ids()) {
            let reserved = ReservedPids::new(&record.task, &ids);
            record.state.lock().reserved = reserved;
        }
        let all = freezer.main_threads()?.into_iter();
        let mut old = all.filter(|(pid, _)| surrogate.is_none() || *pid != root.pid.0);
        let mut tables = proc.tables.lock();
        old.try_for_each(|(_, task)| departures::note_old_task(&mut tables, task))
    };
    if let Some(Err(errno)) = outgoing.active_freezer().map(note) {
        log::warn!("{root}: cannot note the tasks that it has left: {errno}");
    }
    outgoing.command(Command::Migrated(slot, epoch, surrogate));
}

#[inline(never)]
fn new_surrogate(
    proc: &Runtime,
    outgoing: &Outgoing,
    slot: Slot,
    epoch: Epoch,
    keeps: bool,
) -> Result<Arc<Record>> {
    let process = outgoing.process;
    // Look the task up again, because an exec by another thread makes that the main thread.
    let task = proc.tables.lock().jobs.find(process)?;
    let record = Record::new(process, task, Role::Surrogate, (slot, epoch), 0)?;
    record.update(|state| {
        state.keeps_memory = keeps;
        state.memory_request = outgoing.request;
    });
    let mut tables = proc.tables.lock();
    // The process was killed during the handover. The handling of its exit would not remove a
    // record that is created afterwards.
    if record.task.dead() || tables[&WATCHES].get(process).is_none() {
        return Err(Errno::ESRCH);
    }
    delegation::depart(&record);
    tables[&WITHOUT_SURROGATE].retain(|one| *one != process);
    tables[&RECORDS].insert(process, record.clone())?;
    Ok(record)
}

fn end(proc: &Runtime, process: GlobalPid, slot: Slot, epoch: Epoch) {
    let Some(outgoing) = outgoing(proc, process) else {
        return;
    };
    keep_memory(&outgoing);
    {
        // The process continues elsewhere, so the exit of its task must not be reported.
        let mut tables = proc.tables.lock();
        if let Some(origin) = tables[&RECORDS].remove(process).map(|record| record.peer()) {
            tables[&DEPARTURES].note(Departure { process, origin, target: (slot, epoch) });
        }
        tables[&WATCHES].remove(process);
        tables[&SPACES].remove(process);
        forget_resident(&mut tables, process);
        if let Some(job) =
            tables.jobs.get_mut(process.job).ok().filter(|_| outgoing.is_relocation())
        {
            job.relocation = Relocation::Left;
        }
    }
    dismiss_tasks(proc, &outgoing, (slot, epoch), None);
}

fn kill(proc: &Runtime, process: GlobalPid, failure: Failure) {
    log::warn!("{process}: killed during a move: {failure}");
    if let Some(body) = record(proc, process).filter(|_| failure == Failure::OriginDown) {
        report_origin_lost(&body);
    }
    if let Some(outgoing) = outgoing(proc, process) {
        outgoing.command(Command::Kill);
        outgoing.task.kill();
    }
}

fn body_lost(proc: &'static Runtime, process: GlobalPid, slot: Slot, epoch: Epoch) {
    let Some(record) = record(proc, process) else {
        return;
    };
    let saved_exec = {
        let mut state = record.state.lock();
        // The body had exited before its node failed, and only the surrogate has yet to follow.
        if state.exit.is_some() {
            return;
        }
        (state.epoch, state.failed_node) = (epoch, Some(slot));
        state.saved_exec.clone()
    };
    if saved_exec.is_some_and(|saved_exec| saved_exec.is_repeatable()) {
        retry::place(proc, process, epoch, slot);
    } else {
        record.lose();
    }
}

fn origin_lost(proc: &Runtime, process: GlobalPid) {
    let record = proc.tables.lock()[&RECORDS].remove(process);
    if let Some(record) = record.filter(|record| record.role() == Role::Body) {
        report_origin_lost(&record);
        record.task.kill();
    }
}

fn report_origin_lost(body: &Record) {
    let is_placed = body.state.lock().is_placed;
    events::process(body.process, ProcessEvent::OriginLost, body.peer().0, is_placed.into());
}

fn report(proc: &Runtime, report: &Report) {
    let known = outgoing(proc, report.process);
    // If the exec has been restarted, the entry already belongs to the new request.
    let known = known.filter(|outgoing| outgoing.request == report.request.0);
    if let Some(outgoing) = &known {
        // After a failed move home, a grace period would undo the backoff of the next attempts.
        if report.result.is_err() && outgoing.kind == ImageKind::Live && !outgoing.is_homeward() {
            fs::begin_grace(report.process.job);
        }
        if let (Err(failure), true) = (report.result, outgoing.is_homeward()) {
            homeward::note_failure(report.process.job, failure);
        }
        remove_outgoing(proc, report.process);
    }
    match report.work {
        Work::Running => {
            notify::report(report, known.as_deref());
        }
        // No request waits for the result of a placement.
        Work::Exec | Work::PlacedAgain => {
            retry::handle_report(
                proc,
                report,
                known.as_ref().and_then(|outgoing| outgoing.saved_exec.as_deref()),
            );
        }
    }
}
