//! Connects process migration to the rest of the module: loading and unloading, the hooks that it
//! registers with the kernel, and the callbacks for messages and peer events.

use kapi::{
    lock_class,
    module::Unloading,
    sysctl::Table,
    task::{
        binfmt::{self, Bprm, Loader},
        cpu,
        current::CurrentTask,
        exits, park, syscall_guard, Installed,
    },
    thread::KThread,
    Errno, Global, Mutex, Result,
};
use netproto::{AttemptId, Class, Message, Slot};

use super::{
    driver::{self, counters, MIGRATE, SURROGATE},
    dump::outgoing::{self, OUTGOING},
    exec, file_hooks,
    guard::{cpu::Traps, cpu_waits, displaced, uncached, Guard},
    ioctl,
    migrate::{exclusion, homeward::pending},
    placement::{capacity, learn, listed},
    restore::{
        incoming::{self, INCOMING},
        load,
    },
    runtime::{self, residents, watches, Input, Runtime},
    surrogate::{self, helper::HELPER, record::RECORDS, sessions},
    types::outcome::restore_failure,
};
use crate::{base::subsystem::Subsystem, job, net::Down};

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
    file_closed: ioctl::save::file_closed,
    ioctls: ioctl::IOCTLS,
    ..Subsystem::NONE
};

/// The kernel hooks that are registered while the module is loaded. They are dropped in this order.
struct Hooks {
    format: Option<Installed<dyn Loader>>,
    guard: Option<Installed<dyn syscall_guard::Hook>>,
    traps: Option<Installed<dyn cpu::Hook>>,
    _counters: Table,
    _hook: exits::Hook,
    _thread: KThread,
}

static HOOKS: Global<Mutex<Option<Hooks>>> = Global::new();

struct ImageLoader;

static LOADER: ImageLoader = ImageLoader;

impl Loader for ImageLoader {
    fn image(&self, current: &CurrentTask, bprm: Bprm<'_>, image: u64) -> Result {
        let incoming = {
            let tables = runtime::get().map_err(|_| Errno::ENOEXEC)?.tables.lock();
            tables[&INCOMING].get(AttemptId(image)).cloned().ok_or(Errno::ENOEXEC)?
        };
        let member = incoming.current_member().ok_or(Errno::ENOEXEC)?;
        load::image(current, &bprm, &incoming, member).inspect_err(|errno| {
            log::debug!("{}: cannot recreate the address space: {errno}", member.process());
            let step = sched_migrate::Step::Layout;
            // Report the failure now, because the error may kill the task.
            incoming.report(Err(restore_failure(step, *errno)));
        })
    }

    fn exec(&self, current: &CurrentTask, bprm: Bprm<'_>) -> Result {
        exec::python::amend(&bprm)?;
        exec::exec(current, &bprm)
    }
}

fn load() -> Result {
    exclusion::load()?;
    pending::load()?;
    displaced::load()?;
    cpu_waits::load()?;
    let proc = runtime::global().set(Runtime::new(job::tables()?)?)?;
    file_hooks::register()?;
    if let Err(errno) = kapi::net::socket_pair::probe() {
        log::warn!("sockets with descriptors in flight cannot move on this kernel: {errno}");
    }
    kapi::fs::sysview::set_policy(&super::guard::kernel_files::KernelFiles)?;
    let hooks = HOOKS.set(Mutex::new(lock_class!(c"holon-proc-doors"), None)?)?;
    let hook = exits::Hook::new(&proc.wake)?;
    let thread = KThread::spawn(c"holon-proc", move || driver::run(proc))?;
    uncached::register();
    let guard = Some(syscall_guard::install(&Guard)?);
    let traps = Some(cpu::install(&Traps)?);
    let format = Some(binfmt::install(&LOADER)?);
    *hooks.lock() = Some(Hooks {
        format,
        guard,
        traps,
        _counters: counters::table()?,
        _hook: hook,
        _thread: thread,
    });
    Ok(())
}

fn unload(token: &Unloading) {
    binfmt::placement(false);
    if let Some(hooks) = HOOKS.get() {
        if let Some(mut hooks) = hooks.lock().take() {
            if let Some(format) = hooks.format.take() {
                format.end(token);
            }
            if let Some(guard) = hooks.guard.take() {
                guard.end(token);
            }
            if let Some(traps) = hooks.traps.take() {
                traps.end(token);
            }
        }
    }
    park::quiesce();
    kapi::task::load::end(token);
    // This waits for the workers, which may still use the tables.
    runtime::global().clear(token);
    if let Ok(mut tables) = job::lock() {
        for clear in [
            surrogate::clear,
            outgoing::clear,
            ioctl::save::clear,
            exclusion::clear,
            incoming::clear,
            sessions::clear,
            watches::clear,
            residents::clear,
            listed::clear,
            learn::clear,
            capacity::clear,
        ] {
            clear(&mut tables);
        }
        tables.jobs = Default::default();
    }
    kapi::fs::traps::flush(token);
    cpu_waits::unload(token);
    displaced::unload(token);
    pending::unload(token);
    exclusion::unload(token);
    HOOKS.clear(token);
}

fn held() -> u64 {
    let Ok(proc) = runtime::get() else { return 0 };
    let mut tables = proc.tables.lock();
    tables.jobs.prune_exited();
    let count = tables[&RECORDS].len() + tables[&OUTGOING].len() + tables[&INCOMING].len();
    count as u64 + park::outstanding()
}

fn push(input: Input) {
    if let Ok(proc) = runtime::get() {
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
    if let Ok(proc) = runtime::get() {
        proc.outbox.forget(slot);
    }
    push(Input::PeerDown(slot));
}

fn writable(slot: Slot, _class: Class) {
    if let Ok(proc) = runtime::get() {
        proc.outbox.writable(slot);
    }
}

/// Releases the helper's files. The open device would keep the module from being unloaded.
fn daemon_died() {
    if let Ok(proc) = runtime::get() {
        let helper = proc.tables.lock()[&HELPER].take();
        drop(helper);
    }
}
