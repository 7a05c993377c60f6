//! The promises, and how each is checked.

use crate::caller::recover;
use crate::machine::Process;
use crate::scenario::Scenario;
use crate::tree::{is_within, join, Tree, Version, OUTSIDE, STORE, TOP};
use crate::user::{is_affected, Author, User};
use holon_filetree::fs::Access;
use holon_filetree::names::CONFLICTS;
use holon_filetree::{Fs, Kind, Outcome, Store};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Promise {
    /// Whatever was written and synced is in the top, or can be restored from the store.
    NoLoss,
    /// The user's own change stays in the top.
    UserWins,
    /// So does what a program writes later to a file that it has open.
    Received,
    /// A commit that fails changes nothing, and recovery adds nothing to an all-or-nothing one.
    AllOrNothing,
    /// Each entry is its old or its new version.
    OldOrNew,
    /// What an outcome says survives a power cut, so the job's copy may be deleted if it allows.
    Delivered,
    /// An outcome names what was replaced and removed.
    Reported,
    /// Without faults, recovery and a retry succeed, except where the user has interfered.
    Completes,
    /// Other entries, and outside hard links to replaced files, stay as they are.
    Untouched,
    /// A file that is either renamed or edited keeps its inode, and hard links stay links.
    SameInode,
    /// The store has at most one version of each entry.
    OneBackup,
    /// No hidden directory or journal remains.
    Tidy,
}

#[derive(Debug)]
pub(crate) struct Broken(pub(crate) Promise, pub(crate) String);

pub(crate) type Verdict<T = ()> = Result<T, Broken>;

macro_rules! promise {
    ($promise:ident, $condition:expr, $($why:tt)*) => {
        if !$condition {
            return Err(Broken(Promise::$promise, format!($($why)*)));
        }
    };
}

pub(crate) fn succeeds<T>(result: holon_filetree::Result<T>) -> Verdict<T> {
    result.map_err(|error| Broken(Promise::Completes, error.to_string()))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("an ASCII path")
}

fn has_problem(outcome: &Outcome, path: &str) -> bool {
    outcome.problems.iter().any(|it| text(&it.0) == path)
}

pub(crate) struct Judge<'a> {
    pub(crate) scenario: &'a Scenario,
    pub(crate) user: &'a User,
    pub(crate) fs: &'a Process,
}

