//! Keeps the temporary files of a displaced job's user across a reboot of the disk node.
//!
//! Nobody knows which of them a job will open again, so all entries of that user are archived on
//! the node's disk. A user's jobs share one archive, which is replaced after they have left.
//! `tar` runs as the user, and so cannot be led to read or write anything else.

mod listing;
mod restore;

use crate::cluster::table::store;
use crate::host::text;
use crate::host::users::Account;
use crate::job_files::digest::path_of;
use crate::job_files::libraries::identity::Identity;
use crate::job_files::libraries::store::check_space;
use crate::job_files::JobFiles;
use anyhow::{anyhow, bail, ensure, Context, Result};
use holon_api::arg::Arg;
use holon_filetree::discard::remove_own;
use listing::Listing;
use nix::fcntl::{Flock, FlockArg};
use nix::time::ClockId;
use restore::{Kind, Parent};
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The directory, in the daemon's own, that has a store for each UID.
pub(crate) const DIR: &str = "temporary";
/// The directories that a boot empties.
const TOPS: [&str; 2] = ["/tmp", "/dev/shm"];
const INDEX: &str = "index.json";
/// How many paths are passed to one command.
const ARGUMENTS_MAX: usize = 256;
/// The user could stop `tar`.
const TAR_SECONDS: u64 = 600;
/// The longest that a save takes, with a margin.
pub(crate) const SAVE_TIME: Duration = Duration::from_secs(3 * TAR_SECONDS);

/// Whether a file is kept for a user. `None` if it is not in a temporary directory.
pub(super) fn is_saved(path: &Path, uid: u32) -> Option<bool> {
    let top = TOPS.iter().map(Path::new).find(|top| path.starts_with(top))?;
    let entries = path.ancestors().take_while(|it| *it != top);
    let entries: Vec<_> =
        entries.filter_map(|it| Some((it, it.symlink_metadata().ok()?))).collect();
    let is_of_system = entries.last().is_some_and(|(path, data)| listing::is_of_system(path, data));
    // `Store::check` refuses the files of the user that cannot be kept.
    Some(path == top || !is_of_system && entries.iter().any(|(_, data)| data.uid() == uid))
}

/// A moment in the present boot. Unlike an `Instant`, it can be stored.
#[derive(Clone, Copy, PartialEq, PartialOrd, Serialize, Deserialize)]
pub(crate) struct Uptime(Duration);

impl Uptime {
    pub(crate) fn now() -> Self {
        Self(ClockId::CLOCK_MONOTONIC.now().expect("every kernel has this clock").into())
    }
}

/// For each restored file, the identity that it had before its first reboot.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<(Identity, Identity)>", into = "Vec<(Identity, Identity)>")]
pub(crate) struct Originals(HashMap<Identity, Identity>);

impl From<Vec<(Identity, Identity)>> for Originals {
    fn from(pairs: Vec<(Identity, Identity)>) -> Self {
        Self(pairs.into_iter().collect())
    }
}

impl From<Originals> for Vec<(Identity, Identity)> {
    fn from(originals: Originals) -> Self {
        originals.0.into_iter().collect()
    }
}

impl Originals {
    fn of(&self, file: Identity) -> Identity {
        self.0.get(&file).copied().unwrap_or(file)
    }

    fn add(&mut self, restored: Identity, saved: Identity) {
        self.0.insert(restored, self.of(saved));
    }

    pub(super) fn is_same(&self, one: Identity, other: Identity) -> bool {
        self.of(one) == self.of(other)
    }
}

/// Describes the archives of a store.
#[derive(Serialize, Deserialize)]
struct Index {
    account: Account,
    /// The last boot in which the files were saved or restored.
    boot: String,
    /// The entries that could not be restored then, because their names were taken.
    pending: Vec<Arg>,
    /// Each saved file by its absolute path, and the temporary directories themselves.
    files: Vec<(Arg, Identity)>,
    originals: Originals,
    #[serde(default)]
    parents: Vec<Parent>,
    /// The files that are directly in one of `parents`.
    #[serde(default)]
    nested: Vec<(Arg, Kind)>,
    /// When the save began, if that was in `boot`.
    #[serde(default)]
    began: Option<Uptime>,
    /// Whether that save has left out a file.
    #[serde(default)]
    is_partial: bool,
}

/// The saved files of one user.
pub(crate) struct Store {
    dir: PathBuf,
    account: Account,
    tops: Vec<PathBuf>,
    boot: String,
}

impl Store {
    pub(crate) fn of(it: &JobFiles, account: &Account) -> Self {
        Self::new(it.node.state_dir.join(DIR).join(account.uid.to_string()), account.clone())
    }

    /// The store in this directory, if anything was saved there.
    pub(crate) fn at(dir: &Path) -> Result<Option<Self>> {
        Ok(read_index(dir)?.map(|index| Self::new(dir.into(), index.account)))
    }

