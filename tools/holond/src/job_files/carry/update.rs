//! Turns the result of a merge into a transaction, and stages the content that this needs. Any
//! number of passes can precede the commit, and none of them changes anything of the user's.

use super::merge::{Merged, HAS_CHANGED};
use super::original::Conflict;
use super::replaced::kept_store;
use crate::host::rights;
use crate::host::users::Account;
use crate::job_files::copy::listing::{Chunks, Form, Item, Listing};
use crate::job_files::copy::mirror::{batch, Need};
use crate::job_files::digest::path_of;
use crate::node::Node;
use anyhow::{ensure, Context, Result};
use holon_filetree::{
    Applied, Attributes, Change, Error, Expected, Identity, New, Options, Origin, Outcome, Problem,
    Staged, Stat, Store, Transaction,
};
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::path::{Path, PathBuf};

/// What a directory contains before the update.
pub(super) struct Present<'a> {
    pub(super) listing: &'a Listing,
    /// Tells the files whose content must not be used.
    pub(super) is_torn: &'a dyn Fn(&Path) -> bool,
    /// Whether an inode number identifies a file for which the job has no birth time.
    pub(super) trusts_numbers: bool,
}

/// The staged content of a file.
struct Draft {
    staged: Staged,
    /// The file that it changes in place.
    base: Option<(PathBuf, Stat)>,
    chunks: Chunks,
    wanted: Chunks,
}

#[derive(Default)]
struct Plan {
    /// By the first name of the file.
    drafts: HashMap<PathBuf, Draft>,
    needs: VecDeque<Need>,
    changes: Vec<Change>,
}

/// If it is dropped before its commit, all that it has staged is deleted.
pub(super) struct Update {
    user: Account,
    origin: Origin,
    /// Whether a file that has another name in the copy is written anew instead of renamed, so
    /// that the store gets the present one.
    pub(super) keeps_renamed: bool,
    store: Store,
    /// It begins with the first change.
    transaction: Option<Transaction>,
    plan: Plan,
}

impl Update {
    pub(super) fn new(node: &Node, user: &Account, origin: Origin) -> Result<Self> {
        let store = kept_store(node, user)?;
        let (user, plan) = (user.clone(), Plan::default());
        Ok(Self { user, origin, keeps_renamed: false, store, transaction: None, plan })
    }

