//! Inodes as the caches and as the disks have them, and what a power cut makes of the difference.
//!
//! The model is weaker than ext4, XFS or Btrfs, so that nothing depends on the order in which one
//! of them happens to write. Pages, lengths and attributes reach the disk independently. An
//! operation on names is atomic, and follows only the operations that it needs.

use holon_filetree::{Identity, Kind, Stat, Time};
use holon_simkit::Rng;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::rc::Rc;

/// Small enough to tear files of a few bytes.
pub(crate) const PAGE: usize = 4;
pub(crate) const ROOT: Id = 0;

/// An index of [`Disk::inodes`]. Unlike an inode number, it is never reused.
pub(crate) type Id = usize;
pub(crate) type Name = Rc<OsStr>;
pub(crate) type Extended = Vec<(OsString, Vec<u8>)>;

/// What a type of file system can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Features {
    pub(crate) exchange: bool,
    pub(crate) no_replace: bool,
    pub(crate) links: bool,
    pub(crate) holes: bool,
    pub(crate) reflinks: bool,
    pub(crate) birth_times: bool,
}

impl Features {
    pub(crate) const EXT4: Self = Self {
        exchange: true,
        no_replace: true,
        links: true,
        holes: true,
        reflinks: false,
        birth_times: true,
    };
    pub(crate) const XFS: Self = Self { reflinks: true, ..Self::EXT4 };
    pub(crate) const NFS: Self =
        Self { exchange: false, no_replace: false, holes: false, birth_times: false, ..Self::EXT4 };
    pub(crate) const EXFAT: Self =
        Self { exchange: false, links: false, holes: false, ..Self::EXT4 };
}

/// The kernel's `errseq_t`. A descriptor reports each write error once. One that is opened after
/// the error reports it only if no other descriptor has done so by then.
#[derive(Clone, Copy, Default)]
pub(crate) struct Errors {
    count: u32,
    reported: u32,
}

impl Errors {
    pub(crate) fn sample(self) -> u32 {
        self.reported
    }

    /// Whether there is an error to report to the holder of `sample`.
    pub(crate) fn advance(&mut self, sample: &std::cell::Cell<u32>) -> bool {
        self.reported = self.count;
        sample.replace(self.count) < self.count
    }
}

#[derive(Clone)]
pub(crate) struct Volume {
    pub(crate) features: Features,
    pub(crate) errors: Errors,
}

#[derive(Clone, Default)]
pub(crate) struct Meta {
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) modified: Time,
    pub(crate) changed: Time,
    pub(crate) extended: Extended,
}

#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) meta: Meta,
    pub(crate) bytes: Vec<u8>,
    pub(crate) entries: Vec<(Name, Id)>,
}

impl State {
    fn set_entry(&mut self, name: &Name, id: Option<Id>) {
        self.entries.retain(|it| it.0 != *name);
        self.entries.extend(id.map(|id| (name.clone(), id)));
    }
}

#[derive(Clone)]
pub(crate) struct Inode {
    pub(crate) volume: usize,
    pub(crate) identity: Identity,
    pub(crate) kind: Kind,
    pub(crate) target: PathBuf,
    pub(crate) cached: State,
    stored: State,
    /// The indices of the pages that are yet to be written.
    dirty: Vec<usize>,
    is_modified: bool,
    pub(crate) errors: Errors,
    pub(crate) links: u32,
    pub(crate) opens: u32,
    pub(crate) writers: u32,
    pub(crate) is_locked: bool,
}

impl Inode {
    pub(crate) fn stat(&self) -> Stat {
        let Meta { mode, uid, gid, modified, changed, .. } = self.cached.meta;
        let len = (self.cached.bytes.len() + self.target.as_os_str().len()) as u64;
        let (identity, kind) = (self.identity, self.kind);
        Stat { identity, kind, mode, uid, gid, len, space: len, modified, changed }
    }

