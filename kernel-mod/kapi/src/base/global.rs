//! State that lives from the module's load to its unload.

use core::{cell::UnsafeCell, mem::take};

use spin::Once;

use crate::{
    errno::{Errno, Result},
    module::Unloading,
};

/// A value that is set once, at load, and taken away at unload.
///
/// # Invariants
/// Only [`Global::clear`] has the cell to itself.
pub struct Global<T>(UnsafeCell<Once<T>>);

// SAFETY: the cell is shared as what is in it may be.
unsafe impl<T: Send + Sync> Sync for Global<T> {}

impl<T> Global<T> {
    /// Without a value.
    pub const fn new() -> Self {
        Self(UnsafeCell::new(Once::new()))
    }

    fn cell(&self) -> &Once<T> {
        // SAFETY: by the type's invariant.
        unsafe { &*self.0.get() }
    }

    /// Sets the value; `EEXIST` if there is one.
    pub fn set(&self, value: T) -> Result<&T> {
        let mut value = Some(value);
        let set = self.cell().try_call_once(|| value.take().ok_or(Errno::EIO))?;
        if value.is_some() {
            return Err(Errno::EEXIST);
        }
        Ok(set)
    }

    /// The value, if it is set.
    pub fn get(&self) -> Option<&T> {
        self.cell().get()
    }

    /// Takes the value away.
    pub fn clear(&self, _token: &Unloading) {
        // SAFETY: the token says that no other context of the module runs, so nobody has a
        // reference.
        let value = take(unsafe { &mut *self.0.get() });
        // What it does at its end finds none any more.
        drop(value);
    }
}

impl<T> Default for Global<T> {
    fn default() -> Self {
        Self::new()
    }
}
