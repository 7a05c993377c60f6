//! Finds the software that a job has outside the system directories.
//!
//! The rules follow the conventions of Unix, and know no particular tool. Software is installed
//! below a *prefix*, in `bin` and `lib`. Search paths lead to it. A program keeps what it installs
//! for a user in `~/.local`, or in a directory that is named after it.
//!
//! The caller has the rights of the job's user, who chooses all of these paths.

#[cfg(test)]
mod tests;

use super::carried::is_temporary;
use crate::host::encryption::is_encrypted;
use crate::init::carried::is_reserved;
use crate::init::software::Need;
use nix::fcntl::{AtFlags, AT_FDCWD};
use nix::unistd::{faccessat, AccessFlags};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

/// Each place is a mount in the job, and an entry in its record.
pub(crate) const PLACES_MAX: usize = 48;
/// The most entries that are examined in one directory or search path.
const NAMES_MAX: usize = 4096;
/// The kernel's limit for one lookup.
const LINKS_MAX: usize = 40;
/// What counts as software in a prefix that also has other files, such as a home directory.
const SOFTWARE: [&str; 6] = ["bin", "sbin", "lib", "lib64", "libexec", "include"];

/// A tree within these limits is copied like a job's other files, and so stays writable.
const SMALL_LEN_MAX: u64 = 64 << 20;
const SMALL_ENTRIES_MAX: usize = 5000;

/// Where a path leads.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Resolved {
    pub(crate) path: PathBuf,
    /// The symbolic links on the way, each without a link in its own path.
    pub(crate) links: Vec<PathBuf>,
}

/// Follows an absolute path as the kernel does. It does not enter `/proc`, whose links a thread may
/// read whatever its rights are.
pub(crate) fn resolve(path: &Path) -> Option<Resolved> {
    let parts = |path: &Path| Vec::from_iter(path.components().rev().map(|it| PathBuf::from(&it)));
    let (mut rest, mut at, mut links) = (parts(path), PathBuf::new(), Vec::new());
    while let Some(part) = rest.pop() {
        match part.components().next()? {
            Component::ParentDir => _ = at.pop(),
            Component::CurDir => {}
            _ => at.push(part),
        }
        if !at.is_absolute() || at.starts_with("/proc") || links.len() > LINKS_MAX {
            return None;
        }
        if fs::symlink_metadata(&at).ok()?.is_symlink() {
            rest.extend(parts(&fs::read_link(&at).ok()?));
            links.push(at.clone());
            at.pop();
        }
    }
    Some(Resolved { path: at, links })
}

pub(crate) fn may(path: &Path, access: AccessFlags) -> bool {
    faccessat(AT_FDCWD, path, access, AtFlags::AT_EACCESS).is_ok()
}

/// Whether the target of a link need not be below the link's own directory.
pub(crate) fn may_lead_out(link: &Path) -> bool {
    fs::read_link(link).is_ok_and(|to| to.is_absolute() || to.iter().any(|name| name == ".."))
}

/// Whether a tree is too small to be worth sharing between jobs.
pub(crate) fn is_small(top: &Path) -> bool {
    let (mut pending, mut len, mut count) = (vec![top.to_owned()], 0, 0);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            let Ok(data) = entry.metadata() else { continue };
            (len, count) = (len + data.blocks() * 512, count + 1);
            if len > SMALL_LEN_MAX || count > SMALL_ENTRIES_MAX {
                return false;
            }
            pending.extend(data.is_dir().then(|| entry.path()));
        }
    }
    true
}

fn is_in_temporary(path: &Path) -> bool {
    path.ancestors().any(is_temporary)
}

fn name_of(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_bytes()
}

/// The prefix of a directory such as `bin`, `sbin`, `lib` or `lib64`.
fn prefix_of(directory: &Path) -> Option<&Path> {
    let name = name_of(directory);
    let is_standard = name.ends_with(b"bin") || matches!(name, b"lib" | b"lib64" | b"libexec");
    directory.parent().filter(|_| is_standard)
}

/// The outermost prefix that has `path` in its `bin` or `lib`.
fn prefix_above(path: &Path) -> Option<&Path> {
    let all = path.ancestors().filter_map(prefix_of).filter(|it| !is_reserved(it));
    all.filter(|prefix| prefix.join("bin").is_dir()).last()
}

