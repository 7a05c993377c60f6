//! What the job and its user do to files, and which of their bytes Holon owes them.
//!
//! Each write has a *token* that no other has. A token is owed from its sync until a program
//! overwrites or removes it.

use super::disks::{content, link_to, pin, Cache};
use crate::host::users::Account;
use crate::job::writes::{id_of, FileId};
use holon_filetree::names::is_staging;
use holon_simkit::Rng;
use nix::sys::mman::{mmap, munmap, MapFlags, ProtFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::c_void;
use std::fs::{self, File};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::os::unix::fs::{fchown, lchown, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::ptr::NonNull;

/// A token takes one line of this length.
const LINE_LEN: usize = 128;
const PAGE_LEN: usize = 4096;
/// With this, a file has two chunks.
const HOLE_LEN: u64 = 128 << 10;
const NAMES: [&str; 6] = ["a", "b", "c", "d/a", "d/b", "e/a"];
/// A job that keeps apart from its user never touches these.
const USERS_NAMES: [&str; 3] = ["notes", "notes2", "d/notes"];
/// The user's further name for a file, in a directory that the job does not carry.
pub(super) const OUTSIDE: &str = "../outside/notes";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Who {
    Job,
    User,
}

pub(super) type Token = (Who, u32);
/// The content of each file of a tree.
pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;

fn token_of(line: &[u8]) -> Option<Token> {
    let who = match line.first()? {
        b'J' => Who::Job,
        b'U' => Who::User,
        _ => return None,
    };
    Some((who, std::str::from_utf8(line.get(1..5)?).ok()?.parse().ok()?))
}

pub(super) fn tokens(bytes: &[u8]) -> impl Iterator<Item = Token> + '_ {
    bytes.chunks(LINE_LEN).filter_map(token_of)
}

/// The files that a user would see in a tree, in order.
fn names(top: &Path) -> Vec<PathBuf> {
    let (mut all, mut pending) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(top.join(&directory)).into_iter().flatten().flatten() {
            let name = entry.file_name();
            match entry.file_type().expect("known").is_dir() {
                _ if is_staging(name.as_encoded_bytes()) => {}
                true => pending.push(directory.join(name)),
                false => all.push(directory.join(name)),
            }
        }
    }
    all.sort();
    all
}

pub(super) fn files(top: &Path) -> Files {
    names(top).into_iter().map(|name| (name.clone(), content(&top.join(name)))).collect()
}

/// Each name with the inode, size and mtime of its file. Reading a file could break a lease.
fn states(top: &Path) -> BTreeSet<(PathBuf, [i64; 4])> {
    let state = |name: PathBuf| {
        let it = top.join(&name).metadata().ok()?;
        Some((name, [it.ino().cast_signed(), it.len().cast_signed(), it.mtime(), it.mtime_nsec()]))
    };
    names(top).into_iter().filter_map(state).collect()
}

pub(super) fn tokens_in(top: &Path) -> BTreeSet<Token> {
    files(top).values().flat_map(|it| tokens(it)).collect()
}

/// A shared mapping of a file's first line.
struct Mapping(NonNull<c_void>);

impl Mapping {
    fn of(file: &File) -> io::Result<Self> {
        let (len, rights) = (NonZeroUsize::new(LINE_LEN).expect("not 0"), ProtFlags::PROT_WRITE);
        // SAFETY: The kernel chooses an unused address.
        Ok(Self(unsafe { mmap(None, len, rights, MapFlags::MAP_SHARED, file, 0) }?))
    }

    /// The file must not be empty.
    fn store(&self, line: &[u8; LINE_LEN]) -> io::Result<()> {
        // SAFETY: The mapping has this length, and no reference to it exists.
        unsafe { self.0.cast().write_volatile(*line) };
        Ok(())
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: Nothing else has the address.
        unsafe { munmap(self.0, LINE_LEN) }.expect("mapped");
    }
}

/// A file that a program goes on writing without looking its name up again.
struct Held {
    pinned: File,
    way: Way,
}

