//! The stored and transmitted forms of openraft's types, whose own encoding may change.

use crate::{NodeId, Slots};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, SnapshotMeta, StoredMembership};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

openraft::declare_raft_types!(pub(crate) Types: NodeId = NodeId, Node = ());

pub(crate) type Leader = LeaderId<u64, NodeId>;
pub(crate) type LogId = openraft::LogId<Leader>;
pub(crate) type RaftVote = openraft::Vote<Leader>;
pub(crate) type Membership = openraft::Membership<NodeId, ()>;
pub(crate) type RaftEntry = openraft::Entry<Leader, EntryPayload<String, Membership>>;
pub(crate) type RaftSnapshot = SnapshotOf<Types, String>;
pub(crate) type Ids = BTreeSet<NodeId>;

pub(crate) fn slots(ids: &Ids) -> Slots {
    ids.iter().map(|id| id.slot()).collect()
}

/// Identifies an entry. Of two logs, the one with the greater last position is the later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) leader: NodeId,
    pub(crate) index: u64,
}

impl From<LogId> for Position {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
    }
}

impl From<Position> for LogId {
    fn from(at: Position) -> Self {
        Self::new(Leader { term: at.term, node_id: at.leader }, at.index)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
    pub(crate) is_elected: bool,
}

impl From<RaftVote> for Vote {
    fn from(vote: RaftVote) -> Self {
        Self { term: vote.leader_id.term, node: vote.leader_id.node_id, is_elected: vote.committed }
    }
}

impl From<Vote> for RaftVote {
    fn from(Vote { term, node, is_elected }: Vote) -> Self {
        Self { leader_id: Leader { term, node_id: node }, committed: is_elected }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Members {
    /// One set, or the old and the new one during a change.
    pub(crate) voters: Vec<Ids>,
    /// The voters and learners.
    pub(crate) all: Ids,
}

impl Members {
    pub(crate) fn is_voter(&self, id: NodeId) -> bool {
        self.voters.iter().any(|set| set.contains(&id))
    }
}

impl From<&Membership> for Members {
    fn from(it: &Membership) -> Self {
        Self { voters: it.get_joint_config().clone(), all: it.nodes().map(|it| *it.0).collect() }
    }
}

impl From<Members> for Membership {
    fn from(members: Members) -> Self {
        Self::new_with_defaults(members.voters, members.all)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Payload {
    /// A leader's first entry.
    Blank,
    Data(String),
    Members(Members),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) at: Position,
    pub(crate) payload: Payload,
}

impl From<RaftEntry> for Entry {
    fn from(entry: RaftEntry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(data) => Payload::Data(data),
            EntryPayload::Membership(members) => Payload::Members((&members).into()),
        };
        Self { at: entry.log_id.into(), payload }
    }
}

impl From<Entry> for RaftEntry {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Data(data) => EntryPayload::Normal(data),
            Payload::Members(members) => EntryPayload::Membership(members.into()),
        };
        Self { log_id: entry.at.into(), payload }
    }
}

/// The result of all entries up to `at`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    pub(crate) at: Option<Position>,
    members_at: Option<Position>,
    members: Members,
    pub(crate) data: String,
}

impl Snapshot {
    pub(crate) fn new(meta: &SnapshotMetaOf<Types>, data: String) -> Self {
        Self {
            at: meta.last_log_id.map(Into::into),
            members_at: meta.last_membership.log_id().map(Into::into),
            members: meta.last_membership.membership().into(),
            data,
        }
    }

    pub(crate) fn into_raft(self) -> RaftSnapshot {
        let members = StoredMembership::new(self.members_at.map(Into::into), self.members.into());
        let meta = SnapshotMeta { last_log_id: self.at.map(Into::into), last_membership: members };
        RaftSnapshot { meta, snapshot: self.data }
    }
}
