//! Statics in different modules that one lock protects.
//!
//! The lock contains the only [`Key`]. Borrowing a [`Keyed`] value borrows the key in the same way,
//! so the compiler checks that the lock is held, although the lock does not know the values' types.

use core::{
    cell::UnsafeCell,
    sync::atomic::{AtomicBool, Ordering},
};

use crate::{Errno, Result};

/// Grants access to every [`Keyed`] value.
///
/// # Invariants
/// At most one is created while the module is loaded.
pub struct Key(());

impl Key {
    /// Creates the key. Every later call fails with `EEXIST`.
    pub fn take() -> Result<Self> {
        static IS_TAKEN: AtomicBool = AtomicBool::new(false);
        match IS_TAKEN.swap(true, Ordering::Relaxed) {
            false => Ok(Self(())),
            true => Err(Errno::EEXIST),
        }
    }
}

/// A value that is accessible only through the [`Key`]. A static is never dropped, so its owner has
/// to empty it before the module is unloaded.
pub struct Keyed<T>(UnsafeCell<T>);

// SAFETY: as with a reader-writer lock, either one thread has `&mut T` or several have `&T`.
unsafe impl<T: Send + Sync> Sync for Keyed<T> {}

impl<T> Keyed<T> {
    /// Wraps a value.
    pub const fn new(value: T) -> Self {
        Self(UnsafeCell::new(value))
    }

    /// Borrows the value.
    pub fn get<'a>(&'a self, _key: &'a Key) -> &'a T {
        // SAFETY: the only key is borrowed for `'a`, which excludes `get_mut`.
        unsafe { &*self.0.get() }
    }

    /// Borrows the value exclusively.
    pub fn get_mut<'a>(&'a self, _key: &'a mut Key) -> &'a mut T {
        // SAFETY: the only key is borrowed exclusively for `'a`, so no other reference exists.
        unsafe { &mut *self.0.get() }
    }
}