enum Way {
    Descriptor(File),
    Mapping(Mapping),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Append,
    /// It appends several pages.
    Grow,
    /// It appends after a hole.
    Skip,
    Edit,
    /// It truncates a file, and writes it anew.
    Rewrite,
    /// It saves a file as an editor does, under another name first.
    Save,
    /// Like `gzip`, it makes a new file of an old one, which it then removes.
    Pack,
    Rename,
    RenameDirectory,
    Link,
    Remove,
    Open,
    Map,
    WriteHeld,
}

impl Action {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        use Action::*;
        let common = [Append, Append, Append, Grow, Grow, Edit, Pack, Pack, Remove, WriteHeld];
        match rng.below(60) {
            0 => Skip,
            1 => RenameDirectory,
            2..22 => rng.pick(&[Rewrite, Save, Rename, Rename, Link, Open, Map]),
            _ => rng.pick(&common),
        }
    }
}

/// What an action has done.
pub(super) struct Deed {
    pub(super) text: String,
    /// The files that the kernel would report, and whether for a write or only for an `open`.
    pub(super) events: Vec<(FileId, bool)>,
}

pub(super) struct Programs {
    account: Account,
    rng: Rng,
    /// Whether the job and the user have no file in common.
    are_apart: bool,
    pub(super) cache: Cache,
    pub(super) owed: BTreeSet<Token>,
    /// The tokens that a program has destroyed. They stay so, even if a checkpoint has them.
    destroyed: BTreeSet<Token>,
    last: u32,
    held: BTreeMap<Who, Held>,
    /// The name that a program has last used.
    recent: PathBuf,
    /// The names whose files the user has changed or removed since the job's start.
    pub(super) changed_by_user: BTreeSet<PathBuf>,
}

/// An action by `who` in the tree at `top`.
struct Act<'a> {
    it: &'a mut Programs,
    who: Who,
    top: &'a Path,
    /// The files that it may use.
    present: Vec<PathBuf>,
    deed: Deed,
}

impl Programs {
    pub(super) fn new(account: Account, rng: Rng, are_apart: bool) -> Self {
        let (cache, owed, destroyed, last, held, recent, changed_by_user) = Default::default();
        Self {
            account,
            rng,
            are_apart,
            cache,
            owed,
            destroyed,
            last,
            held,
            recent,
            changed_by_user,
        }
    }

    /// An action may fail, as when the daemon has a lease on its file.
    pub(super) fn act(&mut self, who: Who, top: &Path, action: Action) -> Deed {
        let is_own = |it: &PathBuf| it.to_string_lossy().contains("notes") == (who == Who::User);
        let mut present = names(top);
        present.retain(|it| !self.are_apart || is_own(it));
        present.extend((who == Who::User && top.join(OUTSIDE).exists()).then(|| OUTSIDE.into()));
        let deed = Deed { text: format!("{who:?}: {action:?}"), events: Vec::new() };
        let before = (who == Who::User && !self.are_apart).then(|| states(top));
        let mut act = Act { it: self, who, top, present, deed };
        if let Err(error) = act.perform(action) {
            act.deed.text += &format!(" fails: {}", error.kind());
        }
        let deed = act.deed;
        if let Some(before) = before {
            let after = states(top);
            self.changed_by_user.extend(before.difference(&after).map(|it| it.0.clone()));
        }
        deed
    }

    /// Has the job sync all its files.
    pub(super) fn sync(&mut self, top: &Path) {
        names(top).iter().for_each(|name| self.sync_file(Who::Job, &top.join(name)));
    }

    fn sync_file(&mut self, who: Who, path: &Path) {
        if self.cache.sync(path) {
            let bytes = content(path);
            self.owed
                .extend(tokens(&bytes).filter(|it| it.0 == who && !self.destroyed.contains(it)));
        }
    }

    pub(super) fn is_holding(&self, who: Who) -> bool {
        self.held.contains_key(&who)
    }

    pub(super) fn close(&mut self, who: Who) {
        self.held.remove(&who);
    }

    fn destroy(&mut self, bytes: &[u8]) {
        for token in tokens(bytes) {
            self.owed.remove(&token);
            self.destroyed.insert(token);
        }
    }
}

