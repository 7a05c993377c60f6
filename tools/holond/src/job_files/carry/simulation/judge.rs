//! The promises. They do not depend on what the daemons guess about the author of a change.

use super::super::kept_store;
use super::nodes::{Nodes, SLOTS};
use super::programs::{self, tokens_in, Files, Token, Who};
use super::world::{Fault, World};
use crate::cluster::record::{JobRecord, JobState};
use crate::host::rights;
use crate::host::users::Account;
use holon_filetree::names::is_staging;
use holon_filetree::{Retention, Store};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Promise {
    /// What the user has synced is in the directory, or in a kept entry that was named to the user
    /// and does not expire.
    NoLoss,
    /// What any run has synced is in the directory, or in a kept entry that was named to the user.
    Kept,
    /// What the last run has synced is in the directory, or was fetched.
    Delivered,
    /// A job and a user who have no file in common have no conflict.
    NoConflict,
    /// A commit that fails for lack of room changes nothing.
    AllOrNothing,
    /// In the end, no staged files remain.
    Tidy,
}

pub(super) type Broken = (Promise, String);

#[derive(Default)]
pub(super) struct Judge {
    /// Whether the original may have been written for the job since its last checkpoint.
    has_used_original: bool,
    /// Whether a lost run may have left changes there.
    has_leftovers: bool,
    /// The job's tokens that were in its directory at its exit, with the names of their files.
    results: BTreeSet<(Token, PathBuf)>,
    /// How many entries have been recovered.
    count: u32,
}

fn require(promise: Promise, missing: impl IntoIterator<Item = Token>) -> Result<(), Broken> {
    let missing = Vec::from_iter(missing);
    missing.is_empty().then_some(()).ok_or((promise, format!("{missing:?} is missing")))
}

/// Does something to the user's store on each node.
fn each_store(nodes: &Nodes, user: &Account, mut work: impl FnMut(&Store) -> anyhow::Result<()>) {
    for it in SLOTS.map(|slot| nodes.daemon(slot).expect("up")) {
        let store = kept_store(&it.node, user).expect("opened");
        rights::as_user(user, || work(&store)).expect("the store works");
    }
}

impl Judge {
    pub(super) fn fetched(world: &World<'_>) -> PathBuf {
        world.original.with_file_name("fetched")
    }

    pub(super) fn note_checkpoint(&mut self, world: &World<'_>) {
        self.has_used_original = world.works_in_original();
    }

    pub(super) fn note_move(&mut self, to: u32) {
        self.has_used_original |= to == 0;
    }

    pub(super) fn note_loss(&mut self) {
        self.has_leftovers |= self.has_used_original || !self.results.is_empty();
        self.results.clear();
    }

    pub(super) fn note_exit(&mut self, view: &Path) {
        self.results.clear();
        for (name, content) in programs::files(view) {
            let own = programs::tokens(&content).filter(|it| it.0 == Who::Job);
            self.results.extend(own.map(|it| (it, name.clone())));
        }
    }

    /// Checks work that has had this fault. `before` is the original at its start.
    pub(super) fn check_room(
        &self,
        world: &mut World<'_>,
        fault: Option<Fault>,
        has_failed: bool,
        before: &Files,
    ) -> Result<(), Broken> {
        if !matches!(fault, Some(Fault::Full(..))) {
            return Ok(());
        }
        world.cases.insert("full disk");
        // The work begins with the recovery from such a fault.
        if !has_failed || world.has_interrupted_work() {
            return Ok(());
        }
        world.cases.insert("failure for lack of room");
        let after = programs::files(&world.original);
        match before.keys().chain(after.keys()).find(|it| before.get(*it) != after.get(*it)) {
            Some(path) => Err((Promise::AllOrNothing, format!("{} has changed", path.display()))),
            None => Ok(()),
        }
    }

    /// Checks the record of a job that is over, after the faults have ended.
    pub(super) fn check_conflict(
        &self,
        world: &mut World<'_>,
        job: &JobRecord,
    ) -> Result<(), Broken> {
        if job.state() != JobState::Ended || !job.has_copies() {
            return Ok(());
        }
        world.cases.insert("conflict");
        // Without its events, what a lost run has written looks like the work of another program.
        let is_unrecorded = world.has("dropped event") || !world.setting.has_record;
        // So does what a later power cut makes of it.
        let is_excused =
            is_unrecorded && world.has("lost run") || world.has("leftovers lose power");
        match world.setting.are_apart && !is_excused {
            true => Err((Promise::NoConflict, job.results_note().unwrap_or_default())),
            false => Ok(()),
        }
    }