/// Collects the places of one job.
#[derive(Default)]
pub(crate) struct Finder {
    home: PathBuf,
    /// Every node has these.
    nfs: Vec<PathBuf>,
    mount_points: Vec<PathBuf>,
    /// The directories in which the job writes. No place contains one.
    pub(crate) working: Vec<PathBuf>,
    /// The existing directories of `PATH`.
    program_directories: Vec<PathBuf>,
    /// The directories that a variable names by themselves, as activating an environment does.
    named_prefixes: Vec<PathBuf>,
    pub(crate) places: BTreeMap<PathBuf, Need>,
    /// The links on the ways to the places.
    pub(crate) links: BTreeSet<PathBuf>,
    /// What the job needs but cannot have as a place.
    pub(crate) refused: BTreeSet<PathBuf>,
}

impl Finder {
    pub(crate) fn new(home: &Path, nfs: Vec<PathBuf>, mount_points: Vec<PathBuf>) -> Self {
        let mut this = Self { nfs, mount_points, ..Self::default() };
        this.home = this.follow(home).unwrap_or_else(|| home.into());
        this
    }

    /// Resolves a path, and notes the links on the way.
    pub(crate) fn follow(&mut self, path: &Path) -> Option<PathBuf> {
        let Resolved { path, links } = resolve(path)?;
        self.links.extend(links);
        Some(path)
    }

    /// Whether the job gets a path from every node, or from none.
    pub(crate) fn is_of_the_node(&self, path: &Path) -> bool {
        is_reserved(path) || self.nfs.iter().any(|top| path.starts_with(top))
    }

    /// Whether a directory has the files of many programs.
    pub(crate) fn is_common(&self, path: &Path) -> bool {
        self.home.starts_with(path) || path == self.home.join(".local") || is_temporary(path)
    }

    /// Whether a place may be inside a directory in which the job works. A build has a `bin` too,
    /// which may be on the search path, but it is not hidden, and no variable names it as a prefix.
    pub(crate) fn is_environment(&self, place: &Path, working: &Path) -> bool {
        let inner = place.strip_prefix(working).unwrap_or(place);
        let is_on_path = self.program_directories.iter().any(|it| it.parent() == Some(place));
        is_on_path && self.named_prefixes.iter().any(|it| it == place)
            || inner.iter().any(|name| name.as_bytes().starts_with(b"."))
    }

    /// Adds one directory or file, whose path is resolved.
    pub(crate) fn add(&mut self, path: &Path, need: Need) {
        if self.is_of_the_node(path) || self.is_common(path) {
            return;
        }
        if let Some(known) = self.places.get_mut(path) {
            *known = need.max(*known);
            return;
        }
        let Ok(data) = fs::symlink_metadata(path) else { return };
        // The files in a job's temporary directories keep their inode numbers, so the mount points
        // among them have to be the same on every home.
        let is_in_temporary = is_in_temporary(path);
        let need = if is_in_temporary { Need::Certain } else { need };
        let mut others = self.mount_points.iter().filter(|it| *it != path).chain(&self.working);
        let is_possible = (data.is_dir() || data.is_file() && !is_in_temporary)
            && self.places.len() < PLACES_MAX
            && may(path, AccessFlags::R_OK)
            && !is_encrypted(path)
            && !others.any(|it| it.starts_with(path));
        if is_possible {
            self.places.insert(path.into(), need);
            self.add_linked_programs(path, need);
        } else if need > Need::Possible && !self.working.iter().any(|it| it == path) {
            self.refused.insert(path.into());
        }
    }

    /// An environment may only link to its interpreter, and `~/.local/bin` to other prefixes.
    fn add_linked_programs(&mut self, place: &Path, need: Need) {
        let is_prefix = !name_of(place).ends_with(b"bin");
        let directory = if is_prefix { place.join("bin") } else { place.into() };
        let need = if is_prefix { need } else { need.min(Need::Likely) };
        for entry in fs::read_dir(directory).into_iter().flatten().flatten().take(NAMES_MAX) {
            // Most links name another file in the same directory.
            let leads_out = || fs::read_link(entry.path()).is_ok_and(|it| it.iter().count() > 1);
            if entry.file_type().is_ok_and(|it| it.is_symlink()) && leads_out() {
                let target = self.follow(&entry.path());
                target.filter(|it| !it.starts_with(place)).inspect(|it| self.add_member(it, need));
            }
        }
    }

    fn add_prefix(&mut self, prefix: &Path, need: Need) {
        if self.working.iter().any(|it| it == prefix) && !self.is_common(prefix) {
            return;
        }
        if !self.is_common(prefix) && !self.working.iter().any(|it| it.starts_with(prefix)) {
            return self.add(prefix, need);
        }
        for name in SOFTWARE {
            self.follow(&prefix.join(name)).inspect(|it| self.add(it, need));
        }
    }

