//! Sends requests to other nodes, including those of openraft.

use crate::engine::Context;
use crate::format::{slots, Ids, RaftSnapshot, RaftVote, Snapshot, Types};
use crate::journal::Journal;
use crate::rollback::{Counts, Writes};
use crate::wire::{Message, Reply, Request, CALL_TIME};
use crate::{transfer, Identity, LogName, NodeId};
use futures_util::future::{select, Either};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::raft::{SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// A large message gets more time, according to this rate.
const BYTES_PER_SECOND: u64 = 512 << 10;

/// What the leader has found in a slot.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Found {
    /// A node that can be a member.
    Node(NodeId),
    /// No such node, at that time.
    Nothing(Instant),
}

pub(crate) struct Link {
    pub(crate) id: NodeId,
    /// Empty while this node is blank.
    pub(crate) log: OnceLock<LogName>,
    /// The nodes that are asked to pass messages on, and whose writes are counted.
    voters: Mutex<Ids>,
    writes: Arc<Mutex<Writes>>,
    is_rolled_back: AtomicBool,
    pub(crate) found: Mutex<BTreeMap<u32, Found>>,
    /// The nodes with another log that have been reported.
    pub(crate) foreign: Mutex<Ids>,
    /// For each slot, signals that a message may have been lost.
    changes: Vec<Notify>,
    context: Arc<Context>,
}

impl Link {
    pub(crate) fn new(journal: &Journal, context: Arc<Context>) -> Self {
        let (id, writes) = (journal.content.id, journal.writes.clone());
        let log = journal.content.log.map(OnceLock::from).unwrap_or_default();
        let changes = (0..NodeId::SLOTS).map(|_| Notify::new()).collect();
        let (voters, is_rolled_back, found, foreign) = Default::default();
        Self { id, log, voters, writes, is_rolled_back, found, foreign, changes, context }
    }

    pub(crate) fn set_voters(&self, voters: Ids) {
        self.writes.lock().others.retain(|id, _| voters.contains(id));
        *self.voters.lock() = voters;
    }

    pub(crate) fn counts(&self) -> Counts {
        self.writes.lock().counts(self.id)
    }

    /// Takes the counts of a message, and returns whether this node may act on it.
    pub(crate) fn accept(&self, counts: &Counts) -> bool {
        let voters = self.voters.lock().clone();
        let is_intact = self.writes.lock().merge(self.id, &voters, counts);
        if !is_intact && !self.is_rolled_back.swap(true, Ordering::Relaxed) {
            log::warn!(
                "log: this node's disk has lost writes, or was restored from a backup; it gets its \
                 vote back when it has copied the log from a quorum"
            );
            self.context.signals.raise(|flags| flags.check = true);
        }
        !self.is_rolled_back()
    }

    /// Whether this member has to stay silent until the monitor has replaced it.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.is_rolled_back.load(Ordering::Relaxed)
    }

    pub(crate) fn is_up(&self, slot: u32) -> bool {
        slot == self.id.slot() || self.context.network.is_up(slot)
    }

    pub(crate) fn peer_changed(&self, slot: u32) {
        self.found.lock().remove(&slot);
        if let Some(change) = self.changes.get(slot as usize) {
            change.notify_waiters();
        }
    }

    pub(crate) fn identify(&self, slot: u32) -> Option<Identity> {
        match self.send(slot, &Message::Identify, CALL_TIME) {
            Reply::Identity(identity) if identity.id.slot() == slot => Some(identity),
            _ => None,
        }
    }

    /// Calls another member, through a third one if it is not connected.
    pub(crate) fn call(&self, to: NodeId, request: Request, timeout: Duration) -> Reply {
        let next = Some(to.slot()).filter(|slot| self.is_up(*slot)).or_else(|| {
            let mut voters = slots(&self.voters.lock());
            voters.retain(|slot| *slot != self.id.slot() && self.is_up(*slot));
            fastrand::choice(voters)
        });
        let (Some(next), Some(&log)) = (next, self.log.get()) else { return Reply::Refused };
        let (counts, request) = (self.counts(), request.into());
        let message = Message::Request { log, from: self.id, to, counts, request };
        match self.send(next, &message, timeout) {
            Reply::Counted(counts, reply) if self.accept(&counts) => *reply,
            Reply::Counted(..) => Reply::Unknown,
            Reply::Stranger => {
                self.found.lock().retain(|_, found| *found != Found::Node(to));
                Reply::Stranger
            }
            reply => reply,
        }
    }

    pub(crate) fn send(&self, slot: u32, message: &Message, timeout: Duration) -> Reply {
        if slot == self.id.slot() || !self.is_up(slot) || self.is_rolled_back() {
            return Reply::Refused;
        }
        let Ok(bytes) = serde_json::to_vec(message) else { return Reply::Refused };
        let timeout = timeout + Duration::from_secs(bytes.len() as u64 / BYTES_PER_SECOND);
        let reply = self.context.network.call(slot, &bytes, timeout);
        reply.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or(Reply::Unknown)
    }
}