    /// Gives the entry in the store this label, unless the transaction has begun.
    pub(super) fn label(&mut self, label: &str) {
        if self.transaction.is_none() {
            self.origin.label = label.into();
        }
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Begins a pass.
    pub(super) fn begin(&mut self, present: &Present<'_>, merged: &Merged) -> Result<()> {
        let Self { user, origin, keeps_renamed, store, transaction, plan } = self;
        let keeps_renamed = *keeps_renamed;
        let earlier = std::mem::take(plan).drafts;
        if merged.changed.is_empty() && transaction.is_none() {
            return Ok(());
        }
        let planned = rights::as_user(user, || {
            let transaction = match transaction {
                Some(transaction) => transaction,
                None => {
                    let options =
                        Options { keeps_whole: origin.is_held(), ..Options::all_or_nothing() };
                    transaction.insert(Transaction::begin(store, origin.clone(), options)?)
                }
            };
            let (uid, top, taken) = (user.uid, origin.top.as_path(), HashSet::new());
            Planner { transaction, plan, earlier, present, merged, uid, top, keeps_renamed, taken }
                .run()
        });
        planned.map_err(|error| match error.downcast_ref() {
            Some(Error::Changed(path)) => Conflict(path.clone(), HAS_CHANGED.into()).into(),
            _ => error,
        })
    }

    /// The next batch of chunks. If there is none, the pass is complete.
    pub(super) fn needs(&self) -> Vec<Need> {
        batch(&self.plan.needs)
    }

    /// Stages that batch. `found` tells which of its chunks still exist.
    pub(super) fn write(&mut self, found: &[bool], mut blob: &[u8]) -> Result<()> {
        let Plan { drafts, needs, .. } = &mut self.plan;
        let transaction = self.transaction.as_mut().filter(|_| found.len() <= needs.len());
        let transaction = transaction.context("unexpected data")?;
        rights::as_user(&self.user, || {
            for (need, is_found) in needs.drain(..found.len()).zip(found) {
                let bytes = blob.split_off(..need.len).context("the data is missing")?;
                let draft = drafts.get_mut(path_of(&need.path)).context("unexpected data")?;
                if *is_found {
                    transaction.write(draft.staged, need.offset, bytes)?;
                    draft.chunks.set(need.offset, bytes);
                } else {
                    transaction.zero(draft.staged, need.offset, need.len as u64)?;
                    draft.chunks.set(need.offset, &[]);
                }
            }
            Ok(())
        })
    }

    /// Ends a pass that is not the last, so that the commit has little to sync.
    pub(super) fn sync(&mut self) -> Result<()> {
        let Some(transaction) = &mut self.transaction else { return Ok(()) };
        rights::as_user(&self.user, || Ok(transaction.sync()?))
    }

    /// Fails unless the staged content is that of the listing.
    pub(super) fn verify(&self) -> Result<()> {
        for (path, draft) in &self.plan.drafts {
            let path = self.origin.top.join(path);
            ensure!(
                draft.chunks == draft.wanted,
                "another program is writing to {}",
                path.display()
            );
        }
        Ok(())
    }

    /// Lets the commit replace these files, although the daemon has them open for writing.
    pub(super) fn disregard_writers(&mut self, files: Vec<Identity>) {
        if let Some(transaction) = &mut self.transaction {
            files.into_iter().for_each(|it| transaction.disregard_writers(it));
        }
    }

    /// Makes the changes, durably. After an error, a recovery may still have to undo some.
    pub(super) fn apply(&mut self) -> Result<Option<Applied>> {
        let Some(transaction) = self.transaction.take() else { return Ok(None) };
        let changes = std::mem::take(&mut self.plan).changes;
        rights::as_user(&self.user, || Ok(Some(transaction.apply(changes)?)))
    }

    /// Keeps the previous versions, which may take as long as copying them.
    pub(super) fn finish(&self, applied: Applied) -> Result<Outcome> {
        rights::as_user(&self.user, || Ok(applied.finish()))
    }

    /// Fails unless all results are in the directory. A directory that is to be removed may stay,
    /// because it can contain a checkpoint file, which no listing has.
    pub(super) fn require_complete(&self, outcome: &Outcome) -> Result<()> {
        let matters = |it: &&(PathBuf, Problem)| it.1 != Problem::NotEmpty || !outcome.is_applied;
        let Some((path, problem)) = outcome.problems.iter().find(matters) else {
            ensure!(outcome.is_applied, "nothing was written to {}", self.origin.top.display());
            return Ok(());
        };
        let conflict = Conflict(self.origin.top.join(path), problem.to_string());
        Err(match problem {
            Problem::Refused(_) => anyhow::anyhow!("{conflict}"),
            _ => conflict.into(),
        })
    }
}

impl Drop for Update {
    fn drop(&mut self) {
        let Some(transaction) = self.transaction.take() else { return };
        if let Err(error) = rights::as_user(&self.user, || Ok(transaction.abort()?)) {
            // The next recovery deletes it.
            log::warn!("{error:#}");
        }
    }
}

struct Planner<'a> {
    transaction: &'a mut Transaction,
    plan: &'a mut Plan,
    earlier: HashMap<PathBuf, Draft>,
    present: &'a Present<'a>,
    merged: &'a Merged,
    uid: u32,
    top: &'a Path,
    keeps_renamed: bool,
    /// The files that have been found to live on, by their first present names.
    taken: HashSet<&'a Path>,
}

fn first_name<'a>(path: &'a Path, item: &'a Item) -> &'a Path {
    item.same_as.as_ref().map_or(path, path_of)
}

