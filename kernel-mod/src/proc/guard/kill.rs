//! Sends signals to processes, threads and groups on other nodes, for a system call or for a proxy
//! on the job's home.
//!
//! A signal for a moved root is always raised on its surrogate, which forwards it like any other.
//! Only one node therefore accepts it, even if a silent one acts on the request later.
//!
//! Surrogates pass a signal for their group down to their trees. In a balanced job, each node
//! raises it on its other members. In other jobs only one node does, and passes it up to the rest
//! of the group that its own tree has left.

use alloc::vec::Vec;

use holon_uapi::proc::{Kill, PROXY_SAVED_GID};
use kapi::{
    alloc::collected,
    fs::client,
    mm::page_fault::sleep_tick,
    task::{current::SigInfo, relatives::Rights, syscall_guard::Current, Task},
    thread, uaccess, Errno, Result,
};
use netproto::{
    msg::{
        file::Sender,
        process::{Scope, SignalRequest},
    },
    release, GlobalPid, JobId, Slot,
};
use sched_migrate::guard::relatives::Target;

use super::{groups, root_of_tree, search};
use crate::{
    base::ioctl::{read_arg, OpenFile},
    job, net,
    proc::{
        dump::outgoing::move_of,
        migrate::homeward::{
            self,
            recall::{self, Delay},
        },
        runtime::rpc,
        surrogate::{
            departures::has_left,
            record::{Role, RECORDS},
            signals::{self, SIGCONT, SI_TKILL, SI_USER},
        },
        types::ids::slot_of,
    },
};

/// A signal on its way.
#[derive(Clone, Copy)]
pub(crate) struct Signal {
    pub(crate) to: GlobalPid,
    pub(crate) number: u32,
    pub(crate) request: SignalRequest,
}

/// Passes on a signal that a proxy has received. This kernel has checked the sender's permission.
pub(crate) fn kill_ioctl(_file: &OpenFile, arg: u64) -> Result<u64> {
    let Kill { job, pid, signal, sender_uid, slot, sender_pid, code, value } = read_arg(arg)?;
    let sender =
        Sender { uid: sender_uid.into(), euid: sender_uid.into(), may_signal_all: 1.into() };
    let info = signals::info_bytes(code, sender_pid, sender_uid, zerocopy::transmute!(value));
    let signal = Signal::to_process(GlobalPid::new(job, pid), signal, sender, info);
    signal.route(slot_of(slot)?).map_err(missing_if_moving).map(|()| 0)
}

fn missing_if_moving(errno: Errno) -> Errno {
    match errno {
        Errno::EBUSY => Errno::ESRCH,
        other => other,
    }
}

/// Whether the signals for a job's groups are raised on all nodes.
pub(super) fn reaches_all(job: JobId) -> bool {
    job::lock().is_ok_and(|tables| tables.jobs.get(job).is_ok_and(|it| it.balance))
        && rpc::lowest_version(None) >= release::RECALLS
}

/// Whether a member of a group could get a signal on two nodes, or on none.
fn is_moving(process: GlobalPid, task: &Task) -> bool {
    let is_leaving = job::lock().is_ok_and(|tables| {
        let tree = move_of(&tables, process).filter(|it| it.saved_exec.is_none());
        tree.is_some_and(|it| task.is_in_tree_of(&it.task)) || has_left(&tables, process)
    });
    !task.dead() && (is_leaving || search::find(process).err() == Some(Errno::EBUSY))
}

fn is_proxy(id: GlobalPid) -> bool {
    let find = || Task::find_thread(&job::lock()?.jobs.get(id.job)?.ns, id.pid.0);
    find().is_ok_and(|it| it.saved_gid() == PROXY_SAVED_GID)
}

/// The result of `kill` for a group, from those for two of its parts.
fn either(one: Result, other: Result) -> Result {
    match (one, other) {
        (Ok(()), _) | (_, Err(Errno::ESRCH)) => one,
        _ => other,
    }
}

