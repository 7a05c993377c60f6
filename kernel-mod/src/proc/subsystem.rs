//! Connects process migration to the rest of the module: loading and unloading, the hooks that it
//! registers with the kernel, and the callbacks for messages and peer events.

use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, Ordering};

use kapi::{
    lock_class,
    module::Unloading,
    sysctl::Table,
    task::{
        binfmt::{Bprm, Format, Loader},
        current::{self, Own},
        exits, park, syscall_guard,
    },
    thread::KThread,
    Errno, Global, Mutex, Result,
};
use netproto::{AttemptId, Class, Message, Slot};

use super::{
    counters, exec, ioctl,
    migrate::{driver, guard::Guard},
    restore::load as loader,
    state::{self, Input, Proc},
};
use crate::{base::subsystem::Subsystem, net::Down};

/// The high byte of the message kinds that this area handles.
const MIGRATE: u8 = 0x02;
pub(super) const SURROGATE: u8 = 0x03;

/// The callbacks and ioctls of process migration.
pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "processes",
    load,
    unload,
    held,
    kind_classes: &[MIGRATE, SURROGATE],
    message,
    peer_up,
    peer_down,
    writable,
    daemon_died,
    ioctls: ioctl::RECORDS,
    ..Subsystem::NONE
};

/// The kernel hooks that are registered while the module is loaded. They are dropped in this order.
struct Doors {
    format: Option<Format>,
    guard: Option<syscall_guard::Installed>,
    _counters: Table,
    _hook: exits::Hook,
    _thread: KThread,
}

static DOORS: Global<Mutex<Option<Doors>>> = Global::new();

struct ImageLoader;

static LOADER: ImageLoader = ImageLoader;

impl Loader for ImageLoader {
    fn image(&self, own: &Own, bprm: Bprm<'_>, image: u64) -> Result {
        let incoming = {
            let tables = state::get().map_err(|_| Errno::ENOEXEC)?.tables.lock();
            tables.incoming.get(AttemptId(image)).cloned().ok_or(Errno::ENOEXEC)?
        };
        let member = incoming.mine().ok_or(Errno::ENOEXEC)?;
        loader::image(own, &bprm, &incoming, member).inspect_err(|errno| {
            log::debug!("{}: cannot recreate the address space: {errno}", member.process());
            let step = sched_migrate::Step::Layout;
            // Report the failure now, because the error may kill the task.
            incoming.tell(Err(super::restore::incoming::failure(step, *errno)));
        })
    }

    fn exec(&self, own: &Own, bprm: Bprm<'_>) -> Result {
        exec::exec(own, &bprm)
    }
}

fn load() -> Result {
    let proc = state::global().set(Proc::new()?)?;
    let doors = DOORS.set(Mutex::new(lock_class!(c"holon-proc-doors"), None)?)?;
    let hook = exits::Hook::new(&proc.wake)?;
    let thread = KThread::spawn(c"holon-proc", move || driver::run(proc))?;
    let guard = Some(syscall_guard::Installed::new(&Guard)?);
    let format = Some(Format::new(&LOADER)?);
    *doors.lock() =
        Some(Doors { format, guard, _counters: counters::table()?, _hook: hook, _thread: thread });
    Ok(())
}

fn unload(token: &Unloading) {
    kapi::task::binfmt::placement(false);
    if let Some(doors) = DOORS.get() {
        if let Some(mut doors) = doors.lock().take() {
            if let Some(format) = doors.format.take() {
                format.end(token);
            }
            if let Some(guard) = doors.guard.take() {
                guard.end(token);
            }
        }
    }
    park::quiesce();
    kapi::task::load::end(token);
    state::global().clear(token);
    DOORS.clear(token);
}

fn held() -> u64 {
    let Ok(proc) = state::get() else { return 0 };
    let mut tables = proc.tables.lock();
    tables.jobs.forget_ended();
    let count = tables.records.len() + tables.leaving.len() + tables.incoming.len();
    count as u64 + park::outstanding()
}

fn push(input: Input) {
    if let Ok(proc) = state::get() {
        proc.push(input);
    }
}

fn message(message: Message) {
    push(Input::Message(message));
}

fn peer_up(slot: Slot) {
    push(Input::PeerUp(slot));
}

fn peer_down(slot: Slot, _down: Down) {
    if let Ok(proc) = state::get() {
        proc.outbox.forget(slot);
    }
    push(Input::PeerDown(slot));
}

fn writable(slot: Slot, _class: Class) {
    if let Ok(proc) = state::get() {
        proc.outbox.writable(slot);
    }
}

/// Releases the helper's files. The open device would keep the module from being unloaded.
fn daemon_died() {
    if let Ok(proc) = state::get() {
        let helper = proc.tables.lock().helper.take();
        drop(helper);
    }
}

/// Runs code that needs the calling task's own context. Only for use in ioctls.
pub(super) fn with_own<T>(call: impl FnOnce(&Own) -> Result<T>) -> Result<T> {
    current::in_control_call(call)
}

/// Whether this node has any job. If the tables are locked it returns the previous answer, because
/// the holder of the lock may be waiting for memory that our caller has to reclaim.
pub(crate) fn has_jobs() -> bool {
    static HAD: AtomicBool = AtomicBool::new(false);
    let Ok(state) = state::get() else { return false };
    if let Some(tables) = state.tables.try_lock() {
        HAD.store(tables.jobs.len() != 0, Ordering::Relaxed);
    }
    HAD.load(Ordering::Relaxed)
}

/// Fills a list, up to its capacity, with the [`kapi::task::PidNs::number`] of each job. Like
/// [`has_jobs`] it never blocks, and leaves the list unchanged if the tables are locked.
pub(crate) fn put_job_spaces(list: &mut Vec<u64>) {
    let Ok(state) = state::get() else { return list.clear() };
    if let Some(tables) = state.tables.try_lock() {
        let room = list.capacity();
        list.clear();
        list.extend(tables.jobs.spaces().take(room));
    }
}
