//! The steps of `holond` in a takeover. Any time can pass between two of them, and every node acts
//! as if it were the only one that had been asked to take over.

use holon_cluster_state::volumes::{self, Action};
use holon_cluster_state::Position;
use netproto::lease::{proves_silence, FENCED_AFTER};
use netproto::Instant;

use super::log::{self, Ticket, JOB, VOLUME_ID};
use super::machine::Run;
use super::stamps::Keeper;
use super::vitals::Vitals;
use super::world::World;
use super::{Bug, Medium, MS, SECOND};

const MOUNT_TIME: u64 = 5 * SECOND;

#[derive(Debug, Default)]
enum Step {
    #[default]
    Review,
    Ask {
        after: Position,
        asked: Instant,
        voter: usize,
        silent: usize,
    },
    Evict(Position),
    /// The job table is being written, after which the claim is proposed.
    Claim(Position),
    Claimed(Ticket),
    Taken(Ticket),
    ReadKeys,
    Reserve(volumes::Step),
    Promote,
    Mount {
        until_ns: u64,
    },
    Start,
    Watch,
}

#[derive(Debug, Default)]
pub(super) struct Daemon {
    step: Step,
    next_at_ns: u64,
    /// The volume's epoch that it has asked for.
    epoch: u32,
    /// The proposal of DRBD's handler, with the count of connections at its call.
    exclusion: Option<(Ticket, u64)>,
    inclusion: Option<Ticket>,
    pub(super) keeper: Keeper,
    pub(super) vitals: Vitals,
}

impl Daemon {
    pub(super) fn claims(&self) -> bool {
        matches!(self.step, Step::Claim(_))
    }

    pub(super) fn starts(&self) -> bool {
        matches!(self.step, Step::Start)
    }
}

pub(super) fn slot(node: usize) -> u32 {
    u32::try_from(node).expect("few")
}

impl World {
    pub(super) fn drive_daemon(&mut self, node: usize) {
        if self.options.medium == Medium::Mirror {
            if node > 1 {
                return;
            }
            self.exclude_peer(node);
            self.include_peer(node);
            if self.options.lasting.is_some() {
                self.keep_copy(node);
            }
            if self.drbd.is_down[node] {
                return;
            }
        }
        self.poll(node);
        if self.now_ns < self.machines[node].daemon.next_at_ns {
            return;
        }
        let step = std::mem::take(&mut self.machines[node].daemon.step);
        let step = self.perform(node, step).unwrap_or_else(|| {
            self.release(node);
            Step::Review
        });
        // Random faults would rarely hit these short phases.
        let is_critical =
            matches!(step, Step::Claim(_) | Step::ReadKeys | Step::Promote | Step::Start);
        if is_critical && self.is_faulty && self.rng.one_in(12) {
            self.inject_at(node);
        }
        let pause = if matches!(step, Step::Review | Step::Watch) { SECOND } else { 60 * MS };
        let daemon = &mut self.machines[node].daemon;
        (daemon.step, daemon.next_at_ns) = (step, self.now_ns + self.rng.below(pause));
    }

    /// Returns the next step, or `None` to give up.
    fn perform(&mut self, node: usize, step: Step) -> Option<Step> {
        let epoch = self.machines[node].daemon.epoch;
        match step {
            Step::Review => self.review(node),
            Step::Ask { after, asked, voter, silent } => {
                self.ask(node, after, asked, voter, silent)
            }
            Step::Evict(after) => self.evict(node, &after).then_some(Step::Claim(after)),
            Step::Claim(after) => self.claim(node, after),
            Step::Claimed(ticket) => match self.result(node, ticket) {
                None => Some(step),
                Some(false) if !self.has_bug(Bug::ClaimIgnored) => None,
                Some(_) if self.options.medium == Medium::None => Some(Step::Start),
                Some(_) => self.take(node),
            },
            Step::Taken(ticket) => match self.result(node, ticket) {
                None => Some(step),
                Some(false) => None,
                Some(true) if self.options.medium == Medium::Disk => Some(Step::ReadKeys),
                Some(true) => Some(Step::Promote),
            },
            Step::ReadKeys => {
                let keys: Vec<u64> = self.disk.keys.values().copied().collect();
                Some(Step::Reserve(volumes::next_step(volumes::key(VOLUME_ID, epoch), &keys)))
            }
            Step::Reserve(command) => self.reserve(node, epoch, command),
            Step::Promote => {
                self.drbd.promote(node);
                Some(Step::Mount { until_ns: self.now_ns + MOUNT_TIME })
            }
            Step::Mount { until_ns } => match self.mount(node, epoch) {
                true => Some(Step::Start),
                false => (self.now_ns < until_ns).then_some(step),
            },
            Step::Start => self.start(node),
            Step::Watch if self.outage_ends_run(node) => {
                self.note("link failed", node);
                None
            }
            Step::Watch => self.machines[node].run.filter(|it| !it.is_dead).map(|_| step),
        }
    }

