//! Holds back the system calls of a displaced job that need its disk; the rules are in
//! [`sched_migrate::guard::displaced`].
//!
//! Such a call is skipped and rewound, and its thread sleeps on the way to user mode, where it
//! holds no lock. Only a signal or a freeze wakes it. It then makes the call again: here after a
//! signal, or on the node with the disk after the job has returned there.

use alloc::sync::Arc;

use holon_uapi::relocate::WaitingCall;
use kapi::{
    alloc::shared,
    fd::file_ref::{FileRef, KIND_REGULAR},
    lock_class,
    module::Unloading,
    task::{
        current::CurrentTask,
        park::{self, AfterPark, Parked},
        syscall_guard::{self, Action, Current},
        Task,
    },
    uaccess::{self, UserSlice},
    wait::Mode,
    Errno, Global, Mutex, Result, WaitQueue,
};
use netproto::{GlobalPid, Slot};
use sched_migrate::{
    guard::{
        displaced::{self, Thread, Wanted},
        Syscall,
    },
    table::Table,
};
use zerocopy::FromZeros;

use crate::{
    base::ioctl::{read_arg, OpenFile},
    proc::guard,
};

/// The threads on this node that wait for the return of their job.
pub(crate) struct Waiters {
    /// Indexed by the process and the address of the entry.
    all: Mutex<Table<(GlobalPid, usize), Arc<WaitingCall>>>,
    queue: WaitQueue,
}

impl Waiters {
    fn new() -> Result<Self> {
        let all = Mutex::new(lock_class!(c"holon-displaced"), Table::new())?;
        Ok(Self { all, queue: WaitQueue::new()? })
    }
}

/// Sleeps until a signal or a freeze, or until `is_over` holds after a [`wake`].
pub(super) fn wait(call: &Arc<WaitingCall>, is_over: impl FnMut() -> bool) {
    let Some(Waiters { all, queue }) = WAITERS.get() else { return };
    let key = (GlobalPid::new(call.job, call.pid), Arc::as_ptr(call).addr());
    // Without memory for the entry, `clusterctl ps` only fails to show the wait.
    let _ = all.lock().insert(key, call.clone());
    let _ = queue.wait(Mode::Interruptible, None, is_over);
    all.lock().remove(key);
}

/// Has all waiting threads check their condition.
pub(super) fn wake() {
    if let Some(waiters) = WAITERS.get() {
        waiters.queue.wake_all();
    }
}

struct Waiter(Arc<WaitingCall>);

impl Parked for Waiter {
    fn parked(self: Arc<Self>, current: &CurrentTask) -> AfterPark {
        if !current.exiting() {
            wait(&self.0, || false);
        }
        AfterPark::Resume
    }
}

/// Makes a thread call `exit_group`, because another thread of its process has done so.
///
/// At home that call ends all threads at once. While it waits here, the others must not produce
/// output or crash, and no timer may change the exit status. So every thread makes the same call,
/// with its signals blocked. This state consists of registers and masks, and therefore moves with
/// the process.
struct Exit {
    address: u64,
    status: u64,
    /// The second argument of a call whose sibling threads have been diverted already. A thread
    /// that has just created another does not get it, because that one may have been missed.
    mark: u64,
}

impl Exit {
    /// A thread can create another until it has its request. This bounds a chain of such threads.
    const ROUNDS_MAX: u32 = 64;

    /// Each home has its own mark, because a thread that is already frozen moves undiverted.
    fn mark(home: Slot) -> u64 {
        u64::from_be_bytes(*b"diverted") ^ u64::from(home.get())
    }

