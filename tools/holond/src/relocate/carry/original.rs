//! Writes to the original of a carried directory, as its user: when the job returns or has ended,
//! and for a rollback. An interrupted write can be repeated.

use super::baseline::{Baseline, Sharing};
use super::{replaced, untrusted};
use crate::cluster::record::JobRecord;
use crate::host::rights;
use crate::job::carried::Place;
use crate::job::lent::printable;
use crate::node::Node;
use crate::relocate::copy::listing::{Chunks, Item, Listing};
use crate::relocate::copy::mirror::Mirror;
use crate::relocate::copy::scan::{Scan, Scanner};
use crate::relocate::copy::walk::Tree;
use crate::relocate::ordinary::plan::is_volatile;
use anyhow::{Context, Result};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The entry because of which nothing is written to the original, and what is wrong with it.
#[derive(Debug, thiserror::Error)]
#[error("{} {}", .0.display(), .1)]
pub(super) struct Conflict(PathBuf, &'static str);

pub(super) struct Original {
    node: Arc<Node>,
    job: u32,
    place: Place,
    is_partial: bool,
    was_lent: bool,
    pub(super) mirror: Mirror,
    scanner: Scanner<Chunks>,
    baseline: Baseline,
}

/// Opens an original on this node, with the rights of the job's user.
pub(super) fn tree(record: &JobRecord, index: usize) -> Result<Tree> {
    let path = record.carried[index].path();
    let top = rights::open_directory(&record.account, path)
        .with_context(|| format!("cannot open {}", path.display()))?;
    Ok(Tree::new(top, path, Some(&record.account)).for_results())
}

impl Original {
    /// If the job has left no baseline because it was lost, the present state takes its place.
    pub(super) fn open(node: &Arc<Node>, record: &JobRecord, index: usize) -> Result<Self> {
        let mut this = Self {
            node: node.clone(),
            job: record.job,
            place: Place::of(node, record, index),
            is_partial: record.carried[index].is_partial,
            was_lent: record.checkpoints.lent.is_some(),
            mirror: Mirror::new(tree(record, index)?, false),
            scanner: Scanner::default(),
            baseline: Baseline::default(),
        };
        match Baseline::load(&this.place)? {
            Some(baseline) => this.baseline = baseline,
            // With the empty baseline, each entry that differs is a conflict.
            None if this.is_partial => {}
            None => this.assume_baseline(&Listing::new())?,
        }
        // A restored job may descend from a checkpoint that is older than the baseline.
        this.baseline.is_assumed |= record.restarts > record.moves;
        Ok(this)
    }

    /// Takes the present state for the job's work, except for files that have changed after a boot
    /// which ended the job. Of a partial directory, this covers the entries of `copy`.
    pub(super) fn assume_baseline(&mut self, copy: &Listing) -> Result<()> {
        self.scan(copy)?;
        self.baseline = Baseline { is_assumed: true, ..Baseline::of(&self.mirror.present) };
        if self.place.has_booted_since_use() {
            let boot = procfs::boot_time_secs()?.cast_signed();
            let is_old = |it: &Item| it.is_directory() || it.attributes.modified.0 <= boot;
            self.baseline.entries.retain(|path, _| is_old(&self.mirror.present[path]));
        }
        self.baseline.store(&self.place)
    }

    fn scan(&mut self, copy: &Listing) -> Result<()> {
        let takes = |path: &Path| {
            !self.is_partial
                || self.baseline.entries.contains_key(path)
                || copy.get(path).is_some_and(|it| !it.is_stub())
        };
        let scan = Scan { takes: &takes, ..Scan::ORIGINAL };
        self.mirror.present = self.scanner.scan(&self.mirror.tree, scan, &mut Chunks::of)?;
        Ok(())
    }

    fn conflict(&self, path: &Path) -> anyhow::Error {
        Conflict(self.mirror.tree.place.join(path), "has changed since the job left it").into()
    }

    /// Fails with [`Conflict`] if a whole directory has changed.
    pub(super) fn check(&mut self) -> Result<()> {
        self.scan(&Listing::new())?;
        self.baseline.change_in(&self.mirror.present).map_or(Ok(()), |it| Err(self.conflict(&it)))
    }

    fn check_safety(&self, wanted: &Listing) -> Result<()> {
        let (top, present) = (&self.mirror.tree.place, &self.mirror.present);
        let found = self.was_lent.then(|| untrusted::unsafe_change(top, present, wanted));
        let Some((path, why)) = found.flatten() else { return Ok(()) };
        Err(Conflict(printable(top.join(path).display().to_string()).into(), why).into())
    }

    /// Begins a pass of the mirror, or fails with [`Conflict`]. If the job goes on in the original,
    /// `in_use` has the entries that it has open.
    pub(super) fn begin(
        &mut self,
        mut copy: Listing,
        is_exact: bool,
        in_use: Option<&[PathBuf]>,
    ) -> Result<()> {
        // A checkpoint may have a stub for an entry that a later drain has taken. The job has not
        // removed that.
        let is_stub = |path: &Path| copy.get(path).is_some_and(Item::is_stub);
        self.baseline.entries.retain(|path, _| !path.ancestors().any(is_stub));
        copy.retain(|_, item| !item.is_stub());
        self.scan(&copy)?;
        let present = &self.mirror.present;
        if self.baseline.merge_access(present, &mut copy) {
            self.baseline.store(&self.place)?;
        }
        let wanted = if self.is_partial {
            let is_volatile = is_volatile(&self.mirror.tree.place);
            let sharing = Sharing { is_volatile, in_use: in_use.unwrap_or_default() };
            self.baseline.merge(present, &copy, &sharing).map_err(|it| self.conflict(&it))?
        } else {
            match self.baseline.change_in(present) {
                None => copy,
                Some(_) if in_use.is_none() && self.baseline.describes(&copy) => present.clone(),
                Some(path) => return Err(self.conflict(&path)),
            }
        };
        self.check_safety(&wanted)?;
        let differs = |path: &&PathBuf| {
            present.get(*path).map(Item::fingerprint) != wanted.get(*path).map(Item::fingerprint)
        };
        let mut changing: BTreeSet<PathBuf> = self.mirror.replaced(&wanted);
        changing.extend(present.keys().chain(wanted.keys()).filter(differs).cloned());
        let is_uncertain = |path: &&PathBuf| {
            self.baseline.is_assumed || self.baseline.entries.get(*path) == Some(&None)
        };
        let loses_data = |path: &&PathBuf| {
            let [old, new] = [present, &wanted].map(|it| it.get(*path).and_then(Item::content));
            !old.zip(new).is_some_and(|(old, new)| old.is_part_of(new))
        };
        let lost = changing.iter().filter(is_uncertain).filter(loses_data);
        replaced::keep(&self.node, self.job, &self.mirror, lost)?;
        if !changing.is_empty() {
            // The mirror changes the mode of a read-only directory for a while. Any other keeps its
            // fingerprint, or the next pass would undo a `chmod` of the original.
            let stays = |path: &Path| {
                self.baseline.entries.contains_key(path)
                    && present.get(path).is_some_and(|it| it.attributes.mode & 0o700 == 0o700)
            };
            let parents = changing.iter().filter_map(|it| it.parent()).filter(|it| !stays(it));
            let parents: Vec<_> = parents.map(PathBuf::from).collect();
            self.baseline.entries.extend(parents.into_iter().chain(changing).map(|it| (it, None)));
            self.baseline.store(&self.place)?;
        }
        self.mirror.begin(wanted, is_exact)
    }

    /// Ends the pass, whose result becomes the baseline.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.mirror.finish()?;
        if self.baseline.is_assumed || self.baseline.entries.values().any(Option::is_none) {
            self.baseline.is_assumed = false;
            self.baseline.entries.retain(|path, known| {
                *known = known.or_else(|| self.mirror.present.get(path).map(Item::fingerprint));
                known.is_some()
            });
            self.baseline.store(&self.place)?;
        }
        Ok(())
    }

    /// Reads what the last pass has written, so that the one in the freeze need not.
    pub(super) fn read_ahead(&mut self) -> Result<()> {
        self.scan(&Listing::new())
    }
}
