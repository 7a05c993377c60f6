//! An ideal log over the product's state machine. It loses no entry, but may commit one long after
//! its proposer has given up, and after later ones.

use std::collections::BTreeMap;

use holon_cluster_state::volumes::{Action, Change, FileSystem, Mirror, Replica, Storage, Volume};
use holon_cluster_state::{Agreed, Claim, Entry, Grant, Outcome, Position};
use holon_simkit::Agenda;

use super::faults::Fault;
use super::world::World;
use super::{Bug, Medium, MS, SECOND};

pub(super) const JOB: u32 = 1;
pub(super) const VOLUME_ID: u32 = 7;
const VOLUME: &str = "data";
/// The record in the grant of a service that was removed.
const ENDED: &str = "ended";
const PATIENCE: u64 = 3 * SECOND;

/// A proposal whose result is awaited.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ticket {
    number: u32,
    until_ns: u64,
}

#[derive(Default)]
pub(super) struct Log {
    agreed: Agreed,
    pub(super) proposals: u32,
    pending: Agenda<(u32, Entry)>,
    is_done: BTreeMap<u32, bool>,
}

pub(super) fn change(action: Action) -> Entry {
    Entry::Volume(Change { name: VOLUME.into(), id: VOLUME_ID, action })
}

pub(super) fn claim(after: Position, at: Position) -> Entry {
    Entry::Claim(Box::new(Claim { job: JOB, after, grant: Grant { at, ..Grant::default() } }))
}

/// A claim by a node that has seen the grant at `after`.
pub(super) fn renewal(after: Position, at: Position) -> Entry {
    let (seen, grant) = (after.clone(), Grant { at, ..Grant::default() });
    Entry::Renew { seen, claim: Box::new(Claim { job: JOB, after, grant }) }
}

impl Log {
    /// The log of a cluster that has lost power while the service ran on its first node.
    pub(super) fn new(medium: Medium) -> Self {
        let replicas = [0, 1].map(|node| Replica { node, path: None });
        let mirror = Mirror { number: 0, secret: "secret".into(), bytes: 1 << 30, replicas };
        let storage = match medium {
            Medium::Mirror => Storage::Mirror(mirror),
            Medium::Disk | Medium::None => Storage::Disk { path: "/dev/sda".into() },
        };
        let mut log = Self::default();
        for entry in [
            Entry::Open { last_job: JOB },
            change(Action::Create { storage, uid: 0, node: 0 }),
            change(Action::Formatted(FileSystem { kind: "ext4".into(), uuid: "1".into() })),
            claim(Position::default(), Position::default()),
        ] {
            assert_eq!(log.agreed.apply(&entry), Outcome::Done, "{entry:?}");
        }
        log
    }

    pub(super) fn volume(&self) -> &Volume {
        self.agreed.volumes.get(VOLUME).expect("it is never removed")
    }

    pub(super) fn grant(&self) -> Position {
        self.agreed.runs.get(JOB).map(|it| it.at.clone()).unwrap_or_default()
    }

    /// Whether the log shows that the service has ended.
    pub(super) fn is_revoked(&self) -> bool {
        self.agreed.runs.get(JOB).is_none_or(|it| it.record == ENDED)
    }

    pub(super) fn end(&mut self) {
        let after = self.grant();
        let at = Position { revision: after.revision + 1, ..after.clone() };
        let grant = Grant { at, record: ENDED.into(), ..Grant::default() };
        let entry = Entry::Claim(Box::new(Claim { job: JOB, after, grant }));
        assert_eq!(self.agreed.apply(&entry), Outcome::Done);
    }

    pub(super) fn forget(&mut self) {
        assert_eq!(self.agreed.apply(&Entry::Forget { job: JOB, at: self.grant() }), Outcome::Done);
    }
}

impl World {
    pub(super) fn has_quorum(&self, node: usize) -> bool {
        let count = self.options.nodes;
        let votes = |peer: &usize| self.can_call(node, *peer) && self.has_journal(*peer);
        self.has_journal(node) && (0..count).filter(votes).count() * 2 > count
    }

    fn has_journal(&self, node: usize) -> bool {
        let is_full = self.suffers(Fault::Unwritable(node))
            || (self.has_bug(Bug::NoReserve) && self.suffers(Fault::Full(node)));
        !is_full && self.hung_for(node).is_none()
    }

    pub(super) fn propose(&mut self, node: usize, entry: Entry) -> Ticket {
        self.log.proposals += 1;
        let number = self.log.proposals;
        if self.has_quorum(node) {
            let is_slow = self.is_faulty && self.rng.one_in(6);
            let delay = self.rng.below(if is_slow { 15 * SECOND } else { 50 * MS });
            self.log.pending.add(self.now_ns + delay, (number, entry));
        }
        Ticket { number, until_ns: self.now_ns + PATIENCE }
    }

    /// Whether a proposal is known to have taken effect; `None` while the node waits.
    pub(super) fn result(&self, node: usize, ticket: Ticket) -> Option<bool> {
        let known = self.log.is_done.get(&ticket.number).filter(|_| self.has_quorum(node));
        known.copied().or((self.now_ns > ticket.until_ns).then_some(false))
    }

    pub(super) fn commit(&mut self) {
        while let Some((number, mut entry)) = self.log.pending.take_due(self.now_ns) {
            let kind = match &mut entry {
                Entry::Volume(Change { action: Action::Include { revision, .. }, .. }) => {
                    if self.has_bug(Bug::LateInclusion) {
                        *revision = self.log.volume().revision;
                    }
                    "inclusion"
                }
                Entry::Volume(Change { action: Action::Exclude { .. }, .. }) => "exclusion",
                Entry::Volume(Change { action: Action::Replace { .. }, .. }) => "replacement",
                Entry::Volume(Change { action: Action::Stamp { .. }, .. }) => "stamp",
                Entry::Volume(_) => "take",
                _ => "claim",
            };
            let is_done = self.log.agreed.apply(&entry) == Outcome::Done;
            self.log.is_done.insert(number, is_done);
            let what = format!("{kind} {}", if is_done { "done" } else { "refused" });
            match kind {
                "stamp" => self.count(&what),
                _ => self.note(&what, &entry),
            }
        }
    }
}