impl Signal {
    fn to_process(to: GlobalPid, number: u32, sender: Sender, info: [u8; 48]) -> Self {
        let (session, within, scope) = (0.into(), 0.into(), Scope::PROCESS);
        Self { to, number, request: SignalRequest { info, sender, session, within, scope } }
    }

    fn addressed(&self, scope: Scope, id: u32, within: u32) -> Self {
        let request = SignalRequest { scope, within: within.into(), ..self.request };
        Self { to: GlobalPid::new(self.to.job.0, id), request, ..*self }
    }

    /// The signal of the caller's system call. `info` is the address of its `siginfo_t`.
    #[inline(never)]
    pub(super) fn of_call(
        current: &Current,
        caller: GlobalPid,
        target: Target,
        number: u32,
        info: Option<u64>,
    ) -> Result<Self> {
        let rights = current.rights();
        let code = if matches!(target, Target::Thread { .. }) { SI_TKILL } else { SI_USER };
        let info = match info {
            Some(at) => {
                Some(uaccess::read(at)?).filter(signals::may_be_queued).ok_or(Errno::EPERM)?
            }
            None => signals::info_bytes(code, caller.pid.0, rights.uid, 0),
        };
        let may_signal_all = u32::from(rights.may_signal_all).into();
        let sender = Sender { uid: rights.uid.into(), euid: rights.euid.into(), may_signal_all };
        let mut signal = Self::to_process(caller, number, sender, info);
        if number == SIGCONT {
            signal.request.session = groups::session_in_job(caller.job, &Task::current()?)?.into();
        }
        let (scope, id, within) = match target {
            Target::Process(pid) => (Scope::PROCESS, pid, 0),
            Target::Thread { id, process } => (Scope::THREAD, id, process),
            Target::Group(0) => (Scope::GROUP, current.ids().group, 0),
            Target::Group(group) => (Scope::GROUP, groups::id_here(caller.job, group)?, 0),
        };
        Ok(signal.addressed(scope, id, within))
    }

    /// Sends it for the caller, which has it pending on return if it is one of the receivers.
    pub(super) fn send(&self) -> Result {
        // The receiver may read a file next, and must find what the caller has written to it.
        client::flush_writes()?;
        let (GlobalPid { job, pid }, home) = (self.to, search::home_of(self.to)?);
        if self.request.scope == Scope::GROUP {
            if reaches_all(job) {
                let members = self.for_members()?;
                match members.other_nodes() {
                    Err(Errno::EXDEV) => {}
                    nodes => return members.spread(&nodes?, pid.0),
                }
            }
            if groups::link(job, pid.0).is_some() {
                return self.raise();
            }
            // No surrogate leads to the substitute of a root that has exited.
            let original = groups::id_in_job(job, pid.0)?;
            if original != pid.0 {
                return match self.addressed(Scope::GROUP, original, 0).route(home) {
                    unsent @ Err(Errno::EBUSY | Errno::ENOMEM) => unsent,
                    others => others.or(self.raise()),
                };
            }
        }
        let mut result = self.route(home);
        // The silent node still has the request, so only the result is asked for again.
        if result == Err(Errno::ETIMEDOUT) {
            result = Self { number: 0, ..*self }.route(home).or_else(|errno| match errno {
                Errno::ETIMEDOUT | Errno::EBUSY => Ok(()),
                other => Err(other),
            });
        }
        result
    }

    /// Like [`Self::send`], for a group. `None` if the caller's kernel can reach all members.
    pub(super) fn send_from_home(&self) -> Option<Result> {
        if self.to.pid.0 <= 1 {
            return None;
        }
        if !reaches_all(self.to.job) {
            return Some(self.send());
        }
        let here = self.to.pid.0;
        let send = |members: Self| {
            let (nodes, group) = (members.other_nodes()?, members.to.pid.0);
            let is_whole = nodes.is_empty() && groups::unlinked(self.to.job, group)? == [group];
            match is_whole && group == here && !is_proxy(self.to) {
                true => Ok(None),
                false => members.spread(&nodes, here).map(Some),
            }
        };
        match self.for_members().and_then(send) {
            Err(Errno::EXDEV) => Some(self.send()),
            sent => sent.transpose(),
        }
    }

