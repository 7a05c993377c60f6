//! Mutexes and spin locks, each with a lock class that lockdep knows by name.

use core::{
    cell::UnsafeCell,
    ffi::CStr,
    marker::PhantomData,
    ops::{Deref, DerefMut},
    ptr::NonNull,
};

use crate::{
    errno::{Errno, Result},
    fault_injection, raw,
};

/// A lockdep class. Create one with [`lock_class!`](crate::lock_class).
#[repr(C, align(8))]
pub struct LockClass {
    pub(crate) key: UnsafeCell<[u8; raw::KPI_LOCK_KEY_LEN as usize]>,
    pub(crate) name: &'static CStr,
}

// SAFETY: only lockdep accesses the key, under its own locking.
unsafe impl Sync for LockClass {}

impl LockClass {
    /// Only for the macro, because lockdep requires keys to be static.
    #[doc(hidden)]
    pub const fn new(name: &'static CStr) -> Self {
        Self { key: UnsafeCell::new([0; raw::KPI_LOCK_KEY_LEN as usize]), name }
    }
}

/// Declares a lockdep class with the given name. Each use of the macro is a separate class.
#[macro_export]
macro_rules! lock_class {
    ($name:literal) => {{
        static CLASS: $crate::lock::LockClass = $crate::lock::LockClass::new($name);
        &CLASS
    }};
}

/// A kernel mutex around a value. Locking may sleep.
///
/// # Invariants
/// `raw` is a live mutex that this value owns.
pub struct Mutex<T: ?Sized> {
    raw: NonNull<raw::kpi_mutex>,
    data: UnsafeCell<T>,
}

// SAFETY: the mutex serializes access to the data.
unsafe impl<T: ?Sized + Send> Send for Mutex<T> {}
// SAFETY: as above.
unsafe impl<T: ?Sized + Send> Sync for Mutex<T> {}

impl<T> Mutex<T> {
    /// An unlocked mutex, or `ENOMEM`.
    pub fn new(class: &'static LockClass, data: T) -> Result<Self> {
        fault_injection::check_alloc()?;
        // SAFETY: name and key live as long as the module.
        let raw = unsafe { raw::kpi_mutex_new(class.name.as_ptr(), class.key.get().cast()) };
        let raw = NonNull::new(raw).ok_or(Errno::ENOMEM)?;
        Ok(Self { raw, data: UnsafeCell::new(data) })
    }
}

impl<T: ?Sized> Mutex<T> {
    /// Waits for the lock. Holders never wait for a peer, so this is bounded.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        // SAFETY: the mutex is live.
        unsafe { raw::kpi_mutex_lock(self.raw.as_ptr()) };
        MutexGuard { mutex: self, _task: PhantomData }
    }

    /// Takes the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        // SAFETY: the mutex is live.
        if unsafe { raw::kpi_mutex_trylock(self.raw.as_ptr()) } {
            Some(MutexGuard { mutex: self, _task: PhantomData })
        } else {
            None
        }
    }

    /// Waits for the lock; `EINTR` if the task is being killed.
    pub fn lock_killable(&self) -> Result<MutexGuard<'_, T>> {
        // SAFETY: the mutex is live.
        Errno::check(unsafe { raw::kpi_mutex_lock_killable(self.raw.as_ptr()) })?;
        Ok(MutexGuard { mutex: self, _task: PhantomData })
    }
}

impl<T: ?Sized> Drop for Mutex<T> {
    fn drop(&mut self) {
        // SAFETY: no guard borrows it any more.
        unsafe { raw::kpi_mutex_free(self.raw.as_ptr()) }
    }
}

/// Gives access to the value, and unlocks the mutex when dropped.
pub struct MutexGuard<'a, T: ?Sized> {
    mutex: &'a Mutex<T>,
    // Not `Send`, because the task that locked a mutex must unlock it.
    _task: PhantomData<*mut ()>,
}

impl<T: ?Sized> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        // SAFETY: the guard holds the lock.
        unsafe { &*self.mutex.data.get() }
    }
}

impl<T: ?Sized> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the lock.
        unsafe { &mut *self.mutex.data.get() }
    }
}

impl<T: ?Sized> Drop for MutexGuard<'_, T> {
    fn drop(&mut self) {
        // SAFETY: locked by this task when the guard was made.
        unsafe { raw::kpi_mutex_unlock(self.mutex.raw.as_ptr()) }
    }
}

/// A kernel spinlock around a value. It disables interrupts, so its holder must not sleep or
/// allocate.
///
/// # Invariants
/// `raw` is a live spin lock that this value owns.
pub struct SpinLock<T: ?Sized> {
    raw: NonNull<raw::kpi_spinlock>,
    data: UnsafeCell<T>,
}

// SAFETY: the lock serializes access to the data.
unsafe impl<T: ?Sized + Send> Send for SpinLock<T> {}
// SAFETY: as above.
unsafe impl<T: ?Sized + Send> Sync for SpinLock<T> {}

impl<T> SpinLock<T> {
    /// An unlocked spin lock, or `ENOMEM`.
    pub fn new(class: &'static LockClass, data: T) -> Result<Self> {
        fault_injection::check_alloc()?;
        // SAFETY: name and key live as long as the module.
        let raw = unsafe { raw::kpi_spin_new(class.name.as_ptr(), class.key.get().cast()) };
        let raw = NonNull::new(raw).ok_or(Errno::ENOMEM)?;
        Ok(Self { raw, data: UnsafeCell::new(data) })
    }
}

impl<T: ?Sized> SpinLock<T> {
    /// Takes the lock, from any context.
    pub fn lock(&self) -> SpinGuard<'_, T> {
        // SAFETY: the spin lock is live.
        let flags = unsafe { raw::kpi_spin_lock(self.raw.as_ptr()) };
        SpinGuard { lock: self, flags, _cpu: PhantomData }
    }
}

impl<T: ?Sized> Drop for SpinLock<T> {
    fn drop(&mut self) {
        // SAFETY: no guard borrows it any more.
        unsafe { raw::kpi_spin_free(self.raw.as_ptr()) }
    }
}

/// Gives access to the value, and releases the spinlock when dropped.
pub struct SpinGuard<'a, T: ?Sized> {
    lock: &'a SpinLock<T>,
    flags: u64,
    _cpu: PhantomData<*mut ()>,
}

impl<T: ?Sized> Deref for SpinGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        // SAFETY: the guard holds the lock.
        unsafe { &*self.lock.data.get() }
    }
}

impl<T: ?Sized> DerefMut for SpinGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: the guard holds the lock.
        unsafe { &mut *self.lock.data.get() }
    }
}

impl<T: ?Sized> Drop for SpinGuard<'_, T> {
    fn drop(&mut self) {
        // SAFETY: locked by this context with these flags.
        unsafe { raw::kpi_spin_unlock(self.lock.raw.as_ptr(), self.flags) }
    }
}
