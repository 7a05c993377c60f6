//! The ioctls that list the processes on this node and the locations of those that have left.

use alloc::vec::Vec;

use holon_uapi::proc as uapi;
use kapi::{
    task::Task,
    uaccess::{self, UserSlice},
    Errno, Result,
};
use netproto::{GlobalPid, Slot};
use zerocopy::IntoBytes;

use crate::{
    base::ioctl::{read_arg, OpenFile},
    job::{self, Tables},
    proc::{
        dump::outgoing::OUTGOING,
        restore::incoming::{restores_of, INCOMING},
        runtime::residents::{SPACES, WITHOUT_SURROGATE},
        surrogate::{
            departures::has_left,
            record::{Record, Role, RECORDS},
        },
        types::ids::process_of,
    },
};

fn info(process: GlobalPid, task: &Task, role: u32, slot: Slot, epoch: u64) -> uapi::ProcInfo {
    uapi::ProcInfo {
        slot: u32::from(slot.get()),
        epoch,
        host_pid: task.pid_here(),
        comm: task.comm(),
        ..base_entry(process, role)
    }
}

fn base_entry(process: GlobalPid, role: u32) -> uapi::ProcInfo {
    uapi::ProcInfo {
        job: process.job.0,
        pid: i32::try_from(process.pid.0).unwrap_or(0),
        role,
        remote_slot: uapi::NO_SLOT,
        ..Default::default()
    }
}

/// Adds whether the process is being moved, and how many of its pages are on which other node.
fn add_state(tables: &Tables, process: GlobalPid, entry: &mut uapi::ProcInfo) {
    if tables[&OUTGOING].get(process).is_some() {
        entry.state |= uapi::PSTATE_MOVING;
    }
    let Some(space) = tables[&SPACES].get(process) else { return };
    entry.remote_pages = space.stat().outstanding;
    if entry.remote_pages != 0 {
        entry.remote_slot = u32::from(space.source().get());
    }
}

fn record_entry(tables: &Tables, process: GlobalPid, record: &Record) -> uapi::ProcInfo {
    let (slot, epoch) = record.peer();
    let role = match record.role() {
        Role::Surrogate => uapi::ROLE_SURROGATE,
        Role::Body => uapi::ROLE_BODY,
    };
    let mut entry = info(process, &record.task, role, slot, epoch.0);
    let state = record.state.lock();
    entry.state |= if state.stopped { uapi::PSTATE_STOPPED } else { 0 };
    entry.state |= if state.saved_exec.is_some() { uapi::PSTATE_PLACED } else { 0 };
    entry.kept_pages = u64::from(state.keeps_memory);
    drop(state);
    add_state(tables, process, &mut entry);
    entry
}

fn infos(tables: &Tables) -> Result<Vec<uapi::ProcInfo>> {
    let mut list = Vec::new();
    list.try_reserve(tables[&RECORDS].len() + tables[&WITHOUT_SURROGATE].len())?;
    for (process, record) in tables[&RECORDS].iter() {
        list.push(record_entry(tables, process, record));
    }
    // A process that has arrived here becomes a surrogate if one of its execs is placed.
    for process in
        tables[&WITHOUT_SURROGATE].iter().filter(|it| tables[&RECORDS].get(**it).is_none())
    {
        let mut entry = base_entry(*process, uapi::ROLE_HOME);
        add_state(tables, *process, &mut entry);
        list.push(entry);
    }
    for (_, incoming) in tables[&INCOMING].iter() {
        let (slot, epoch) = (incoming.source, incoming.epoch.0);
        list.try_reserve(incoming.members.len())?;
        for member in
            incoming.members.iter().filter(|it| tables[&RECORDS].get(it.process()).is_none())
        {
            let entry = |task| info(member.process(), &task, uapi::ROLE_RESTORING, slot, epoch);
            list.extend(member.task().map(entry));
        }
    }
    Ok(list)
}

pub(crate) fn proc_list(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut call: uapi::ProcList = read_arg(arg)?;
    let list = infos(&*job::lock()?)?;
    let room = call.count_max as usize;
    let fitting = list.len().min(room);
    let to = UserSlice::new(call.entries, room.saturating_mul(size_of::<uapi::ProcInfo>()));
    to.write(list[..fitting].as_bytes())?;
    call.count = list.len() as u32;
    uaccess::write(arg, &call).map(|()| 0)
}

pub(crate) fn proc_find(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: uapi::ProcInfo = read_arg(arg)?;
    let process = process_of(call.job, call.pid)?;
    let entry = {
        let tables = job::lock()?;
        match tables[&RECORDS].get(process) {
            Some(record) => record_entry(&tables, process, record),
            None if has_left(&tables, process) => return Err(Errno::ESRCH),
            None => {
                let task = tables.jobs.find(process)?;
                let is_coming = restores_of(&tables, process).next().is_some();
                let mut entry =
                    base_entry(process, if is_coming { uapi::ROLE_RESTORING } else { 0 });
                (entry.host_pid, entry.comm) = (task.pid_here(), task.comm());
                add_state(&tables, process, &mut entry);
                entry
            }
        }
    };
    uaccess::write(arg, &entry).map(|()| 0)
}
