//! Restores the files of a job from a checkpoint, which may be untrusted.

pub(crate) mod loan_rules;

use super::ancestor::Ancestor;
use super::baseline::Baseline;
use super::destination::SetBaseline;
use super::moving::{resume_originals, usable_original};
use super::original::{self, Original, Sequel};
use super::save::{stored_len, Entries, StoredFiles, ETC, FILES};
use super::{empty_tree, lost, replaced, results};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::{log_path, JobRecord, LOG_DIR};
use crate::cluster::table::store::{self, STATE_DIR};
use crate::host::restrictions::Restrictions;
use crate::host::rights;
use crate::host::users::Account;
use crate::init::carried::{is_reserved, CarriedMount};
use crate::init::portable::{CONFIGURATION, SCRATCH};
use crate::job::carried::{is_temporary, mount, neighbour, Place, DIRECTORIES_MAX, ENTRIES_MAX};
use crate::job::init_handle::InitHandle;
use crate::job_files::candidate::link_to;
use crate::job_files::copy::listing::{check_repeated, misplaced, Form, Item, Listing};
use crate::job_files::copy::mirror::{Mirror, Supply};
use crate::job_files::copy::receive::Receiver;
use crate::job_files::copy::stored::StoredTree;
use crate::job_files::copy::Attributes;
use crate::job_files::digest::path_of;
use crate::job_files::ordinary::plan::SCREEN_SOCKETS;
use crate::job_files::stubs::Continuity;
use crate::job_files::JobFiles;
use crate::job_files::{arriving, Audience, Progress};
use crate::rpc::ACTION_TIME;
use anyhow::{bail, ensure, Context, Result};
use holon_checkpoint_file::{Content, Reader};
use holon_filetree::names::is_plain;
use holon_filetree::Capacity;
use nix::fcntl::{renameat2, RenameFlags, AT_FDCWD};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

struct Directory {
    path: PathBuf,
    node: Option<String>,
    is_partial: bool,
    restrictions: Restrictions,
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
            let (node, restrictions) = (it.node, it.restrictions);
            directories.push(Directory { path, node, is_partial, restrictions, listing });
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
            return check("its files", len, Capacity::available_for(disk));
        }
        for Directory { path, listing, .. } in &self.directories {
            // An unchanged original needs no further space.
            let original = rights::open_directory(user, path).and_then(|it| Ok(Capacity::of(it)?));
            let room = Capacity::available_for(STATE_DIR).max(original.map_or(0, |it| it.used));
            check("its files", stored_len(listing.values()), room)?;
        }
        check("its log", self.log.stored_len(), Capacity::available_for(LOG_DIR))
    }

    /// Rolls back the originals or makes private copies, and updates the record of the job, which
    /// is starting here and has no init yet.
    pub(crate) fn place(
        &self,
        it: &JobFiles,
        reader: &Reader,
        job: u32,
        progress: Progress<'_>,
    ) -> Result<Vec<CarriedMount>> {
        let (own, _claim) = (it.node.own(), it.carried.claim(job));
        let mut record = it.cluster.job(job).context("the job has ended")?;
        let carried = |directory: &Directory| Carried {
            node: directory.node.as_ref().and_then(|name| it.node.config.slot_of(name, "").ok()),
            restrictions: directory.restrictions,
            ..Carried::new(&directory.path, own, directory.is_partial)
        };
        let before =
            std::mem::replace(&mut record.carried, self.directories.iter().map(carried).collect());
        (0..DIRECTORIES_MAX).for_each(|index| it.carried.destinations.close(job, index));
        let (open, mut mounts) = (Continuity::open_paths(reader)?, Vec::new());
        for (index, directory) in self.directories.iter().enumerate() {
            let shown = directory.path.display();
            progress(format!("restoring {shown}"));
            let stored = StoredTree::new(reader, &directory.listing);
            let inside = open.iter().filter_map(|it| it.strip_prefix(&directory.path).ok());
            let placing = Placing {
                it,
                index,
                listing: stored.hashed()?,
                stored,
                before: before.iter().find(|it| it.path() == directory.path),
                in_use: inside.map(PathBuf::from).collect(),
                audience: self.audience,
                progress,
            };
            let is_copy =
                placing.run(&mut record).with_context(|| format!("cannot restore {shown}"))?;
            // An attempt that has failed later may have displaced the files already.
            let changes = replaced::reported(&Place::of(&it.node, &record, index));
            record.carried[index].changes = changes.or_else(|| placing.before?.changes.clone());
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
        it: &JobFiles,
        reader: &Reader,
        init: &Arc<InitHandle>,
        progress: Progress<'_>,
    ) -> Result<()> {
        progress("restoring its temporary files and its log".into());
        let (root, log) = (format!("/proc/{}/root", init.pid), log_path(init.instance.job));
        // That of a tenant's job is a link to its disk.
        let log = std::fs::read_link(&log).unwrap_or(log);
        let mut receiver =
            Receiver::new(Path::new(&root), &log, arriving::allocator(it, init.clone()))?;
        receiver.replay(&SCRATCH, reader, &self.temporary)?;
        receiver.replay(&CONFIGURATION, reader, self.etc.as_slice())?;
        receiver.replay_log(reader, &self.log)
    }
}

