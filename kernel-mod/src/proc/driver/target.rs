//! The target side of a migration on the driver thread: starts a restore, and releases or discards
//! the restored process tree when the protocol has decided.

use alloc::sync::Arc;

use kapi::{alloc::shared, task::Task, Errno, Result};
use netproto::{msg::process::Ids, AttemptId, Epoch, Slot};
use sched_migrate::{effect::Arrival, Step};

use super::notify;
use crate::{
    job,
    postcopy::address_space,
    proc::{
        placement::listed,
        restore::incoming::{Incoming, Member, INCOMING},
        runtime::{
            residents::{SETTLING, SPACES, WITHOUT_SURROGATE},
            rpc, Input, Runtime,
        },
        surrogate::{
            delegation,
            record::{Record, Role, RECORDS},
        },
        types::outcome::restore_failure,
    },
};

pub(crate) fn incoming(proc: &Runtime, attempt: AttemptId) -> Option<Arc<Incoming>> {
    proc.tables.lock()[&INCOMING].get(attempt).cloned()
}

pub(crate) fn restore(proc: &'static Runtime, attempt: AttemptId, into: Arrival) {
    let Some(incoming) = incoming(proc, attempt) else {
        return;
    };
    if let Err(errno) = begin_restore(&incoming, into) {
        proc.push(Input::Target(attempt, Err(restore_failure(Step::Fork, errno))));
    }
}

#[inline(never)]
fn begin_restore(incoming: &Incoming, into: Arrival) -> Result {
    for member in incoming.members.iter().filter(|it| !incoming.is_exec() && !it.is_borrower()) {
        let target = address_space::create_target(incoming.source, member.manifest.subject.space)?;
        *member.space.lock() = Some(target);
    }
    match (into, &incoming.record) {
        (Arrival::Guest, _) => {
            notify::restore(incoming);
            Ok(())
        }
        (Arrival::Home, Some(record)) => {
            record.update(|state| state.become_helper = Some(incoming.attempt));
            Ok(())
        }
        (Arrival::Home, None) => Err(Errno::ESRCH),
    }
}

pub(crate) fn release(proc: &'static Runtime, attempt: AttemptId, origin: Slot, epoch: Epoch) {
    let Some(incoming) = incoming(proc, attempt) else {
        return;
    };
    for member in &incoming.members {
        let Err(errno) = register_process(proc, &incoming, member, origin, epoch) else { continue };
        log::error!("{}: killed, because it cannot be registered here: {errno}", member.process());
        member.task().iter().for_each(Task::kill);
        if incoming.arrival == Arrival::Guest && member.process() == incoming.process {
            // Queued, so that the exit is reported after the source has been told of the commit.
            proc.push(Input::DiedBeforeRelease(incoming.process, origin, epoch));
        }
    }
    if incoming.root().freeze_image().is_ok_and(|part| part.contents.orphans.is_some()) {
        job::address_of(incoming.process.job).inspect(|address| address.arrive());
    }
    incoming.release();
    proc.tables.lock()[&INCOMING].remove(attempt);
}

#[inline(never)]
fn register_process(
    proc: &Runtime,
    incoming: &Incoming,
    member: &Member,
    origin: Slot,
    epoch: Epoch,
) -> Result {
    let process = member.process();
    let space = member.space.lock().take();
    if let Some(space) = &space {
        // If the memory is already lost, the process finds out at its first missing page.
        let _ = space.start();
    }
    let task = member.task()?;
    let mut tables = proc.tables.lock();
    if let Some(space) = space {
        tables[&SPACES].insert(process, shared(space)?)?;
    }
    let is_guest_root = incoming.arrival == Arrival::Guest && process == incoming.process;
    if is_guest_root && member.manifest.subject.parent_pid == ckpt::tree::INIT {
        proc.push(Input::Adopted(process));
    } else if is_guest_root {
        let user = member.manifest.subject.surrogate_user;
        let record = Record::new(process, task, Role::Body, (origin, epoch), user)?;
        let all = incoming.members.iter().map(|it| &it.manifest);
        let stayed = incoming
            .members
            .iter()
            .find(|it| ckpt::tree::is_in_former_group(&it.manifest.subject, all.clone()));
        let group = stayed.and_then(|it| it.task().ok()).as_ref().unwrap_or(&record.task).group();
        let subject = &member.manifest.subject;
        let is_from_home =
            tables.jobs.get(process.job)?.home == origin && origin == incoming.source;
        let ids = Ids { group: subject.group_pid.0.into(), session: subject.session_pid.0.into() };
        let is_stopped = member.freeze_image().is_ok_and(|it| it.signals.stop.signal().is_some());
        record.update(|state| {
            state.stopped = is_stopped;
            state.is_placed = incoming.is_exec();
            state.group = Some(group);
            state.home_ids = is_from_home.then_some(ids);
        });
        // Its orphans cannot ask once it has exited. Even at home, a group in the init's session
        // may be a substitute.
        if !is_from_home || subject.session_pid == ckpt::tree::INIT && !incoming.is_exec() {
            let root = record.clone();
            let _ = proc.spawn(move || {
                if let Ok(ids) = rpc::query_ids(origin, process) {
                    root.state.lock().home_ids = Some(ids);
                }
            });
        }
        return Ok(tables[&RECORDS].insert(process, record)?);
    }
    if let Some(surrogate) = tables[&RECORDS].remove(process) {
        delegation::arrive(&surrogate);
        listed::count(&mut tables, &surrogate, None);
    }
    if incoming.surrogate_of(member).is_some() && !incoming.is_exec() {
        tables[&SETTLING].insert(process, task.identity())?;
    }
    tables[&WITHOUT_SURROGATE].try_reserve(1)?;
    tables[&WITHOUT_SURROGATE].push(process);
    Ok(())
}

pub(crate) fn discard(proc: &'static Runtime, attempt: AttemptId) {
    let Some(incoming) = incoming(proc, attempt) else {
        proc.push(Input::Discarded(attempt));
        return;
    };
    if let Some(record) = &incoming.record {
        // The surrogate may not have started to become the helper yet.
        record.state.lock().become_helper.take_if(|wanted| *wanted == attempt);
    }
    incoming.discard();
}
