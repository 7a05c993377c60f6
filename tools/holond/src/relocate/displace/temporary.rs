//! Keeps the temporary files of a displaced job's user across a reboot of the disk node.
//!
//! Nobody knows which of them a job will open again, so all entries of that user are archived on
//! the node's disk. A user's jobs share one archive, which is replaced as each of them leaves.
//! `tar` runs as the user, and so cannot be led to read or write anything else.

use super::identity::Identity;
use super::placeholders::check_space;
use crate::cluster::store;
use crate::host::text;
use crate::host::users::Account;
use crate::relocate::digest::path_of;
use crate::relocate::Relocator;
use anyhow::{bail, ensure, Context, Result};
use holon_api::arg::Arg;
use nix::fcntl::{renameat2, Flock, FlockArg, RenameFlags, AT_FDCWD};
use nix::unistd::{setfsgid, setfsuid, Gid, Uid};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{self, File, Metadata, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{chown, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The directory, in the daemon's own, that has a store for each UID.
pub(super) const DIR: &str = "temporary";
/// The directories that a boot empties.
const TOPS: [&str; 2] = ["/tmp", "/dev/shm"];
const INDEX: &str = "index.json";
const ENTRIES_MAX: usize = 100_000;
/// The user could stop `tar`.
const TAR_SECONDS: u64 = 600;
/// The longest that a save takes, with a margin.
pub(super) const SAVE_TIME: Duration = Duration::from_secs(3 * TAR_SECONDS);

/// Whether a file is kept for a user. `None` if it is not in a temporary directory.
pub(super) fn is_saved(path: &Path, uid: u32) -> Option<bool> {
    let top = TOPS.iter().map(Path::new).find(|top| path.starts_with(top))?;
    let entry = path.ancestors().find(|it| it.parent() == Some(top));
    Some(entry.is_none_or(|entry| is_of_user(entry, uid)))
}

/// The system creates some entries at each boot, such as `.X11-unix` and `systemd-private-*`.
fn is_of_user(entry: &Path, uid: u32) -> bool {
    let name = entry.file_name().unwrap_or_default().to_string_lossy();
    let is_of_system = uid == 0
        && (name.starts_with(".X") || name.ends_with("-unix") || name.contains("-private-"));
    !is_of_system && fs::symlink_metadata(entry).is_ok_and(|data| data.uid() == uid)
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// While this exists, the thread has only a user's access to files. That user can replace a
/// directory with a symbolic link at any time.
struct AsUser(Uid, Gid);

impl AsUser {
    fn new(account: &Account) -> Self {
        Self(setfsuid(account.uid.into()), setfsgid(account.gid.into()))
    }
}

impl Drop for AsUser {
    fn drop(&mut self) {
        setfsuid(self.0);
        setfsgid(self.1);
    }
}

/// For each restored file, the identity that it had before its first reboot.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<(Identity, Identity)>", into = "Vec<(Identity, Identity)>")]
pub(super) struct Originals(HashMap<Identity, Identity>);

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
}

/// The saved files of one user.
pub(super) struct Store {
    dir: PathBuf,
    account: Account,
    tops: Vec<PathBuf>,
    boot: String,
}

impl Store {
    pub(super) fn of(it: &Relocator, account: &Account) -> Self {
        Self::new(it.node.state_dir.join(DIR).join(account.uid.to_string()), account.clone())
    }

    /// The store in this directory, if anything was saved there.
    pub(super) fn at(dir: &Path) -> Result<Option<Self>> {
        Ok(read_index(dir)?.map(|index| Self::new(dir.into(), index.account)))
    }

    /// Whether the store in this directory has the only copy of some files.
    pub(super) fn is_unrestored(dir: &Path) -> bool {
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

    /// The user's files below a temporary directory, each directory followed by its contents.
    fn list(&self, top: &Path) -> Result<Vec<(PathBuf, Metadata)>> {
        let _user = AsUser::new(&self.account);
        let mut todo: Vec<_> = entries(top).filter(|it| is_of_user(it, self.account.uid)).collect();
        let mut all = Vec::new();
        while let Some(path) = todo.pop() {
            // A socket is of no use without its listener.
            let data = fs::symlink_metadata(&path).ok().filter(|it| !it.file_type().is_socket());
            let Some(data) = data else { continue };
            ensure!(
                all.len() < ENTRIES_MAX,
                "its user has over {ENTRIES_MAX} files in {}",
                top.display()
            );
            if data.is_dir() {
                todo.extend(entries(&path));
            }
            all.push((path, data));
        }
        Ok(all)
    }

    /// Checks that the files could be saved and restored.
    pub(super) fn check(&self) -> Result<()> {
        self.restore()?;
        let mut bytes = 0;
        for top in &self.tops {
            self.check_shared(top)?;
            for (path, data) in self.list(top)? {
                ensure!(
                    self.can_keep(&data),
                    "{} cannot be kept across a reboot, because the job's user does not own it or \
                     cannot read it",
                    path.display()
                );
                bytes += data.blocks() * 512;
            }
        }
        check_space(&self.dir, bytes).context("its user's temporary files cannot be saved")
    }

    /// Whether the user can read a file, and create it again with the same owner.
    fn can_keep(&self, data: &Metadata) -> bool {
        let Account { uid, gid, groups, .. } = &self.account;
        let access = if data.is_dir() { 0o500 } else { 0o400 };
        let is_own = data.uid() == *uid && (data.gid() == *gid || groups.contains(&data.gid()));
        *uid == 0 || is_own && data.mode() & access == access
    }

    /// The directories of other owners are not restored, so the user must have no file in one.
    fn check_shared(&self, top: &Path) -> Result<()> {
        let (uid, _user) = (self.account.uid, AsUser::new(&self.account));
        let has = |path: &Path, test: &dyn Fn(Metadata) -> bool| {
            fs::symlink_metadata(path).is_ok_and(test)
        };
        let shared = entries(top)
            .filter(|dir| has(dir, &|it| it.is_dir() && it.uid() != uid && it.mode() & 0o022 != 0));
        for path in shared.flat_map(|dir| entries(&dir)) {
            ensure!(
                !has(&path, &|it| it.uid() == uid && !it.file_type().is_socket()),
                "{} cannot be kept across a reboot, because its directory is another user's",
                path.display()
            );
        }
        Ok(())
    }

    /// Archives the files as they are now.
    pub(super) fn save(&self) -> Result<()> {
        let _lock = self.lock()?;
        let (originals, mut files) = (self.restore_locked()?, Vec::new());
        for top in &self.tops {
            let (all, mut names) = (self.list(top)?, Vec::new());
            files.extend(Identity::at(top).map(|it| (top.as_os_str().into(), it)));
            for (path, data) in &all {
                // It has appeared since the check, and would make the whole restore fail.
                if !self.can_keep(data) {
                    log::warn!("{path:?} cannot be kept across a reboot");
                    continue;
                }
                names.extend(
                    path.strip_prefix(top)?.as_os_str().as_encoded_bytes().iter().chain(&[0]),
                );
                files.push((path.as_os_str().into(), Identity::of(data)));
            }
            if all.is_empty() {
                continue;
            }
            let (list, fresh) = (self.dir.join("names"), self.dir.join("new.tar"));
            fs::write(&list, names)?;
            let archive = File::create(&fresh)?;
            // The user's other processes may be changing and deleting their own files.
            let options = "--create --format=posix --sparse --ignore-failed-read --no-recursion \
                           --null --files-from=-";
            run(self.tar(top, options).stdin(File::open(list)?).stdout(archive.try_clone()?))?;
            archive.sync_all()?;
            fs::rename(fresh, self.archive(top))?;
        }
        self.write(&Index {
            account: self.account.clone(),
            boot: self.boot.clone(),
            pending: Vec::new(),
            files,
            originals,
        })
    }

    /// Puts the files back, if the machine has booted since they were last there.
    pub(super) fn restore(&self) -> Result<Originals> {
        if !self.dir.exists() {
            return Ok(Originals::default());
        }
        let _lock = self.lock()?;
        self.restore_locked()
    }

    fn restore_locked(&self) -> Result<Originals> {
        let Some(mut index) = read_index(&self.dir)? else { return Ok(Originals::default()) };
        if index.boot != self.boot || !index.pending.is_empty() {
            let taken = self.tops.iter().map(|top| self.restore_in(top, &mut index));
            index.pending = taken.collect::<Result<Vec<_>>>()?.concat();
            index.boot.clone_from(&self.boot);
            self.write(&index)?;
        }
        if let Some(path) = index.pending.first().map(Arg::to_lossy) {
            bail!("{path} cannot be restored, because a new file has its name; move that away");
        }
        Ok(index.originals)
    }

    /// Returns the entries whose names are taken.
    fn restore_in(&self, top: &Path, index: &mut Index) -> Result<Vec<Arg>> {
        let (mut missing, mut taken) = (Vec::new(), Vec::new());
        for (number, (path, saved)) in index.files.iter().enumerate() {
            let is_done = index.boot == self.boot && !index.pending.contains(path);
            let path = path_of(path);
            if is_done || path != top && path.parent() != Some(top) {
                continue;
            }
            let was_empty =
                index.files.get(number + 1).is_none_or(|it| !path_of(&it.0).starts_with(path));
            match fs::symlink_metadata(path) {
                Err(_) => missing.push(path.strip_prefix(top)?.to_owned()),
                Ok(now) if index.originals.is_same(Identity::of(&now), *saved) => {}
                // Programs such as `tmux` create the directories of their sockets again.
                Ok(now)
                    if path == top
                        || was_empty && now.is_dir() && now.uid() == self.account.uid =>
                {
                    index.originals.add(Identity::of(&now), *saved);
                }
                Ok(_) => taken.push(path.as_os_str().into()),
            }
        }
        if !missing.is_empty() {
            let staging = nix::unistd::mkdtemp(&top.join(".holon-XXXXXX"))?;
            let extracted = self.extract(top, &staging, &missing, index);
            fs::remove_dir_all(staging)?;
            extracted.with_context(|| format!("cannot restore the files in {}", top.display()))?;
        }
        Ok(taken)
    }

    /// Each entry appears under its name only when it is complete, and its identity is recorded.
    fn extract(
        &self,
        top: &Path,
        staging: &Path,
        names: &[PathBuf],
        index: &mut Index,
    ) -> Result<()> {
        // The outer directory stays root's, so that the user cannot replace this one with a link.
        let inner = staging.join("files");
        fs::create_dir(&inner)?;
        chown(&inner, Some(self.account.uid), None)?;
        fs::set_permissions(&inner, Permissions::from_mode(0o700))?;
        fs::set_permissions(staging, Permissions::from_mode(0o711))?;
        let options = "--extract --same-permissions --same-owner";
        run(self.tar(&inner, options).stdin(File::open(self.archive(top))?))?;
        for (path, saved) in &index.files {
            let name = path_of(path).strip_prefix(top).ok();
            if let Some(restored) = name.and_then(|name| Identity::at(&inner.join(name))) {
                index.originals.add(restored, *saved);
            }
        }
        self.write(index)?;
        // An entry may have been deleted between the listing and `tar`.
        for name in names.iter().filter(|name| Identity::at(&inner.join(name)).is_some()) {
            let (from, to) = (inner.join(name), top.join(name));
            renameat2(AT_FDCWD, &from, AT_FDCWD, &to, RenameFlags::RENAME_NOREPLACE)?;
        }
        Ok(())
    }

    fn write(&self, index: &Index) -> Result<()> {
        Ok(store::put(&self.dir, INDEX, &serde_json::to_vec(index)?)?)
    }

    fn tar(&self, directory: &Path, options: &str) -> Command {
        let Account { uid, gid, groups, .. } = &self.account;
        let groups: Vec<String> = groups.iter().chain([gid]).map(u32::to_string).collect();
        let mut command = Command::new("timeout");
        command.current_dir(directory).args(["--signal=KILL", &TAR_SECONDS.to_string(), "setpriv"]);
        command.args([format!("--reuid={uid}"), format!("--regid={gid}")]);
        command.args(["--groups", &groups.join(",")]);
        command.args(["tar", "--file=-", "--numeric-owner", "--acls", "--xattrs"]);
        command.args(options.split(' '));
        command
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A store for `nobody`, after a save of some files.
    fn saved() -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().expect("a directory");
        let account = crate::host::users::account("nobody").expect("a user");
        let tops = vec![dir.path().join("tmp")];
        let store = Store { dir: dir.path().join("store"), account, tops, boot: "0".into() };
        fs::create_dir(&store.tops[0]).expect("created");
        sh(
            &store,
            "chmod 755 ..; mkdir work; echo a >work/a; ln work/a ./-b; ln -s x link; mkfifo fifo
             chmod 500 work; chown -hR nobody: ./*; echo c >of-root",
        );
        store.check().and_then(|()| store.save()).expect("saved");
        (dir, store)
    }

    fn sh(store: &Store, line: &str) -> String {
        let output = Command::new("sh").args(["-ec", line]).current_dir(&store.tops[0]).output();
        let output = output.expect("a shell");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn reboot(store: &mut Store) {
        sh(store, "mv ./* $(mktemp -d -p ..)");
        store.boot.push('+');
    }

    #[test]
    fn a_users_files_survive_reboots() {
        let (_dir, mut store) = saved();
        let list = "find . -mindepth 1 -printf '%p %n %y %m %U %G %T@ %l\\n' | sort; cat ./-b";
        let file = store.tops[0].join("work/a");
        let (before, first) = (sh(&store, &format!("rm of-root; {list}")), Identity::at(&file));
        for is_saved_again in [false, true, false] {
            reboot(&mut store);
            let originals = store.restore().expect("restored");
            assert_eq!(sh(&store, list), before);
            let (now, first) = Identity::at(&file).zip(first).expect("there");
            assert!(now != first && originals.is_same(now, first));
            if is_saved_again {
                store.save().expect("saved");
            }
        }
        fs::remove_file(&file).expect("removed");
        assert!(
            store.restore().is_ok() && !file.exists(),
            "it is restored only once for each boot"
        );
    }

    #[test]
    fn a_name_that_is_taken_is_reported_and_not_overwritten() {
        let (_dir, mut store) = saved();
        reboot(&mut store);
        sh(&store, "echo other >./-b");
        assert!(store.restore().is_err() && Store::is_unrestored(&store.dir));
        assert_eq!(sh(&store, "cat ./-b work/a; rm ./-b fifo"), "other\na\n");
        store.restore().expect("restored");
        assert_eq!(sh(&store, "test ! -e fifo; cat ./-b"), "a\n");
    }

    #[test]
    fn a_file_of_another_owner_does_not_spoil_the_archive() {
        let (_dir, mut store) = saved();
        sh(&store, "touch work/of-root");
        store.save().expect("saved");
        reboot(&mut store);
        store.restore().expect("restored");
        assert_eq!(sh(&store, "ls work"), "a\n");
    }

    #[test]
    fn a_file_that_would_be_lost_is_refused_in_advance() {
        let (_dir, store) = saved();
        sh(&store, "mkdir -m 1777 shared; cp -p work/a shared");
        assert!(store.check().is_err());
        sh(&store, "rm shared/a");
        store.check().expect("nothing would be lost");
        sh(&store, "chmod 0 work/a");
        assert!(store.check().is_err());
    }
}
