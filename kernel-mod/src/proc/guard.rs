//! Applies the system call guard ([`sched_migrate::guard`]) to the processes that run away from
//! home. A call that needs the home is held back, the process tree migrates home, and the call is
//! made again there.

pub(crate) mod displaced;
pub(crate) mod relatives;

use alloc::{sync::Arc, vec::Vec};
use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    task::{
        current,
        syscall_guard::{self, Action, Current, FdClass, Hook, Hooked},
        Task,
    },
    uaccess, Errno, Result,
};
use netproto::{GlobalPid, Slot};
use sched_migrate::guard::{
    self, Caller, Cause, FileClass, Membership, Mount, RingRequest, Syscall, Verdict,
};

use super::{
    migrate::homeward::{self, ReturnReason},
    restore::incoming::{restores_of, Phase},
    runtime,
    surrogate::record::{is_surrogate, Record, Role, RECORDS},
};
use crate::{
    job::{
        self,
        events::{self, ProcessEvent},
    },
    net,
};

const _: () = assert!(guard::MOVABLE_RING_FLAGS == ckpt::object::fd::io_uring::SETUP_FLAGS);

/// The hook that the module installs.
pub(crate) struct Guard;

impl Hook for Guard {
    fn enter(&self, current: &Current, call: &syscall_guard::Syscall, why: Hooked) -> Action {
        let call = Syscall { number: call.number, args: call.args };
        let check = match why {
            Hooked::Guarded => guard::check,
            Hooked::Away => guard::check_unbalanced,
            Hooked::Displaced => return displaced::enter(current, &call),
        };
        let result = match check(&call, &Guest(current)) {
            Verdict::AskParent => relatives::own_parent().map(Ok),
            Verdict::Forward { pid, signal } => {
                relatives::kill(current, pid, signal).map(|sent| sent.map(|()| 0))
            }
            verdict => return apply(verdict, call.number),
        };
        result.map_or(Action::Run, Action::Return)
    }

    fn lookup(&self, current: &Current, call: &syscall_guard::Syscall, name: &[u8]) -> Action {
        let Some(mount) = Mount::named(name) else { return Action::Run };
        let call = Syscall { number: call.number, args: call.args };
        apply(guard::enter(mount, &call, &Guest(current)), call.number)
    }

    fn open_at_home(&self, number: u32) -> Errno {
        hold_call(Cause::FileOperation, number)
    }
}

fn apply(verdict: Verdict, number: u32) -> Action {
    match verdict {
        Verdict::Local | Verdict::AskParent | Verdict::Forward { .. } => Action::Run,
        Verdict::Answer(value) => Action::Return(Ok(value)),
        Verdict::PreferHome(cause) => hold(number, cause, OPTIONAL).unwrap_or(Action::Run),
        Verdict::HomeOrAnswer(cause, value) => {
            hold(number, cause, OPTIONAL).unwrap_or(Action::Return(Ok(value)))
        }
        Verdict::Home(cause) => hold(number, cause, REQUIRED).unwrap_or_else(|need| {
            need.report_refusal();
            Action::Return(Err(Errno::EREMOTE))
        }),
    }
}

/// The keys of the two needs; those of others are 0 and file handles. A refusal of the optional one
/// is remembered for a while, so that a process that cannot move is not inspected at each call.
const OPTIONAL: u64 = u64::MAX;
const REQUIRED: u64 = u64::MAX - 1;

/// Holds the call back until the caller is at home. Fails if it cannot get there.
#[inline(never)]
fn hold(number: u32, cause: Cause, key: u64) -> core::result::Result<Action, HomeCall> {
    let Some((process, home)) = calling_program() else { return Ok(Action::Run) };
    let need = HomeCall { process, home, number, cause, key };
    // The child of a `vfork` cannot move before its exec, so waiting would only delay the failure.
    if !syscall_guard::is_vfork_child() && homeward::request_return(need) {
        Ok(Action::Restart)
    } else {
        Err(need)
    }
}

/// Holds back an exec that works only at home, and returns the error with which it ends for now.
pub(crate) fn hold_exec() -> Errno {
    const EXECVE: u32 = 59;
    match apply(Verdict::Home(Cause::Node), EXECVE) {
        Action::Restart => Errno::ERESTARTNOINTR,
        Action::Run => Errno::ENOEXEC,
        Action::Return(_) => Errno::EREMOTE,
    }
}

/// The same for a call that turns out to need the home when it is already in progress.
pub(crate) fn hold_call(cause: Cause, number: u32) -> Errno {
    match apply(Verdict::Home(cause), number) {
        Action::Restart => Errno::ERESTARTNOINTR,
        Action::Run | Action::Return(_) => Errno::EREMOTE,
    }
}

/// The calling process and its job's home. None for a surrogate or a process that is still being
/// restored, since their calls are Holon's own.
pub(super) fn calling_program() -> Option<(GlobalPid, Slot)> {
    let tables = job::lock().ok()?;
    let (job, process) = tables.jobs.current()?;
    let is_restoring = restores_of(&tables, process).any(|it| it.phase() != Phase::Release);
    (!is_restoring && !is_surrogate(&tables, process)).then_some((process, job.home))
}

fn root_of_tree() -> Result<(Task, Option<Arc<Record>>)> {
    root_of(Task::current()?)
}