    /// Addresses it to all members of its group. The caller's own tree gets it directly.
    fn for_members(&self) -> Result<Self> {
        let (job, here) = (self.to.job, self.to.pid.0);
        let own = root_of_tree()?.1.filter(|it| it.state.lock().group == Some(here));
        let within = own.map_or(0, |it| it.process.pid.0);
        Ok(self.addressed(Scope::MEMBERS, groups::id_in_job(job, here)?, within))
    }

    /// The other nodes that have members. `EBUSY` after a pause, if some are moving. `EXDEV` if a
    /// requested move has split the caller's tree off another, which has to pass it up.
    #[inline(never)]
    fn other_nodes(&self) -> Result<Vec<Slot>> {
        let (probe, own) = (Self { number: 0, ..*self }, net::own_slot());
        let mut is_busy = probe.raise() == Err(Errno::EBUSY);
        let mut is_split_off = false;
        let has_members = |slot: &Slot| {
            let result = probe.send_to(*slot);
            is_busy |= matches!(result, Err(Errno::EBUSY | Errno::ENOMEM | Errno::ERESTARTSYS));
            is_split_off |= result == Err(Errno::EXDEV);
            !matches!(result, Err(Errno::ESRCH | Errno::EIO))
        };
        let others = Slot::all().filter(|it| Some(*it) != own && net::is_up(*it));
        let nodes = collected(others.filter(has_members).map(Ok))?;
        if is_split_off {
            return Err(Errno::EXDEV);
        }
        let key = search::wait_key(0, self.to.pid.0);
        if !is_busy {
            homeward::forget(key);
        } else if recall::pause(key, Delay::Moves).is_ok() {
            return Err(Errno::EBUSY);
        }
        Ok(nodes)
    }

    /// The other nodes come first, because the signal may kill the caller. `here` is the group's ID
    /// in the caller's tree. No error may make the caller send it again.
    #[inline(never)]
    fn spread(&self, others: &[Slot], here: u32) -> Result {
        let settled = |result| match result {
            // A silent node still has the request.
            Ok(()) | Err(Errno::ETIMEDOUT | Errno::EBUSY) => Ok(()),
            Err(Errno::EPERM | Errno::EINVAL) => result,
            Err(_) => Err(Errno::ESRCH),
        };
        let send = |slot: &Slot| loop {
            match self.send_to(*slot) {
                Err(Errno::ENOMEM) if !thread::fatal_signal_pending() => sleep_tick(),
                result => break settled(result),
            }
        };
        let sent = others.iter().map(send);
        let result = either(sent.fold(Err(Errno::ESRCH), either), settled(self.raise()));
        match self.request.within.get() {
            0 => result,
            _ => either(result, settled(self.raise_on_part(here, None))),
        }
    }

    fn route(&self, first: Slot) -> Result {
        search::each_node(first, |slot| slot.map_or_else(|| self.raise(), |it| self.send_to(it)))
    }

    fn send_to(&self, slot: Slot) -> Result {
        rpc::signal(slot, self.to, self.number, &self.request)
    }

    /// Raises it on this node. `ESRCH` if another node has to.
    pub(crate) fn raise(&self) -> Result {
        let within = Some(self.request.within.get()).filter(|it| *it != 0);
        match (self.request.scope, search::find(self.to)) {
            (Scope::PROCESS | Scope::THREAD, task) => self.raise_on_task(&task?, within),
            (Scope::GROUP, Err(Errno::EBUSY)) => Err(Errno::EBUSY),
            (Scope::GROUP, _) => self.raise_on_group(self.to.pid.0, None),
            (Scope::REST_OF_GROUP, surrogate) => {
                let surrogate = surrogate?;
                self.raise_on_group(within.unwrap_or_else(|| surrogate.group()), Some(&surrogate))
            }
            (Scope::MEMBERS, _) => self.raise_on_members(within),
            _ => Err(Errno::EPROTO),
        }
    }

