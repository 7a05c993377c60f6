//! A run of the job, and the daemon that commits its checkpoints.

use super::disk::Checkpoint;
use super::takeover;
use super::world::{Record, World, NODES};
use super::{Broken, Bug};
use holon_cluster_state::stream::{Notes, Stream};

/// What a witness does for a checkpoint. The two syncs complete in either order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Write,
    SyncData,
    SyncNote,
    Acknowledge,
}

enum Phase {
    Idle,
    /// The steps that each witness has left, the next one last.
    Streaming(Stream, Checkpoint, [Vec<Step>; 2]),
    /// The record is on its way to the log.
    Claiming,
}

pub(super) struct Home {
    record: Record,
    /// The record in the job table on disk.
    stored: Record,
    /// The state of the job at its last freeze.
    state: usize,
    /// The stream that this daemon has opened, and in which nothing has failed.
    live: Option<Stream>,
    phase: Phase,
}

impl Home {
    pub(super) fn new(record: Record) -> Self {
        let (stored, state) = (record.clone(), record.last.state);
        Self { record, stored, state, live: None, phase: Phase::Idle }
    }

    pub(super) fn slot(&self) -> u32 {
        self.record.at.home
    }

    pub(super) fn restart_daemon(&mut self) {
        (self.record, self.live, self.phase) = (self.stored.clone(), None, Phase::Idle);
    }

    /// A witness that restarts never replies.
    pub(super) fn lose_witness(&mut self, slot: u32) {
        if matches!(&self.phase, Phase::Streaming(it, ..) if it.witnesses.contains(&slot)) {
            (self.live, self.phase) = (None, Phase::Idle);
        }
    }

    pub(super) fn step(&mut self, world: &mut World) -> Result<(), Broken> {
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Idle => self.begin(world),
            Phase::Streaming(stream, new, steps) => return self.stream(world, stream, new, steps),
            Phase::Claiming => {
                let is_accepted = !world.rng.one_in(8) && world.claim(None, &self.record);
                if is_accepted || world.has(Bug::StreamBeforeLog) {
                    self.live = self.record.stream.filter(|it| !it.is_closed);
                }
                // The reply may be lost too.
                if is_accepted && !world.rng.one_in(8) {
                    return world.release(&self.record);
                }
            }
        }
        Ok(())
    }

    fn begin(&mut self, world: &mut World) {
        if self.live.is_none() && self.record.is_open() && world.rng.coin() {
            return self.close(world);
        }
        self.state = world.advance(self.state);
        let (run, number) = (self.record.at.run, self.record.last.number + 1);
        let new = Checkpoint { run, number, state: self.state };
        // A new file, like a new holder, goes through the log.
        let Some(stream) = self.live.filter(|_| !world.rng.one_in(8)) else {
            return self.publish(world, new, true);
        };
        let steps = [(); 2].map(|()| match world.rng.coin() {
            true => vec![Step::Acknowledge, Step::SyncData, Step::SyncNote, Step::Write],
            false => vec![Step::Acknowledge, Step::SyncNote, Step::SyncData, Step::Write],
        });
        self.phase = Phase::Streaming(stream, new, steps);
    }

    fn close(&mut self, world: &mut World) {
        let last = match world.has(Bug::StaleClose) {
            true => Some(self.record.last),
            false => takeover::settle(world, &self.record, false),
        };
        if let Some(last) = last {
            world.see("closed by its home");
            self.publish(world, last, false);
        }
    }

    fn stream(
        &mut self,
        world: &mut World,
        stream: Stream,
        new: Checkpoint,
        mut steps: [Vec<Step>; 2],
    ) -> Result<(), Broken> {
        let (index, bug) = (world.rng.index(2), world.bug);
        let disk = world.disk(stream.witnesses[index]);
        let mut is_sound = disk.is_reachable || index == 0;
        match steps[index].pop().filter(|_| is_sound) {
            Some(Step::Write) => is_sound = disk.write(stream, new),
            Some(Step::SyncData) if bug != Some(Bug::VolatileData) => disk.sync_data(),
            Some(Step::SyncNote) if bug != Some(Bug::VolatileNote) => disk.sync_notes(stream),
            Some(Step::Acknowledge) => {
                disk.notes.entry(stream).and_modify(|[cached, _]| cached.synced = new.number);
            }
            _ => {}
        }
        if !is_sound {
            world.see("stream broken");
            self.live = None;
            self.publish(world, new, true);
            return Ok(());
        }
        let waits_for = [Bug::NoWaitForHome, Bug::NoWaitForHolder].map(|it| !world.has(it));
        if steps.iter().zip(waits_for).any(|(left, waits)| waits && !left.is_empty()) {
            self.phase = Phase::Streaming(stream, new, steps);
            return Ok(());
        }
        world.see("committed in a stream");
        self.record.last = new;
        self.record.at.revision += 1;
        world.records.push(self.record.clone());
        world.release(&self.record)
    }

    /// Copies a checkpoint to any other node, and proposes it.
    fn publish(&mut self, world: &mut World, last: Checkpoint, may_open: bool) {
        let witnesses = [self.slot(), (self.slot() + 1 + world.rng.below_u32(NODES - 1)) % NODES];
        if !world.disk(witnesses[1]).is_reachable {
            return;
        }
        let empty = Stream::empty(self.record.at.run, last.number);
        let open = Stream { is_closed: false, nonce: world.rng.u32().into(), witnesses, ..empty };
        let opens = may_open && (!world.has_older_node || world.has(Bug::OlderNodeIgnored));
        for slot in witnesses {
            world.disk(slot).copies.insert(last.state, true);
            if opens {
                world.disk(slot).notes.insert(open, [Notes::new(&last), Notes::new(&last)]);
            }
        }
        self.record.stream = if opens { Some(open) } else { self.record.stream.map(|_| empty) };
        self.record.last = last;
        self.record.at.revision += 1;
        world.records.push(self.record.clone());
        (self.stored, self.live, self.phase) = (self.record.clone(), None, Phase::Claiming);
    }
}
