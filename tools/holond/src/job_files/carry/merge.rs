//! Merges a job's copy of a directory into the original, entry by entry.

use super::baseline::{Access, Baseline, Doubt, Known};
use crate::job_files::copy::listing::{misplaced, Form, Item, Listing};
use std::collections::BTreeSet;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

pub(super) const HAS_CHANGED: &str = "has changed since the job left it";
const WAS_READ: &str = "has changed since the job left it, and the job has read the old version";
const IS_DOUBTFUL: &str = "has changed since the checkpoint, and not only by the job";
const MAY_BE_LEFT: &str = "may be a leftover of the lost run, and is removed only on request";

/// The entry that prevents a merge, and what is wrong with it.
pub(super) type Clash = (PathBuf, &'static str);

pub(super) struct Sides<'a> {
    pub(super) baseline: &'a Baseline,
    /// The entries that do not concern the job are stubs.
    pub(super) original: &'a Listing,
    /// It has no stubs.
    pub(super) copy: &'a Listing,
    /// The entries of the original that cannot be read, but have the attributes of the baseline.
    pub(super) sealed: &'a BTreeSet<PathBuf>,
    /// Whether a boot empties the directory, so that a missing entry is no conflict.
    pub(super) is_volatile: bool,
    /// The entries that a job which goes on in the original must find as it knows them.
    pub(super) in_use: &'a BTreeSet<PathBuf>,
    /// Whether the user has accepted that the results may come from outdated inputs, and that
    /// probable leftovers of a lost run are removed.
    pub(super) is_asked: bool,
    /// Whether the job has had a read-only copy, in which a read does not set the access time.
    pub(super) is_read_only: bool,
}

pub(super) struct Merged {
    /// What the original is to be.
    pub(super) listing: Listing,
    /// The entries that have to be written, described or removed for that.
    pub(super) changed: BTreeSet<PathBuf>,
    /// The entries that stay different from the copy, although a lost run may be their author.
    pub(super) doubtful: Vec<PathBuf>,
}

enum Verdict {
    Stays,
    Removed,
    Becomes(Box<Item>),
}

