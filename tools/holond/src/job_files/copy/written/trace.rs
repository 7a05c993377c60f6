//! Finds out from the kernel's tracepoints which parts of a file on ext4 have been written.
//!
//! The content of such a file changes in three ways, whoever does it and through whatever call:
//!
//! - A folio of the page cache is modified. If it was clean, that fires [`DIRTIED`]. Each
//!   [`Watch::unchanged`] collects the events and then writes the file back, before its caller
//!   reads. A later write therefore finds the folio clean, or dirtied by an uncollected event.
//! - Direct I/O writes to the disk. Its completion is one of the [`BYPASSES`].
//! - Blocks are removed, moved or declared to be zeros. The rest of the [`BYPASSES`] cover that.
//!
//! The last two count as a change of the whole file, and so does any doubt about the events. Other
//! file systems have further ways, such as reflinks, so their files are not watched.
//!
//! The events go to a private instance of tracefs, which exists only while there is a [`Watch`].

use anyhow::{ensure, Context, Result};
use nix::errno::Errno;
use nix::sys::stat::{major, minor};
use nix::unistd::{lseek, Whence};
use parking_lot::Mutex;
use rustix::fs::{statx, AtFlags, StatxAttributes, StatxFlags};
use rustix::mount::{fsconfig_create, fsmount, fsopen, FsMountFlags, FsOpenFlags, MountAttrFlags};
use rustix::thread::{membarrier, MembarrierCommand};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

const DIRTIED: &str = "writeback/writeback_dirty_folio";
/// `ext4_es_remove_extent` reports that a range is collapsed, inserted or exchanged. It also fires
/// when the inode leaves the cache, which precedes an unmount and the reuse of its number.
const BYPASSES: [&str; 5] = [
    "iomap/iomap_dio_complete",
    "ext4/ext4_truncate_enter",
    "ext4/ext4_punch_hole",
    "ext4/ext4_zero_range",
    "ext4/ext4_es_remove_extent",
];
const PREFIX: &str = "holon-writes-";
/// Has an entry for each device that the ext4 driver has mounted.
const EXT4_MOUNTS: &str = "/sys/fs/ext4";
const PAGE: u64 = 4096;
/// An event has only the start of its folio, which is aligned to its size of at most this.
const FOLIO_PAGES_MAX: u64 = 512;
/// How far beyond its end a file is watched. Most appends thus cause no event, and cannot fill the
/// buffer, while a slowly growing file seldom needs a new filter.
const SLACK_PAGES: u64 = 64;
/// For each CPU. It holds some 8,000 events.
const BUFFER_KIB: &str = "512";
/// A filter has to fit into a page.
pub(super) const WATCHES_MAX: usize = 100;

static SHARED: Mutex<Weak<Mutex<Tracer>>> = Mutex::new(Weak::new());
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// Tracefs, which is mounted privately if the system has not mounted it.
struct Tracefs(OwnedFd);

impl Tracefs {
    fn open() -> Result<Self> {
        let usual = Path::new("/sys/kernel/tracing");
        if usual.join("instances").exists() {
            return Ok(Self(File::open(usual)?.into()));
        }
        let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        Ok(Self(fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?))
    }

    fn path(&self, below: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{below}", self.0.as_raw_fd()).into()
    }
}

