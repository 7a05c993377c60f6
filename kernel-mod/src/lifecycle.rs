//! Handles module load, unload and system shutdown.

use alloc::boxed::Box;

use kapi::{
    alloc::boxed,
    chardev::{self, Handle},
    lock_class,
    module::{Event, Module, Unloading},
    sysctl::Table,
    Global, Mutex, Result,
};

use crate::{
    base::{ioctl::OpenFile, log_level},
    control::{held, sysctls},
    net,
    subsystems::{PAGE_HANDLERS, SUBSYSTEMS},
};

pub(crate) struct Holon;

pub(crate) static HOLON: Holon = Holon;

/// The entry points from user space. They are registered last and removed first.
struct EntryPoints {
    _device: chardev::Registration,
    _tables: [Table; 2],
}

static ENTRY_POINTS: Global<Mutex<Option<EntryPoints>>> = Global::new();

impl Module for Holon {
    fn event(&self, event: Event<'_>) -> Result {
        match event {
            Event::Load => load(),
            Event::Shutdown => {
                SUBSYSTEMS.iter().for_each(|subsystem| (subsystem.shutdown)());
                net::shutdown();
                Ok(())
            }
            Event::Unload(token) => {
                unload(token);
                Ok(())
            }
        }
    }

    fn open(&self) -> Result<Box<dyn Handle>> {
        log_level::apply();
        Ok(boxed(OpenFile::new())?)
    }
}

fn load() -> Result {
    let entry_points = ENTRY_POINTS.set(Mutex::new(lock_class!(c"holon-doors"), None)?)?;
    // A subsystem that fails may be partly initialized, so it is unloaded too.
    let mut started = 0;
    let result = SUBSYSTEMS
        .iter()
        .inspect(|_| started += 1)
        .try_for_each(|subsystem| (subsystem.load)())
        .and_then(|()| net::set_rx_hook(&PAGE_HANDLERS))
        .and_then(|()| register_entry_points());
    match result {
        Ok(open) => {
            *entry_points.lock() = Some(open);
            log::info!("loaded, kernel {}", kapi::module::kernel_release());
            Ok(())
        }
        Err(errno) => {
            log::error!("cannot load: {errno}");
            kapi::module::abort_load(|token| unload_subsystems(started, token));
            Err(errno)
        }
    }
}

fn register_entry_points() -> Result<EntryPoints> {
    Ok(EntryPoints {
        _tables: [sysctls::table()?, crate::base::stats::table()?],
        _device: chardev::Registration::new()?,
    })
}

fn unload(token: &Unloading) {
    if let Some(entry_points) = ENTRY_POINTS.get() {
        drop(entry_points.lock().take());
    }
    let held = held::total();
    if held != 0 {
        log::error!("unloading while {held} objects are still in use");
    }
    unload_subsystems(SUBSYSTEMS.len(), token);
    log::info!("unloaded");
}

/// Stops the transport first, so that no message reaches a subsystem that is already unloaded.
fn unload_subsystems(started: usize, token: &Unloading) {
    net::stop();
    SUBSYSTEMS.iter().take(started).rev().for_each(|subsystem| (subsystem.unload)(token));
    net::unload(token);
    ENTRY_POINTS.clear(token);
}