    /// Whether the store in this directory has the only copy of some files.
    pub(crate) fn is_unrestored(dir: &Path) -> bool {
        read_index(dir).map_or(true, |index| {
            index.is_some_and(|it| it.boot != boot_id() || !it.pending.is_empty())
        })
    }

    fn new(dir: PathBuf, account: Account) -> Self {
        Self { dir, account, tops: TOPS.map(PathBuf::from).into(), boot: boot_id() }
    }

    fn lock(&self) -> Result<Flock<File>> {
        fs::create_dir_all(&self.dir).with_context(|| self.dir.display().to_string())?;
        Ok(Flock::lock(File::open(&self.dir)?, FlockArg::LockExclusive)
            .map_err(|(_, errno)| errno)?)
    }

    fn archive(&self, top: &Path) -> PathBuf {
        self.dir.join(top.file_name().unwrap_or_default()).with_extension("tar")
    }

    /// Where an archive is until it is complete.
    fn fresh_archive(&self, top: &Path) -> PathBuf {
        self.archive(top).with_extension("new")
    }

    /// A listing for each temporary directory.
    fn list(&self) -> Result<Vec<Listing>> {
        let list = |top: &PathBuf| {
            let mut listing = Listing::of(top, &self.account)?;
            // Only the kernel can tell what the user's groups and the ACLs allow.
            for parents in listing.parents.chunks(ARGUMENTS_MAX) {
                let inside = parents.iter().map(|it| path_of(&it.path).join("."));
                let output = self.as_user("stat").arg("--printf=").args(inside).output();
                let output = output.context("cannot run stat")?;
                if !output.status.success() {
                    let errors = String::from_utf8_lossy(&output.stderr);
                    listing.problem.get_or_insert(format!(
                        "files of the job's user cannot be kept across a reboot, because that user \
                         cannot enter their directory ({})",
                        errors.lines().next().unwrap_or_default()
                    ));
                }
            }
            Ok(listing)
        };
        self.tops.iter().map(list).collect()
    }

    /// Checks that the files could be saved and restored, perhaps `beside_root`'s files.
    pub(super) fn check(&self, beside_root: bool) -> Result<()> {
        self.restore()?;
        let listings = self.list()?;
        for listing in &listings {
            if let Some(problem) = &listing.problem {
                bail!("{problem}");
            }
            // Both archives would have these files, and neither is sure to have the later content.
            if let Some(parent) = listing.parents.first().filter(|_| beside_root) {
                bail!(
                    "its user's files in {} cannot be kept across a reboot while the owner of that \
                     directory, root, has a detached job here too",
                    parent.path.to_lossy()
                );
            }
        }
        let stores = self.dir.parent().into_iter().flat_map(numbered);
        let others = stores.filter(|it| it.1 != self.dir).map(|it| stored_len(&it.1, "tar"));
        let len = listings.iter().map(Listing::archive_len).sum();
        let needed = space_needed(len, stored_len(&self.dir, "tar"), others.max().unwrap_or(0));
        // A save in progress has taken some of that already.
        check_space(&self.dir, needed.saturating_sub(stored_len(&self.dir, "new")))
            .context("its user's temporary files cannot be saved, which takes twice their size")
    }

    /// Archives the files as they are now.
    pub(crate) fn save(&self) -> Result<()> {
        self.save_since(Uptime::now())
    }

    /// Archives the files, unless the last save began after `moment`.
    pub(super) fn save_since(&self, moment: Uptime) -> Result<()> {
        let _lock = self.lock()?;
        let is_recent = |index: Index| index.boot == self.boot && index.began > Some(moment);
        if !read_index(&self.dir)?.is_some_and(is_recent) {
            // The file has appeared since the check. The job has left, and is better off with the
            // other files than with none.
            self.save_locked()?.inspect(|problem| log::warn!("{problem}"));
        }
        Ok(())
    }

    /// Repeats a save that has left out a file, and fails if one still cannot be kept.
    pub(crate) fn complete(&self) -> Result<()> {
        let _lock = self.lock()?;
        if !read_index(&self.dir)?.is_some_and(|index| index.is_partial) {
            return Ok(());
        }
        self.save_locked()?.map_or(Ok(()), |problem| Err(anyhow!(problem)))
    }

    /// Returns why a file was left out, if one was.
    fn save_locked(&self) -> Result<Option<String>> {
        let (originals, began) = (self.restore_locked()?, Some(Uptime::now()));
        let listings = self.list()?;
        let problem = listings.iter().find_map(|it| it.problem.clone());
        self.remove_unfinished();
        self.replace_archives(&listings).inspect_err(|_| self.remove_unfinished())?;
        let (mut files, mut parents, mut nested) = (Vec::new(), Vec::new(), Vec::new());
        for (top, listing) in self.tops.iter().zip(listings) {
            let of_root: HashSet<_> = listing.parents.iter().map(|it| path_of(&it.path)).collect();
            files.extend(Identity::at(top).map(|it| (top.as_os_str().into(), it)));
            for (path, data) in &listing.files {
                files.push((path.as_os_str().into(), Identity::of(data)));
                if path.parent().is_some_and(|it| of_root.contains(it)) {
                    nested.push((path.as_os_str().into(), Kind::of(path, data)));
                }
            }
            parents.extend(listing.parents);
        }
        self.write(&Index {
            account: self.account.clone(),
            boot: self.boot.clone(),
            pending: Vec::new(),
            files,
            originals,
            parents,
            nested,
            began,
            is_partial: problem.is_some(),
        })?;
        Ok(problem)
    }

