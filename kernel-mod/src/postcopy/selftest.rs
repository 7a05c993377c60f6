//! An ioctl that tests post-copy between two processes, without a migration.
//!
//! It exists only with the `selftest` feature, which release builds do not have. The last slot acts
//! as a loopback peer, so one node can be both the source and the target.

use alloc::vec::Vec;
use core::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use holon_uapi::memory as uapi;
use kapi::{
    clock, lock_class,
    mm::{page::pool_stat, Mm},
    thread::CAP_SYS_ADMIN,
    uaccess, Errno, Global, Mutex, Result,
};
use netproto::{
    msg::page::{PageData, PageGet},
    Slot, SpaceId,
};
use uapi::SelfTest;
use vm_remote::target::Loss;

use super::{address_space, get, pagemap, wire};
use crate::base::ioctl::{Ioctl, OpenFile};

pub(super) static IOCTLS: &[Ioctl] =
    &[Ioctl::new(uapi::SELF_TEST, "SELF_TEST", Some(CAP_SYS_ADMIN), ioctl)];

static TARGETS: Global<Mutex<Vec<Option<address_space::Target>>>> = Global::new();
static RELEASED: AtomicU64 = AtomicU64::new(0);
/// If not zero, the loopback drops one in this many replies.
static LOSS: AtomicU64 = AtomicU64::new(0);
static NO_HUGE: AtomicBool = AtomicBool::new(false);
static SENT: AtomicU64 = AtomicU64::new(0);

/// False while a test simulates the failure of huge page allocations.
pub(super) fn may_allocate_huge() -> bool {
    !NO_HUGE.load(Ordering::Relaxed)
}

/// Delivers a PAGE_GET from the loopback peer.
pub(super) fn loopback_request(request: &PageGet) {
    if let (Ok(postcopy), Some(slot)) = (get(), wire::loopback_slot()) {
        postcopy.server.push(slot, *request);
    }
}

/// Delivers a reply from the loopback peer, subject to the simulated loss.
pub(super) fn loopback_reply(data: &PageData, content: &[u8]) {
    let loss = LOSS.load(Ordering::Relaxed);
    if loss != 0 && SENT.fetch_add(1, Ordering::Relaxed) % loss == 0 {
        return;
    }
    if let (Ok(postcopy), Some(slot)) = (get(), wire::loopback_slot()) {
        postcopy.fetches.handle_reply(slot, data, content);
    }
}

/// Delivers a SPACE_DONE from the loopback peer.
pub(super) fn loopback_done(id: SpaceId) {
    if let (Ok(postcopy), Some(slot)) = (get(), wire::loopback_slot()) {
        postcopy.sources.done(slot, id);
    }
}

pub(super) fn load() -> Result {
    TARGETS.set(Mutex::new(lock_class!(c"holon-selftest"), Vec::new())?).map(|_| ())
}

pub(super) fn unload(token: &kapi::module::Unloading) {
    TARGETS.clear(token);
}

fn slot(number: u64) -> Result<Slot> {
    u8::try_from(number).ok().and_then(Slot::new).ok_or(Errno::EINVAL)
}

fn with_target<R>(number: u64, f: impl FnOnce(&address_space::Target) -> Result<R>) -> Result<R> {
    let targets = TARGETS.get().ok_or(Errno::ENODEV)?.lock();
    let target = usize::try_from(number).ok().and_then(|at| targets.get(at)?.as_ref());
    f(target.ok_or(Errno::ENOENT)?)
}

fn ioctl(_file: &OpenFile, address: u64) -> Result<u64> {
    let mut test: SelfTest = uaccess::read(address)?;
    dispatch(test.op, &mut test.arg)?;
    uaccess::write(address, &test)?;
    Ok(0)
}