fn attributes(item: &Item) -> Attributes {
    let it = &item.attributes;
    let extended = it.extended.iter().map(|(name, value)| (name.clone().into(), value.clone()));
    Attributes {
        mode: it.mode,
        owner: Some((it.uid, it.gid)),
        accessed: Some(it.accessed),
        modified: Some(it.modified),
        extended: matches!(item.form, Form::File(_) | Form::Directory).then(|| extended.collect()),
    }
}

impl<'a> Planner<'a> {
    fn run(mut self) -> Result<()> {
        let (Merged { listing, changed, .. }, present) = (self.merged, self.present.listing);
        // All names of an inode change together. The item is that of a name that has changed.
        let mut groups = BTreeMap::<&Path, (&Item, Vec<&Path>)>::new();
        for path in changed {
            match listing.get(path) {
                Some(item) => drop(groups.insert(first_name(path, item), (item, Vec::new()))),
                None => self.push(path, New::Removed, Attributes::default())?,
            }
        }
        for (path, item) in listing {
            if let Some((_, names)) = groups.get_mut(first_name(path, item)) {
                names.push(path);
            }
        }
        // The subvolumes of a Btrfs repeat numbers, and its snapshots birth times too. The first
        // names tell such files apart, because the scan has compared the devices.
        let mut inodes = HashMap::<u64, BTreeMap<&Path, Vec<&Path>>>::new();
        for (path, item) in present.iter().filter(|it| matches!(it.1.form, Form::File(_))) {
            let files = inodes.entry(item.number).or_default();
            files.entry(first_name(path, item)).or_default().push(path);
        }
        for (item, names) in groups.values() {
            match &item.form {
                Form::File(chunks) => {
                    let files = inodes.get(&item.number).into_iter().flat_map(BTreeMap::values);
                    let mut files: Vec<_> = files.collect();
                    files
                        .sort_by_key(|olds| !olds.iter().any(|it| names.binary_search(it).is_ok()));
                    let source = files.into_iter().find_map(|olds| self.source(item, names, olds));
                    self.file(item, chunks, names, source)?;
                }
                _ => self.other(item, names)?,
            }
        }
        self.earlier.values().try_for_each(|it| self.transaction.discard(it.staged))?;
        let Plan { drafts, needs, .. } = &*self.plan;
        let writes = needs.iter().filter_map(|it| {
            Some((drafts.get(path_of(&it.path))?.staged, it.offset..it.offset + it.len as u64))
        });
        Ok(self.transaction.check_room(writes)?)
    }

    /// The state of an entry, which must still be the one that the scan has read.
    fn seen(&self, path: &Path) -> Result<Option<Stat>> {
        let is_scanned = |item: &Item, stat: &Stat| {
            let it = &item.attributes;
            let has_len = !matches!(&item.form, Form::File(chunks) if chunks.len != stat.len);
            let is_like = (it.mode, it.modified) == (stat.mode, stat.modified) && has_len;
            item.is_stub()
                || item.number == stat.identity.number && (stat.is_directory() || is_like)
        };
        let Some(item) = self.present.listing.get(path) else { return Ok(None) };
        let stat = self.transaction.stat(path)?.filter(|stat| is_scanned(item, stat));
        Ok(Some(stat.ok_or_else(|| Error::Changed(self.top.join(path)))?))
    }

    fn push(&mut self, path: &Path, new: New, attributes: Attributes) -> Result<()> {
        let seen = self.seen(path)?;
        // Only its owner can describe an entry.
        if new != New::Same || self.uid == 0 || seen.is_some_and(|it| it.uid == self.uid) {
            let expected = Expected::from(seen);
            self.plan.changes.push(Change { path: path.into(), expected, new, attributes });
        }
        Ok(())
    }

