//! Decides whether a job's copy of a directory may be written to the original.

use crate::cluster::store;
use crate::job::carried::Place;
use crate::relocate::copy::listing::{misplaced, Item, Listing};
use crate::relocate::digest::path_of;
use anyhow::{Context, Result};
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

/// An original as the job has left it, or as the last write-back has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub(super) struct Baseline {
    /// The fingerprint of each entry, or `None` if a write-back has begun to change it.
    pub(super) entries: BTreeMap<PathBuf, Option<u128>>,
    /// Set if the job's copy does not descend from this state, as after a crash. The difference may
    /// then include the work of other programs.
    pub(super) is_assumed: bool,
    /// The access of each entry, as long as the job has not changed it.
    pub(super) access: BTreeMap<PathBuf, Access>,
}

/// The group, and the set-ID and sticky bits. A user cannot always give these to a copy, so they
/// are not in the fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access(u32, u32);

impl Access {
    fn of(item: &Item) -> Self {
        Self(item.attributes.gid, item.attributes.mode & 0o7000)
    }

    fn apply(self, item: &mut Item) {
        item.attributes.gid = self.0;
        item.attributes.mode = (item.attributes.mode & 0o777) | self.1;
    }
}

#[derive(Serialize, Deserialize)]
struct Stored {
    entries: Vec<(Arg, Option<u128>, Option<Access>)>,
    is_assumed: bool,
}

impl From<Stored> for Baseline {
    fn from(Stored { entries, is_assumed }: Stored) -> Self {
        let access = entries.iter().filter_map(|it| Some((path_of(&it.0).into(), it.2?))).collect();
        let entries = entries.iter().map(|(path, it, _)| (path_of(path).into(), *it)).collect();
        Self { entries, is_assumed, access }
    }
}

impl From<Baseline> for Stored {
    fn from(Baseline { entries, is_assumed, access }: Baseline) -> Self {
        let entries = entries
            .iter()
            .map(|(path, it)| (path.as_os_str().into(), *it, access.get(path).copied()))
            .collect();
        Self { entries, is_assumed }
    }
}

/// How the entries of a partial directory are merged.
pub(super) struct Sharing<'a> {
    /// Whether a boot empties the directory, so that a missing entry is no conflict.
    pub(super) is_volatile: bool,
    /// The entries that a returning job has open, and must find as it knows them.
    pub(super) in_use: &'a [PathBuf],
}

impl Baseline {
    pub(super) fn of(listing: &Listing) -> Self {
        let taken = listing.iter().filter(|(_, item)| !item.is_stub());
        let access = taken.clone().map(|(path, item)| (path.clone(), Access::of(item))).collect();
        let entries = taken.map(|(path, item)| (path.clone(), Some(item.fingerprint())));
        Self { entries: entries.collect(), is_assumed: false, access }
    }

    pub(super) fn load(place: &Place) -> Result<Option<Self>> {
        let decode = || match std::fs::read(place.baseline()) {
            Err(error) if error.kind() == ErrorKind::NotFound => anyhow::Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        };
        decode().with_context(|| format!("cannot read {}", place.baseline().display()))
    }

    pub(super) fn store(&self, place: &Place) -> Result<()> {
        place.create_parent()?;
        let path = place.baseline();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        store::put(&place.parent, &name, &serde_json::to_vec(self)?)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Gives the entries of `copy` the [`Access`] of the original, unless the job has changed it.
    /// Returns whether the baseline has to be stored.
    pub(super) fn merge_access(&mut self, original: &Listing, copy: &mut Listing) -> bool {
        let count = self.access.len();
        self.access.retain(|path, then| copy.get(path).map(Access::of) == Some(*then));
        // By first name, because hard links share their attributes.
        let mut changed = BTreeMap::new();
        for (path, then) in &self.access {
            let Some((theirs, ours)) = original.get(path).zip(copy.get(path)) else { continue };
            // An interrupted write-back leaves entries without their attributes.
            let is_same = self.entries.get(path).is_some_and(Option::is_some)
                && theirs.attributes.uid == ours.attributes.uid
                && discriminant(&theirs.form) == discriminant(&ours.form);
            if is_same && Access::of(theirs) != *then {
                let first = ours.same_as.as_ref().map_or(path.as_path(), path_of);
                changed.insert(first.to_owned(), Access::of(theirs));
            }
        }
        for (path, item) in copy {
            let first = item.same_as.as_ref().map_or(path.as_path(), path_of);
            if let Some(access) = changed.get(first) {
                access.apply(item);
            }
        }
        self.access.len() != count
    }

    /// Whether an entry differs from the baseline, if that is known.
    fn differs(&self, listing: &Listing, path: &Path) -> Option<bool> {
        let now = listing.get(path).map(Item::fingerprint);
        self.entries.get(path).map_or(Some(now.is_some()), |then| then.map(|it| Some(it) != now))
    }

    fn paths_with<'a>(&'a self, listing: &'a Listing) -> BTreeSet<&'a Path> {
        self.entries.keys().chain(listing.keys()).map(PathBuf::as_path).collect()
    }

    /// An entry of a whole original that has been created, changed or removed.
    pub(super) fn change_in(&self, original: &Listing) -> Option<PathBuf> {
        let mut all = self.paths_with(original).into_iter();
        all.find(|path| self.differs(original, path) == Some(true)).map(Into::into)
    }

    /// Whether the job has changed nothing in its copy.
    pub(super) fn describes(&self, copy: &Listing) -> bool {
        self.paths_with(copy).iter().all(|path| self.differs(copy, path) == Some(false))
    }

    /// Applies the job's changes to the listing of a partial original. The error is an entry that
    /// has changed on both sides. `copy` has no stubs.
    pub(super) fn merge(
        &self,
        original: &Listing,
        copy: &Listing,
        sharing: &Sharing<'_>,
    ) -> Result<Listing, PathBuf> {
        let mut merged = original.clone();
        let is_changed = |path: &Path| self.differs(copy, path) != Some(false);
        // Any other missing file may be one that another program has removed on purpose.
        let used = copy.keys().filter(|it| is_changed(it)).chain(sharing.in_use);
        let used: BTreeSet<&Path> = used.flat_map(|it| it.ancestors()).collect();
        for path in self.paths_with(copy) {
            let (theirs, ours) = (original.get(path), copy.get(path));
            let is_cleared = sharing.is_volatile && theirs.is_none();
            let is_ours = is_changed(path) || is_cleared && used.contains(path);
            let is_equal = theirs.map(Item::fingerprint) == ours.map(Item::fingerprint);
            let is_theirs = !is_cleared && !is_equal && self.differs(original, path) == Some(true);
            let is_directory = [theirs, ours].iter().all(|it| it.is_some_and(Item::is_directory));
            let is_needed = || !is_directory && sharing.in_use.iter().any(|it| it == path);
            // After a boot, any user can take a name in `/tmp`.
            let is_taken = theirs.zip(ours).is_some_and(|(theirs, ours)| {
                sharing.is_volatile && ![0, ours.attributes.uid].contains(&theirs.attributes.uid)
            });
            if is_taken || is_theirs && (is_ours || is_needed()) {
                return Err(path.into());
            }
            let is_touched = theirs.zip(ours).is_some_and(|(theirs, ours)| {
                is_equal && ours.attributes.modified >= theirs.attributes.modified
            });
            match ours {
                Some(ours) if is_ours || is_touched => merged.insert(path.into(), ours.clone()),
                None => merged.remove(path),
                Some(_) => None,
            };
        }
        match misplaced(&merged) {
            Some(path) => Err(path.into()),
            None => Ok(merged),
        }
    }
}