    fn soil(&mut self, start: usize, end: usize) {
        self.dirty.extend(start / PAGE..end.div_ceil(PAGE));
    }

    pub(crate) fn set_len(&mut self, len: usize) {
        let old = self.cached.bytes.len();
        self.cached.bytes.resize(len, 0);
        if len > old {
            self.soil(old, len);
        }
    }

    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        self.set_len(offset.max(self.cached.bytes.len()));
        self.cached.bytes.resize(end.max(self.cached.bytes.len()), 0);
        self.cached.bytes[offset..end].copy_from_slice(bytes);
        self.soil(offset, end);
    }

    /// Gives the stored file this length, and writes those dirty pages for which `succeeds`. The
    /// others become clean too, as they do in Linux.
    fn write_pages(&mut self, len: usize, mut succeeds: impl FnMut() -> bool) {
        self.stored.bytes.resize(len, 0);
        let len = len.min(self.cached.bytes.len());
        self.dirty.sort_unstable();
        self.dirty.dedup();
        for page in self.dirty.drain(..).filter(|_| succeeds()) {
            let range = (page * PAGE).min(len)..(page * PAGE + PAGE).min(len);
            self.stored.bytes[range.clone()].copy_from_slice(&self.cached.bytes[range]);
        }
    }

    fn flush(&mut self) {
        if std::mem::take(&mut self.is_modified) {
            self.write_pages(self.cached.bytes.len(), || true);
            self.stored.meta.clone_from(&self.cached.meta);
        }
    }
}

/// An operation on names that has not reached the disk.
#[derive(Clone)]
struct Pending {
    serial: u64,
    edits: Vec<(Id, Name, Option<Id>)>,
    /// The name from which a link was made.
    source: Option<(Id, Name)>,
    /// The inodes that had the edited names before.
    displaced: Vec<Id>,
    /// The serial numbers of the operations without which this one cannot survive.
    needs: Vec<u64>,
}

impl Pending {
    fn names(&self) -> impl Iterator<Item = (Id, &Name)> {
        let source = self.source.iter().map(|it| (it.0, &it.1));
        self.edits.iter().map(|it| (it.0, &it.1)).chain(source)
    }

    fn changes(&self, directory: Id) -> bool {
        self.edits.iter().any(|it| it.0 == directory)
    }
}

/// All file systems of a machine.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) volumes: Vec<Volume>,
    pub(crate) inodes: Vec<Inode>,
    pending: Vec<Pending>,
    clock: u64,
}

impl Disk {
    pub(crate) fn new(features: Features, uid: u32) -> Self {
        let volumes = vec![Volume { features, errors: Errors::default() }];
        let mut disk = Self { volumes, inodes: Vec::new(), pending: Vec::new(), clock: 0 };
        disk.allocate(0, Kind::Directory, 0o700, uid);
        disk.inodes[ROOT].links = 1;
        disk
    }

    /// Mounts an empty file system on a new entry of a directory.
    pub(crate) fn mount(&mut self, parent: Id, name: &str, features: Features, uid: u32) {
        self.volumes.push(Volume { features, errors: Errors::default() });
        let id = self.allocate(self.volumes.len() - 1, Kind::Directory, 0o700, uid);
        self.edit(vec![(parent, OsStr::new(name).into(), Some(id))], None);
        self.sync(parent);
    }

    pub(crate) fn features(&self, id: Id) -> Features {
        self.volumes[self.inodes[id].volume].features
    }

    pub(crate) fn tick(&mut self) -> Time {
        self.clock += 1;
        Self::time_of(self.clock)
    }

    pub(crate) fn time_of(ticks: u64) -> Time {
        (1_800_000_000 + (ticks / 1000).cast_signed(), (ticks % 1000 * 1_000_000) as i64)
    }

