//! A mutex with priority inheritance, for state that a real-time thread shares with ordinary tasks.

use core::{
    cell::UnsafeCell,
    marker::PhantomData,
    ops::{Deref, DerefMut},
    ptr::NonNull,
};

use crate::{
    errno::{Errno, Result},
    lock::LockClass,
    raw,
};

/// The kernel's `rt_mutex` around a value. Holders must not sleep, so that a waiter is delayed only
/// by their CPU time.
///
/// # Invariants
/// `raw` is a live mutex that this value owns.
pub struct RtMutex<T> {
    raw: NonNull<raw::kpi_rt_mutex>,
    data: UnsafeCell<T>,
}

// SAFETY: the mutex serializes access to the data.
unsafe impl<T: Send> Send for RtMutex<T> {}
// SAFETY: as above.
unsafe impl<T: Send> Sync for RtMutex<T> {}

impl<T> RtMutex<T> {
    /// An unlocked mutex, or `ENOMEM`.
    pub fn new(class: &'static LockClass, data: T) -> Result<Self> {
        // SAFETY: name and key live as long as the module.
        let raw = unsafe { raw::kpi_rt_mutex_new(class.name.as_ptr(), class.key.get().cast()) };
        let raw = NonNull::new(raw).ok_or(Errno::ENOMEM)?;
        Ok(Self { raw, data: UnsafeCell::new(data) })
    }

    /// Waits for the lock.
    pub fn lock(&self) -> RtMutexGuard<'_, T> {
        // SAFETY: the mutex is live.
        unsafe { raw::kpi_rt_mutex_lock(self.raw.as_ptr()) };
        RtMutexGuard { mutex: self, _task: PhantomData }
    }
}

impl<T> Drop for RtMutex<T> {
    fn drop(&mut self) {
        // SAFETY: no guard borrows it any more.
        unsafe { raw::kpi_rt_mutex_free(self.raw.as_ptr()) }
    }
}

/// Gives access to the value, and unlocks the mutex when dropped.
pub struct RtMutexGuard<'a, T> {
    mutex: &'a RtMutex<T>,
    // Not `Send`, because the task that locked a mutex must unlock it.
    _task: PhantomData<*mut ()>,
}

impl<T> Deref for RtMutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        // SAFETY: the guard holds the lock.
        unsafe { &*self.mutex.data.get() }
    }
}

impl<T> DerefMut for RtMutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the lock.
        unsafe { &mut *self.mutex.data.get() }
    }
}

impl<T> Drop for RtMutexGuard<'_, T> {
    fn drop(&mut self) {
        // SAFETY: locked by this task when the guard was made.
        unsafe { raw::kpi_rt_mutex_unlock(self.mutex.raw.as_ptr()) }
    }
}
