//! The operations that the crate offers.

use crate::engine::Engine;
use crate::format::{slots, Ids};
use crate::node::Node;
use crate::wire::{Reply, Request, CALL_TIME};
use crate::{force, members, monitor, serve};
use crate::{Error, Identity, LogName, Machine, Network, NodeId, Options, Slots, Status};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const ENTRY_LEN_MAX: usize = 4 << 20;

/// This node's part in the replicated log. Dropping it stops it.
pub struct Log(pub(crate) Arc<Node>);

impl Log {
    /// Opens the log and applies its entries. A new log is blank and sends nothing.
    pub fn open(
        options: Options,
        machine: Arc<dyn Machine>,
        network: Arc<dyn Network>,
    ) -> io::Result<Self> {
        let node = Arc::new(Node::open(options, machine, network)?);
        let (engine, slot) = (node.engine(), node.options.slot);
        if engine.link.id.slot() != slot {
            if engine.view().members.all == [engine.link.id].into() {
                force::take_over(&node, &engine, NodeId::random(slot))?;
            } else {
                node.discard(&engine)?;
            }
        } else if engine.link.log.get().is_none() {
            force::withdraw(&node)?;
        }
        let log = Self(node.clone());
        std::thread::Builder::new()
            .name("log-monitor".into())
            .spawn(move || monitor::run(&node))?;
        Ok(log)
    }

    /// Answers a message from another node's [`Network::call`]. It may block.
    pub fn handle(&self, message: &[u8]) -> String {
        let message = serde_json::from_slice(message);
        let reply = message.map_or(Reply::Refused, |message| serve::receive(&self.0, message));
        serde_json::to_string(&reply).unwrap_or_default()
    }

    /// Must be called when a peer has connected or disconnected, or its daemon has started.
    pub fn peer_changed(&self, slot: u32) {
        self.0.engine().link.peer_changed(slot);
        self.0.context.signals.raise(|flags| flags.peers = true);
    }

    /// This node's view. It does not block.
    pub fn status(&self) -> Status {
        self.0.engine().status()
    }

    /// Asks a node, which may be this one, for its ID and its log.
    pub fn identify(&self, slot: u32) -> Option<Identity> {
        let engine = self.0.engine();
        if slot == self.0.options.slot {
            return Some(engine.identity());
        }
        engine.link.identify(slot)
    }

    /// Starts a log with these blank nodes as its voters. One of them has to call it.
    pub fn initialize(&self, members: &[NodeId]) -> Result<(), Error> {
        let (engine, voters) = (self.0.engine(), Ids::from_iter(members.iter().copied()));
        if !voters.contains(&engine.link.id) || slots(&voters).len() != voters.len() {
            return Err(Error::Failed("the first members lack this node, or share a slot".into()));
        }
        let bytes: Vec<u8> = voters.iter().flat_map(|id| id.0.to_le_bytes()).collect();
        let log = LogName { origin: xxh3_64(&bytes), generation: 0 };
        Ok(self.0.found(&engine, None, log, &voters)?)
    }

    /// Appends an entry, at most once. Returns the machine's answer when it has been applied here.
    pub fn propose(&self, entry: &str, timeout: Duration) -> Result<String, Error> {
        if entry.len() > ENTRY_LEN_MAX {
            return Err(Error::Failed("the change is too large for the replicated log".into()));
        }
        let deadline = Instant::now() + self.0.context.scaled(timeout);
        while Instant::now() < deadline {
            let (engine, leader, _) = self.confirmed_leader(deadline)?;
            let request = Request::Propose(entry.into());
            match serve::call(&self.0, &engine, leader, request, self.left(deadline)) {
                Reply::Applied { index, answer } if self.applied(&engine, index, deadline) => {
                    return Ok(answer);
                }
                Reply::Refused | Reply::Stranger => {}
                _ => return Err(Error::Unknown),
            }
        }
        Err(Error::NoQuorum)
    }

    /// Waits until all entries that were committed before the call have been applied here.
    pub fn sync(&self, timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + self.0.context.scaled(timeout);
        let (engine, _, index) = self.confirmed_leader(deadline)?;
        self.applied(&engine, index, deadline).then_some(()).ok_or(Error::NoQuorum)
    }

    /// On the leader, takes one step towards the wanted membership. Call it periodically and after
    /// [`Machine::changed`]. The slots of the voters change only if `prepare` accepts the old and
    /// the new set.
    pub fn reconcile(
        &self,
        wanted: &Slots,
        prepare: &dyn Fn(&[Slots]) -> bool,
    ) -> Result<(), Error> {
        members::reconcile(&self.0, wanted, prepare)
    }

    /// The unscaled time until a deadline.
    fn left(&self, deadline: Instant) -> Duration {
        let left = deadline.saturating_duration_since(Instant::now());
        left.div_f64(self.0.context.second.as_secs_f64())
    }

    /// Waits for a leader that has a quorum, and returns it with its last committed index.
    fn confirmed_leader(&self, deadline: Instant) -> Result<(Arc<Engine>, NodeId, u64), Error> {
        let signals = &self.0.context.signals;
        let attempt = || {
            let engine = self.0.engine();
            let view = engine.view();
            if let Some(problem) = engine.problem.get() {
                return Some(Err(Error::Failed(problem.clone())));
            }
            if !engine.may_have_quorum(&view) {
                return Some(Err(Error::NoQuorum));
            }
            let (leader, time) =
                (engine.trusted_leader(&view)?, self.left(deadline).min(CALL_TIME));
            match serve::call(&self.0, &engine, leader, Request::Confirm, time) {
                Reply::Leading(index) => Some(Ok((engine, leader, index))),
                _ => {
                    engine.set_trusted(&view, false);
                    signals.raise(|flags| flags.check = true);
                    None
                }
            }
        };
        // The monitor may be in a long pause, although the quorum is back.
        if self.status().leader.is_none() {
            signals.raise(|flags| flags.check = true);
        }
        signals.until(deadline, attempt).unwrap_or(Err(Error::NoQuorum))
    }

    fn applied(&self, engine: &Engine, index: u64, deadline: Instant) -> bool {
        let attempt = || (engine.view().applied >= index).then_some(());
        self.0.context.signals.until(deadline, attempt).is_some()
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.0.stop();
    }
}
