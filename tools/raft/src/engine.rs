//! One instance of openraft. It is replaced after an error, and when the node changes its log.

use crate::format::{slots, LogId, Members, Types};
use crate::link::{Link, Peer};
use crate::signals::Signals;
use crate::store::Store;
use crate::transfer::Piece;
use crate::wire::CALL_TIME;
use crate::{Identity, Machine, Network, NodeId, Status};
use openraft::rt::WatchReceiver;
use openraft::{Config, LinearizerOption, RaftMetrics, ReadPolicy, SnapshotPolicy};
use parking_lot::Mutex;
use std::future::Future;
use std::io;
use std::sync::{mpsc, Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;

pub(crate) type Raft = openraft::Raft<Types, Store>;

pub(crate) const SNAPSHOT_ENTRIES: u64 = if cfg!(test) { 20 } else { 500 };

/// What all instances of a node share.
pub(crate) struct Context {
    pub(crate) runtime: Handle,
    pub(crate) machine: Arc<dyn Machine>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) signals: Signals,
    pub(crate) second: Duration,
}

impl Context {
    pub(crate) fn scaled(&self, time: Duration) -> Duration {
        self.second.mul_f64(time.as_secs_f64())
    }

    pub(crate) fn changed(&self) {
        self.signals.notify();
        self.machine.changed();
    }
}

/// The part of openraft's state that decisions depend on.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct View {
    pub(crate) term: u64,
    /// A leader that has lost its vote does not count, so that the voters replace it.
    pub(crate) leader: Option<NodeId>,
    /// The latest membership, which is in force even before it is committed.
    pub(crate) members: Members,
    pub(crate) members_at: Option<LogId>,
    pub(crate) committed: Members,
    pub(crate) applied: u64,
}

impl View {
    fn of(metrics: &RaftMetrics<Types>) -> Self {
        let members = Members::from(metrics.membership_config.membership());
        Self {
            term: metrics.current_term,
            leader: metrics.current_leader.filter(|id| members.is_voter(*id)),
            members,
            members_at: *metrics.membership_config.log_id(),
            committed: metrics.committed_membership_config.membership().into(),
            applied: metrics.last_applied.map_or(0, |at| at.index),
        }
    }
}

pub(crate) struct Engine {
    pub(crate) raft: Raft,
    pub(crate) store: Store,
    pub(crate) link: Arc<Link>,
    /// The start of a snapshot that is being received.
    pub(crate) incoming: Mutex<Option<Piece>>,
    /// Why it has stopped.
    pub(crate) problem: OnceLock<String>,
    /// The term and the leader that have failed their last check.
    suspect: Mutex<Option<(u64, Option<NodeId>)>>,
    context: Arc<Context>,
}

