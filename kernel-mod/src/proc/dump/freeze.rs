//! Freezes a process tree. Each thread is interrupted, dumps its state in its own context, and then
//! sleeps (it *parks*) until one command tells all threads how to continue.

use alloc::{boxed::Box, sync::Arc, vec::Vec};
use core::time::Duration;

use ckpt::{limits::THREADS_MAX, object::thread::Thread};
use kapi::{
    alloc::shared,
    clock, lock_class,
    net::address::Gate,
    task::{
        current::{Own, SigInfo},
        park::{self, Parked, Then},
        relatives::{self, Relative},
        Task,
    },
    thread::fatal_signal_pending,
    wait::Mode,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{Epoch, GlobalPid, Slot};
use sched_migrate::table::Table;

use crate::{
    job::{self, address::JobAddress},
    proc::{
        object::{
            fd::sigio,
            group_stop,
            locks::{self, Detached},
            thread,
        },
        runtime::{self, Input},
        surrogate::{self, record::Record, signals},
        types::tree::Members,
    },
};

/// The interval for polling threads that are exiting or in a `vfork`, for which there is no event.
const LOOK: Duration = Duration::from_millis(2);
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
    Left(Slot, Epoch, Option<Arc<Record>>),
    /// They are killed.
    Kill,
}

/// The state of one thread in a freeze.
struct Seat {
    task: Task,
    /// The PID of its process, if it is the main thread.
    leads: Option<u32>,
    /// The state that the thread has dumped, or `None` until it has parked.
    told: Option<Result<Box<Thread>>>,
    /// Pending signals that are in the image.
    travelled: Vec<SigInfo>,
    is_killed: bool,
    /// The last scan that found the thread in the tree. It drops out if its parent exits before
    /// parking.
    seen: u64,
}

impl Seat {
    fn is_member(&self, whole: Option<u64>) -> bool {
        whole.is_none_or(|look| self.seen >= look)
    }
}

#[derive(Default)]
struct State {
    /// The number of threads that were asked to park and have not yet done so.
    asked: usize,
    /// The number of parked threads whose exit could still write to user memory.
    seated: usize,
    looks: u64,
    /// The last scan that found all threads parked.
    whole: Option<u64>,
    command: Option<Command>,
}

/// One freeze of a process tree.
pub(crate) struct Stop {
    head: GlobalPid,
    seats: Mutex<Table<usize, Seat>>,
    state: SpinLock<State>,
    /// The POSIX locks of its processes, once the freeze image is complete.
    locks: Mutex<Vec<(GlobalPid, Detached)>>,
    pub(super) pairs: Mutex<sigio::Pairs>,
    /// The job's address, once this freeze has narrowed its gate. Changes under `seats`.
    address: SpinLock<Option<(Arc<JobAddress>, Gate)>>,
    /// Woken when `asked` or `seated` reaches zero.
    counted: WaitQueue,
    commanded: WaitQueue,
}

impl Stop {
    pub(crate) fn new(head: GlobalPid) -> Result<Arc<Self>> {
        shared(Self {
            head,
            seats: Mutex::new(lock_class!(c"holon-seats"), Table::new())?,
            state: SpinLock::new(lock_class!(c"holon-stop"), State::default())?,
            pairs: Mutex::new(lock_class!(c"holon-stop-pairs"), sigio::Pairs::default())?,
            locks: Mutex::new(lock_class!(c"holon-detached-locks"), Vec::new())?,
            address: SpinLock::new(lock_class!(c"holon-stop-address"), None)?,
            counted: WaitQueue::new()?,
            commanded: WaitQueue::new()?,
        })
    }