    /// Stores an inode of a sample. The next power cut counts its links.
    pub(crate) fn load(&mut self, id: Id, inode: (usize, Identity, Kind), state: State) {
        while self.inodes.len() <= id {
            self.allocate(0, Kind::File, 0, 0);
        }
        while self.tick() <= state.meta.changed {}
        let it = &mut self.inodes[id];
        (it.volume, it.identity, it.kind) = inode;
        (it.cached, it.stored, it.is_modified) = (state.clone(), state, false);
    }

    /// Returns an inode whose attributes are about to change.
    pub(crate) fn change(&mut self, id: Id) -> &mut Inode {
        let now = self.tick();
        let inode = &mut self.inodes[id];
        (inode.cached.meta.changed, inode.is_modified) = (now, true);
        inode
    }

    /// Returns an inode whose content is about to change.
    pub(crate) fn modify(&mut self, id: Id) -> &mut Inode {
        let inode = self.change(id);
        inode.cached.meta.modified = inode.cached.meta.changed;
        inode
    }

    /// Creates an inode without a name. It gets the lowest free number, as in ext4.
    pub(crate) fn allocate(&mut self, volume: usize, kind: Kind, mode: u32, uid: u32) -> Id {
        let mut is_used = vec![false; self.inodes.len() + 1];
        for it in self.inodes.iter().filter(|it| it.volume == volume && it.links + it.opens > 0) {
            is_used[it.identity.number as usize - 2] = true;
        }
        let number = is_used.iter().position(|it| !it).expect("a free number") as u64 + 2;
        let now = self.tick();
        let born = if self.volumes[volume].features.birth_times { now } else { (0, 0) };
        let meta = Meta { mode, uid, gid: uid, modified: now, changed: now, extended: Vec::new() };
        let state = State { meta, ..State::default() };
        self.inodes.push(Inode {
            volume,
            identity: Identity { number, born },
            kind,
            target: PathBuf::new(),
            cached: state.clone(),
            stored: state,
            dirty: Vec::new(),
            is_modified: false,
            errors: Errors::default(),
            links: 0,
            opens: 0,
            writers: 0,
            is_locked: false,
        });
        self.inodes.len() - 1
    }

    /// Whether `inner` is `outer` or lies below it.
    pub(crate) fn contains(&self, outer: Id, inner: Id) -> bool {
        outer == inner
            || self.inodes[outer].cached.entries.iter().any(|it| self.contains(it.1, inner))
    }

    pub(crate) fn lookup(&self, directory: Id, name: &OsStr) -> Option<Id> {
        self.inodes[directory].cached.entries.iter().find(|it| *it.0 == *name).map(|it| it.1)
    }

    /// Sets or removes some names in one atomic operation.
    pub(crate) fn edit(&mut self, edits: Vec<(Id, Name, Option<Id>)>, source: Option<(Id, Name)>) {
        let is_unnamed = |disk: &Self, id: &Id| disk.inodes[*id].links == 0;
        let created = edits.iter().filter_map(|it| it.2).find(|id| is_unnamed(self, id));
        let displaced: Vec<_> = edits.iter().filter_map(|it| self.lookup(it.0, &it.1)).collect();
        for (directory, name, id) in &edits {
            self.modify(*directory).cached.set_entry(name, *id);
            id.iter().for_each(|id| self.change(*id).links += 1);
        }
        displaced.iter().for_each(|id| self.change(*id).links -= 1);
        let mut new = Pending { serial: self.clock, edits, source, displaced, needs: Vec::new() };
        let slot = |id: Id| (self.inodes[id].volume, self.inodes[id].identity.number);
        // A directory is removed only after its entries, and a number is freed before its reuse.
        let is_needed = |old: &&Pending| {
            old.names().any(|name| new.names().any(|it| it == name))
                || new.displaced.iter().any(|id| is_unnamed(self, id) && old.changes(*id))
                || created.is_some_and(|id| old.displaced.iter().any(|it| slot(*it) == slot(id)))
        };
        new.needs = self.pending.iter().filter(is_needed).map(|it| it.serial).collect();
        self.pending.push(new);
    }