/// Removes the instances that a daemon has left behind. The kernel keeps those that are in use.
pub(crate) fn remove_leftovers() {
    let Ok(tracefs) = Tracefs::open() else { return };
    for entry in fs::read_dir(tracefs.path("instances")).into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

struct Instance {
    tracefs: Tracefs,
    name: String,
}

impl Instance {
    fn path(&self, file: &str) -> PathBuf {
        self.tracefs.path(&format!("instances/{}/{file}", self.name))
    }

    fn set(&self, file: &str, value: &str) -> Result<()> {
        fs::write(self.path(file), value).with_context(|| format!("cannot set {file}"))
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(self.path("")) {
            log::warn!("cannot remove the tracing instance {}: {error}", self.name);
        }
    }
}

/// What has happened to a watched file since its last round.
struct Changes {
    /// Events are matched without their device, so those of another file may count too.
    inode: u64,
    /// The pages from this index on cause no events.
    bound: u64,
    /// The indices of the dirtied folios, or `None` if anything may have changed.
    dirtied: Option<BTreeSet<u64>>,
}

struct Tracer {
    /// This has to be closed before the instance can be removed.
    pipe: File,
    instance: Instance,
    watches: HashMap<u64, Changes>,
}

impl Tracer {
    fn shared() -> Result<Arc<Mutex<Self>>> {
        let mut shared = SHARED.lock();
        let tracer = shared.upgrade().map_or_else(|| Self::new().map(|it| Arc::new(it.into())), Ok);
        tracer.inspect(|it| *shared = Arc::downgrade(it))
    }

    fn new() -> Result<Self> {
        let (tracefs, events) = (Tracefs::open()?, || BYPASSES.into_iter().chain([DIRTIED]));
        ensure!(rustix::param::page_size() as u64 == PAGE, "the pages have another size");
        for event in events() {
            ensure!(tracefs.path("events").join(event).exists(), "the kernel lacks {event}");
        }
        wait_for_handlers()?;
        let name = format!("{PREFIX}{}-{}", std::process::id(), NEXT_ID.fetch_add(1, Relaxed));
        fs::create_dir(tracefs.path("instances").join(&name))?;
        let instance = Instance { tracefs, name };
        instance.set("buffer_size_kb", BUFFER_KIB)?;
        // Only in this mode does the pipe report lost events.
        instance.set("options/overwrite", "1")?;
        // The context has the name of the task, which could imitate an event.
        instance.set("options/context-info", "0")?;
        let path = instance.path("trace_pipe");
        let pipe = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
        let this = Self { pipe, instance, watches: HashMap::new() };
        this.set_filters()?;
        events().try_for_each(|it| this.instance.set(&format!("events/{it}/enable"), "1"))?;
        Ok(this)
    }

    fn set_filters(&self) -> Result<()> {
        let mut bounds = BTreeMap::from([(0, 0)]);
        for it in self.watches.values() {
            let bound = bounds.entry(it.inode).or_default();
            *bound = it.bound.max(*bound);
        }
        let set = |event: &str, term: fn((&u64, &u64)) -> String| {
            let filter = Vec::from_iter(bounds.iter().map(term)).join("||");
            self.instance.set(&format!("events/{event}/filter"), &filter)
        };
        set(DIRTIED, |(inode, bound)| format!("(ino=={inode}&&index<{bound})"))?;
        BYPASSES.iter().try_for_each(|event| set(event, |(inode, _)| format!("ino=={inode}")))
    }

    /// Returns the folios that have been dirtied since the last call, and watches `pages` pages.
    fn take(&mut self, id: u64, pages: u64) -> Result<Option<BTreeSet<u64>>> {
        let changes = self.watches.get_mut(&id).context("the file is not watched")?;
        let has_grown = pages > changes.bound;
        if has_grown {
            changes.bound = pages + SLACK_PAGES;
            self.set_filters()?;
        }
        let text = self.read()?;
        text.lines().for_each(|line| self.note(line));
        if has_grown || !text.is_empty() {
            wait_for_handlers()?;
        }
        Ok(self.watches.get_mut(&id).and_then(|it| it.dirtied.replace(BTreeSet::new())))
    }

    /// Reads all events so far.
    fn read(&mut self) -> Result<String> {
        /// A writer that is faster than this reader must not hold it forever.
        const LEN_MAX: u64 = 16 << 20;
        let mut bytes = Vec::new();
        match (&self.pipe).take(LEN_MAX).read_to_end(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            result => anyhow::bail!("cannot read all events: {result:?}"),
        }
        let is_on = fs::read(self.instance.path("tracing_on"))?.starts_with(b"1");
        // `trace-cmd reset` disables the events of all instances.
        let enabled = fs::read_to_string(self.instance.path("set_event"))?.lines().count();
        ensure!(is_on && enabled == BYPASSES.len() + 1, "tracing has been turned off");
        Ok(String::from_utf8(bytes)?)
    }

    fn note(&mut self, line: &str) {
        // This includes the kernel's notice of lost events.
        let Some((inode, index)) = parse(line) else { return self.forget() };
        for changes in self.watches.values_mut().filter(|it| it.inode == inode) {
            match (&mut changes.dirtied, index) {
                (Some(dirtied), Some(index)) => dirtied.extend([index]),
                _ => changes.dirtied = None,
            }
        }
    }

    /// Makes every file count as changed.
    fn forget(&mut self) {
        for changes in self.watches.values_mut() {
            changes.dirtied = None;
        }
    }
}

/// The kernel fires [`DIRTIED`] just before it tags the folio for writeback, with interrupts off.
/// This waits for a grace period, after which every folio is tagged whose event has been read, or
/// has been dropped by an earlier filter.
fn wait_for_handlers() -> Result<()> {
    membarrier(MembarrierCommand::Global).context("cannot wait for a grace period")
}

/// `statfs` cannot tell. The ext2 driver has the same magic number, and 9p and holonfs report that
/// of their server. None of them fires all the events.
fn is_mounted_by_ext4(device: u64) -> bool {
    let target = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device)));
    target.is_ok_and(|it| it.file_name().is_some_and(|it| Path::new(EXT4_MOUNTS).join(it).exists()))
}