impl Sides<'_> {
    pub(super) fn merge(&self) -> Result<Merged, Clash> {
        let Self { baseline, original, copy, .. } = *self;
        let paths = baseline.entries.keys().chain(baseline.doubts.keys()).chain(copy.keys());
        // Any other missing file may be one that another program has removed on purpose.
        let written =
            copy.iter().filter(|it| self.is_volatile && baseline.differs(it.0, Some(it.1)));
        let used = written.map(|it| it.0).chain(self.in_use).flat_map(|it| it.ancestors());
        let used: BTreeSet<&Path> = used.collect();
        let mut merged =
            Merged { listing: original.clone(), changed: BTreeSet::new(), doubtful: Vec::new() };
        for path in paths.collect::<BTreeSet<_>>() {
            match self.judge(path, &used).map_err(|why| (path.clone(), why))? {
                Verdict::Stays => continue,
                Verdict::Removed => merged.listing.remove(path),
                Verdict::Becomes(item) => merged.listing.insert(path.clone(), *item),
            };
            merged.changed.insert(path.clone());
        }
        if let Some(path) = misplaced(&merged.listing) {
            return Err((path.into(), HAS_CHANGED));
        }
        let differs = |path: &&PathBuf| {
            merged.listing.get(*path).map(Item::fingerprint)
                != copy.get(*path).map(Item::fingerprint)
        };
        merged.doubtful = baseline.doubts.keys().filter(differs).cloned().collect();
        // The commit would otherwise leave its own time on these.
        let parents = merged.changed.iter().filter_map(|it| it.parent());
        let parents = parents.filter(|it| merged.listing.get(*it).is_some_and(Item::is_directory));
        let parents: Vec<_> = parents.map(PathBuf::from).collect();
        merged.changed.extend(parents);
        Ok(merged)
    }

    fn judge(&self, path: &Path, used: &BTreeSet<&Path>) -> Result<Verdict, &'static str> {
        let (theirs, ours) = (self.original.get(path), self.copy.get(path));
        let known = self.baseline.entries.get(path);
        // After a boot, any user can take a name in `/tmp`.
        let is_taken = |(theirs, ours): (&Item, &Item)| {
            self.is_volatile && ![0, ours.attributes.uid].contains(&theirs.attributes.uid)
        };
        if theirs.zip(ours).is_some_and(is_taken) {
            return Err(HAS_CHANGED);
        }
        let is_cleared = self.is_volatile && theirs.is_none();
        let is_redone = self.is_redone(path)?;
        let is_ours =
            is_redone || self.baseline.differs(path, ours) || is_cleared && used.contains(path);
        let is_exempt =
            is_cleared || is_redone || self.baseline.is_torn(path) || self.sealed.contains(path);
        if is_exempt || !self.baseline.differs(path, theirs) {
            return Ok(match (theirs, ours) {
                (Some(_), None) if is_ours => Verdict::Removed,
                (_, Some(ours)) if is_ours => Verdict::Becomes(own(known, theirs, ours).into()),
                (Some(theirs), Some(ours)) if !theirs.is_stub() => self.refine(known, theirs, ours),
                _ => Verdict::Stays,
            });
        }
        // Equal changes conflict too: two jobs that each add 1 to a counter must not add up to 1.
        // Only a directory can be created by both.
        let is_shared = theirs.zip(ours).is_some_and(|(theirs, ours)| {
            let is_alike = known.is_none() || theirs.fingerprint() == ours.fingerprint();
            theirs.is_directory() && ours.is_directory() && (is_alike || !is_ours)
        });
        if is_shared {
            Ok(Verdict::Stays)
        } else if is_ours || self.in_use.contains(path) {
            Err(if self.baseline.doubts.contains_key(path) { IS_DOUBTFUL } else { HAS_CHANGED })
        } else if !self.is_asked && known.zip(ours).is_some_and(|it| self.may_have_read(it)) {
            Err(WAS_READ)
        } else {
            Ok(Verdict::Stays)
        }
    }

    /// A copy is mounted `strictatime`, and the daemon reads it with `O_NOATIME`. That flag does
    /// not exist for `readlink`, so a link counts as followed once a move or a checkpoint has
    /// scanned the copy. Listing a directory does not count, because every shell and every import
    /// does it, and the neighbours in a shared directory keep adding entries.
    fn may_have_read(&self, (known, ours): (&Known, &Item)) -> bool {
        let is_later = known.details.is_some_and(|then| ours.attributes.accessed > then.accessed);
        matches!(ours.form, Form::File(_) | Form::Link(_)) && (is_later || self.is_read_only)
    }

    /// Whether a restored run has written an entry that the lost run has probably written.
    fn is_redone(&self, path: &Path) -> Result<bool, &'static str> {
        let Baseline { entries, doubts, .. } = self.baseline;
        let Some(doubt) = doubts.get(path) else { return Ok(false) };
        if !doubt.is_likely_own || doubt.found != Doubt::state(self.original.get(path)) {
            return Ok(false);
        }
        let is_written = |path: &Path| {
            let (then, ours) = (entries.get(path).and_then(|it| it.details), self.copy.get(path));
            self.baseline.differs(path, ours)
                || then.zip(ours).is_some_and(|(then, it)| then.modified != it.attributes.modified)
        };
        let is_removed = |it: &Path| entries.contains_key(it) && !self.copy.contains_key(it);
        if is_written(path) || path.ancestors().any(is_removed) {
            return Ok(true);
        }
        // Nothing is taken out of a new directory that stays.
        let is_transient = |it: &Path| {
            !self.copy.contains_key(it) && doubts.get(it).is_some_and(|it| it.may_be_transient)
        };
        let directory = path.ancestors().find(|it| !is_transient(it));
        let is_leftover = doubt.may_be_transient
            && directory.is_some_and(|it| self.copy.contains_key(it) && is_written(it));
        if is_leftover && doubt.is_unrecorded && !self.is_asked {
            return Err(MAY_BE_LEFT);
        }
        Ok(is_leftover)
    }

    /// Decides about an entry that has the same fingerprint on both sides.
    fn refine(&self, known: Option<&Known>, theirs: &Item, ours: &Item) -> Verdict {
        let (then, times) = (known.and_then(|it| it.details), [theirs, ours]);
        let [their_time, our_time] = times.map(|it| it.attributes.modified);
        // The copy has the identities of its originals only if its top has one.
        let has_identities = self.copy.get(Path::new("")).is_some_and(|top| top.number != 0);
        let is_replaced = has_identities
            && matches!(ours.form, Form::File(_))
            && then.is_some_and(|then| then.identity != (ours.number, ours.born));
        if is_replaced {
            return Verdict::Becomes(own(known, Some(theirs), ours).into());
        }
        let mut item = theirs.clone();
        item.attributes.modified = match then {
            Some(then) if then.modified == our_time => their_time,
            Some(then) if then.modified == their_time => our_time,
            _ => their_time.max(our_time),
        };
        if then.map_or(our_time >= their_time, |then| then.uid != ours.attributes.uid) {
            item.attributes.uid = ours.attributes.uid;
        }
        if known.and_then(|it| it.access) != Some(Access::of(ours)) {
            Access::of(ours).apply(&mut item);
        }
        match item.attributes == theirs.attributes {
            true => Verdict::Stays,
            false => Verdict::Becomes(item.into()),
        }
    }
}

/// The job's version of an entry, with the [`Access`] of the original unless it has changed that.
fn own(known: Option<&Known>, theirs: Option<&Item>, ours: &Item) -> Item {
    let mut item = ours.clone();
    let is_unchanged =
        known.is_some_and(|it| it.fingerprint.is_some() && it.access == Some(Access::of(ours)));
    let is_same = |it: &&Item| {
        it.attributes.uid == ours.attributes.uid
            && discriminant(&it.form) == discriminant(&ours.form)
    };
    if let Some(theirs) = theirs.filter(is_same).filter(|_| is_unchanged) {
        Access::of(theirs).apply(&mut item);
    }
    item
}