/// The root of a process's tree on this node, and its record if it has a surrogate. That is the
/// ancestor which is a child of the job's init, unless it is an orphan of another tree.
pub(crate) fn root_of(mut top: Task) -> Result<(Task, Option<Arc<Record>>)> {
    for _ in 0..ckpt::limits::MEMBERS_MAX {
        if top.is_orphan() {
            let tables = job::lock()?;
            let mut records = tables[&RECORDS].iter().map(|(_, record)| record);
            let body = records.find(|it| it.role() == Role::Body && top.is_in_tree_of(&it.task));
            return Ok(body.map_or((top.clone(), None), |it| (it.task.clone(), Some(it.clone()))));
        }
        top = top.parent()?;
    }
    Err(Errno::E2BIG)
}

/// A call that waits for its process to return home.
#[derive(Clone, Copy)]
struct HomeCall {
    process: GlobalPid,
    home: Slot,
    number: u32,
    cause: Cause,
    key: u64,
}

impl HomeCall {
    fn detail(&self) -> u64 {
        u64::from(self.cause.number()) << 32 | u64::from(self.number)
    }

    /// A program that retries the call in a loop must not flood the event log, so the latest
    /// reported process is remembered for each of several PID classes.
    fn report_refusal(&self) {
        static REPORTED: [AtomicU64; 256] = [const { AtomicU64::new(0) }; 256];
        let key = u64::from(self.process.job.0) << 32 | u64::from(self.process.pid.0);
        let last = &REPORTED[self.process.pid.0 as usize % REPORTED.len()];
        if last.swap(key, Ordering::Relaxed) != key {
            events::process(self.process, ProcessEvent::HomeRefused, self.home, self.detail());
        }
    }
}

impl ReturnReason for HomeCall {
    fn key(&self) -> u64 {
        self.key
    }

    fn processes(&self) -> Result<Vec<Task>> {
        collected([root_of_tree().map(|(root, _)| root)])
    }

    fn is_optional(&self) -> bool {
        self.key == OPTIONAL
    }

    /// By itself the caller would lose its parent and its process group.
    fn takes_whole_tree(&self) -> bool {
        true
    }

    fn report(&self, process: GlobalPid, goes: bool) {
        if goes {
            events::process(process, ProcessEvent::NeedsHome, self.home, self.detail());
        }
    }
}

struct Guest<'a>(&'a Current);

impl Caller for Guest<'_> {
    fn pid(&self) -> u32 {
        self.0.ids().pid
    }

    fn file(&self, fd: u32) -> FileClass {
        match self.0.fd(fd) {
            FdClass::Local => FileClass::Local,
            FdClass::Holonfs => FileClass::Holonfs,
            FdClass::Remote => FileClass::Remote,
            FdClass::RemoteRegular => FileClass::RemoteRegular,
            FdClass::Terminal => FileClass::Terminal,
        }
    }

    fn file_flags(&self, fd: u32) -> u32 {
        FileRef::of_fd(fd as i32).map_or(0, |file| file.info().flags)
    }

    fn runs_here(&self, id: u32) -> bool {
        let Ok(proc) = runtime::get() else { return false };
        let tables = proc.tables.lock();
        let Some((job, _)) = tables.jobs.current() else { return false };
        id > 1
            && Task::find_thread(&job.ns, id).is_ok()
            && !is_surrogate(&tables, GlobalPid::new(job.id.0, id))
    }

    fn has_parent_here(&self) -> bool {
        self.0.ids().parent > 1
    }

    fn home_parent(&self) -> Option<u32> {
        match root_of_tree().ok()?.1.filter(|root| root.task.is_current()) {
            Some(root) => root.state.lock().home_ids.map(|ids| ids.parent),
            // An orphan is a child of the init on every node.
            None => Some(ckpt::tree::INIT.0),
        }
    }

    fn is_starting(&self) -> bool {
        self.0.ids().age_ns < current::nanos(guard::STARTUP_TIME * net::timescale())
    }

    fn home_id(&self, of: Membership) -> Option<u32> {
        let (ids, record) = (self.0.ids(), root_of_tree().ok()?.1?);
        let (root, state) = (record.process, record.state.lock());
        // The restore has substituted the group that it put the tree in, and the init's session.
        // Any other was created by a process of the tree, and has the same ID on every node.
        match of {
            Membership::Group if state.group == Some(ids.group) && ids.group != root.pid.0 => {
                state.home_ids.map(|ids| ids.group)
            }
            Membership::Session if ids.session <= 1 => state.home_ids.map(|ids| ids.session),
            Membership::Group => Some(ids.group),
            Membership::Session => Some(ids.session),
        }
    }

    fn is_netlink_proxy(&self, fd: u32) -> bool {
        self.0.is_netlink_proxy(fd)
    }

    fn home_fs_type(&self, fd: u32) -> Option<u64> {
        self.0.home_fs_type(fd)
    }

    fn has_own_network(&self, family: u32) -> bool {
        self.0.has_own_network(family)
    }

    fn can_forward_socket(&self, family: u32, kind: u32, protocol: u32) -> bool {
        kapi::net::socket::is_forwarded(family, kind, protocol)
    }

    fn is_sandboxed(&self) -> bool {
        !self.0.rights().is_plain
    }

    fn queued(&self, ring: u32, is_registered: bool, index: u32) -> Option<RingRequest> {
        let syscall_guard::RingRequest { off, addr, fd, len, opcode, is_fixed_file } =
            self.0.queued(ring, is_registered, index)?;
        Some(RingRequest { opcode, fd, is_fixed_file, off, addr, len })
    }

    fn read(&self, address: u64, buffer: &mut [u8]) -> bool {
        uaccess::UserSlice::new(address, buffer.len()).read_into(buffer).is_ok()
    }

    fn string<'b>(&self, address: u64, buffer: &'b mut [u8]) -> Option<&'b [u8]> {
        self.0.string(address, buffer)
    }
}
