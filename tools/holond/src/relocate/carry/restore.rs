//! Restores the files of a job from a checkpoint, which may be untrusted.

pub(crate) mod lent;

use super::baseline::Baseline;
use super::destination::SetBaseline;
use super::moving::{resume_originals, usable_original};
use super::original::{self, Original};
use super::save::{stored_len, Entries, StoredFiles, ETC, FILES};
use super::{empty_tree, remove, remove_logged};
use crate::cluster::carried::Carried;
use crate::cluster::record::{log_path, JobRecord, LOG_DIR};
use crate::cluster::store::{self, STATE_DIR};
use crate::host::rights;
use crate::host::users::Account;
use crate::init::carried::{is_reserved, CarriedMount};
use crate::init::portable::{CONFIGURATION, SCRATCH};
use crate::job::carried::{is_temporary, mount, Place, DIRECTORIES_MAX, ENTRIES_MAX};
use crate::job::init_handle::InitHandle;
use crate::relocate::checkpoint::file::{Content, Reader};
use crate::relocate::checkpoint::{Audience, Progress};
use crate::relocate::copy::listing::{check_repeated, is_plain, misplaced, Form, Item, Listing};
use crate::relocate::copy::mirror::Mirror;
use crate::relocate::copy::receive::Receiver;
use crate::relocate::copy::stored::StoredTree;
use crate::relocate::copy::Attributes;
use crate::relocate::digest::path_of;
use crate::relocate::ordinary::plan::SCREEN_SOCKETS;
use crate::relocate::{target, Relocator};
use crate::rpc::ACTION_TIME;
use anyhow::{bail, ensure, Context, Result};
use nix::fcntl::{renameat2, RenameFlags, AT_FDCWD};
use nix::sys::statvfs::{fstatvfs, statvfs};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

struct Directory {
    path: PathBuf,
    node: Option<String>,
    is_partial: bool,
    listing: Listing<Content>,
}

/// The files in a checkpoint. They are valid, and give the job's user no new rights.
pub(crate) struct Files {
    directories: Vec<Directory>,
    temporary: Vec<Listing<Content>>,
    etc: Option<Listing<Content>>,
    log: Content,
    audience: Audience,
}

/// Validates a stored tree. With a `user`, it is reduced to what that user could have created.
fn listing(reader: &Reader, entries: Entries, user: Option<&Account>) -> Result<Listing<Content>> {
    ensure!(entries.len() <= ENTRIES_MAX, "a directory has more than {ENTRIES_MAX} files");
    let mut all = Listing::new();
    for (path, mut item) in entries {
        let path = path_of(&path);
        let checked = check_item(reader, &item)
            .and_then(|()| user.map_or(Ok(()), |it| confine(&mut item, it)));
        checked.with_context(|| format!("invalid file {path:?}"))?;
        ensure!(all.insert(path.into(), item).is_none(), "the file {path:?} is listed twice");
    }
    if let Some(path) = misplaced(&all) {
        bail!("the file {path:?} has an invalid path");
    }
    let firsts = all.values().filter_map(|it| all.get(path_of(it.same_as.as_ref()?)));
    check_repeated(stored_len(firsts))?;
    Ok(all)
}

fn check_item(reader: &Reader, item: &Item<Content>) -> Result<()> {
    let Attributes { mode, accessed, modified, extended, .. } = &item.attributes;
    let has_times = [accessed, modified].iter().all(|(_, ns)| (0..1_000_000_000).contains(ns));
    let has_own_names = extended.iter().all(|(name, _)| Attributes::is_users(name.as_bytes()));
    ensure!(*mode <= 0o7777 && has_times && has_own_names, "its attributes are invalid");
    match &item.form {
        Form::File(content) => reader.check(content)?,
        Form::Link(target) => {
            let bytes = target.as_bytes();
            let fits = (1..libc::PATH_MAX as usize).contains(&bytes.len());
            ensure!(fits && !bytes.contains(&0), "its target is invalid");
        }
        Form::Directory | Form::Special(..) | Form::Stub { .. } => {}
    }
    Ok(())
}

fn confine(item: &mut Item<Content>, user: &Account) -> Result<()> {
    if let Form::Special(kind, _) = item.form {
        ensure!([libc::S_IFIFO, libc::S_IFSOCK].contains(&kind), "it is a device");
    }
    let attributes = &mut item.attributes;
    if user.uid != 0 && attributes.uid != user.uid {
        (attributes.uid, attributes.mode) = (user.uid, attributes.mode & !libc::S_ISUID);
    }
    if user.uid != 0 && attributes.gid != user.gid && !user.groups.contains(&attributes.gid) {
        (attributes.gid, attributes.mode) = (user.gid, attributes.mode & !libc::S_ISGID);
    }
    Ok(())
}

/// The space that users can still take on the file system that has, or would have, this directory.
fn free_len(path: &str) -> u64 {
    let found = Path::new(path).ancestors().find_map(|it| statvfs(it).ok());
    found.map_or(0, |it| it.blocks_available() * it.fragment_size())
}