    /// The tokens that `clusterctl files recover` gets from the entries that the user knows of.
    fn kept(&mut self, world: &mut World<'_>) -> BTreeSet<Token> {
        let (told, top) =
            (world.rig.nodes.told(), world.rig.spare.top.join(self.count.to_string()));
        // A daemon cannot report what it could not complete. `clusterctl files list` still has it.
        let is_excused = world.has_interrupted_work();
        fs::create_dir(&top).expect("created");
        chown(&top, Some(world.rig.user.uid), None).expect("given");
        let mut notes = Vec::new();
        each_store(&world.rig.nodes, &world.rig.user, |store| {
            for kept in store.list()? {
                let (into, is_named) = (top.join(notes.len().to_string()), told.contains(&kept.id));
                fs::create_dir(&into)?;
                let is_complete = store.restore(&kept.id, &into, &[], false)?.is_complete();
                let label = kept.origin.map(|it| it.label).unwrap_or_default();
                notes.push((
                    format!("    {label}, named: {is_named}, complete: {is_complete}"),
                    into,
                    is_named,
                ));
            }
            Ok(())
        });
        self.count += 1;
        let mut all = BTreeSet::new();
        for (note, into, is_named) in notes {
            let found = tokens_in(&into);
            world.log(format!("{note}, {found:?}"));
            all.extend(found.into_iter().filter(|_| is_named || is_excused));
        }
        all
    }

    /// Lets enough time pass for all that can expire. The job's own versions may.
    pub(super) fn expire(&mut self, world: &mut World<'_>) {
        world.log("the stores expire");
        world.rig.nodes.exchange();
        let kept = self.kept(world);
        world.programs.owed.retain(|it| it.0 == Who::User || !kept.contains(it));
        Self::expire_stores(world);
    }

    fn expire_stores(world: &mut World<'_>) {
        let none = Retention { age: Duration::ZERO, bytes: 0, promised: Duration::ZERO };
        let user = world.rig.user.clone();
        let has_expired = world.quietly(move |nodes| {
            let mut all = Vec::new();
            each_store(nodes, &user, |store| Ok(store.expire(&none).map(|it| all.extend(it))?));
            !all.is_empty()
        });
        world.cases.extend(has_expired.then_some("expiry"));
    }

    /// Judges what a last power cut leaves.
    pub(super) fn conclude(&mut self, world: &mut World<'_>) -> Result<(), Broken> {
        let job = world.rig.nodes.exchange();
        world.programs.close(Who::User);
        SLOTS.into_iter().for_each(|slot| world.lose_cache(slot));
        let present = tokens_in(world.original.parent().expect("the user's"));
        let missing = BTreeSet::from_iter(world.programs.owed.difference(&present).copied());
        let mut held = BTreeSet::new();
        if job.state() == JobState::Ended && !self.has_leftovers {
            for (token, name) in self.results.iter().filter(|it| missing.contains(&it.0)) {
                // The user may have changed a file that a failed sync has left incomplete. That
                // change stays, and the job's version must not expire.
                if !world.has("failed sync") || !world.programs.changed_by_user.contains(name) {
                    require(Promise::Delivered, [*token])?;
                }
                held.insert(*token);
            }
        }
        if missing.iter().any(|it| it.0 == Who::Job) {
            world.log("the stores have");
            world.cases.insert("results only in the store");
            let kept = self.kept(world);
            require(
                Promise::Kept,
                missing.difference(&kept).copied().filter(|it| it.0 == Who::Job),
            )?;
        }
        Self::expire_stores(world);
        if !held.is_empty() {
            require(Promise::Delivered, held.difference(&self.kept(world)).copied())?;
        }
        if missing.iter().any(|it| it.0 == Who::User) {
            world.log("after their expiry, the stores have");
            world.cases.insert("the user's data only in the store");
            let kept = self.kept(world);
            require(
                Promise::NoLoss,
                missing.difference(&kept).copied().filter(|it| it.0 == Who::User),
            )?;
        }
        let mut names =
            fs::read_dir(&world.original).expect("listed").flatten().map(|it| it.file_name());
        match names.find(|it| is_staging(it.as_encoded_bytes())) {
            Some(name) => Err((Promise::Tidy, format!("{} remains", name.display()))),
            None => Ok(()),
        }
    }
}