/// The restore of one carried directory.
struct Placing<'a> {
    it: &'a JobFiles,
    index: usize,
    listing: Listing,
    stored: StoredTree<'a>,
    /// The directory in the record of the previous run, if that has carried it.
    before: Option<&'a Carried>,
    /// The entries that the job has open.
    in_use: Vec<PathBuf>,
    audience: Audience,
    progress: Progress<'a>,
}

impl Placing<'_> {
    /// Returns whether the job has got a private copy.
    fn run(&self, record: &mut JobRecord) -> Result<bool> {
        let (it, index, own) = (self.it, self.index, Some(self.it.node.own()));
        if record.account.is_tenant {
            // The path and the node's name are those of another cluster.
            record.carried[index].node = None;
        } else {
            if self.before.is_none() {
                self.find_original(record)?;
            }
            self.restrict(record);
            self.note_ancestor(record)?;
        }
        let carried = record.carried[index].clone();
        if carried.node == own && carried.is_partial && !self.is_import() {
            // This takes the baseline now. The write-back reports an error that lasts.
            let _ = Original::open(it, record, index, false);
        } else if carried.node == own && !carried.is_partial {
            let Err(why) = self.roll_back(record) else { return Ok(false) };
            let line = format!("using a private copy of {}: {why:#}", carried.path().display());
            log::info!("job {}: {line}", record.job);
            // The client of an import is told when the job has started.
            if self.audience == Audience::Cluster {
                (self.progress)(line);
            }
        }
        let place = Place::of(&it.node, record, index);
        // The record may name the present copy, which must stay complete until it is replaced.
        let displacement = lost::Displacement::begin(&place)?;
        let copied = self.copy(record, &place, &displacement.fresh);
        displacement.end(it, (record, &place), &self.listing);
        copied.map(|()| true)
    }

    /// Whether this is a new job from an exported checkpoint.
    fn is_import(&self) -> bool {
        self.audience == Audience::User && self.before.is_none()
    }

    /// Neither a lender nor an edited file can lift the restrictions of an original.
    fn restrict(&self, record: &mut JobRecord) {
        let is_here = record.carried[self.index].node == Some(self.it.node.own());
        let top = is_here.then(|| original::tree(record, self.index).ok()).flatten();
        let found = top.map(|it| Restrictions::of(&link_to(&it.top)));
        let all = found.into_iter().chain(self.before.map(|it| it.restrictions));
        let restrictions = &mut record.carried[self.index].restrictions;
        *restrictions = all.fold(*restrictions, Restrictions::and);
    }

    /// Notes the checkpoint for the node of the original, unless it may be a lender's. The baseline
    /// of a loan is taken at its departure.
    fn note_ancestor(&self, record: &JobRecord) -> Result<()> {
        let is_own = self.audience == Audience::Cluster
            || self.before.is_some() && record.checkpoints.lent.is_none();
        // A problem without a copy tells that the copy was fetched or discarded.
        let was_in_original =
            self.before.is_none_or(|it| it.copy_on.is_none() && it.problem.is_none());
        if !is_own || record.carried[self.index].node.is_none() {
            return Ok(());
        }
        let place = Place::of(&self.it.node, record, self.index);
        Ancestor::new(record, &self.listing, was_in_original).map_or(Ok(()), |it| it.store(&place))
    }

    /// Decides to which node the results will go, and gives that a baseline.
    fn find_original(&self, record: &mut JobRecord) -> Result<()> {
        let (it, index, own) = (self.it, self.index, self.it.node.own());
        let (place, named) = (Place::of(&it.node, record, index), record.carried[index].node);
        let (baseline, exists) =
            (Baseline::of(&self.listing), original::tree(record, index).is_ok());
        baseline.store(&place)?;
        // The user may have brought the directory along with the checkpoint.
        if named == Some(own) || exists && self.check_equal(record).is_ok() {
            record.carried[index].node = Some(own);
            return Ok(());
        }
        let known = it.cluster.job(record.job).context("the job has ended")?;
        let path = record.carried[index].path.clone();
        let (request, json) = (SetBaseline { record: known, path }, serde_json::to_vec(&baseline)?);
        let is_told =
            |node: &u32| it.cluster.call_with_blob(*node, &request, &json, ACTION_TIME).is_ok();
        // The ancestor of a stored checkpoint is sent when that node is up.
        record.carried[index].node = named.filter(|it| is_told(it) || !self.is_import());
        Ok(())
    }

    /// Fails unless a new job can use the original as it is.
    fn check_equal(&self, record: &JobRecord) -> Result<()> {
        let carried = &record.carried[self.index];
        if !carried.is_partial {
            results::wait_for(self.it, carried.path(), self.progress)?;
        }
        // That may be another job from the same file, which would write the same results.
        if let Some(other) = neighbour(&self.it.jobs, record.job, carried.path()) {
            bail!("job {other} is using it");
        }
        usable_original(self.it, record, self.index, true)?.check_unchanged()
    }

    fn report(&self, path: &Path, len: u64) {
        (self.progress)(format!("restoring {}: {} MiB", path.display(), len >> 20));
    }

    /// Undoes what the job has written since the checkpoint, or fails if it cannot go on there.
    fn roll_back(&self, record: &JobRecord) -> Result<()> {
        if self.is_import() {
            return self.check_equal(record);
        }
        let (mut original, mut len) = (usable_original(self.it, record, self.index, true)?, 0);
        original.begin(self.listing.clone(), Sequel::GoesOn(&self.in_use))?;
        while let needs @ [_, ..] = &original.update.needs()[..] {
            let (found, blob) = self.stored.collect(needs)?;
            original.update.write(&found, &blob)?;
            len += blob.len() as u64;
            self.report(&original.tree.place, len);
        }
        original.commit(self.it)?;
        original.close();
        Ok(())
    }

    fn copy(&self, record: &JobRecord, place: &Place, fresh: &Path) -> Result<()> {
        let user = (self.audience == Audience::User).then_some(&record.account);
        place.create_parent()?;
        let path = record.carried[self.index].path();
        let mut mirror = Mirror::new(empty_tree(fresh, path, user)?);
        mirror.begin(self.listing.clone(), true)?;
        mirror.fill(&self.stored, &|len| self.report(path, len))?;
        mirror.finish()?;
        let how =
            if place.copy().exists() { RenameFlags::RENAME_EXCHANGE } else { RenameFlags::empty() };
        renameat2(AT_FDCWD, fresh, AT_FDCWD, &place.copy(), how)?;
        Ok(File::open(&place.parent)?.sync_all()?)
    }
}