/// Makes all folios clean. Unlike `fsync`, this waits for neither the journal nor the disk's cache.
fn write_back(file: &File) -> nix::Result<()> {
    const FLAGS: u32 = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointer.
    Errno::result(unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, FLAGS) }).map(drop)
}

/// The inode of an event, and the index if it is [`DIRTIED`].
fn parse(line: &str) -> Option<(u64, Option<u64>)> {
    let (event, fields) = line.split_once(": ")?;
    let field = |name: &str| {
        let value = fields.split([' ', '=']).skip_while(|it| *it != name).nth(1)?;
        value
            .strip_prefix("0x")
            .map_or_else(|| value.parse(), |it| u64::from_str_radix(it, 16))
            .ok()
    };
    let is_event = |path: &str| path.split_once('/').is_some_and(|(_, name)| name == event);
    if is_event(DIRTIED) {
        return Some((field("ino")?, Some(field("index")?)));
    }
    BYPASSES.into_iter().any(is_event).then_some((field("ino")?, None))
}

/// Records the writes to one file. It does not keep the file open.
pub(super) struct Watch {
    tracer: Arc<Mutex<Tracer>>,
    id: u64,
    file: (u64, u64),
    /// The whole pages that the file had in the last round.
    pages: u64,
}

impl Watch {
    /// Returns `None` if the file cannot be watched, or if `watches_max` files already are.
    pub(super) fn begin(file: &File, watches_max: usize) -> Option<Self> {
        let attributes = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::empty()).ok()?;
        let has_cache = !attributes.stx_attributes.contains(StatxAttributes::DAX);
        let file = file.metadata().map(|it| (it.dev(), it.ino())).ok()?;
        if !has_cache || !is_mounted_by_ext4(file.0) {
            return None;
        }
        let tracer = Tracer::shared().inspect_err(|it| log::debug!("cannot trace writes: {it:#}"));
        let (tracer, id) = (tracer.ok()?, NEXT_ID.fetch_add(1, Relaxed));
        let mut locked = tracer.lock();
        if locked.watches.len() >= watches_max.min(WATCHES_MAX) {
            return None;
        }
        locked.watches.insert(id, Changes { inode: file.1, bound: 0, dirtied: None });
        drop(locked);
        Some(Self { tracer, id, file, pages: 0 })
    }

    /// Begins a round, and returns the whole pages that have not changed since the previous one
    /// began, in order. Whatever the caller reads afterwards is covered by the next round.
    pub(super) fn unchanged(&mut self, file: &File) -> Result<Vec<Range<u64>>> {
        let (before, metadata) = (std::mem::take(&mut self.pages), file.metadata()?);
        if (metadata.dev(), metadata.ino()) != self.file {
            return Ok(Vec::new());
        }
        let (pages, mut tracer) = (metadata.len() / PAGE, self.tracer.lock());
        let dirtied = match tracer.take(self.id, pages) {
            Ok(dirtied) => dirtied,
            Err(error) => {
                log::debug!("cannot trace writes: {error:#}");
                tracer.forget();
                // The filters may be incomplete.
                tracer.watches.values_mut().for_each(|it| it.bound = 0);
                return Ok(Vec::new());
            }
        };
        drop(tracer);
        // This takes the inode's lock, and so waits for the truncation that an event has announced.
        match lseek(file, i64::MAX, Whence::SeekData) {
            Ok(_) | Err(Errno::ENXIO) => {}
            Err(error) => return Err(error.into()),
        }
        // The event of a truncation may have been collected after the length was read.
        let pages = pages.min(file.metadata()?.len() / PAGE);
        write_back(file).context("cannot write it to its disk")?;
        self.pages = pages;
        Ok(dirtied.map(|it| between(&it, before.min(pages))).unwrap_or_default())
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut tracer = self.tracer.lock();
        tracer.watches.remove(&self.id);
        // A filter that is too wide does no harm.
        let _ = tracer.set_filters();
    }
}

