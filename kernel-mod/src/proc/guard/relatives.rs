//! The system calls of a process whose relatives may run on other nodes.

use alloc::sync::Arc;

use ckpt::limits::THREADS_MAX;
use kapi::{
    alloc::shared,
    fs::sysview,
    task::{
        current::CurrentTask,
        park::{self, AfterPark, Parked},
        syscall_guard::{Action, Current},
        Task,
    },
    Errno, Result,
};
use netproto::{msg::file::Op, GlobalPid};
use sched_migrate::guard::{
    self,
    relatives::{signal_by_pid, Membership, Request, Target},
    Cause, Syscall, Verdict,
};

use super::{
    caller::Guest,
    calling_program, groups,
    kill::{self, Signal},
    root_of_tree, search,
};
use crate::{
    job,
    proc::{
        runtime::rpc,
        surrogate::{
            record::{Record, RECORDS},
            sessions,
        },
    },
};

pub(super) fn forward(current: &Current, call: &Syscall, request: Request) -> Action {
    let Some((process, _)) = calling_program() else { return Action::Run };
    let call = Call { current, call, process };
    match request {
        Request::Parent => call.parent(),
        Request::DeathSignal(signal) => call.set_death_signal(signal),
        Request::Signal { target, number, info } => call.signal(target, number, info),
        Request::Id(of, pid) => call.id(of, pid),
        Request::Lead(of) => call.lead(of),
        Request::StartGroup(pid) => call.with_group(pid, |_| call.start_group(pid)),
        Request::Join { pid, group } => call.with_group(group, |here| call.join(pid, here)),
        Request::Wait(group) => {
            call.with_group(group, |here| call.run_with(0, here.wrapping_neg()))
        }
        Request::WaitId(group) => call.with_group(group, |here| call.run_with(1, here)),
        Request::Open(pid) => call.open(pid),
        Request::SignalThrough(fd) => call.signal_through(fd),
    }
}

pub(super) fn id_of(of: Membership, process: GlobalPid) -> Result<u32> {
    let ids = groups::ids_anywhere(process)?;
    Ok(if of == Membership::Group { ids.group.get() } else { ids.session.get() })
}

/// Serves [`Op::PARENT`].
pub(crate) fn serve_parent(process: GlobalPid) -> Result<u32> {
    let tables = job::lock()?;
    let pid = tables.jobs.find(process)?.parent()?.pid_in(&tables.jobs.get(process.job)?.ns);
    u32::try_from(pid).map_err(|_| Errno::ESRCH)
}

/// None of these calls can fail because a node is slow or a process is moving.
pub(super) fn restart_if_transient(errno: Errno) -> Errno {
    match errno {
        Errno::ETIMEDOUT | Errno::EBUSY | Errno::ENOMEM => Errno::ERESTARTNOINTR,
        other => other,
    }
}

/// A root that is returning from `setpgid` or `setsid`.
struct Leader {
    body: Arc<Record>,
    of: Membership,
}

impl Parked for Leader {
    /// A surrogate refuses while its process is returning. That restore starts the group instead.
    fn parked(self: Arc<Self>, current: &CurrentTask) -> AfterPark {
        let (body, is_session) = (&self.body, self.of == Membership::Session);
        let (pid, origin) = (body.process.pid.0, body.peer().0);
        let leads = !current.exiting() && body.task.group() == pid;
        if leads && rpc::change_surrogate(origin, body.process, Op::LEAD, is_session.into()).is_ok()
        {
            body.state.lock().group = Some(pid);
        }
        AfterPark::Resume
    }
}

/// A call at its entry, where it must not wait for another node.
struct Call<'a> {
    current: &'a Current,
    call: &'a Syscall,
    process: GlobalPid,
}