    /// Writes the chosen operations on names, and those that they need.
    fn write_names(&mut self, mut is_chosen: impl FnMut(&Self, &Pending) -> bool) {
        let mut chosen = Vec::new();
        for it in self.pending.iter().rev() {
            if chosen.contains(&it.serial) || is_chosen(self, it) {
                chosen.push(it.serial);
                chosen.extend(&it.needs);
            }
        }
        for it in self.pending.extract_if(.., |it| chosen.contains(&it.serial)) {
            for (directory, name, id) in &it.edits {
                self.inodes[*directory].stored.set_entry(name, *id);
            }
        }
    }

    /// A successful `fsync`. It does not make the inode's own name durable.
    pub(crate) fn sync(&mut self, id: Id) {
        self.inodes[id].flush();
        self.write_names(|_, it| it.changes(id));
    }

    /// A successful `syncfs`.
    pub(crate) fn sync_volume(&mut self, volume: usize) {
        self.inodes.iter_mut().filter(|it| it.volume == volume).for_each(Inode::flush);
        self.write_names(|disk, it| disk.inodes[it.edits[0].0].volume == volume);
    }

    /// Fails to write the dirty pages of the chosen files. They stay readable until the inode is
    /// evicted, which also discards its record of the error. Returns whether there were any.
    pub(crate) fn fail_writes(
        &mut self,
        rng: &mut Rng,
        chosen: impl Fn(Id, &Inode) -> bool,
    ) -> bool {
        let mut has_failed = false;
        for (id, inode) in self.inodes.iter_mut().enumerate() {
            if inode.dirty.is_empty() || inode.links + inode.opens == 0 || !chosen(id, inode) {
                continue;
            }
            has_failed = true;
            inode.write_pages(inode.cached.bytes.len(), || rng.one_in(3));
            inode.errors.count += 1;
            self.volumes[inode.volume].errors.count += 1;
            if inode.opens == 0 && rng.one_in(4) {
                inode.cached.bytes.clone_from(&inode.stored.bytes);
                inode.errors = Errors::default();
            }
        }
        has_failed
    }

    /// Lets another program's syncs consume the errors that have not been reported yet.
    pub(crate) fn consume_errors(&mut self) {
        let files = self.inodes.iter_mut().map(|it| &mut it.errors);
        for errors in files.chain(self.volumes.iter_mut().map(|it| &mut it.errors)) {
            errors.reported = errors.count;
        }
    }

    /// Keeps a random part of what was not synced, and empties the caches.
    pub(crate) fn cut_power(&mut self, rng: &mut Rng) {
        // Losing everything, or everything of one kind, is the worst case for many mistakes.
        let [names, pages, attributes] = [(); 3].map(|()| rng.pick(&[0, 0, 1, 2, 2, 5]));
        self.write_names(|_, _| rng.one_in(names));
        self.pending.clear();
        for inode in &mut self.inodes {
            if std::mem::take(&mut inode.is_modified) {
                let (old, new) = (inode.stored.bytes.len(), inode.cached.bytes.len());
                let between = old.min(new) + rng.index(old.abs_diff(new) + 1);
                inode.write_pages(rng.pick(&[old, new, new, between]), || rng.one_in(pages));
                if rng.one_in(attributes) {
                    inode.stored.meta.clone_from(&inode.cached.meta);
                }
            }
            inode.cached.clone_from(&inode.stored);
            (inode.links, inode.errors) = (0, Errors::default());
        }
        self.volumes.iter_mut().for_each(|it| it.errors = Errors::default());
        let mut reached = vec![ROOT];
        while let Some(id) = reached.pop() {
            self.inodes[id].links += 1;
            reached.extend(self.inodes[id].cached.entries.iter().map(|it| it.1));
        }
    }
}