impl Files {
    /// Reads and validates the files, without changing anything.
    pub(crate) fn read(reader: &Reader, account: &Account, audience: Audience) -> Result<Self> {
        let user = (audience == Audience::User).then_some(account);
        let StoredFiles { directories: stored, temporary, log } = reader.section(FILES)?;
        let fits = stored.len() <= DIRECTORIES_MAX && temporary.len() <= SCRATCH.directories.len();
        ensure!(fits, "it has too many directories");
        reader.check(&log)?;
        let mut directories: Vec<Directory> = Vec::new();
        for it in stored {
            let (path, is_partial) = (path_of(&it.path).to_owned(), it.is_partial);
            let is_nested =
                |it: &Directory| it.path.starts_with(&path) || path.starts_with(&it.path);
            let is_valid = it.path.as_bytes().strip_prefix(b"/").is_some_and(is_plain)
                && (!is_reserved(&path) || is_partial && path == Path::new(SCREEN_SOCKETS))
                && (is_partial || !is_temporary(&path))
                && !directories.iter().any(is_nested);
            ensure!(is_valid, "a job cannot carry the directory {path:?}");
            let listing = listing(reader, it.entries, user)?;
            directories.push(Directory { path, node: it.node, is_partial, listing });
        }
        let temporary: Vec<_> =
            temporary.into_iter().map(|it| listing(reader, it, user)).collect::<Result<_>>()?;
        let whole = directories.iter().filter(|it| !it.is_partial).map(|it| &it.listing);
        let has_stub = whole.chain(&temporary).flat_map(Listing::values).any(Item::is_stub);
        ensure!(!has_stub, "a directory is incomplete");
        let etc = if user.is_none() { reader.unchecked_section(ETC)? } else { None };
        let etc = etc.map(|it| listing(reader, it, None)).transpose()?;
        let files = Self { directories, temporary, etc, log, audience };
        // A job that is being saved still occupies the space that its restore would need.
        user.filter(|_| !reader.is_draft()).map(|user| files.check_sizes(user)).transpose()?;
        Ok(files)
    }

    /// A small checkpoint can describe any amount of data, because equal blocks are stored once.
    fn check_sizes(&self, user: &Account) -> Result<()> {
        let check = |what: &str, len: u64, room: u64| {
            let (needed, free) = (len.div_ceil(1 << 20), room >> 20);
            ensure!(
                len <= room,
                "{what} would take {needed} MiB, but there is room for {free} MiB"
            );
            Ok(())
        };
        let len = stored_len(self.temporary.iter().flat_map(Listing::values));
        check("its temporary files", len, nix::sys::sysinfo::sysinfo()?.ram_total() / 2)?;
        if let Some(disk) = user.tenant_disk() {
            let len = stored_len(self.directories.iter().flat_map(|it| it.listing.values()));
            let len = len.saturating_add(self.log.stored_len());
            return check("its files", len, free_len(&disk.to_string_lossy()));
        }
        for Directory { path, listing, .. } in &self.directories {
            // An unchanged original needs no further space.
            let original = rights::open_directory(user, path).ok().and_then(|it| fstatvfs(it).ok());
            let used = original.map_or(0, |it| {
                it.blocks().saturating_sub(it.blocks_free()).saturating_mul(it.fragment_size())
            });
            check("its files", stored_len(listing.values()), free_len(STATE_DIR).max(used))?;
        }
        check("its log", self.log.stored_len(), free_len(LOG_DIR))
    }

    /// Rolls back the originals or makes private copies, and updates the record of the job, which
    /// is starting here and has no init yet.
    pub(crate) fn place(
        &self,
        it: &Relocator,
        reader: &Reader,
        job: u32,
        progress: Progress<'_>,
    ) -> Result<Vec<CarriedMount>> {
        let (own, _claim) = (it.node.own(), it.carried.claim(job));
        let mut record = it.cluster.job(job).context("the job has ended")?;
        let carried = |directory: &Directory| Carried {
            node: directory.node.as_ref().and_then(|name| it.node.config.slot_of(name, "").ok()),
            ..Carried::new(&directory.path, own, directory.is_partial)
        };
        let before =
            std::mem::replace(&mut record.carried, self.directories.iter().map(carried).collect());
        (0..DIRECTORIES_MAX).for_each(|index| it.carried.destinations.close(job, index));
        let mut mounts = Vec::new();
        for (index, directory) in self.directories.iter().enumerate() {
            let shown = directory.path.display();
            progress(format!("restoring {shown}"));
            let stored = StoredTree::new(reader, &directory.listing);
            let is_known = before.iter().any(|it| it.path() == directory.path);
            let placing = Placing {
                it,
                index,
                listing: stored.hashed()?,
                stored,
                audience: self.audience,
                progress,
            };
            let is_copy = placing
                .run(&mut record, is_known)
                .with_context(|| format!("cannot restore {shown}"))?;
            record.carried[index].copy_on = is_copy.then_some(own);
            mounts.push(mount(&it.node, &record, index, is_copy));
        }
        let changed = it.cluster.change_job(job, |now| now.carried.clone_from(&record.carried));
        changed.context("the job has another home")?;
        store::commit(&it.cluster).context("cannot write the job table")?;
        resume_originals(it, &record);
        Ok(mounts)
    }

