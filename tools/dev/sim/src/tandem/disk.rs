//! A node's disk, with a page cache that a power cut tears.

use super::Bug;
use holon_cluster_state::stream::{Answer, Notes, Numbered, Stream};
use holon_simkit::Rng;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Checkpoint {
    pub(super) run: u32,
    pub(super) number: u64,
    /// Identifies the job's state in it. Failed attempts reuse a number, but never this.
    pub(super) state: usize,
}

impl Numbered for Checkpoint {
    fn number(&self) -> u64 {
        self.number
    }

    fn run(&self) -> u32 {
        self.run
    }
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) is_reachable: bool,
    /// The intact copies by state, and whether each is durable.
    pub(super) copies: BTreeMap<usize, bool>,
    /// The notes in the page cache, and on the medium.
    pub(super) notes: BTreeMap<Stream, [Notes<Checkpoint>; 2]>,
    /// The states whose copy or note has been damaged.
    pub(super) damaged: BTreeSet<usize>,
    /// The checkpoints whose sync has completed, but of which a power cut has erased that fact.
    pub(super) forgotten: BTreeSet<(Stream, u64)>,
}

impl Disk {
    /// Returns whether the witness accepts the checkpoint.
    pub(super) fn write(&mut self, stream: Stream, new: Checkpoint) -> bool {
        let Some([cached, _]) = self.notes.get_mut(&stream) else { return false };
        let Some(place) = cached.place_for(new.number) else { return false };
        cached.places[place] = Some(new);
        self.copies.insert(new.state, false);
        true
    }

    pub(super) fn sync_data(&mut self) {
        self.copies.values_mut().for_each(|is_durable| *is_durable = true);
    }

    pub(super) fn sync_notes(&mut self, stream: Stream) {
        if let Some([cached, durable]) = self.notes.get_mut(&stream) {
            durable.clone_from(cached);
        }
    }

    pub(super) fn seal(&mut self, stream: Stream, bug: Option<Bug>) -> Answer<Checkpoint> {
        if !self.is_reachable {
            return Answer::Silent;
        }
        let Some([cached, _]) = self.notes.get_mut(&stream) else { return Answer::Blank };
        cached.is_sealed = bug != Some(Bug::NoSeal);
        let answer = Answer::Sealed(cached.clone());
        self.sync_data();
        if bug != Some(Bug::VolatileSeal) {
            self.sync_notes(stream);
        }
        answer
    }

    pub(super) fn cut_power(&mut self, rng: &mut Rng) {
        self.copies.retain(|_, is_durable| *is_durable || rng.coin());
        self.sync_data();
        for (stream, [cached, durable]) in &mut self.notes {
            for (new, old) in cached.places.iter().zip(&mut durable.places) {
                if new != old {
                    *old = rng.pick(&[*new, *old, None]);
                }
            }
            durable.synced = rng.pick(&[cached.synced, durable.synced]);
            self.forgotten.extend((durable.synced + 1..=cached.synced).map(|it| (*stream, it)));
            cached.clone_from(durable);
        }
    }

    /// Damages the copy of a state, or its note.
    pub(super) fn damage(&mut self, state: usize, is_note: bool) {
        self.damaged.insert(state);
        if !is_note {
            self.copies.remove(&state);
            return;
        }
        for notes in self.notes.values_mut().flatten() {
            if let Some(place) = notes.places.iter_mut().find(|it| has_state(**it, state)) {
                *place = None;
            }
        }
    }

    /// Whether a power cut and damage have made an acknowledged checkpoint look exactly as if the
    /// power had failed during its commit.
    pub(super) fn looks_unfinished(&self, stream: Stream, last: Checkpoint) -> bool {
        let Some([notes, _]) = self.notes.get(&stream) else { return false };
        self.damaged.contains(&last.state)
            && self.forgotten.contains(&(stream, last.number))
            && notes.places.iter().flatten().any(|it| it.number + 1 == last.number)
            && notes.places.iter().any(|it| it.is_none_or(|it| it == last))
    }

    pub(super) fn has_lost(&self, stream: Stream) -> bool {
        self.notes.get(&stream).is_none_or(|[notes, _]| notes.places == [None, None])
    }
}

fn has_state(place: Option<Checkpoint>, state: usize) -> bool {
    place.is_some_and(|it| it.state == state)
}