    fn remove_unfinished(&self) {
        self.tops.iter().for_each(|top| drop(remove_own(self.fresh_archive(top))));
    }

    /// Replaces none until all are written, so that they match the index after a failure too.
    fn replace_archives(&self, listings: &[Listing]) -> Result<()> {
        check_space(&self.dir, listings.iter().map(Listing::archive_len).sum())?;
        let mut used = self.tops.iter().zip(listings).filter(|(_, it)| !it.files.is_empty());
        for (top, listing) in used.clone() {
            let (list, mut names) = (self.dir.join("names"), Vec::new());
            for (path, _) in &listing.files {
                names.extend(path.strip_prefix(top)?.as_os_str().as_encoded_bytes());
                names.push(0);
            }
            fs::write(&list, names)?;
            let archive = File::create(self.fresh_archive(top))?;
            // The user's other processes may be changing and deleting their own files.
            let options = "--create --format=posix --sparse --ignore-failed-read --no-recursion \
                           --null --files-from=-";
            run(self.tar(top, options).stdin(File::open(list)?).stdout(archive.try_clone()?))?;
            // `setpriv` can fail with the status that `tar` uses for a changed file.
            ensure!(archive.metadata()?.len() != 0, "tar could not be run as the user");
            archive.sync_all()?;
        }
        Ok(used.try_for_each(|(top, _)| fs::rename(self.fresh_archive(top), self.archive(top)))?)
    }

    /// Puts the files back, if the machine has booted since they were last there.
    pub(crate) fn restore(&self) -> Result<Originals> {
        // The usual case takes no lock, so that jobs can leave while a save is running.
        let Some(index) = read_index(&self.dir)? else { return Ok(Originals::default()) };
        if index.boot == self.boot && index.pending.is_empty() {
            return Ok(index.originals);
        }
        let _lock = self.lock()?;
        self.restore_locked()
    }

    fn write(&self, index: &Index) -> Result<()> {
        Ok(store::put(&self.dir, INDEX, &serde_json::to_vec(index)?)?)
    }

    fn as_user(&self, program: &str) -> Command {
        let Account { uid, gid, groups, .. } = &self.account;
        let groups: Vec<String> = groups.iter().chain([gid]).map(u32::to_string).collect();
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", &TAR_SECONDS.to_string(), "setpriv"]);
        command.args([format!("--reuid={uid}"), format!("--regid={gid}")]);
        command.args(["--groups", &groups.join(","), program]);
        command
    }

    fn tar(&self, directory: &Path, options: &str) -> Command {
        let mut command = self.as_user("tar");
        command.current_dir(directory).args(["--file=-", "--numeric-owner", "--acls", "--xattrs"]);
        command.args(options.split(' '));
        command
    }
}

fn stored_len(store: &Path, extension: &str) -> u64 {
    let entries = fs::read_dir(store).into_iter().flatten().flatten();
    let entries =
        entries.filter(|entry| entry.path().extension().is_some_and(|it| it == extension));
    entries.flat_map(|entry| entry.metadata()).map(|data| data.len()).sum()
}

/// The free space for replacing archives of `old` bytes with `new` ones, and for the saves at the
/// shutdown. Those write each user's archives beside the previous ones, one user at a time.
fn space_needed(new: u64, old: u64, largest_other: u64) -> u64 {
    new.saturating_sub(old) + new.max(largest_other)
}

/// A soft reboot keeps the kernel's ID, but mounts a new `/tmp`.
fn boot_id() -> String {
    let kernel = text::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let born = TOPS.map(|top| Identity::at(Path::new(top)).map_or(0, |it| it.0[1]).to_string());
    format!("{} {}", kernel.trim(), born.join(" "))
}

fn run(tar: &mut Command) -> Result<()> {
    let output = tar.output().context("cannot run tar")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    // Status 1 says that a file has changed while it was read.
    ensure!(
        matches!(output.status.code(), Some(0 | 1)),
        "tar failed ({}): {}",
        output.status,
        errors.trim()
    );
    Ok(())
}

fn read_index(dir: &Path) -> Result<Option<Index>> {
    let path = dir.join(INDEX);
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => serde_json::from_slice(&bytes?).with_context(|| path.display().to_string()),
    }
}

/// The entries of a directory whose names are numbers.
pub(crate) fn numbered(dir: &Path) -> impl Iterator<Item = (u32, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

#[cfg(test)]
mod tests;
