//! Freezes a process tree. Each thread is interrupted, dumps its state in its own context, and then
//! sleeps (it *parks*) until one command tells all threads how to continue.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::time::Duration;

use ckpt::object::thread::Thread;
use kapi::{
    alloc::{collected, shared},
    clock, lock_class,
    net::address::Gate,
    task::{
        current::{CurrentTask, SigInfo},
        park::{self, AfterPark, Parked},
        relatives::{self, Relative},
        vfork::interrupt_waiter,
        Task,
    },
    thread::fatal_signal_pending,
    wait::Mode,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{time, Epoch, GlobalPid, Slot};
use sched_migrate::{table::Table, Timing};

use crate::{
    job::{self, address::JobAddress},
    proc::{
        object::{
            fd::sigio,
            group_stop,
            locks::{self, Detached},
            thread, vfork,
        },
        runtime::{self, Input},
        surrogate::{self, record::Record, signals},
        types::tree::ProcessTree,
    },
};

/// The interval for polling threads that are exiting or in a `vfork`, for which there is no event.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The most batches in which late signals are forwarded. Each has up to `LATE_BATCH` signals.
const LATE_BATCHES: usize = 1024;
const LATE_BATCH: u32 = 64;

/// How the threads of a frozen tree continue on this node.
#[derive(Clone)]
pub(crate) enum Command {
    /// They resume.
    Thaw,
    /// The tree now runs on that node. Signals that came late are forwarded to it, and the tasks
    /// exit without notifying anyone, except that the root's task becomes the surrogate if there is
    /// a record.
    Migrated(Slot, Epoch, Option<Arc<Record>>),
    /// They are killed.
    Kill,
    /// They are killed, and will be restored with the same files. Their robust mutexes in these
    /// files therefore stay locked.
    Saved,
}

/// The state of one thread in a freeze.
struct FrozenThread {
    task: Task,
    id: u32,
    /// The PID of its process, if it is the main thread.
    leads: Option<u32>,
    /// It has been asked to park.
    is_requested: bool,
    /// The state that the thread has dumped, or `None` until it has parked.
    dumped: Option<Result<Box<Thread>>>,
    /// Pending signals that are in the image.
    dumped_signals: Vec<SigInfo>,
    is_killed: bool,
    /// The last scan that found the thread in the tree. It drops out if its parent exits before
    /// parking.
    seen: u64,
}

impl FrozenThread {
    fn is_member(&self, complete_scan: Option<u64>) -> bool {
        complete_scan.is_none_or(|scan| self.seen >= scan)
    }
}

#[derive(Default)]
struct State {
    /// The number of threads that were asked to park and have not yet done so.
    requested: usize,
    /// The number of parked threads whose exit could still write to user memory.
    parked: usize,
    scans: u64,
    /// The last scan that found all threads parked.
    complete_scan: Option<u64>,
    command: Option<Command>,
}

/// One freeze of a process tree.
pub(crate) struct Freezer {
    root: GlobalPid,
    threads: Mutex<Table<usize, FrozenThread>>,
    state: SpinLock<State>,
    /// The POSIX locks of its processes, once the freeze image is complete.
    locks: Mutex<Vec<(GlobalPid, Detached)>>,
    pub(super) pairs: Mutex<sigio::Pairs>,
    /// The job's address, once this freeze has narrowed its gate. Changes under `threads`.
    address: SpinLock<Option<(Arc<JobAddress>, Gate)>>,
    /// Woken when `requested` or `parked` reaches zero.
    counted: WaitQueue,
    commanded: WaitQueue,
}

impl Freezer {
    pub(crate) fn new(root: GlobalPid) -> Result<Arc<Self>> {
        shared(Self {
            root,
            threads: Mutex::new(lock_class!(c"holon-seats"), Table::new())?,
            state: SpinLock::new(lock_class!(c"holon-stop"), State::default())?,
            pairs: Mutex::new(lock_class!(c"holon-stop-pairs"), sigio::Pairs::default())?,
            locks: Mutex::new(lock_class!(c"holon-detached-locks"), Vec::new())?,
            address: SpinLock::new(lock_class!(c"holon-stop-address"), None)?,
            counted: WaitQueue::new()?,
            commanded: WaitQueue::new()?,
        })
    }

    /// Freezes all threads of the tree, or fails with `ETIMEDOUT` after [`Timing::stop_time`]. Runs
    /// on a worker.
    ///
    /// The scans converge because a parked thread creates no new ones. Without `takes_vforks`, the
    /// child of a `vfork` keeps running until its parent can park.
    pub(crate) fn freeze_all(
        self: &Arc<Self>,
        root: &Task,
        takes_vforks: bool,
        timing: Timing,
    ) -> Result {
        let began_ns = clock::now_ns();
        let mut end_ns = began_ns.saturating_add(timing.stop.as_ns());
        while clock::now_ns() < end_ns && !self.is_over() {
            let (was_frozen, parked, scan) = {
                let mut state = self.state.lock();
                state.scans += 1;
                (state.requested == 0, state.parked, state.scans)
            };
            let (mut has_requested, mut is_changing) = (false, false);
            let all = vfork::threads_of(root, takes_vforks)?;
            self.update_table(&all)?;
            for relative in all {
                if relative.is.vfork_waiter != 0 {
                    interrupt_waiter(&relative.task)?;
                }
                match relative.is.life {
                    _ if self.is_over() => return Err(Errno::ETIMEDOUT),
                    relatives::RUNS => has_requested |= self.request_park(relative, scan)?,
                    relatives::ENDING | relatives::VFORKED => is_changing = true,
                    _ => {}
                }
            }
            if was_frozen && !has_requested && !is_changing {
                self.state.lock().complete_scan = Some(scan);
                return Ok(());
            }
            let threads = self.threads.lock().len() as u32;
            let is_frozen = || self.state.lock().requested == 0;
            self.counted.wait(Mode::Idle, Some(POLL_INTERVAL * (1 + threads / 64)), is_frozen)?;
            self.counted.wait(Mode::Idle, Some(POLL_INTERVAL), || !is_changing)?;
            let has_advanced = self.state.lock().parked > parked;
            if has_advanced {
                let progress = time::Duration::from_ns(clock::now_ns().saturating_sub(began_ns));
                let limit = timing.stop_time(threads.into(), progress);
                end_ns = began_ns.saturating_add(limit.as_ns());
            }
        }
        if let Some(thread) = self.straggler().filter(|_| clock::now_ns() >= end_ns) {
            park::log_late(&thread);
        }
        Err(Errno::ETIMEDOUT)
    }

    fn is_over(&self) -> bool {
        self.state.lock().command.is_some()
    }

    /// Drops the threads that were killed, and adds the running ones that are new. They are added
    /// in the order of their keys, since each would otherwise shift much of the table.
    fn update_table(&self, all: &[Relative]) -> Result {
        let mut threads = self.threads.lock();
        threads.retain(|_, thread| !thread.is_killed);
        let running = all.iter().filter(|it| it.is.life == relatives::RUNS);
        let unknown = running.filter(|it| threads.get(it.task.identity()).is_none());
        let mut added: Vec<&Relative> = collected(unknown.map(Ok))?;
        netproto::sort::by_key(&mut added, |it| it.task.identity());
        threads.reserve(added.len())?;
        for Relative { task, is } in added {
            let thread = FrozenThread {
                task: task.clone(),
                id: is.tid,
                leads: Some(is.pid).filter(|pid| *pid == is.tid),
                is_requested: false,
                dumped: None,
                dumped_signals: Vec::new(),
                is_killed: false,
                seen: 0,
            };
            threads.insert(task.identity(), thread)?;
        }
        Ok(())
    }

    /// Asks a thread of the table to park. Returns whether this freeze had not done so yet.
    fn request_park(self: &Arc<Self>, Relative { task, is }: Relative, seen: u64) -> Result<bool> {
        let mut threads = self.threads.lock();
        let Some(thread) = threads.get_mut(task.identity()) else { return Ok(true) };
        thread.seen = seen;
        if thread.is_requested {
            // It may have stopped before it saw the request.
            return task.run_work_despite_stop().map(|()| false);
        }
        let request = ParkRequest { freezer: self.clone(), task: task.clone(), pid: is.pid };
        match park::request_outside_vdso(&task, shared(request)?) {
            Err(Errno::ESRCH) => {
                threads.remove(task.identity());
                return Ok(true);
            }
            other => other?,
        }
        thread.is_requested = true;
        self.state.lock().requested += 1;
        task.run_work_despite_stop().map(|()| true)
    }

    /// A thread that has not parked, if there is one.
    pub(crate) fn straggler(&self) -> Option<Task> {
        let threads = self.threads.lock();
        let found = threads.iter().find(|(_, it)| it.is_requested && it.dumped.is_none());
        found.map(|(_, thread)| thread.task.clone())
    }

    /// The main threads of the frozen tree's processes, with their PIDs.
    pub(crate) fn main_threads(&self) -> Result<Vec<(u32, Task)>> {
        let threads = self.threads.lock();
        let complete_scan = self.state.lock().complete_scan;
        let members = threads.iter().filter(|(_, thread)| thread.is_member(complete_scan));
        collected(members.filter_map(|(_, it)| Some(Ok((it.leads?, it.task.clone())))))
    }

    /// The IDs of all threads but the root's main one.
    pub(crate) fn further_ids(&self) -> Result<Vec<u32>> {
        let threads = self.threads.lock();
        collected(threads.iter().map(|(_, it)| it.id).filter(|id| *id != self.root.pid.0).map(Ok))
    }

    /// Takes the dumped state of a thread, and records which of its pending signals are in the
    /// image.
    pub(crate) fn take(&self, thread: &Task, dumped_signals: Vec<SigInfo>) -> Result<Box<Thread>> {
        let mut threads = self.threads.lock();
        let thread = threads.get_mut(thread.identity()).ok_or(Errno::ESTALE)?;
        thread.dumped_signals = dumped_signals;
        thread.dumped.replace(Err(Errno::ESTALE)).ok_or(Errno::ESTALE)?
    }

    /// Detaches the locks of all processes, unless the freeze is over.
    pub(crate) fn detach_locks(&self, members: &ProcessTree) -> Result {
        let mut all = self.locks.lock();
        if self.state.lock().command.is_some() {
            return Ok(());
        }
        members.all.iter().try_for_each(|member| locks::detach(member, &mut all))
    }

    /// Narrows the gate of the job's address for the rest of the freeze. Returns `false` if the
    /// freeze is over, or has closed the gate already.
    pub(crate) fn narrow_gate(&self, address: &Arc<JobAddress>, gate: Gate) -> bool {
        let _seats = self.threads.lock();
        let is_closed = matches!(*self.address.lock(), Some((_, Gate::Closed)));
        if self.state.lock().command.is_some() || is_closed {
            return false;
        }
        address.set_gate(gate);
        *self.address.lock() = Some((address.clone(), gate));
        true
    }

    /// Undoes [`Self::narrow_gate`] if the address turns out to stay.
    pub(crate) fn reopen_gate(&self) {
        let _seats = self.threads.lock();
        if self.state.lock().command.is_none() {
            self.address.lock().take().inspect(|(address, _)| address.set_gate(Gate::Open));
        }
    }

    /// After a kill it is unknown whether the target has the address, so a closed gate stays so.
    fn settle_gate(&self, command: &Command) {
        match (&*self.address.lock(), command) {
            (Some((address, Gate::Closed)), Command::Migrated(..) | Command::Kill) => {
                address.leave()
            }
            (Some((address, _)), Command::Saved) => address.leave(),
            (Some((address, _)), _) => address.set_gate(Gate::Open),
            (None, _) => {}
        }
    }

    /// Gives a thawed process its locks back. Each thread calls this before it resumes.
    fn attach_locks(&self, current: &CurrentTask, pid: u32) {
        self.locks.lock().retain(|(process, locks)| {
            if process.pid.0 == pid {
                locks.attach(current, *process);
            }
            process.pid.0 != pid
        });
        // A killed process has not released its locks, and may have shared its open files.
        while let Some((process, locks)) = self.take_locks_of_killed() {
            locks.release(process);
        }
    }

    fn take_locks_of_killed(&self) -> Option<(GlobalPid, Detached)> {
        let (mut all, threads) = (self.locks.lock(), self.threads.lock());
        let is_killed = |pid| threads.iter().any(|(_, it)| it.is_killed && it.leads == Some(pid));
        let index = all.iter().position(|(process, _)| is_killed(process.pid.0))?;
        Some(all.swap_remove(index))
    }

    /// Waits, unless the freeze ends first.
    pub(crate) fn pause(&self, limit: Duration) {
        let _ =
            self.commanded.wait(Mode::Idle, Some(limit), || self.state.lock().command.is_some());
    }

    /// Ends the freeze. Threads that have not parked yet will not wait.
    pub(crate) fn command(&self, command: Command) {
        let threads = self.threads.lock();
        if let Command::Migrated(slot, epoch, _) = command {
            let complete_scan = self.state.lock().complete_scan;
            let killed = threads
                .iter()
                .filter(|(_, thread)| thread.is_killed && thread.is_member(complete_scan));
            for pid in killed.filter_map(|(_, thread)| thread.leads) {
                signals::pass_on_kill(self.root, pid, slot, epoch);
            }
        }
        self.settle_gate(&command);
        self.state.lock().command = Some(command);
        drop(threads);
        self.commanded.wake_all();
    }

    fn count(&self, change: impl FnOnce(&mut State) -> bool) {
        let is_last = change(&mut self.state.lock());
        if is_last {
            self.counted.wake_all();
        }
    }

    fn unpark(&self) {
        self.count(|state| {
            state.parked -= 1;
            state.parked == 0
        });
    }
}

struct ParkRequest {
    freezer: Arc<Freezer>,
    task: Task,
    pid: u32,
}

impl Parked for ParkRequest {
    fn parked(self: Arc<Self>, current: &CurrentTask) -> AfterPark {
        let blocked = current.thread_state().blocked;
        let dumped =
            if current.exiting() { Err(Errno::ESRCH) } else { thread::dump(current, &self.task) };
        // Block fatal signals too, so that they stay pending and move with the process.
        current.set_mask(blocked | !self.handled(current));
        match self.wait_for_command(current, dumped) {
            Some(Command::Migrated(slot, epoch, record)) if !current.exiting() => {
                return self.leave(current, slot, epoch, record)
            }
            Some(Command::Kill) => current.exit(9),
            Some(Command::Saved) => {
                current.clear_thread_state();
                current.exit(9);
            }
            command => {
                if command.is_some() && !current.exiting() {
                    self.freezer.attach_locks(current, self.pid);
                }
                thread::unblock(current, blocked, &self.freezer.commanded);
            }
        }
        self.freezer.unpark();
        AfterPark::Resume
    }

    fn missed(self: Arc<Self>) {
        if let Some(thread) = self.freezer.threads.lock().get_mut(self.task.identity()) {
            (thread.dumped, thread.is_killed) = (Some(Err(Errno::ESRCH)), true);
        }
        self.freezer.count(|state| {
            state.requested -= 1;
            state.requested == 0
        });
    }
}

impl ParkRequest {
    fn is_in_root_process(&self) -> bool {
        self.pid == self.freezer.root.pid.0
    }

    /// The signals with a handler, if this is the main thread. It leaves them unblocked, because
    /// the kernel would otherwise direct them to another thread.
    fn handled(&self, current: &CurrentTask) -> u64 {
        let actions = (current.id() == self.pid).then(|| self.task.actions().ok()).flatten();
        actions.iter().flatten().rfold(0, |set, it| set << 1 | u64::from(it.handler > 1))
    }

    /// Publishes the thread's state and waits for the command. Returns `None` if the thread is
    /// killed first.
    fn wait_for_command(
        &self,
        current: &CurrentTask,
        dumped: Result<Box<Thread>>,
    ) -> Option<Command> {
        let (freezer, key) = (&self.freezer, self.task.identity());
        if let Some(thread) = freezer.threads.lock().get_mut(key) {
            thread.dumped = Some(dumped);
        }
        freezer.count(|state| {
            (state.requested, state.parked) = (state.requested - 1, state.parked + 1);
            state.requested == 0
        });
        let is_over = || current.exiting() || freezer.state.lock().command.is_some();
        let _ = freezer.commanded.wait(Mode::Killable, None, is_over);
        let mut threads = freezer.threads.lock();
        let (mut command, complete_scan) = {
            let state = freezer.state.lock();
            (state.command.clone(), state.complete_scan)
        };
        if let Some(thread) = threads.get_mut(key) {
            thread.is_killed = command.is_none();
            command =
                command.map(|it| if thread.is_member(complete_scan) { it } else { Command::Thaw });
        }
        drop(threads);
        // Before the tree was fully frozen, the kill may have come from another thread's exec.
        if command.is_none() && complete_scan.is_some() && self.is_in_root_process() {
            runtime::get().ok()?.push(Input::Killed(freezer.root));
        }
        command
    }

    #[inline(never)]
    fn leave(
        &self,
        current: &CurrentTask,
        slot: Slot,
        epoch: Epoch,
        record: Option<Arc<Record>>,
    ) -> AfterPark {
        let (freezer, leads) = (&self.freezer, current.id() == self.pid);
        let record = record.filter(|_| leads && self.is_in_root_process());
        current.set_mask(u64::MAX);
        current.confine_exit_notifications(record.is_some());
        current.clear_thread_state();
        // The address space stays until its pages have been fetched. The target reads these files
        // from the home, which would take a reference that remains here for a second writer. This
        // can take long, so it comes before the late signals are collected.
        if leads {
            current.unmap_named_shared();
        }
        if let Some(thread) = freezer.threads.lock().get(self.task.identity()) {
            current.drop_pending(&thread.dumped_signals);
        }
        if record.is_none() {
            self.send_late_signals(current, false, slot, epoch);
        }
        if record.is_none() && leads {
            current.leave_locks_to_init();
            self.send_late_signals(current, true, slot, epoch);
            if fatal_signal_pending() && !self.is_killed_by_cleanup() {
                signals::pass_on_kill(freezer.root, self.pid, slot, epoch);
            }
        }
        if leads {
            freezer.pairs.lock().silence(self.pid, &self.task);
        }
        // With `SO_LINGER`, closing a connection behind the closed gate would block.
        let address = freezer.address.lock().clone().filter(|_| leads && self.is_in_root_process());
        address.inspect(|(address, _)| address.purge());
        // A peer outside the job would take an orderly close for the end of the data.
        if leads && job::has_left(freezer.root.job) {
            current.reset_connections_on_close();
        }
        freezer.unpark();
        // Wait for all threads, or those still parked would be notified of this one's exit.
        let waited =
            freezer.counted.wait(Mode::Killable, None, || freezer.state.lock().parked == 0);
        if !leads {
            return AfterPark::ExitThread;
        }
        match record {
            _ if waited.is_err() || fatal_signal_pending() => {}
            None => current.exit(0),
            Some(record) => {
                // The surrogate cleans up first, and then stops again.
                let is_stopped = group_stop::of(&self.task).signal().is_some();
                record.state.lock().stopped |= is_stopped;
                self.task.suspend_stop();
                if let Err(errno) = surrogate::enter(current, &record) {
                    log::error!(
                        "{}: killed, because it cannot become a surrogate: {errno}",
                        freezer.root
                    );
                    current.exit(9);
                }
            }
        }
        AfterPark::Resume
    }

    fn send_late_signals(&self, current: &CurrentTask, shared: bool, slot: Slot, epoch: Epoch) {
        let batches = (0..LATE_BATCHES).map_while(|_| self.task.pending(shared, LATE_BATCH).ok());
        for batch in batches.take_while(|batch| !batch.is_empty() && !self.is_killed_by_cleanup()) {
            current.drop_pending(&batch);
            for signal in &batch {
                signals::forward_to(self.freezer.root, current.id(), slot, epoch, signal);
            }
        }
    }

    /// The old home of a relocated job kills what is left of it, which may include this task. That
    /// signal must not reach the process on the new home.
    fn is_killed_by_cleanup(&self) -> bool {
        fatal_signal_pending() && job::has_left(self.freezer.root.job)
    }
}