fn dispatch(op: u64, arg: &mut [u64; 5]) -> Result {
    match op {
        uapi::TEST_SOURCE => {
            let mm = Mm::current().ok_or(Errno::ESRCH)?;
            let id = address_space::create_source(mm, None, slot(arg[0])?, |_why| {
                RELEASED.fetch_add(1, Ordering::Relaxed);
            })?;
            arg[0] = id.0;
            if arg[1] != 0 {
                address_space::open_source(id)
            } else {
                Ok(())
            }
        }
        uapi::TEST_TARGET => {
            let target = address_space::create_target(slot(arg[1])?, SpaceId(arg[0]))?;
            let mut targets = TARGETS.get().ok_or(Errno::ENODEV)?.lock();
            targets.try_reserve(1)?;
            arg[0] = targets.len() as u64;
            targets.push(Some(target));
            Ok(())
        }
        uapi::TEST_INSERT => insert(arg),
        uapi::TEST_START => with_target(arg[0], address_space::Target::start),
        uapi::TEST_STAT => {
            let stat = with_target(arg[0], |target| Ok(target.stat()))?;
            let lost = u64::from(stat.lost);
            *arg = [arg[0], stat.inserted, stat.outstanding, lost, pool_stat().used];
            Ok(())
        }
        uapi::TEST_WAIT => {
            let time = Duration::from_millis(arg[1]);
            with_target(arg[0], |target| target.wait_complete(time))
        }
        uapi::TEST_DROP => {
            let mut targets = TARGETS.get().ok_or(Errno::ENODEV)?.lock();
            let at = usize::try_from(arg[0]).map_err(|_| Errno::EINVAL)?;
            drop(targets.get_mut(at).and_then(Option::take).ok_or(Errno::ENOENT)?);
            Ok(())
        }
        uapi::TEST_OPEN => address_space::open_source(SpaceId(arg[0])),
        uapi::TEST_DROP_SOURCE => {
            address_space::drop_source(SpaceId(arg[0]));
            Ok(())
        }
        _ => dispatch_diagnostic(op, arg),
    }
}

fn insert(arg: &mut [u64; 5]) -> Result {
    let mm = Mm::current().ok_or(Errno::ESRCH)?;
    let started = clock::now_ns();
    let (start, pages, kind) = (arg[1], arg[2], arg[3]);
    arg[3] = with_target(arg[0], |target| match kind {
        0 => target.insert(&mm, start, pages),
        1 => target.replace(&mm, start, pages),
        _ => target.insert_huge(&mm, start, pages),
    })?;
    arg[4] = clock::now_ns() - started;
    Ok(())
}

fn dispatch_diagnostic(op: u64, arg: &mut [u64; 5]) -> Result {
    let postcopy = get()?;
    match op {
        uapi::TEST_PEER_DOWN => {
            let slot = slot(arg[0])?;
            postcopy.targets.lose_all(slot, Loss::PeerDown, &postcopy.fetches);
            postcopy.sources.peer_down(slot);
        }
        uapi::TEST_PAGEMAP => {
            let mm = Mm::current().ok_or(Errno::ESRCH)?;
            let started = clock::now_ns();
            let found = pagemap::collect(&mm)?;
            let runs = found.anon.len() + found.written.len();
            let ns = clock::now_ns() - started;
            let mut known = found.anon;
            let pages = (known.pages(), found.written.pages());
            found.written.iter().try_for_each(|run| known.insert(run))?;
            let started = clock::now_ns();
            let again = pagemap::collect_incremental(&mm, &known)?;
            if (again.anon.pages(), again.written.pages()) != pages {
                return Err(Errno::EIO);
            }
            *arg = [pages.0, pages.1, runs as u64, clock::now_ns() - started, ns];
        }
        uapi::TEST_COUNT => {
            arg[0] = postcopy.targets.count();
            arg[1] = postcopy.sources.count();
            arg[2] = RELEASED.load(Ordering::Relaxed);
        }
        uapi::TEST_LOSS => LOSS.store(arg[0], Ordering::Relaxed),
        uapi::TEST_NO_HUGE => NO_HUGE.store(arg[0] != 0, Ordering::Relaxed),
        _ => return Err(Errno::EINVAL),
    }
    Ok(())
}