    fn review(&mut self, node: usize) -> Option<Step> {
        // Placement avoids a stale copy, but its information can be old.
        let is_stale = self.log.volume().stale == Some(slot(node));
        if !self.has_quorum(node) || (is_stale && !(self.is_faulty && self.rng.one_in(10))) {
            return None;
        }
        if !self.is_chosen(node) {
            return None;
        }
        if self.log.is_revoked() {
            let (_, record) = self.old_record.clone().filter(|(absent, _)| *absent == node)?;
            self.count("old record refused");
            return self.has_bug(Bug::ClaimWithoutGrant).then_some(Step::Claim(record));
        }
        let after = self.log.grant();
        let home = after.home as usize;
        if self.has_failed(node, home) {
            return Some(Step::Evict(after));
        }
        if self.can_call(node, home) {
            let is_over = self.machines[home].run.is_none_or(|it| it.number != after.run)
                && self.hung_for(home).is_none();
            return is_over.then_some(Step::Claim(after));
        }
        Some(Step::Ask { after, asked: self.machines[node].clock, voter: 0, silent: 0 })
    }

    fn ask(
        &mut self,
        node: usize,
        after: Position,
        asked: Instant,
        voter: usize,
        silent: usize,
    ) -> Option<Step> {
        let silence = self.machines.get(voter)?.silence(after.home as usize);
        let ago = self.machines[node].clock.since(asked);
        let is_proof = silence.is_some_and(|it| proves_silence(it, ago, FENCED_AFTER));
        let silent = silent + usize::from(is_proof && self.can_call(node, voter));
        if silent * 2 > self.options.nodes || (silent > 0 && self.has_bug(Bug::OneVoter)) {
            self.note("silence confirmed", (node, &after));
            return Some(Step::Claim(after));
        }
        Some(Step::Ask { after, asked, voter: voter + 1, silent })
    }

    fn claim(&mut self, node: usize, after: Position) -> Option<Step> {
        let (number, lapses) = (after.run + 1, self.machines[node].lease()?);
        self.machines[node].run =
            Some(Run { number, lapses, lapsed_at_ns: None, has_started: false, is_dead: false });
        // A daemon's own job table keeps it from making the same claim twice.
        let revision = self.log.proposals;
        let at = Position { run: number, revision, home: slot(node), ..Position::default() };
        let is_blind = self.has_bug(Bug::GrantCheckedEarly) || self.has_bug(Bug::ClaimWithoutGrant);
        let entry = if is_blind { log::claim(after, at) } else { log::renewal(after, at) };
        Some(Step::Claimed(self.propose(node, entry)))
    }

    fn take(&mut self, node: usize) -> Option<Step> {
        let (epoch, run) = (self.log.volume().epoch, self.machines[node].run?.number);
        self.machines[node].daemon.epoch = epoch + 1;
        let entry = log::change(Action::Take { epoch, node: slot(node), job: JOB, run });
        Some(Step::Taken(self.propose(node, entry)))
    }

    fn reserve(&mut self, node: usize, epoch: u32, command: volumes::Step) -> Option<Step> {
        let mount = Step::Mount { until_ns: self.now_ns };
        match command {
            volumes::Step::Register => {
                self.disk.keys.insert(node, volumes::key(VOLUME_ID, epoch));
            }
            volumes::Step::Preempt(_) if self.has_bug(Bug::MountBeforePreempt) => {
                return Some(mount)
            }
            volumes::Step::GiveUp(key) if !self.has_bug(Bug::PreemptNewer) => {
                self.note("newer key found", (node, key));
                return None;
            }
            volumes::Step::Preempt(key) => self.disk.preempt(node, key),
            volumes::Step::GiveUp(key) => {
                self.disk.keys.insert(node, volumes::key(VOLUME_ID, epoch));
                self.disk.preempt(node, key);
            }
            volumes::Step::Reserve => return self.disk.reserve(node).then_some(mount),
        }
        Some(Step::ReadKeys)
    }

    fn start(&mut self, node: usize) -> Option<Step> {
        let mut run = self.machines[node].run?;
        if self.has_bug(Bug::LapseForgotten) {
            let Some(lapses) = self.machines[node].lease() else { return Some(Step::Start) };
            run = Run { lapses, lapsed_at_ns: None, is_dead: false, ..run };
        }
        self.note(if run.is_dead { "start revoked" } else { "start" }, (node, run.number));
        self.machines[node].run = Some(Run { has_started: true, ..run });
        Some(Step::Watch)
    }

    /// DRBD's `fence-peer` handler.
    fn exclude_peer(&mut self, node: usize) {
        if let Some((ticket, connections)) = self.machines[node].daemon.exclusion {
            let result = self.result(node, ticket);
            if result == Some(true) || self.has_bug(Bug::ExclusionNotLogged) {
                self.drbd.resume(node, connections);
            }
            if result.is_some() {
                self.machines[node].daemon.exclusion = None;
            }
        } else if self.drbd.is_suspended(node) {
            self.record_last_shared(node);
            let entry = log::change(Action::Exclude { by: slot(node), node: slot(1 - node) });
            let ticket = self.propose(node, entry);
            self.machines[node].daemon.exclusion = Some((ticket, self.drbd.connections));
        }
    }

    fn include_peer(&mut self, node: usize) {
        let (volume, by) = (self.log.volume(), slot(node));
        let is_current =
            self.drbd.is_in_sync() || (self.drbd.is_connected() && self.has_bug(Bug::StaleCopy));
        let last = self.machines[node].daemon.inclusion;
        let is_due = volume.node == by && volume.stale.is_some() && is_current;
        if is_due && last.is_none_or(|it| self.result(node, it).is_some()) {
            let entry = log::change(Action::Include { by, revision: volume.revision });
            self.machines[node].daemon.inclusion = Some(self.propose(node, entry));
        }
    }
}