/// The bytes of the first `pages` pages that none of these folios can have.
fn between(folios: &BTreeSet<u64>, pages: u64) -> Vec<Range<u64>> {
    let (mut all, mut start) = (Vec::new(), 0);
    for &index in folios.range(..pages).chain([&pages]) {
        all.extend((start < index).then_some(start * PAGE..index * PAGE));
        start = start.max(index + (1 << (index | FOLIO_PAGES_MAX).trailing_zeros()));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracer() -> Result<Tracer> {
        let skip = holon_simkit::privileges::skip;
        Tracer::new().inspect_err(|error| skip(&format!("it needs root and tracefs ({error})")))
    }

    #[test]
    fn only_known_events_are_understood() {
        assert_eq!(parse("writeback_dirty_folio: bdi 254:0: ino=12 index=3"), Some((12, Some(3))));
        assert_eq!(parse("iomap_dio_complete: dev 254:0 ino 0x1f size 0x6"), Some((31, None)));
        assert_eq!(parse("ext4_truncate_enter: dev 254,0 ino 12 blocks 8"), Some((12, None)));
        for line in ["CPU:1 [LOST 9 EVENTS]", "writeback_dirty_folio: ino=12", "other: ino 12"] {
            assert_eq!(parse(line), None, "{line}");
        }
    }

    #[test]
    fn an_instance_is_removed_with_its_tracer_and_not_before() -> Result<()> {
        let Ok(tracer) = tracer() else { return Ok(()) };
        let tracefs = Tracefs::open()?;
        let path = tracefs.path("instances").join(&tracer.instance.name);
        assert_eq!(fs::remove_dir(&path).map_err(|it| it.kind()), Err(ErrorKind::ResourceBusy));
        drop(tracer);
        assert!(!path.exists());
        Ok(())
    }

    #[test]
    fn a_disabled_event_is_noticed() -> Result<()> {
        let Ok(mut tracer) = tracer() else { return Ok(()) };
        tracer.read()?;
        tracer.instance.set(&format!("events/{DIRTIED}/enable"), "0")?;
        assert!(tracer.read().is_err());
        Ok(())
    }

    #[test]
    fn only_the_devices_of_the_ext4_driver_are_accepted() -> Result<()> {
        // Like 9p and holonfs, this has no block device.
        assert!(!is_mounted_by_ext4(fs::metadata("/proc")?.dev()));
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let is_ext4 = mounts.contains(" / ext4 ") && Path::new(EXT4_MOUNTS).exists();
        assert!(!is_ext4 || is_mounted_by_ext4(fs::metadata("/")?.dev()));
        Ok(())
    }

    #[test]
    fn a_folio_is_taken_to_be_as_large_as_its_alignment_allows() {
        let ranges = between(&BTreeSet::from([0, 7, 516, 517, 1024, 5000]), 2000);
        let pages = Vec::from_iter(ranges.iter().map(|it| (it.start / PAGE, it.end / PAGE)));
        assert_eq!(pages, [(512, 516), (520, 1024), (1536, 2000)]);
    }
}