/// openraft's connection to one member.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) link: Arc<Link>,
    pub(crate) to: NodeId,
    pub(crate) second: Duration,
}

impl Peer {
    /// A daemon that has just started need not wait for the timeout of a request that it has
    /// missed, because Raft's requests can be repeated.
    async fn call(&self, request: Request) -> Reply {
        loop {
            let change = pin!(self.link.changes[self.to.slot() as usize].notified());
            let (link, to, request) = (self.link.clone(), self.to, request.clone());
            let call = tokio::task::spawn_blocking(move || link.call(to, request, CALL_TIME));
            if let Either::Left((reply, _)) = select(call, change).await {
                return reply.unwrap_or(Reply::Unknown);
            }
        }
    }

    async fn ask(&self, rpc: VoteRequest<Types>, is_pre_vote: bool) -> Answer<VoteResponse<Types>> {
        let (vote, last) = (rpc.vote.into(), rpc.last_log_id.map(Into::into));
        match self.call(Request::Vote { vote, last, is_pre_vote }).await {
            Reply::Vote { vote, last, is_granted } => {
                Ok(VoteResponse::new(RaftVote::from(vote), last.map(Into::into), is_granted))
            }
            _ => Err(no_answer()),
        }
    }
}

type Answer<T> = Result<T, RPCError<Types>>;

fn no_answer() -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string("no answer"))
}

impl RaftNetworkFactory<Types> for Peer {
    type Network = Self;

    async fn new_client(&mut self, to: NodeId, _node: &()) -> Self {
        Self { to, ..self.clone() }
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = String;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Answer<AppendResult<Types>> {
        let (after, last) = (rpc.prev_log_id.map(Into::into), rpc.last_log_id());
        let (vote, commit) = (rpc.vote.into(), rpc.leader_commit.map(Into::into));
        let entries = rpc.entries.into_iter().map(Into::into).collect();
        match self.call(Request::Append { vote, after, entries, commit }).await {
            Reply::Appended(at) if at.map(Into::into) == last => Ok(Ok(last)),
            Reply::Conflict(at) if Some(at) == after => {
                Ok(Err(AppendError::Conflict { log_id: at.into(), hint: None }))
            }
            Reply::Follows(vote) => Ok(Err(AppendError::HigherVote(vote.into()))),
            _ => Err(no_answer()),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<Types>, _: RPCOption) -> Answer<VoteResponse<Types>> {
        self.ask(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Answer<VoteResponse<Types>> {
        self.ask(rpc, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: RaftSnapshot,
        _cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        // A relay would receive the first piece again and again while the node is off.
        if !self.link.is_up(self.to.slot())
            && !matches!(self.call(Request::Check).await, Reply::Done)
        {
            return Err(no_answer().into());
        }
        let snapshot = Snapshot::new(&snapshot.meta, snapshot.snapshot);
        for piece in transfer::cut(vote.into(), snapshot) {
            match self.call(Request::Snapshot(piece)).await {
                Reply::Done => {}
                Reply::Follows(vote) => return Ok(SnapshotResponse::new(vote.into())),
                _ => break,
            }
        }
        Err(no_answer().into())
    }

    fn backoff(&self) -> Option<Backoff> {
        let longest = self.second * 5;
        let next = move |pause: &Duration| Some(longest.min(*pause * 2));
        Some(Backoff::new(std::iter::successors(Some(self.second / 10), next)))
    }
}
