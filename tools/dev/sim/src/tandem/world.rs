//! The disks, the log, the faults, and the judge of the released output.

use super::disk::{Checkpoint, Disk};
use super::home::Home;
use super::takeover::Takeover;
use super::{Broken, Bug};
use holon_cluster_state::stream::Stream;
use holon_cluster_state::{Claim, Grant, Position, Runs};
use holon_simkit::Rng;
use std::collections::BTreeSet;

pub(super) const NODES: u32 = 3;
const STEPS: u32 = 600;

/// What matters here of a job's record.
#[derive(Clone)]
pub(super) struct Record {
    pub(super) at: Position,
    pub(super) last: Checkpoint,
    pub(super) stream: Option<Stream>,
}

impl Record {
    pub(super) fn is_open(&self) -> bool {
        self.stream.is_some_and(|it| !it.is_closed)
    }
}

/// A node that may have a copy does not answer.
pub(super) struct Unknown;

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) bug: Option<Bug>,
    pub(super) has_older_node: bool,
    /// Whether disks are damaged and replaced.
    loses_data: bool,
    disks: Vec<Disk>,
    runs: Runs,
    pub(super) granted: Record,
    /// All versions of the record.
    pub(super) records: Vec<Record>,
    /// The predecessor of each state of the job.
    parents: Vec<usize>,
    /// The last state whose output clients have seen.
    released: usize,
    /// Its checkpoint, if only a stream has committed that.
    streamed: Option<(Stream, Checkpoint)>,
    /// A released state that a takeover has had no means to recognize, and the one before it.
    excused: Option<(usize, usize)>,
    seen: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64, bug: Option<Bug>) -> Self {
        let (mut rng, last) = (Rng::new(seed), Checkpoint { run: 0, number: 0, state: 0 });
        let granted = Record { at: Position::default(), last, stream: None };
        let disk = |_| Disk { is_reachable: true, copies: [(0, true)].into(), ..Disk::default() };
        Self {
            has_older_node: rng.one_in(10),
            loses_data: rng.coin(),
            rng,
            bug,
            disks: (0..NODES).map(disk).collect(),
            runs: Runs::default(),
            records: vec![granted.clone()],
            granted,
            parents: vec![0],
            released: 0,
            streamed: None,
            excused: None,
            seen: BTreeSet::new(),
        }
    }

    pub(super) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn see(&mut self, case: &'static str) {
        self.seen.insert(case);
    }

    pub(super) fn disk(&mut self, slot: u32) -> &mut Disk {
        &mut self.disks[slot as usize]
    }

    /// Looks for an intact copy.
    pub(super) fn find(&self, wanted: Checkpoint) -> Result<Option<Checkpoint>, Unknown> {
        if self.disks.iter().any(|it| it.is_reachable && it.copies.contains_key(&wanted.state)) {
            return Ok(Some(wanted));
        }
        self.disks.iter().all(|it| it.is_reachable).then_some(None).ok_or(Unknown)
    }

    /// Returns a new state that follows `state`.
    pub(super) fn advance(&mut self, state: usize) -> usize {
        self.parents.push(state);
        self.parents.len() - 1
    }

    fn includes(&self, mut state: usize, earlier: usize) -> bool {
        while state > earlier {
            state = self.parents[state];
        }
        state == earlier
    }

    /// `after` is `None` if the run continues.
    pub(super) fn claim(&mut self, after: Option<Position>, record: &Record) -> bool {
        let (at, checkpoint) = (record.at.clone(), record.last.number);
        let after = after.unwrap_or_else(|| at.clone());
        let grant = Grant { at, checkpoint, ..Grant::default() };
        let is_accepted = self.runs.claim(&Claim { job: 1, after, grant });
        if is_accepted {
            self.granted = record.clone();
        }
        is_accepted
    }

    pub(super) fn release(&mut self, record: &Record) -> Result<(), Broken> {
        let state = record.last.state;
        if record.at.run != self.granted.at.run {
            self.see("released by a replaced run");
            let is_kept = self.includes(self.granted.last.state, state);
            return is_kept.then_some(()).ok_or(Broken::TwoRuns);
        }
        if state >= self.released {
            let stream =
                record.stream.filter(|it| record.is_open() && it.base < record.last.number);
            (self.released, self.streamed) = (state, stream.zip(Some(record.last)));
        }
        Ok(())
    }

    /// With one sync, nothing can tell a checkpoint from an unfinished one if it is damaged on a
    /// witness that has lost power just after it. It takes two such witnesses to mislead a
    /// takeover, or one if the other is gone and the user insists. Even then, only that one
    /// checkpoint may be passed over.
    pub(super) fn excuse_doubt(&mut self, sealed: Stream, found: Checkpoint, by_hand: bool) {
        let Some((stream, last)) = self.streamed else { return };
        let disks = stream.witnesses.map(|slot| &self.disks[slot as usize]);
        let misleads = disks.map(|it| it.looks_unfinished(stream, last));
        let is_gone = disks.map(|it| by_hand && it.has_lost(stream));
        let has_note = |it: &&Disk| {
            it.notes.get(&stream).is_some_and(|[notes, _]| notes.places.contains(&Some(last)))
        };
        let is_usable = disks.iter().any(has_note) && matches!(self.find(last), Ok(Some(_)));
        if (stream, last.number) == (sealed, found.number + 1)
            && !is_usable
            && (0..2).any(|index| misleads[index] && (misleads[1 - index] || is_gone[1 - index]))
        {
            self.excused = Some((last.state, found.state));
        }
    }

    pub(super) fn restore(&mut self, state: usize) -> Result<(), Broken> {
        if !self.includes(state, self.released) {
            if self.excused != Some((self.released, state)) {
                return Err(Broken::RolledBack);
            }
            (self.released, self.streamed) = (state, None);
        }
        Ok(())
    }

    fn fault(&mut self, homes: &mut Vec<Home>) {
        let slot = self.rng.below_u32(NODES);
        match self.rng.below(if self.loses_data { 9 } else { 6 }) {
            0 => self.cut_power(slot, homes),
            1 => (0..NODES).for_each(|slot| self.cut_power(slot, homes)),
            2 => self.disk(slot).is_reachable = false,
            3 | 4 => self.disks.iter_mut().for_each(|it| it.is_reachable = true),
            5 => homes.iter_mut().filter(|it| it.slot() == slot).for_each(Home::restart_daemon),
            6 => {
                self.cut_power(slot, homes);
                *self.disk(slot) = Disk::default();
            }
            _ => {
                let (state, is_note) = (self.released, self.rng.one_in(4));
                self.disk(slot).damage(state, is_note);
            }
        }
    }

    fn cut_power(&mut self, slot: u32, homes: &mut Vec<Home>) {
        self.disks[slot as usize].cut_power(&mut self.rng);
        homes.retain(|it| it.slot() != slot);
        homes.iter_mut().for_each(|it| it.lose_witness(slot));
    }
}