    /// The present file of which `item` is a version, if the job has only renamed it or changed it
    /// in place. Any other file is replaced, so that its other links and its readers keep the old
    /// content. `olds` are the present names of an inode with the same number.
    fn source(&mut self, item: &Item, names: &[&Path], olds: &[&'a Path]) -> Option<&'a Path> {
        let first = *olds.first()?;
        let born = self.present.listing[first].born;
        let is_same = item.born == born || item.born.is_none() && self.present.trusts_numbers;
        let is_free = |old: &&Path| {
            !(self.present.is_torn)(old)
                && (names.binary_search(old).is_ok()
                    || !self.keeps_renamed && self.merged.changed.contains(*old))
        };
        (is_same && olds.iter().all(is_free) && self.taken.insert(first)).then_some(first)
    }

    fn file(
        &mut self,
        item: &Item,
        chunks: &Chunks,
        names: &[&Path],
        source: Option<&Path>,
    ) -> Result<()> {
        let (present, mut base) = (self.present.listing, None);
        if let Some(source) = source {
            base = self.seen(source)?.map(|stat| (source.to_owned(), stat));
        }
        let new = match base {
            Some((source, stat)) if present[&source].form == item.form => {
                New::Existing(source, stat)
            }
            base => New::File(self.stage(names[0], chunks, base)?),
        };
        for name in names {
            let is_there = matches!(new, New::Existing(..))
                && present.get(*name).is_some_and(|it| Some(first_name(name, it)) == source);
            self.push(name, if is_there { New::Same } else { new.clone() }, attributes(item))?;
        }
        Ok(())
    }

    fn stage(
        &mut self,
        path: &Path,
        wanted: &Chunks,
        base: Option<(PathBuf, Stat)>,
    ) -> Result<Staged> {
        let (staged, mut chunks) = match self.earlier.remove(path) {
            Some(draft) if draft.base == base => (draft.staged, draft.chunks),
            other => {
                other.map(|it| self.transaction.discard(it.staged)).transpose()?;
                self.create(path, wanted, base.as_ref())?
            }
        };
        if chunks.len != wanted.len {
            self.transaction.set_len(staged, wanted.len)?;
        }
        let (holes, missing) = chunks.approach(wanted);
        for offset in holes {
            self.transaction.zero(staged, offset, wanted.len_at(offset) as u64)?;
        }
        self.plan.needs.extend(missing.into_iter().map(|offset| Need::new(path, wanted, offset)));
        self.plan
            .drafts
            .insert(path.into(), Draft { staged, base, chunks, wanted: wanted.clone() });
        Ok(staged)
    }

    /// Begins a draft with as much of its content as this node has.
    fn create(
        &mut self,
        path: &Path,
        wanted: &Chunks,
        base: Option<&(PathBuf, Stat)>,
    ) -> Result<(Staged, Chunks)> {
        let present = self.present;
        let content = |path: &Path| match present.listing.get(path).map(|it| &it.form) {
            Some(Form::File(chunks)) if !(present.is_torn)(path) => Some(chunks),
            _ => None,
        };
        if let Some((source, stat)) = base {
            let old = content(source).context("the file has no content")?;
            return Ok((self.transaction.edit(source, stat)?, old.clone()));
        }
        Ok(match content(path).filter(|old| old.overlaps(wanted)).zip(self.seen(path)?) {
            Some((old, stat)) => (self.transaction.create_from(path, path, &stat)?, old.clone()),
            None => (self.transaction.create(path)?, Chunks::default()),
        })
    }

    /// Plans an entry that is not a regular file.
    fn other(&mut self, item: &Item, names: &[&Path]) -> Result<()> {
        let (present, listing) = (self.present.listing, &self.merged.listing);
        let is_there = |name: &&Path| {
            let (old, new) = (present.get(*name), &listing[*name]);
            old.is_some_and(|old| old.form == new.form && old.same_as == new.same_as)
        };
        let stays = names.iter().all(is_there);
        for (index, name) in names.iter().enumerate() {
            let new = match &item.form {
                _ if stays => New::Same,
                _ if index > 0 => New::LinkTo(names[0].into()),
                Form::Link(target) => New::Symlink(path_of(target).into()),
                Form::Special(kind, device) => New::Special(*kind, *device),
                _ => New::Directory,
            };
            self.push(name, new, attributes(item))?;
        }
        Ok(())
    }
}