    /// Freezes all threads of the tree, or fails with `ETIMEDOUT` after `limit_ns`. Runs on a
    /// worker.
    ///
    /// The scans converge because a parked thread creates no new ones. The child of a `vfork` keeps
    /// running until its parent can park.
    pub(crate) fn gather(self: &Arc<Self>, head: &Task, limit_ns: u64) -> Result {
        let end_ns = clock::now_ns().saturating_add(limit_ns);
        while clock::now_ns() < end_ns && self.state.lock().command.is_none() {
            let (was_still, look) = {
                let mut state = self.state.lock();
                state.looks += 1;
                (state.asked == 0, state.looks)
            };
            let (mut has_asked, mut is_changing) = (false, false);
            self.seats.lock().retain(|_, seat| !seat.is_killed);
            for relative in head.relatives(THREADS_MAX)? {
                match relative.is.life {
                    relatives::RUNS => has_asked |= self.ask(relative, look)?,
                    relatives::ENDING | relatives::VFORKED => is_changing = true,
                    _ => {}
                }
            }
            if was_still && !has_asked && !is_changing {
                self.state.lock().whole = Some(look);
                return Ok(());
            }
            let threads = self.seats.lock().len() as u32;
            let is_still = || self.state.lock().asked == 0;
            self.counted.wait(Mode::Idle, Some(LOOK * (1 + threads / 64)), is_still)?;
            self.counted.wait(Mode::Idle, Some(LOOK), || !is_changing)?;
        }
        if let Some(thread) = self.straggler().filter(|_| clock::now_ns() >= end_ns) {
            park::log_late(&thread);
        }
        Err(Errno::ETIMEDOUT)
    }

    /// Asks a thread to park. Returns whether this freeze did not know the thread yet.
    fn ask(self: &Arc<Self>, Relative { task, is }: Relative, seen: u64) -> Result<bool> {
        let mut seats = self.seats.lock();
        if let Some(seat) = seats.get_mut(task.identity()) {
            seat.seen = seen;
            // It may have stopped before it saw the request.
            task.run_work_despite_stop()?;
            return Ok(false);
        }
        seats.reserve(1)?;
        let request = Request { stop: self.clone(), task: task.clone(), pid: is.pid };
        match park::request_outside_vdso(&task, shared(request)?) {
            Err(Errno::ESRCH) => return Ok(true),
            other => other?,
        }
        self.state.lock().asked += 1;
        let (key, leads) = (task.identity(), Some(is.pid).filter(|pid| *pid == is.tid));
        seats.insert(
            key,
            Seat {
                task: task.clone(),
                leads,
                told: None,
                travelled: Vec::new(),
                is_killed: false,
                seen,
            },
        )?;
        task.run_work_despite_stop().map(|()| true)
    }

    /// A thread that has not parked, if there is one.
    pub(crate) fn straggler(&self) -> Option<Task> {
        let seats = self.seats.lock();
        let found = seats.iter().find(|(_, seat)| seat.told.is_none());
        found.map(|(_, seat)| seat.task.clone())
    }

    /// Takes the dumped state of a thread, and records which of its pending signals are in the
    /// image.
    pub(crate) fn take(&self, thread: &Task, travelled: Vec<SigInfo>) -> Result<Box<Thread>> {
        let mut seats = self.seats.lock();
        let seat = seats.get_mut(thread.identity()).ok_or(Errno::ESTALE)?;
        seat.travelled = travelled;
        seat.told.replace(Err(Errno::ESTALE)).ok_or(Errno::ESTALE)?
    }

    /// Detaches the locks of all processes, unless the freeze is over.
    pub(crate) fn detach_locks(&self, members: &Members) -> Result {
        let mut all = self.locks.lock();
        if self.state.lock().command.is_some() {
            return Ok(());
        }
        members.all.iter().try_for_each(|member| locks::detach(member, &mut all))
    }

    /// Narrows the gate of the job's address for the rest of the freeze. Returns `false` if the
    /// freeze is over, or has closed the gate already.
    pub(crate) fn narrow_gate(&self, address: &Arc<JobAddress>, gate: Gate) -> bool {
        let _seats = self.seats.lock();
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
        let _seats = self.seats.lock();
        if self.state.lock().command.is_none() {
            self.address.lock().take().inspect(|(address, _)| address.set_gate(Gate::Open));
        }
    }