impl Call<'_> {
    fn if_balanced(&self, verdict: Verdict) -> Action {
        super::apply(verdict.if_balanced(&Guest(self.current)), self.current, self.call)
    }

    fn at_home(&self) -> Action {
        self.if_balanced(Verdict::Home(Cause::OtherProcess))
    }

    fn defer(&self, body: impl FnOnce(&Current) -> Result<u32> + 'static) -> Action {
        self.current
            .defer(move |current| body(current).map(u64::from).map_err(restart_if_transient))
    }

    fn run_with(&self, index: usize, value: u32) -> Action {
        match self.call.args.get(index) {
            Some(given) if *given as u32 != value => {
                self.current.run_with_argument(index, value.into())
            }
            _ => Action::Run,
        }
    }

    fn other(&self, pid: u32) -> GlobalPid {
        GlobalPid::new(self.process.job.0, pid)
    }

    /// The caller's record, if it has a surrogate. An orphan has none, and is a child of the init.
    fn body(&self) -> Option<Arc<Record>> {
        job::lock().ok()?[&RECORDS].get(self.process).cloned()
    }

    /// The answer is not cached, because programs poll it to notice the death of their parent.
    fn parent(&self) -> Action {
        let Some(body) = self.body() else { return Action::Run };
        self.defer(move |current| match rpc::query_parent(body.peer().0, body.process) {
            Err(errno @ (Errno::ETIMEDOUT | Errno::ENOMEM)) => Err(errno),
            // Without its surrogate, the caller is about to be killed.
            result => Ok(result.unwrap_or_else(|_| current.ids().parent)),
        })
    }

    /// The setting belongs to a thread, and the surrogate stands only for the main one.
    fn set_death_signal(&self, signal: u32) -> Action {
        let Some(body) = self.body() else { return Action::Run };
        if !self.current.ids().is_main_thread {
            return self.at_home();
        }
        self.defer(move |_| {
            rpc::change_surrogate(body.peer().0, body.process, Op::DEATH_SIGNAL, signal)?;
            Task::current()?.set_death_signal(signal.into()).map(|()| 0)
        })
    }

    fn signal(&self, target: Target, number: u32, info: Option<u64>) -> Action {
        let caller = self.process;
        // A surrogate on this node forwards the signal itself.
        let is_local = match target {
            Target::Process(id) | Target::Thread { id, .. } => search::find(self.other(id)).is_ok(),
            Target::Group(_) if kill::reaches_all(caller.job) && self.current.rights().is_plain => {
                false
            }
            Target::Group(0) => groups::is_local(caller.job, self.current.ids().group),
            Target::Group(group) => groups::is_local(caller.job, group),
        };
        if is_local {
            return Action::Run;
        }
        // Another node could not apply a security module's rules.
        if !self.current.rights().is_plain {
            return match (self.at_home(), target) {
                (Action::Run, Target::Group(group @ 1..)) => {
                    self.with_group(group, |here| self.run_with(0, here.wrapping_neg()))
                }
                (action, _) => action,
            };
        }
        self.defer(move |current| {
            Signal::of_call(current, caller, target, number, info)?.send().map(|()| 0)
        })
    }

    /// The kernel accepts procfs's own directories as pidfds, but not those of the system view.
    #[inline(never)]
    fn signal_through(&self, fd: u32) -> Action {
        let (current, caller) = (self.current, Guest(self.current));
        let by_pid = match sysview::process_of(fd) {
            Ok(None) => return Action::Run,
            Ok(Some(pid)) => signal_by_pid(self.call, pid, &caller),
            Err(Errno::ENOENT | Errno::ESRCH) => return Action::Return(Err(Errno::ESRCH)),
            Err(Errno::EINTR | Errno::ERESTARTSYS | Errno::ERESTARTNOINTR) => {
                return Action::Restart
            }
            Err(_) => None,
        };
        let Some(call) = by_pid else {
            return super::apply(Verdict::Home(Cause::OtherProcess), current, self.call);
        };
        match super::apply(guard::check(&call, &caller), current, &call) {
            Action::Run => current.run_as(call.number, call.args[0]),
            other => other,
        }
    }

    fn id(&self, of: Membership, pid: u32) -> Action {
        let process = self.other(pid);
        match pid as i32 {
            ..=1 => Action::Run,
            _ => self.defer(move |_| id_of(of, process)),
        }
    }

    /// The surrogate makes the same call afterwards.
    fn lead(&self, of: Membership) -> Action {
        let pid = self.process.pid.0;
        let Some(body) = self.body().filter(|it| it.task.group() != pid) else {
            return Action::Run;
        };
        // Descendants get the signals of the old group only while the surrogate is in it.
        let is_alone =
            body.task.relatives(THREADS_MAX).is_ok_and(|all| all.iter().all(|it| it.is.pid == pid));
        let follow = || park::request(&Task::current_thread()?, shared(Leader { body, of })?);
        if is_alone && follow().is_ok() {
            return Action::Run;
        }
        self.if_balanced(Verdict::PreferHome(Cause::JobControl))
    }

    /// The IDs of the caller's root must be known, so that this does not wait.
    fn start_group(&self, group: u32) -> Action {
        let job = self.process.job;
        if let Some(own) = Task::current().ok().filter(sessions::is_in_substitute) {
            let session = groups::session_in_job(job, &own);
            let _ = session.and_then(|it| sessions::note(self.other(group), it));
        }
        Action::Run
    }

    /// Calls `then` with the ID that a process group has on this node.
    fn with_group(&self, group: u32, then: impl FnOnce(u32) -> Action) -> Action {
        match groups::root_without_ids() {
            Some(root) => {
                self.defer(move |_| groups::ids_of_root(&root).and(Err(Errno::ERESTARTNOINTR)))
            }
            None => then(groups::id_here(self.process.job, group).unwrap_or(group)),
        }
    }

    /// A descendant may join any group of its tree. The root would leave its surrogate behind.
    fn join(&self, pid: u32, group: u32) -> Action {
        let is_exact = root_of_tree().is_ok_and(|(root, record)| {
            let is_root = record.is_some_and(|it| it.process.pid.0 == pid);
            root.group() == group || !is_root && root.members_of_group(group).in_tree
        });
        let verdict =
            if is_exact { Verdict::Local } else { Verdict::PreferHome(Cause::JobControl) };
        match self.if_balanced(verdict) {
            Action::Run => self.run_with(1, group),
            held => held,
        }
    }

    /// The pidfd of a process in another tree would keep the caller on this node.
    fn open(&self, pid: u32) -> Action {
        match (search::find(self.other(pid)), root_of_tree()) {
            (Ok(task), Ok((root, _))) if !task.dead() && !task.is_in_tree_of(&root) => {
                self.if_balanced(Verdict::PreferHome(Cause::Pins))
            }
            _ => Action::Run,
        }
    }
}