fn config(second: Duration) -> io::Result<Config> {
    let second = second.as_millis() as u64;
    let config = Config {
        // The monitor starts the elections.
        enable_tick: false,
        enable_elect: false,
        enable_leader_restore: Some(false),
        heartbeat_interval: second / 2,
        election_timeout_min: second * 3 / 4,
        // For this long after a message from the leader, a voter refuses other candidates.
        election_timeout_max: second,
        install_snapshot_timeout: second * 60,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
        max_in_snapshot_log_to_keep: SNAPSHOT_ENTRIES / 10,
        // A learner whose disk has dropped writes must not stop the leader.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map_err(io::Error::other)
}

impl Engine {
    /// Returns when the entries that are known to be committed have been applied.
    pub(crate) fn start(context: &Arc<Context>, store: Store) -> io::Result<Arc<Self>> {
        let link = Arc::new(Link::new(&store.lock()?.journal, context.clone()));
        let id = link.id;
        let peer = Peer { link: link.clone(), to: id, second: context.second };
        let raft =
            Raft::new(id, config(context.second)?.into(), peer, store.clone(), store.clone());
        let raft = context.runtime.block_on(raft).map_err(io::Error::other)?;
        // The metrics are valid once it has served a request.
        context.runtime.block_on(raft.is_initialized()).map_err(io::Error::other)?;
        let (incoming, problem, suspect) = Default::default();
        let engine = Arc::new(Self {
            raft,
            store,
            link,
            incoming,
            problem,
            suspect,
            context: context.clone(),
        });
        context.runtime.spawn(engine.clone().watch());
        Ok(engine)
    }

    async fn watch(self: Arc<Self>) {
        let (mut metrics, mut old) = (self.raft.metrics(), View::default());
        loop {
            let new = self.view();
            if (new.term, new.leader, &new.members) != (old.term, old.leader, &old.members) {
                self.link.set_voters(new.members.voters.iter().flatten().copied().collect());
                self.context.signals.raise(|flags| flags.check = true);
            }
            if let Some(leader) = new.leader.filter(|_| new.leader != old.leader) {
                log::info!("log: the leader is slot {}, in term {}", leader.slot(), new.term);
            }
            if new != old {
                self.context.changed();
            }
            old = new;
            if metrics.changed().await.is_err() {
                break;
            }
        }
        let error = metrics.borrow_watched().running_state.clone().err();
        let _ = self.problem.set(error.map_or("internal error".into(), |it| it.to_string()));
        self.context.signals.raise(|flags| flags.check = true);
        self.context.changed();
    }

    /// Runs a call of openraft. The timeout holds even while its thread waits for the disk.
    pub(crate) fn run<F>(
        &self,
        timeout: Duration,
        call: impl FnOnce(Raft) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (call, (sender, result)) = (call(self.raft.clone()), mpsc::channel());
        let task = self.context.runtime.spawn(async move { sender.send(call.await).is_ok() });
        result.recv_timeout(self.context.scaled(timeout)).inspect_err(|_| task.abort()).ok()
    }

    pub(crate) fn view(&self) -> View {
        View::of(&self.raft.metrics().borrow_watched())
    }

    pub(crate) fn trusted_leader(&self, view: &View) -> Option<NodeId> {
        let is_suspect = *self.suspect.lock() == Some((view.term, view.leader));
        view.leader.filter(|_| !is_suspect && self.problem.get().is_none())
    }

    /// Records the result of a check of that view's leader.
    pub(crate) fn set_trusted(&self, view: &View, is_trusted: bool) {
        let new = (!is_trusted).then_some((view.term, view.leader));
        if std::mem::replace(&mut *self.suspect.lock(), new) != new {
            self.context.changed();
        }
    }

    /// Whether enough voters are connected.
    pub(crate) fn may_have_quorum(&self, view: &View) -> bool {
        let (sets, is_up) = (&view.members.voters, |id: &&NodeId| self.link.is_up(id.slot()));
        !sets.is_empty() && sets.iter().all(|set| set.iter().filter(is_up).count() * 2 > set.len())
    }

    /// On the leader, has a quorum confirm it, which openraft also requires shortly before each
    /// write. Returns the index of the last committed entry.
    pub(crate) fn confirm(&self) -> Option<u64> {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex);
        let option = option.with_wait_timeout(self.context.scaled(CALL_TIME));
        let read =
            self.run(CALL_TIME, |raft| async move { raft.ensure_linearizable(option).await });
        Some(read?.ok()?.index())
    }

    /// On the leader, resumes the replication to one node or all nodes without a pause.
    pub(crate) fn resume(&self, node: Option<NodeId>) {
        let raft = self.raft.clone();
        self.context.runtime.spawn(async move { raft.trigger().reset_backoff(node).await });
    }

    pub(crate) fn campaign(&self) {
        self.run(CALL_TIME, |raft| async move { raft.trigger().elect(true).await });
    }

    pub(crate) fn identity(&self) -> Identity {
        let last = self.raft.data_metrics().borrow_watched().last_log.map(Into::into);
        let members = slots(&self.view().members.all);
        Identity { id: self.link.id, log: self.link.log.get().copied(), members, last }
    }

    pub(crate) fn status(&self) -> Status {
        let view = self.view();
        let earlier = view.committed.voters.iter().filter(|set| !view.members.voters.contains(set));
        let mut voters: Vec<_> = earlier.chain(&view.members.voters).map(slots).collect();
        voters.dedup();
        Status {
            id: self.link.id,
            log: self.link.log.get().copied(),
            leader: self.trusted_leader(&view).map(NodeId::slot),
            voters,
            members: slots(&view.members.all),
            ids: view.members.all,
            applied: view.applied,
            problem: self.problem.get().cloned(),
        }
    }
}
