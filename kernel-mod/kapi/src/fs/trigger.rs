//! Triggers detect changes to files, and make the process that changed one wait for the recalls.

use core::ptr::{null, NonNull};

use rust_alloc::sync::Arc;
use spin::Once;

/// Whose trigger has fired, and what about.
pub use crate::raw::kpi_trigger_news as News;
use crate::{
    base::panic::poisoned,
    errno::{Errno, Result},
    fs::{
        client::{entry::bytes, Event},
        server::{File, Path},
    },
    raw, WaitQueue,
};

/// When a file's trigger fires.
#[derive(Clone, Copy)]
#[repr(u32)]
pub enum On {
    /// At any change.
    Change = raw::KPI_ON_CHANGE,
    /// When it is opened.
    Open = raw::KPI_ON_OPEN,
    /// When a directory's own attributes are set, and not when its names change.
    Rights = raw::KPI_ON_RIGHTS,
}

/// Callbacks that run in the task that changes a file.
pub struct Hooks {
    /// On a program's return to user mode, with [`News::file`], if its trigger is not settled.
    pub wait: fn(u64),
    /// Before a trigger of events fires, with its slot and view. It must not wait for a peer.
    pub event: fn(u32, u64, Event<'_>),
}

static HOOKS: Once<Hooks> = Once::new();

/// What all triggers share. It has to outlive them.
pub struct Triggers {
    _fired: Arc<WaitQueue>,
}

impl Triggers {
    /// Once in the module's life.
    pub fn new(fired: Arc<WaitQueue>, hooks: Hooks) -> Result<Self> {
        if HOOKS.is_completed() {
            return Err(Errno::EEXIST);
        }
        HOOKS.call_once(|| hooks);
        // SAFETY: for the first time; we keep the queue.
        Errno::check(unsafe { raw::kpi_triggers_init(fired.as_raw()) })?;
        Ok(Self { _fired: fired })
    }

    /// One for a file or directory.
    pub fn of_file(&'static self, path: &Path, on: On, news: News) -> Result<Trigger> {
        // SAFETY: a live path, a whole structure.
        Trigger::new(unsafe { raw::kpi_trigger_new(&path.0, on as u32, &news) })
    }

    /// One that fires at each mount and unmount in the caller's namespace.
    pub fn of_mounts(&'static self, news: News) -> Result<Trigger> {
        // SAFETY: a whole structure.
        Trigger::new(unsafe { raw::kpi_trigger_new(null(), raw::KPI_ON_CHANGE, &news) })
    }

    /// Whether one has fired and was not taken. From any context.
    pub fn any(&self) -> bool {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_triggers_any() }
    }

    /// Takes the first of those.
    pub fn take(&self) -> Option<News> {
        let mut news = News::default();
        // SAFETY: a writable structure.
        unsafe { raw::kpi_triggers_next(&raw mut news) }.then_some(news)
    }

    /// Nobody need wait for those that were taken so far.
    pub fn settled(&self) {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_triggers_settled() }
    }

    /// Whether [`Triggers::poll`] has anything to look at. From any context.
    pub fn need_poll(&self) -> bool {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_triggers_need_poll() }
    }

    /// Fires those with pages whose files are mapped writable here: stores tell nobody.
    pub fn poll(&self) {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_triggers_poll() }
    }
}

impl Drop for Triggers {
    fn drop(&mut self) {
        // SAFETY: the module goes, and its triggers are gone.
        unsafe { raw::kpi_triggers_exit() }
    }
}

#[no_mangle]
extern "C" fn kapi_trigger_wait(file: u64) {
    if let Some(hooks) = HOOKS.get().filter(|_| !poisoned()) {
        (hooks.wait)(file);
    }
}

/// # Safety
/// `name` is readable for its length.
#[no_mangle]
unsafe extern "C" fn kapi_trigger_event(
    slot: u32,
    view: u64,
    handle: u64,
    mask: u32,
    cookie: u32,
    name: *const u8,
    len: usize,
) {
    // SAFETY: by the function's contract.
    let name = unsafe { bytes(name, len) };
    if let Some(hooks) = HOOKS.get().filter(|_| !poisoned()) {
        (hooks.event)(slot, view, Event { handle, mask, cookie, name });
    }
}

/// Fires once after it was armed.
///
/// # Invariants
/// Its lease is on `reader`, to which nobody keeps a reference, and ends with that.
pub struct Trigger {
    raw: NonNull<raw::kpi_trigger>,
    reader: Once<File>,
}

// SAFETY: it is changed under a lock of the shim.
unsafe impl Send for Trigger {}
// SAFETY: as above.
unsafe impl Sync for Trigger {}

impl Trigger {
    fn new(raw: *mut raw::kpi_trigger) -> Result<Self> {
        NonNull::new(raw).map(|raw| Self { raw, reader: Once::new() }).ok_or(Errno::ENOMEM)
    }

    /// Takes a lease on its regular file or directory, by which it fires before a change.
    pub fn lease(&self, path: &Path) -> bool {
        let reader = self.reader().or_else(|| {
            let file = path.open_unseen().ok()?;
            Some(self.reader.call_once(|| file))
        });
        // SAFETY: live objects; the file ends first.
        reader.is_some_and(|file| unsafe {
            raw::kpi_trigger_lease(self.raw.as_ptr(), file.plain().as_raw())
        })
    }

    /// The file, open for reading with no look at rights, once a lease was asked for.
    pub fn reader(&self) -> Option<&File> {
        self.reader.get()
    }

    /// Arms it if it has a lease, and says so.
    pub fn arm_if_leased(&self) -> bool {
        // SAFETY: a live trigger.
        unsafe { raw::kpi_trigger_arm_if_leased(self.raw.as_ptr()) }
    }

    /// Selects the `IN_*` events that it reports. The removal of its file is always reported.
    pub fn set_events(&self, mask: u32) {
        // SAFETY: a live trigger.
        unsafe { raw::kpi_trigger_set_events(self.raw.as_ptr(), mask) }
    }

    /// Counts its own view's opens for writing, which are no reason to suspect hidden stores.
    pub fn count_writers(&self, change: i32) {
        // SAFETY: a live trigger.
        unsafe { raw::kpi_trigger_count_writers(self.raw.as_ptr(), change) }
    }

    /// Arms it; `pages` comes back in its news.
    pub fn arm(&self, pages: bool) {
        // SAFETY: a live trigger.
        unsafe { raw::kpi_trigger_arm(self.raw.as_ptr(), pages) }
    }
}

impl Drop for Trigger {
    fn drop(&mut self) {
        self.reader = Once::new();
        // SAFETY: ours alone, and its lease has ended.
        unsafe { raw::kpi_trigger_free(self.raw.as_ptr()) }
    }
}