    #[inline(never)]
    fn raise_on_task(&self, task: &Task, within: Option<u32>) -> Result {
        let tables = job::lock()?;
        let pid = task.pid_in(&tables.jobs.get(self.to.job).map_err(|_| Errno::ESRCH)?.ns);
        let is_body = tables[&RECORDS].get(self.to).is_some_and(|it| it.role() == Role::Body);
        if is_body || within.is_some_and(|it| it != pid.unsigned_abs()) {
            return Err(Errno::ESRCH);
        }
        task.signal_as(&self.info(), &self.rights())
    }

    /// The other nodes come first, because the signal may kill the caller.
    #[inline(never)]
    fn raise_on_group(&self, group: u32, except: Option<&Task>) -> Result {
        let above = groups::link(self.to.job, group).map(|root| {
            let pid = root.process.pid.0;
            let within = if group == pid { group } else { 0 };
            self.addressed(Scope::REST_OF_GROUP, pid, within).send_to(root.peer().0)
        });
        // Nobody has it yet, so the call can be made again.
        if let Some(unsent @ Err(Errno::EBUSY | Errno::ENOMEM)) = above {
            return unsent;
        }
        match (self.raise_on_part(group, except), above) {
            (_, Some(Ok(()))) => Ok(()),
            (Err(Errno::ESRCH), Some(Err(errno @ (Errno::EPERM | Errno::EINVAL)))) => Err(errno),
            (here, _) => here,
        }
    }

    #[inline(never)]
    fn raise_on_members(&self, except: Option<u32>) -> Result {
        let (job, group) = (self.to.job, self.to.pid.0);
        let except = except.and_then(|it| search::find(GlobalPid::new(job.0, it)).ok());
        let is_linked = |it: &Task| groups::link(job, it.group()).is_some();
        if self.number == 0 && except.as_ref().is_some_and(is_linked) {
            return Err(Errno::EXDEV);
        }
        let moves = |(pid, task): &(u32, Task)| is_moving(GlobalPid::new(job.0, *pid), task);
        if self.number == 0 && groups::members(job, group).is_ok_and(|it| it.iter().any(moves)) {
            return Err(Errno::EBUSY);
        }
        let parts = groups::unlinked(job, group)?.into_iter();
        parts.map(|it| self.raise_on_part(it, except.as_ref())).fold(Err(Errno::ESRCH), either)
    }

    /// Raises it on a group of this node.
    fn raise_on_part(&self, group: u32, except: Option<&Task>) -> Result {
        // A proxy leads a group of its own, whether or not its process does.
        if is_proxy(GlobalPid::new(self.to.job.0, group)) {
            return Err(Errno::ESRCH);
        }
        let tables = job::lock()?;
        let ns = &tables.jobs.get(self.to.job).map_err(|_| Errno::ESRCH)?.ns;
        ns.signal_members(group, &self.info(), &self.rights(), except)
    }

    fn info(&self) -> SigInfo {
        let SignalRequest { info: bytes, scope, .. } = self.request;
        let group = matches!(scope, Scope::GROUP | Scope::REST_OF_GROUP | Scope::MEMBERS).into();
        SigInfo { bytes, signo: self.number, shared: (scope != Scope::THREAD).into(), group }
    }

    fn rights(&self) -> Rights {
        let SignalRequest { sender: Sender { uid, euid, may_signal_all }, session, .. } =
            self.request;
        let may_signal_all = may_signal_all != 0;
        Rights { uid: uid.get(), euid: euid.get(), session: session.get(), may_signal_all }
    }
}