    /// Restores the temporary files, `/etc` and the log. No process runs in the job yet.
    pub(crate) fn fill(
        &self,
        it: &Relocator,
        reader: &Reader,
        init: &Arc<InitHandle>,
        progress: Progress<'_>,
    ) -> Result<()> {
        progress("restoring its temporary files and its log".into());
        let (root, log) = (format!("/proc/{}/root", init.pid), log_path(init.instance.job));
        // That of a tenant's job is a link to its disk.
        let log = std::fs::read_link(&log).unwrap_or(log);
        let mut receiver =
            Receiver::new(Path::new(&root), &log, target::allocator(it, init.clone()))?;
        receiver.replay(&SCRATCH, reader, &self.temporary)?;
        receiver.replay(&CONFIGURATION, reader, self.etc.as_slice())?;
        receiver.replay_log(reader, &self.log)
    }
}

/// The restore of one carried directory.
struct Placing<'a> {
    it: &'a Relocator,
    index: usize,
    listing: Listing,
    stored: StoredTree<'a>,
    audience: Audience,
    progress: Progress<'a>,
}

impl Placing<'_> {
    /// Returns whether the job has got a private copy. `is_known` tells whether the previous run
    /// carried the directory, so that the node with the original can find the baseline itself.
    fn run(&self, record: &mut JobRecord, is_known: bool) -> Result<bool> {
        let (it, index, own) = (self.it, self.index, Some(self.it.node.own()));
        if record.account.is_tenant {
            // The path and the node's name are those of another cluster.
            record.carried[index].node = None;
        } else if !is_known {
            self.find_original(record)?;
        }
        let carried = &record.carried[index];
        if carried.node == own && !carried.is_partial {
            let Err(why) = self.roll_back(record, is_known) else { return Ok(false) };
            let line = format!("using a private copy of {}: {why:#}", carried.path().display());
            log::info!("job {}: {line}", record.job);
            // The client of an import is told when the job has started.
            if self.audience == Audience::Cluster {
                (self.progress)(line);
            }
        }
        let place = Place::of(&it.node, record, index);
        // The record may name the present copy, which must stay complete until it is replaced.
        let fresh = place.copy().with_extension("restored");
        let copied = self.copy(record, &place, &fresh);
        remove_logged(&fresh);
        copied.map(|()| true)
    }

    /// Decides to which node the results will go, and gives that a baseline.
    fn find_original(&self, record: &mut JobRecord) -> Result<()> {
        let (it, index, own) = (self.it, self.index, self.it.node.own());
        let (place, named) = (Place::of(&it.node, record, index), record.carried[index].node);
        let (baseline, exists) =
            (Baseline::of(&self.listing), original::tree(record, index).is_ok());
        if self.audience == Audience::Cluster && named == Some(own) && exists {
            // An ordinary job has gone on in the original since the checkpoint.
            return Original::open(&it.node, record, index)?.assume_baseline(&self.listing);
        }
        baseline.store(&place)?;
        // The user may have brought the directory along with the checkpoint.
        if named == Some(own) || exists && usable_original(it, record, index).is_ok() {
            record.carried[index].node = Some(own);
            return Ok(());
        }
        let known = it.cluster.job(record.job).context("the job has ended")?;
        let path = record.carried[index].path.clone();
        let (request, json) = (SetBaseline { record: known, path }, serde_json::to_vec(&baseline)?);
        let is_told =
            |node: &u32| it.cluster.call_with_blob(*node, &request, &json, ACTION_TIME).is_ok();
        record.carried[index].node = named.filter(is_told);
        Ok(())
    }

    fn fill(&self, mirror: &mut Mirror) -> Result<()> {
        let shown = mirror.tree.place.display().to_string();
        mirror.fill(&self.stored, &|len| {
            (self.progress)(format!("restoring {shown}: {} MiB", len >> 20))
        })
    }

    fn roll_back(&self, record: &JobRecord, is_known: bool) -> Result<()> {
        let mut original = usable_original(self.it, record, self.index)?;
        // For a new job from an exported checkpoint, that has shown the original to be equal.
        if self.audience == Audience::Cluster || is_known {
            original.begin(self.listing.clone(), true, Some(&[]))?;
            self.fill(&mut original.mirror)?;
            original.finish()?;
        }
        Ok(())
    }

    fn copy(&self, record: &JobRecord, place: &Place, fresh: &Path) -> Result<()> {
        let user = (self.audience == Audience::User).then_some(&record.account);
        place.create_parent()?;
        remove(fresh)?;
        let mut mirror =
            Mirror::new(empty_tree(fresh, record.carried[self.index].path(), user)?, true);
        mirror.begin(self.listing.clone(), true)?;
        self.fill(&mut mirror)?;
        mirror.finish()?;
        let how =
            if place.copy().exists() { RenameFlags::RENAME_EXCHANGE } else { RenameFlags::empty() };
        renameat2(AT_FDCWD, fresh, AT_FDCWD, &place.copy(), how)?;
        Ok(File::open(&place.parent)?.sync_all()?)
    }
}