impl Act<'_> {
    fn perform(&mut self, action: Action) -> io::Result<()> {
        match action {
            Action::Append | Action::Grow | Action::Skip => self.append(action),
            Action::Edit => self.edit(),
            Action::Rewrite => self.rewrite(),
            Action::Save | Action::Pack => self.convert(action == Action::Pack),
            Action::Rename => self.rename(),
            Action::RenameDirectory if self.it.are_apart => Ok(()),
            Action::RenameDirectory => self.rename_directory(),
            Action::Link => self.link(),
            Action::Remove => self.remove(),
            Action::Open | Action::Map => self.hold(action == Action::Map),
            Action::WriteHeld => self.write_held(),
        }
    }

    fn mention(&mut self, name: PathBuf) -> PathBuf {
        self.deed.text += &format!(" {}", name.display());
        self.it.recent = name;
        self.top.join(&self.it.recent)
    }

    /// A file that exists. It is often the one used last, so that the job and the user meet.
    fn old(&mut self) -> io::Result<PathBuf> {
        if self.present.contains(&self.it.recent) && self.it.rng.coin() {
            return Ok(self.mention(self.it.recent.clone()));
        }
        let index = self.it.rng.index(self.present.len().max(1));
        let name = self.present.get(index).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.mention(name.clone()))
    }

    /// A name that may be in use.
    fn any(&mut self) -> PathBuf {
        let is_users = self.who == Who::User && (self.it.are_apart || self.it.rng.one_in(3));
        let name = Path::new(self.it.rng.pick(if is_users { &USERS_NAMES[..] } else { &NAMES }));
        let parent = name.parent().expect("relative");
        if fs::create_dir(self.top.join(parent)).is_ok() {
            let Account { uid, gid, .. } = self.it.account;
            lchown(self.top.join(parent), Some(uid), Some(gid)).expect("given");
        }
        self.mention(name.into())
    }

    /// Opens or creates a file for a change.
    fn open(&mut self, path: &Path, flags: i32) -> io::Result<File> {
        let flags = flags | libc::O_CREAT | libc::O_NONBLOCK;
        let is_new = !path.exists();
        let file = File::options().read(true).write(true).custom_flags(flags).open(path)?;
        if is_new {
            fchown(&file, Some(self.it.account.uid), Some(self.it.account.gid))?;
        }
        self.deed.events.push((id_of(&file.metadata()?), false));
        Ok(file)
    }

    fn line(&mut self) -> [u8; LINE_LEN] {
        self.it.last += 1;
        let text = format!("{}{:04}", if self.who == Who::Job { 'J' } else { 'U' }, self.it.last);
        self.deed.text += &format!(" {text}");
        let mut line = [b'.'; LINE_LEN];
        line[..text.len()].copy_from_slice(text.as_bytes());
        line
    }

    /// The user syncs each write, and the job only some.
    fn write(&mut self, file: &File, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.it.cache.will_write(&link_to(file));
        work()?;
        self.deed.events.push((id_of(&file.metadata()?), true));
        if self.who == Who::User || self.it.rng.one_in(3) {
            self.deed.text += ", synced";
            self.it.sync_file(self.who, &link_to(file));
        }
        Ok(())
    }

    fn append(&mut self, action: Action) -> io::Result<()> {
        let is_old = !self.present.is_empty() && !self.it.rng.one_in(3);
        let path = if is_old { self.old()? } else { self.any() };
        let (file, mut bytes) = (self.open(&path, libc::O_APPEND)?, self.line().to_vec());
        if action == Action::Grow {
            bytes.extend_from_slice(&vec![b'.'; PAGE_LEN * (1 + self.it.rng.index(4))]);
        }
        self.write(&file, || {
            if action == Action::Skip {
                file.set_len(file.metadata()?.len().max(HOLE_LEN))?;
            }
            (&file).write_all(&bytes)
        })
    }

    fn edit(&mut self) -> io::Result<()> {
        let path = self.old()?;
        let (file, line, old) = (self.open(&path, 0)?, self.line(), content(&path));
        let offset = self.it.rng.index((old.len() / LINE_LEN).max(1)) * LINE_LEN;
        self.it.destroy(old.get(offset..offset + LINE_LEN).unwrap_or_default());
        self.write(&file, || file.write_all_at(&line, offset as u64))
    }

    fn rewrite(&mut self) -> io::Result<()> {
        let path = self.any();
        let (file, line) = (self.open(&path, 0)?, self.line());
        self.it.destroy(&content(&path));
        self.write(&file, || file.set_len(0).and_then(|()| file.write_all_at(&line, 0)))
    }

    /// A program that loses the last name of a file that it holds expects nothing more of it.
    fn unlinked(&mut self, path: &Path) {
        let inode = |it: fs::Metadata| (it.dev(), it.ino());
        let gone = path.metadata().ok().map(inode);
        self.it.held.retain(|_, it| it.pinned.metadata().ok().map(inode) != gone);
    }

    fn overwritten(&mut self, path: &Path) {
        if path.exists() {
            self.it.destroy(&content(path));
            self.unlinked(path);
        }
    }

    fn convert(&mut self, is_packed: bool) -> io::Result<()> {
        let from = self.old()?;
        let name = from.strip_prefix(self.top).expect("inside");
        let to = match (is_packed, name.extension()) {
            _ if name == Path::new(OUTSIDE) => return Ok(()),
            (false, _) => from.clone(),
            (true, None) => self.mention(name.with_extension("gz")),
            (true, Some(_)) => self.mention(name.with_extension("")),
        };
        let draft = from.with_extension("tmp");
        let (mut file, line) = (self.open(&draft, libc::O_EXCL)?, self.line());
        // Both are careful, so that a power cut cannot destroy the source by their own fault.
        file.write_all(&[&line[..], &content(&from)].concat())?;
        self.deed.events.push((id_of(&file.metadata()?), true));
        self.it.sync_file(self.who, &draft);
        self.unlinked(&from);
        if is_packed {
            self.overwritten(&to);
            fs::remove_file(from)?;
        }
        fs::rename(draft, to)
    }

    fn rename(&mut self) -> io::Result<()> {
        let (from, to) = (self.old()?, self.any());
        if from != to {
            self.overwritten(&to);
        }
        fs::rename(from, to)
    }

    fn rename_directory(&mut self) -> io::Result<()> {
        let (from, to) = self.it.rng.pick(&[("d", "e"), ("e", "d")]);
        fs::rename(self.mention(from.into()), self.mention(to.into()))
    }

    fn link(&mut self) -> io::Result<()> {
        let (from, is_outside) = (self.old()?, self.who == Who::User && self.it.rng.coin());
        fs::hard_link(from, if is_outside { self.mention(OUTSIDE.into()) } else { self.any() })
    }

    fn remove(&mut self) -> io::Result<()> {
        let path = self.old()?;
        self.overwritten(&path);
        fs::remove_file(path)
    }

    fn hold(&mut self, is_mapped: bool) -> io::Result<()> {
        let path = self.old()?;
        let file = self.open(&path, if is_mapped { 0 } else { libc::O_APPEND })?;
        let way = if is_mapped { Way::Mapping(Mapping::of(&file)?) } else { Way::Descriptor(file) };
        self.it.held.insert(self.who, Held { pinned: pin(&path), way });
        Ok(())
    }

    fn write_held(&mut self) -> io::Result<()> {
        let held = self.it.held.remove(&self.who).ok_or(io::ErrorKind::NotFound)?;
        let (link, line) = (link_to(&held.pinned), self.line());
        let written = match &held.way {
            Way::Descriptor(file) => self.write(file, || (&*file).write_all(&line)),
            Way::Mapping(mapping) => content(&link).get(..LINE_LEN).map_or(Ok(()), |old| {
                self.it.destroy(old);
                let stored = self.write(&held.pinned, || mapping.store(&line));
                // A store raises no event.
                self.deed.events.clear();
                stored
            }),
        };
        self.it.held.insert(self.who, held);
        written
    }
}