impl Judge<'_> {
    fn tree(&self, path: &str) -> Tree {
        Tree::of(&self.fs.disk(), path)
    }

    fn is_affected(&self, path: &str) -> bool {
        is_affected(self.scenario, &self.user.touched, path)
    }

    /// The states that the library documents for the time between a failure and its recovery.
    fn is_in_transit(&self, path: &str, found: Option<&Version>) -> bool {
        let Scenario { base, wanted, features, .. } = self.scenario;
        let (old, new) = (base.version(path), wanted.version(path));
        let Some(found) = found else {
            let changes_type = base.is_directory(path) != wanted.is_directory(path);
            return self.scenario.changed.iter().any(|it| it == path)
                && (!features.exchange || changes_type);
        };
        let has_content = |it: &Version| (it.kind, &it.bytes) == (found.kind, &found.bytes);
        let is_torn = found.kind == Kind::File && self.scenario.is_patched(path);
        // No system call sets several attributes at once.
        (found.kind == Kind::Directory || self.scenario.is_edited(path))
            && (is_torn || old.into_iter().chain(new).any(has_content))
    }

    /// A changed entry that is not its version in `side`, although the user has left it alone.
    fn differing(&self, side: &Tree) -> Option<&String> {
        let (tree, Scenario { changed, withheld, .. }) = (self.tree(TOP), self.scenario);
        let is_left = |path: &str| {
            !changed.iter().any(|it| is_within(it, path) && self.is_affected(it))
                && !self.user.touched.iter().any(|it| is_within(it, path))
        };
        let mut paths = changed.iter().filter(|it| withheld.as_ref() != Some(*it) && is_left(it));
        paths.find(|it| tree.version(it) != side.version(it))
    }

    pub(crate) fn is_all_new(&self) -> bool {
        self.differing(&self.scenario.wanted).is_none()
    }

    pub(crate) fn unchanged(&self) -> Verdict {
        let path = self.differing(&self.scenario.base);
        promise!(AllOrNothing, path.is_none(), "{path:?} has changed");
        Ok(())
    }

    pub(crate) fn old_or_new(&self, is_recovered: bool) -> Verdict {
        let Scenario { base, wanted, changed, outside, edited, .. } = self.scenario;
        let tree = self.tree(TOP);
        let paths = tree.nodes.keys().chain(base.nodes.keys().filter(|it| tree.id(it).is_none()));
        for path in paths.filter(|it| !self.is_affected(it)) {
            let found = tree.version(path);
            if !is_recovered && self.is_in_transit(path, found) {
                continue;
            }
            let is_old = found == base.version(path);
            if changed.contains(path) {
                promise!(OldOrNew, is_old || found == wanted.version(path), "/{path} is {found:?}");
            } else {
                let is_same = is_old && tree.id(path) == base.id(path);
                promise!(Untouched, is_same, "/{path} is {found:?}");
            }
        }
        let links = self.tree(OUTSIDE);
        for (name, old) in outside.nodes.iter().filter(|it| !edited.contains(&it.1.id)) {
            let found = links.version(name);
            let is_same = found == Some(&old.version) || self.is_affected(&name.replace('-', "/"));
            promise!(Untouched, is_same, "the outside link {name} is {found:?}");
        }
        Ok(())
    }

    /// Checks an outcome against the top. The user has acted at `recent` since the attempt began.
    pub(crate) fn delivered(&self, outcome: &Outcome, recent: &[String]) -> Verdict {
        let Scenario { wanted, changed, withheld, options, .. } = self.scenario;
        let tree = self.tree(TOP);
        let is_left = withheld.is_some() && outcome.is_complete();
        promise!(Delivered, !is_left, "the only copy of {withheld:?} may be deleted");
        // With a leftover, the next recovery may be the one to set files aside.
        let sets_aside =
            options.sets_aside && (outcome.aside.is_some() || outcome.leftover.is_none());
        let aside = outcome.aside.as_ref().map(|it| self.tree(&join(TOP, text(it))));
        let is_due = |path: &&String| outcome.is_applied && withheld.as_ref() != Some(*path);
        for path in changed.iter().filter(is_due) {
            let (found, new) = (tree.version(path), wanted.version(path));
            if is_affected(self.scenario, recent, path) {
                continue;
            }
            if !has_problem(outcome, path) {
                // Recovery also locks a read-only directory again that the cleanup had to open.
                let is_unlocked = outcome.leftover.is_some()
                    && tree.is_directory(path)
                    && found
                        == new.map(|it| Version { mode: it.mode | 0o700, ..it.clone() }).as_ref();
                let is_new = found == new || is_unlocked;
                promise!(Delivered, is_new, "/{path} is {found:?} after {outcome:?}");
            } else if let Some(new) = new.filter(|it| sets_aside && it.kind == Kind::File) {
                let found = aside.as_ref().and_then(|it| it.version(path));
                let is_there = found.is_some_and(|it| it.bytes == new.bytes);
                promise!(Delivered, is_there, "/{path} is set aside as {found:?}: {outcome:?}");
            }
        }
        Ok(())
    }

    /// Checks the outcome of an attempt that has met no fault.
    pub(crate) fn completed(&self, outcome: &Outcome) -> Verdict {
        let Scenario { base, wanted, .. } = self.scenario;
        // A renamed file keeps its old name if the new one is in conflict.
        let is_held = |path: &str| {
            let names = wanted.nodes.iter().filter(|it| Some(it.1.id) == base.id(path));
            names.flat_map(|it| Path::new(it.0).ancestors()).any(|it| self.is_affected(text(it)))
        };
        let is_related = |path: &str| {
            let mut below = self.scenario.changed.iter().filter(|it| is_within(it, path));
            self.user.touched.iter().any(|it| is_within(it, path))
                || below.any(|it| self.is_affected(it) || is_held(it))
        };
        for (path, problem) in &outcome.problems {
            // Nothing can be put below a directory that could not be made.
            let mut above = outcome.problems.iter().filter(|it| path.starts_with(&it.0));
            let is_due = above.any(|it| is_related(text(&it.0)));
            promise!(Completes, is_due, "{} {problem}", path.display());
        }
        let is_refused = self.scenario.options.is_all_or_nothing && !outcome.problems.is_empty();
        promise!(Completes, outcome.is_applied || is_refused, "{outcome:?}");
        promise!(Tidy, outcome.leftover.is_none(), "{outcome:?}");
        Ok(())
    }

    /// Checks a first attempt that neither a fault nor the user has disturbed.
    pub(crate) fn undisturbed(&self, outcome: &Outcome) -> Verdict {
        let Scenario { base, wanted, changed, withheld, features, options, .. } = self.scenario;
        let tree = self.tree(TOP);
        let is_due = |path: &&String| withheld.as_ref() != Some(*path);
        let has = |paths: &[PathBuf], path: &str| paths.iter().any(|it| text(it) == path);
        for path in changed.iter().filter(is_due).filter(|it| !base.is_directory(it)) {
            let Some(old) = base.nodes.get(path) else { continue };
            let is_reported = has(&outcome.removed, path) || has(&outcome.replaced, path);
            let is_kept = !is_reported || outcome.kept.is_some();
            let is_gone = !wanted.nodes.values().any(|it| it.id == old.id);
            let is_there = old.version.bytes.is_empty() || tree.contains(&old.version.bytes);
            promise!(Reported, is_reported || !is_gone, "/{path} is not in {outcome:?}");
            promise!(Reported, is_kept || is_there, "/{path} is not kept: {outcome:?}");
        }
        let files = || wanted.nodes.iter().filter(|it| is_due(&it.0) && !it.1.stat.is_directory());
        for (path, new) in files().filter(|_| features.links) {
            // Changed content needs a new inode to get a new name, or to be set aside whole.
            let is_renamed = files().any(|(at, it)| it.id == new.id && base.id(at) != Some(it.id));
            let is_in_place = !options.sets_aside && !is_renamed;
            let is_kept = |old: &Version| is_in_place || old.bytes == new.version.bytes;
            let is_old = base.nodes.values().any(|it| it.id == new.id && is_kept(&it.version));
            promise!(SameInode, !is_old || tree.id(path) == Some(new.id), "/{path} is a copy");
            for (other, it) in files() {
                let is_right = (it.id == new.id) == (tree.id(other) == tree.id(path));
                promise!(SameInode, is_right, "the link between /{path} and /{other} is wrong");
            }
        }
        Ok(())
    }

    fn is_beyond_repair(&self, path: &str) -> bool {
        self.scenario.keeps_parts() && self.scenario.is_patched(path) && self.is_affected(path)
    }

    /// Returns what the user can get back from the store.
    fn restored(&self, store: &Store<Process>) -> Verdict<Tree> {
        let fs = self.fs.observer();
        let make = |parent: &_, name: &str| {
            fs.make_directory((parent, name.as_ref())).expect("a directory");
            fs.open((parent, name.as_ref()), Access::Path).expect("the directory")
        };
        let restored = make(&fs.root().expect("the root"), "restored");
        for kept in succeeds(store.list())? {
            make(&restored, &kept.id);
            let into = join("/restored", &kept.id);
            let outcome = succeeds(store.restore(&kept.id, Path::new(&into), &[], false))?;
            // Of a large file, the store has only the bytes that an edit has destroyed.
            let is_excused = outcome.problems.iter().all(|it| self.is_beyond_repair(text(&it.0)));
            promise!(
                NoLoss,
                outcome.is_applied && is_excused,
                "a restore has ended with {outcome:?}"
            );
        }
        Ok(self.tree("/restored"))
    }

    /// Checks the state in which the machine is left. The job's results count if `is_dropped`,
    /// that is, if its copy was deleted. Without `restores`, the store is only looked into.
    pub(crate) fn at_rest(&self, is_dropped: bool, restores: bool) -> Verdict {
        let store = succeeds(recover(self.fs))?;
        let tree = self.tree(TOP);
        let (all, mut paths) = (succeeds(store.list())?, BTreeSet::new());
        let kept = if restores { self.restored(&store)? } else { self.tree(STORE) };
        let aside = self.tree(&join(TOP, CONFLICTS));
        for it in &self.user.written {
            let (bytes, is_there) = (it.bytes.escape_ascii(), tree.contains(&it.bytes));
            let is_owed =
                it.author != Author::Job || is_dropped && self.scenario.wanted.contains(&it.bytes);
            let is_safe = is_there || kept.contains(&it.bytes) || aside.contains(&it.bytes);
            promise!(Received, is_there || !matches!(it.author, Author::Writer(_)), "{bytes}");
            let mut old =
                self.scenario.base.nodes.iter().filter(|old| old.1.version.bytes == it.bytes);
            let is_owed = is_owed && !old.any(|it| self.is_beyond_repair(it.0));
            promise!(NoLoss, !is_owed || is_safe, "{bytes} is lost");
            let is_displaced = matches!(it.author, Author::User(_)) && !is_there;
            promise!(UserWins, !is_displaced, "{bytes} is only in the store");
        }
        promise!(Tidy, tree.hidden.is_empty(), "{:?} is left", tree.hidden);
        for it in &all {
            promise!(Tidy, !it.is_unfinished, "{} is unfinished", it.id);
            for (path, stat) in succeeds(store.files(&it.id))? {
                let may_repeat = stat.is_directory() || self.is_affected(text(&path));
                promise!(OneBackup, paths.insert(path.clone()) || may_repeat, "{path:?} is twice");
            }
        }
        if restores {
            all.iter().try_for_each(|it| succeeds(store.free(&it.id)))?;
            let left = self.tree(STORE);
            promise!(Tidy, left.nodes.len() == 1, "the emptied store has\n{left:?}");
        }
        Ok(())
    }
}
