//! State that lives from the module's load to its unload.

use core::{cell::UnsafeCell, mem::take};

use spin::Once;

use crate::{
    errno::{Errno, Result},
    module::Unloading,
};

/// A value that is set once, and dropped at unload.
///
/// # Invariants
/// Only [`Global::clear`] takes a mutable reference to the cell.
pub struct Global<T>(UnsafeCell<Once<T>>);

// SAFETY: `Once<T>` is `Sync` under these bounds, and `clear` never runs concurrently.
unsafe impl<T: Send + Sync> Sync for Global<T> {}

impl<T> Global<T> {
    /// Creates an empty cell.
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

    /// Drops the value.
    pub fn clear(&self, _token: &Unloading) {
        // SAFETY: the token proves that no other module code is running, so no reference is in use.
        let value = take(unsafe { &mut *self.0.get() });
        // The cell is already empty when the destructor runs.
        drop(value);
    }
}

impl<T> Default for Global<T> {
    fn default() -> Self {
        Self::new()
    }
}