    /// After a kill it is unknown whether the target has the address, so a closed gate stays so.
    fn settle_gate(&self, command: &Command) {
        match (&*self.address.lock(), command) {
            (Some((address, Gate::Closed)), Command::Left(..) | Command::Kill) => address.leave(),
            (Some((address, _)), _) => address.set_gate(Gate::Open),
            (None, _) => {}
        }
    }

    /// Gives a thawed process its locks back. Each thread calls this before it resumes.
    fn attach_locks(&self, own: &Own, pid: u32) {
        self.locks.lock().retain(|(process, locks)| {
            if process.pid.0 == pid {
                locks.attach(own, *process);
            }
            process.pid.0 != pid
        });
        // A killed process has not released its locks, and may have shared its open files.
        while let Some((process, locks)) = self.take_locks_of_killed() {
            locks.release(process);
        }
    }

    fn take_locks_of_killed(&self) -> Option<(GlobalPid, Detached)> {
        let (mut all, seats) = (self.locks.lock(), self.seats.lock());
        let is_killed = |pid| seats.iter().any(|(_, it)| it.is_killed && it.leads == Some(pid));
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
        let seats = self.seats.lock();
        if let Command::Left(slot, epoch, _) = command {
            let whole = self.state.lock().whole;
            let killed = seats.iter().filter(|(_, seat)| seat.is_killed && seat.is_member(whole));
            for pid in killed.filter_map(|(_, seat)| seat.leads) {
                signals::pass_on_kill(self.head, pid, slot, epoch);
            }
        }
        self.settle_gate(&command);
        self.state.lock().command = Some(command);
        drop(seats);
        self.commanded.wake_all();
    }

    fn count(&self, change: impl FnOnce(&mut State) -> bool) {
        let is_last = change(&mut self.state.lock());
        if is_last {
            self.counted.wake_all();
        }
    }

    fn stand_up(&self) {
        self.count(|state| {
            state.seated -= 1;
            state.seated == 0
        });
    }
}

struct Request {
    stop: Arc<Stop>,
    task: Task,
    pid: u32,
}

impl Parked for Request {
    fn parked(self: Arc<Self>, own: &Own) -> Then {
        let blocked = own.thread_state().blocked;
        let told = if own.exiting() { Err(Errno::ESRCH) } else { thread::capture(own, &self.task) };
        // Block fatal signals too, so that they stay pending and move with the process.
        own.set_mask(blocked | !self.handled(own));
        match self.sit(own, told) {
            Some(Command::Left(slot, epoch, record)) if !own.exiting() => {
                return self.leave(own, slot, epoch, record)
            }
            Some(Command::Kill) => own.exit(9),
            command => {
                if command.is_some() && !own.exiting() {
                    self.stop.attach_locks(own, self.pid);
                }
                thread::unblock(own, blocked, &self.stop.commanded);
            }
        }
        self.stop.stand_up();
        Then::GoOn
    }

    fn missed(self: Arc<Self>) {
        if let Some(seat) = self.stop.seats.lock().get_mut(self.task.identity()) {
            (seat.told, seat.is_killed) = (Some(Err(Errno::ESRCH)), true);
        }
        self.stop.count(|state| {
            state.asked -= 1;
            state.asked == 0
        });
    }
}

impl Request {
    fn is_heads(&self) -> bool {
        self.pid == self.stop.head.pid.0
    }

    /// The signals with a handler, if this is the main thread. It leaves them unblocked, because
    /// the kernel would otherwise direct them to another thread.
    fn handled(&self, own: &Own) -> u64 {
        let actions = (own.id() == self.pid).then(|| self.task.actions().ok()).flatten();
        actions.iter().flatten().rfold(0, |set, it| set << 1 | u64::from(it.handler > 1))
    }

