//! The faults that last until an administrator acts, and the promises that hold meanwhile.

use holon_cluster_state::Position;

use super::faults::{Fault, FAULT_TIME_MAX};
use super::world::{Promise, World, TICK};
use super::{Lasting, Medium, SECOND};

/// For how long short faults occur before the lasting one, and again after its beginning.
const OVERLAP_TIME: u64 = 30 * SECOND;
/// The time in which the service has to answer, from the end of the last short fault.
const ANSWER_TIME: u64 = 90 * SECOND;
/// Stands for the time in which a removed service leaves the job tables. No entry is that late.
const FORGET_TIME: u64 = 20 * SECOND;
const NEVER: u64 = u64::MAX;

impl World {
    /// Takes the cluster through a lasting fault, up to its repair.
    pub(super) fn endure(&mut self, lasting: Lasting) {
        // A short fault would usually move the service before the lasting one has to.
        let is_alone = self.rng.coin();
        self.run_with_faults(OVERLAP_TIME);
        if is_alone {
            self.calm_down();
            self.run_for(FAULT_TIME_MAX);
        }
        let node = self.choose_victim(lasting);
        let (record, snapshot) = (self.log.grant(), self.drbd.snapshot(node));
        let mut faults = self.faults_of(lasting, node);
        if self.rng.one_in(3) {
            let other = (node + 1 + self.rng.index(self.options.nodes - 1)) % self.options.nodes;
            faults.push(Fault::Power(other));
        }
        self.note("lasting fault", (lasting, &faults));
        self.begin(faults, NEVER);
        self.run_with_faults(self.now_ns + OVERLAP_TIME);
        if let Some(snapshot) = snapshot.filter(|_| lasting == Lasting::RestoredDisk) {
            self.restore(node, snapshot);
        }
        self.calm_down();
        self.run_for(FAULT_TIME_MAX + ANSWER_TIME);
        let answers = self.answered_at_ns == self.now_ns;
        let has_place = (0..self.options.nodes).any(|it| self.is_place(it));
        self.note(
            &if has_place { format!("a place in {lasting:?}") } else { "no place".into() },
            (),
        );
        self.require(Promise::Answer, answers || !has_place);
        if lasting == Lasting::LongAbsence && answers && self.log.grant().home as usize != node {
            self.remove_service(node, record);
        }
        let repairs = self.faults.iter_mut().filter(|(_, end_ns)| *end_ns == NEVER);
        repairs.for_each(|(_, end_ns)| *end_ns = 0);
    }

    /// The home, any other node, or one that is in the middle of a takeover.
    fn choose_victim(&mut self, lasting: Lasting) -> usize {
        if lasting == Lasting::RestoredDisk {
            return self.rng.index(2);
        }
        if self.rng.coin() {
            self.machines.iter_mut().flat_map(|it| &mut it.run).for_each(|it| it.is_dead = true);
            let is_claim = self.rng.coin();
            for _ in 0..5 * SECOND / TICK {
                self.run_for(TICK);
                let mut daemons = self.machines.iter().map(|it| &it.daemon);
                let busy = daemons.position(|it| if is_claim { it.claims() } else { it.starts() });
                if let Some(node) = busy {
                    return node;
                }
            }
        }
        let (home, any) = (self.log.grant().home as usize, self.rng.index(self.options.nodes));
        self.rng.pick(&[home, home, any])
    }

    fn faults_of(&mut self, lasting: Lasting, node: usize) -> Vec<Fault> {
        match lasting {
            Lasting::RestoredDisk => Vec::new(),
            Lasting::FullDisk => vec![self.rng.pick(&[Fault::Full(node), Fault::Unwritable(node)])],
            Lasting::HungDisk => vec![Fault::Hung { node, since_ns: self.now_ns }],
            Lasting::DeadDaemon => vec![Fault::Daemon(node)],
            Lasting::LostInterface => vec![Fault::Interface(node)],
            Lasting::LongAbsence => match self.rng.below(4) {
                0 => vec![Fault::Power(node)],
                1 => vec![Fault::Paused(node)],
                2 => vec![Fault::Hung { node, since_ns: self.now_ns }],
                _ => Fault::between(1 << node, !(1 << node)),
            },
        }
    }

    /// Whether a node works, and has a quorum and a current copy. This does not ask placement,
    /// whose mistakes it has to reveal.
    fn is_place(&self, node: usize) -> bool {
        let works = |it: usize| {
            self.is_awake(it)
                && self.hung_for(it).is_none()
                && !self.suffers(Fault::Daemon(it))
                && !self.suffers(Fault::Unwritable(it))
        };
        let voters = (0..self.options.nodes).filter(|it| works(*it) && self.are_linked(node, *it));
        let has_copy = self.options.medium != Medium::Mirror
            || (self.is_current(node) && !self.drbd.has_gap[node]);
        works(node)
            && !self.suffers(Fault::Interface(node))
            && voters.count() * 2 > self.options.nodes
            && has_copy
    }

    /// Removes the service and forgets its grant, while a node with an old record of it is away.
    fn remove_service(&mut self, absent: usize, record: Position) {
        self.note("service removed", ());
        for (node, machine) in self.machines.iter_mut().enumerate() {
            machine.run.iter_mut().for_each(|run| run.is_dead |= node != absent);
        }
        self.log.end();
        self.old_record = Some((absent, record));
        self.run_for(FORGET_TIME);
        self.log.forget();
    }
}
