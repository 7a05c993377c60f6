//! The registration of a callback that a shim calls in other tasks.

use core::ffi::c_int;

use crate::{
    errno::{Errno, Result},
    global::Global,
    module::Unloading,
};

/// An installed hook. Dropping it unregisters it.
pub struct Installed<H: ?Sized + 'static> {
    slot: &'static Global<&'static H>,
    unregister: fn(),
}

impl<H: ?Sized + 'static> Installed<H> {
    /// Calls `register` only if `slot` was empty, and `unregister` only if that has succeeded.
    pub(super) fn new(
        slot: &'static Global<&'static H>,
        hook: &'static H,
        register: fn() -> c_int,
        unregister: fn(),
    ) -> Result<Self> {
        slot.set(hook)?;
        Errno::check(register())?;
        Ok(Self { slot, unregister })
    }

    /// Unregisters the hook, and forgets it.
    pub fn end(self, token: &Unloading) {
        let slot = self.slot;
        drop(self);
        slot.clear(token);
    }
}

impl<H: ?Sized + 'static> Drop for Installed<H> {
    fn drop(&mut self) {
        (self.unregister)();
    }
}