    /// Publishes the thread's state and waits for the command. Returns `None` if the thread is
    /// killed first.
    fn sit(&self, own: &Own, told: Result<Box<Thread>>) -> Option<Command> {
        let (stop, key) = (&self.stop, self.task.identity());
        if let Some(seat) = stop.seats.lock().get_mut(key) {
            seat.told = Some(told);
        }
        stop.count(|state| {
            (state.asked, state.seated) = (state.asked - 1, state.seated + 1);
            state.asked == 0
        });
        let is_over = || own.exiting() || stop.state.lock().command.is_some();
        let _ = stop.commanded.wait(Mode::Killable, None, is_over);
        let mut seats = stop.seats.lock();
        let (mut command, whole) = {
            let state = stop.state.lock();
            (state.command.clone(), state.whole)
        };
        if let Some(seat) = seats.get_mut(key) {
            seat.is_killed = command.is_none();
            command = command.map(|it| if seat.is_member(whole) { it } else { Command::Thaw });
        }
        drop(seats);
        // Before the tree was fully frozen, the kill may have come from another thread's exec.
        if command.is_none() && whole.is_some() && self.is_heads() {
            runtime::get().ok()?.push(Input::Killed(stop.head));
        }
        command
    }

    #[inline(never)]
    fn leave(&self, own: &Own, slot: Slot, epoch: Epoch, record: Option<Arc<Record>>) -> Then {
        let (stop, leads) = (&self.stop, own.id() == self.pid);
        let record = record.filter(|_| leads && self.is_heads());
        own.set_mask(u64::MAX);
        own.loosen_ties(record.is_some());
        own.clear_thread_state();
        // The address space stays until its pages have been fetched. The target reads these files
        // from the home, which would take a reference that remains here for a second writer. This
        // can take long, so it comes before the late signals are collected.
        if leads {
            own.unmap_named_shared();
        }
        if let Some(seat) = stop.seats.lock().get(self.task.identity()) {
            own.drop_pending(&seat.travelled);
        }
        if record.is_none() {
            self.send_late_signals(own, false, slot, epoch);
        }
        if record.is_none() && leads {
            self.send_late_signals(own, true, slot, epoch);
            if fatal_signal_pending() && !self.is_cleared_away() {
                signals::pass_on_kill(stop.head, self.pid, slot, epoch);
            }
        }
        if leads {
            stop.pairs.lock().silence(self.pid, &self.task);
        }
        // With `SO_LINGER`, closing a connection behind the closed gate would block.
        let address = stop.address.lock().clone().filter(|_| leads && self.is_heads());
        address.inspect(|(address, _)| address.purge());
        stop.stand_up();
        if !leads {
            return Then::End;
        }
        // Wait for all threads, or those still parked would be notified of this process's exit.
        let waited = stop.counted.wait(Mode::Killable, None, || stop.state.lock().seated == 0);
        match record {
            _ if waited.is_err() || fatal_signal_pending() => {}
            None => own.exit(0),
            Some(record) => {
                // The surrogate cleans up first, and then stops again.
                let is_stopped = group_stop::of(&self.task).signal().is_some();
                record.state.lock().stopped |= is_stopped;
                self.task.suspend_stop();
                if let Err(errno) = surrogate::become_one(own, &record) {
                    log::error!(
                        "{}: killed, because it cannot become a surrogate: {errno}",
                        stop.head
                    );
                    own.exit(9);
                }
            }
        }
        Then::GoOn
    }

    fn send_late_signals(&self, own: &Own, shared: bool, slot: Slot, epoch: Epoch) {
        let batches = (0..LATE_BATCHES).map_while(|_| self.task.pending(shared, LATE_BATCH).ok());
        for batch in batches.take_while(|batch| !batch.is_empty() && !self.is_cleared_away()) {
            own.drop_pending(&batch);
            for signal in &batch {
                signals::forward_to(self.stop.head, own.id(), slot, epoch, signal);
            }
        }
    }

    /// The old home of a relocated job kills what is left of it, which may include this task. That
    /// signal must not reach the process on the new home.
    fn is_cleared_away(&self) -> bool {
        fatal_signal_pending() && job::has_left(self.stop.head.job)
    }
}
