//! A node that continues the job, after a failure or at its user's request.

use super::disk::Checkpoint;
use super::world::{Record, World, NODES};
use super::{Broken, Bug};
use holon_cluster_state::stream::{choose, may_follow, prevails, Answer};
use holon_cluster_state::Position;

/// Seals the stream of a record, and finds an intact checkpoint from which the job may continue.
pub(super) fn settle(world: &mut World, record: &Record, by_hand: bool) -> Option<Checkpoint> {
    // Release 0.2.0 restores what the record names.
    let Some(stream) = record.stream.filter(|it| !it.is_closed && !world.has_older_node) else {
        return world.find(record.last).ok().flatten();
    };
    let bug = world.bug;
    let mut answers = stream.witnesses.map(|slot| world.disk(slot).seal(stream, bug));
    if world.has(Bug::DamagedAsUnfinished) && matches!(answers[0], Answer::Blank) {
        answers[0] = answers[1].clone();
    }
    for answer in answers.iter_mut().filter(|_| world.has(Bug::SyncIgnored)) {
        if let Answer::Sealed(notes) = answer {
            notes.synced = 0;
        }
    }
    let choice = choose(&record.last, &answers, by_hand);
    for candidate in &choice.candidates {
        if let Some(found) = world.find(*candidate).ok()? {
            if found.number < choice.candidates[0].number {
                world.see("unfinished checkpoint passed over");
            }
            world.excuse_doubt(stream, found, by_hand);
            if !choice.is_final {
                world.see("one witness sufficed");
            }
            return Some(found);
        }
    }
    None
}

/// Whether the checkpoint in the log replaces that of another record.
fn is_outdated(world: &World, known: &Record) -> bool {
    let (granted, mut last) = (&world.granted, known.last);
    if world.has(Bug::RivalNumber) {
        last.run = granted.last.run;
    }
    prevails((granted.stream, &granted.last), (known.stream, &last))
}

/// A takeover that has chosen its checkpoint, and has yet to claim its run.
pub(super) struct Takeover {
    next: Record,
}

impl Takeover {
    /// Begins with any version of the record that has ever existed, even that of a failed claim.
    pub(super) fn begin(world: &mut World, by_hand: bool) -> Option<Self> {
        let (index, granted) = (world.rng.index(world.records.len()), world.granted.clone());
        let mut known = world.records[index].clone();
        if !granted.at.precedes(&known.at) {
            known = granted;
        } else if is_outdated(world, &known) {
            (known.stream, known.last) = (known.stream.max(granted.stream), granted.last);
        }
        let last = settle(world, &known, by_hand)?;
        let (home, run) = (world.rng.below_u32(NODES), known.at.run + 1);
        world.disk(home).copies.insert(last.state, true);
        let at = Position { home, run, revision: known.at.revision + 1, ..known.at };
        let next = Record { at, last, stream: known.stream.map(|it| it.closed()) };
        Some(Self { next })
    }

    /// Returns the record of the new run, if the log has granted it.
    pub(super) fn claim(self, world: &mut World) -> Result<Option<Record>, Broken> {
        if !may_follow(self.next.stream, world.granted.stream) && !world.has(Bug::OverlookedStream)
        {
            world.see("later stream noticed");
            return Ok(None);
        }
        // The proof that a run is over is the subject of the simulated failovers.
        if self.next.at.run <= world.granted.at.run {
            return Ok(None);
        }
        world.records.push(self.next.clone());
        let (granted, next) = (world.granted.clone(), &self.next);
        let is_outdated = is_outdated(world, next) && !world.has(Bug::OverlookedStream);
        if world.rng.one_in(4) || is_outdated || !world.claim(Some(granted.at), next) {
            return Ok(None);
        }
        world.restore(self.next.last.state).map(|()| Some(self.next))
    }
}