/// Lives through one seed, and returns the rare cases that it has reached.
pub fn run(seed: u64, bug: Option<Bug>) -> Result<BTreeSet<&'static str>, Broken> {
    let mut world = World::new(seed, bug);
    let (mut homes, mut takeovers) = (vec![Home::new(world.granted.clone())], Vec::new());
    let pace = world.rng.pick(&[12, 30, 80]);
    for _ in 0..STEPS {
        match world.rng.below(if homes.is_empty() { 4 } else { pace }) {
            0 | 1 => world.fault(&mut homes),
            2 => {
                let by_hand = world.rng.one_in(4);
                // Most takeovers follow a partition, and some precede a power cut.
                let (home, victim) = (world.granted.at.home, world.rng.below_u32(3 * NODES));
                let was_reachable = world.disk(home).is_reachable;
                world.disk(home).is_reachable = was_reachable && world.rng.coin();
                takeovers.extend(Takeover::begin(&mut world, by_hand));
                world.disk(home).is_reachable = was_reachable;
                if victim < NODES {
                    world.cut_power(victim, &mut homes);
                }
            }
            3 if !takeovers.is_empty() => {
                let takeover: Takeover = takeovers.swap_remove(world.rng.index(takeovers.len()));
                if let Some(record) = takeover.claim(&mut world)? {
                    // The previous run may go on, as on a machine that was paused.
                    homes.retain(|it| it.slot() != record.at.home);
                    homes.push(Home::new(record));
                }
            }
            _ if homes.is_empty() => {}
            _ => {
                let index = world.rng.index(homes.len());
                homes[index].step(&mut world)?;
            }
        }
    }
    (0..NODES).for_each(|slot| world.cut_power(slot, &mut homes));
    world.disks.iter_mut().for_each(|it| it.is_reachable = true);
    for _ in 0..50 {
        let Some(takeover) = Takeover::begin(&mut world, false) else { continue };
        if takeover.claim(&mut world)?.is_some() {
            return Ok(world.seen);
        }
    }
    world.loses_data.then_some(world.seen).ok_or(Broken::Stuck)
}