    /// Adds the prefix of a resolved path, or else only that.
    fn add_member(&mut self, path: &Path, need: Need) {
        if self.is_of_the_node(path) {
            return;
        }
        match prefix_above(path) {
            Some(prefix) if !self.is_common(prefix) || self.is_software_of(prefix, path) => {
                self.add_prefix(prefix, need);
            }
            _ => self.add(path, need),
        }
    }

    fn is_software_of(&self, prefix: &Path, path: &Path) -> bool {
        SOFTWARE.iter().any(|name| path.starts_with(prefix.join(name)))
    }

    /// Adds the prefixes of a program or library that the job uses, under each of its names.
    /// Returns whether it is in one.
    pub(crate) fn add_program(&mut self, path: &Path) -> bool {
        let Some(Resolved { path, links }) = resolve(path) else { return false };
        let names = links.iter().filter(|it| it.parent().and_then(prefix_of).is_some());
        let mut prefixes = Vec::from_iter(names.chain([&path]).filter_map(|it| prefix_above(it)));
        prefixes.retain(|it| !self.is_of_the_node(it));
        prefixes.iter().for_each(|it| self.add_prefix(it, Need::Certain));
        self.links.extend(links.iter().cloned());
        prefix_above(&path).is_some()
    }

    /// Adds what a variable of the form `NAME=VALUE` leads to.
    pub(crate) fn add_variable(&mut self, variable: &[u8]) {
        let Some(split) = variable.iter().position(|byte| *byte == b'=') else { return };
        let (name, value) = (&variable[..split], OsStr::from_bytes(&variable[split + 1..]));
        let is_search_path = name.ends_with(b"PATH") || name.windows(3).any(|it| it == b"LIB");
        if name == b"OLDPWD" {
            return;
        }
        for (index, entry) in std::env::split_paths(value).take(NAMES_MAX).enumerate() {
            let Some(Resolved { path, links }) = resolve(&entry) else { continue };
            let is_prefix = || path.join("bin").is_dir() && path.join("lib").is_dir();
            if !path.is_dir() || !is_search_path && name != b"PWD" && !is_prefix() {
                continue;
            }
            self.links.extend(links);
            let need = if name == b"PATH" && index == 0 { Need::Certain } else { Need::Likely };
            if name == b"PATH" {
                self.program_directories.push(path.clone());
            }
            match prefix_of(&path) {
                _ if name == b"PWD" || self.is_of_the_node(&path) => {}
                Some(prefix) if name == b"PATH" && !self.is_common(prefix) => {
                    self.add_prefix(prefix, need);
                }
                // It may be for output or a cache, which the job can create in its own `/tmp`.
                _ if name != b"PATH" && is_in_temporary(&path) && !is_prefix() => {
                    self.refused.extend((!is_temporary(&path)).then_some(path));
                }
                _ if is_search_path => self.add_member(&path, need),
                _ => {
                    self.add_prefix(&path, need);
                    self.named_prefixes.push(path);
                }
            }
        }
    }

    /// The program that `execvp` would find.
    pub(crate) fn program(&self, name: &OsStr) -> Option<PathBuf> {
        let mut all = self.program_directories.iter().map(|it| it.join(name));
        all.find(|it| it.is_file() && may(it, AccessFlags::X_OK))
    }

    /// Adds what programs have installed in the home directory. This has to follow the variables.
    pub(crate) fn add_home(&mut self) {
        let home = self.home.clone();
        self.add_prefix(&home.join(".local"), Need::Likely);
        for entry in fs::read_dir(&home).into_iter().flatten().flatten().take(NAMES_MAX) {
            let path = entry.path();
            let Some(program) = self.program(program_of(&path)) else { continue };
            // Keys and passwords are in private directories.
            if path.metadata().is_ok_and(|it| it.is_dir() && it.mode() & libc::S_IROTH != 0) {
                let is_users = !self.is_of_the_node(&program);
                let need = if is_users { Need::Likely } else { Need::Possible };
                self.follow(&path).inspect(|it| self.add(it, need));
            }
        }
    }
}

/// The program after which a directory such as `~/R` or `~/.julia` would be named.
pub(crate) fn program_of(directory: &Path) -> &OsStr {
    let name = name_of(directory);
    OsStr::from_bytes(name.strip_prefix(b".").unwrap_or(name))
}