    /// Diverts the caller last, so that it tries again after a failure.
    #[inline(never)]
    fn request(self) -> Result {
        let (exit, mut requested) = (shared(self)?, Table::new());
        for _ in 0..Self::ROUNDS_MAX {
            let (tree, before) = (Task::current()?.relatives(usize::MAX)?, requested.len());
            for it in tree.iter().filter(|it| it.task.is_current() && !it.task.is_this_thread()) {
                if requested.get(it.is.tid).is_none() {
                    requested.insert(it.is.tid, ())?;
                    // Any other error means that the thread is exiting.
                    if park::request(&it.task, exit.clone()) == Err(Errno::ENOMEM) {
                        return Err(Errno::ENOMEM);
                    }
                }
            }
            if requested.len() == before {
                break;
            }
        }
        park::request(&Task::current_thread()?, exit)
    }
}

impl Parked for Exit {
    fn parked(self: Arc<Self>, current: &CurrentTask) -> AfterPark {
        if !current.exiting() {
            syscall_guard::divert_to_exit(current, self.address, self.status, self.mark);
        }
        AfterPark::Resume
    }
}

/// Decides on a call that has entered the kernel.
pub(super) fn enter(current: &Current, call: &Syscall) -> Action {
    let Some(wanted) = displaced::check(call, &Caller(current)) else { return Action::Run };
    let Some((process, home)) = guard::calling_program() else { return Action::Run };
    let mark = Exit::mark(home);
    // The call must not run even if this fails for lack of memory. It then comes here again.
    let _ = if wanted == Wanted::Exit && call.args[1] != mark {
        Exit { address: current.address(), status: call.args[0], mark }.request()
    } else {
        request_wait(current, process, call.number, wanted)
    };
    Action::Restart
}

#[inline(never)]
fn request_wait(current: &Current, process: GlobalPid, number: u32, wanted: Wanted) -> Result {
    let (job, pid) = (process.job.0, process.pid.0);
    let mut call = WaitingCall { job, pid, number, ..WaitingCall::new_zeroed() };
    match wanted {
        Wanted::File(fd) => {
            let path = FileRef::of_fd(fd as i32).and_then(|file| file.path());
            call.path.iter_mut().zip(path.iter().flatten()).for_each(|(to, from)| *to = *from);
        }
        // Of a path that is too long, the buffer keeps the start.
        Wanted::Path(address) => _ = current.string(address, &mut call.path),
        Wanted::Exit | Wanted::Other => {}
    }
    park::request(&Task::current_thread()?, shared(Waiter(shared(call)?))?)
}

/// [`holon_uapi::relocate::WAITING_CALL`].
pub(crate) fn waiting_call(_file: &OpenFile, arg: u64) -> Result<u64> {
    let WaitingCall { job, pid, .. } = read_arg(arg)?;
    let process = GlobalPid::new(job, pid);
    let waiter = {
        let all = WAITERS.get().ok_or(Errno::ENODEV)?.all.lock();
        let first = all.after((process, 0)).next().filter(|((of, _), _)| *of == process);
        first.ok_or(Errno::ENOENT)?.1.clone()
    };
    uaccess::write(arg, &*waiter).map(|()| 0)
}

struct Caller<'a>(&'a Current);

impl Thread for Caller<'_> {
    fn is_placeholder(&self, fd: u32) -> bool {
        self.0.is_on_root_mount(fd)
    }

    fn is_regular(&self, fd: u32) -> bool {
        FileRef::of_fd(fd as i32).is_ok_and(|file| file.info().kind == KIND_REGULAR)
    }

    fn pid(&self) -> u32 {
        self.0.ids().pid
    }

    fn is_main(&self) -> bool {
        self.0.ids().is_main_thread
    }

    fn is_last_process(&self) -> bool {
        self.0.is_last_process()
    }

    fn read(&self, address: u64, buffer: &mut [u8]) -> bool {
        UserSlice::new(address, buffer.len()).read_into(buffer).is_ok()
    }
}

static WAITERS: Global<Waiters> = Global::new();

pub(crate) fn load() -> Result {
    WAITERS.set(Waiters::new()?).map(drop)
}

pub(crate) fn unload(token: &Unloading) {
    WAITERS.clear(token);
}
