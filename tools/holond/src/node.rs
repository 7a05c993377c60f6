//! The daemon's shared state, and helpers for sending requests to other nodes.

use crate::cluster::membership::{Member, Membership};
use crate::cluster::record::JobRecord;
use crate::cluster::requests::UpdateJobs;
use crate::cluster::state::State;
use crate::cluster::store::Written;
use crate::config::Config;
use crate::host::event_log::EventLog;
use crate::host::ps::Commands;
use crate::job::inits::Inits;
use crate::job::session::Sessions;
use crate::job::streams::Restartables;
use crate::kernel::{module, Device};
use crate::migrate::tree::Moves;
use crate::rpc::{Handlers, Transport};
use crate::swap::Memory;
use crate::wireguard::Wire;
use holon_api::rows::EventRow;
use nix::errno::Errno;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The configuration, handles and state that all parts of the daemon share.
pub(crate) struct Node {
    /// The cluster as configured.
    pub(crate) config: Config,
    /// The directory of the daemon's persistent state.
    pub(crate) state_dir: PathBuf,
    /// The module, if it is loaded.
    pub(crate) device: Option<Arc<Device>>,
    /// Why it is not.
    pub(crate) module_problem: String,
    /// How traffic is protected.
    pub(crate) wire: Wire,
    /// What happened here.
    pub(crate) events: EventLog,
    /// Calls under way.
    pub(crate) rpc: Transport,
    /// The handlers of requests.
    pub(crate) handlers: Arc<Handlers>,
    /// Job inits here.
    pub(crate) inits: Inits,
    /// Clients of commands.
    pub(crate) sessions: Sessions,
    /// What is needed to start commands again.
    pub(crate) restartables: Restartables,
    /// Command lines of processes.
    pub(crate) commands: Commands,
    /// Moves that somebody waits for.
    pub(crate) moves: Moves,
    /// What is remembered of remote memory.
    pub(crate) memory: Memory,
    /// The job table as it was written last.
    pub(crate) written: Mutex<Written>,
    /// Held while members are written down.
    pub(crate) recording: Mutex<()>,
    /// Why the module refused the latest placement table.
    pub(crate) placing: Mutex<Option<Errno>>,
    /// This daemon's life: another number after each start.
    pub(crate) life: u64,
    state: Mutex<State>,
}

fn life() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // Unique enough: two starts of one daemon are never in one nanosecond.
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

impl Node {
    /// Puts it together.
    pub(crate) fn new(
        config: Config,
        device: Result<Arc<Device>, String>,
        wire: Wire,
        state_dir: &Path,
    ) -> Arc<Self> {
        let events = EventLog::open(&config.own_node().name, state_dir.join("events.jsonl"));
        let (device, module_problem) = match device {
            Ok(device) => (Some(device), String::new()),
            Err(problem) => (None, problem),
        };
        let peers = config.nodes.iter().map(|n| n.slot).filter(|slot| *slot != config.own);
        let down_since = peers.map(|slot| (slot, Instant::now())).collect();
        let membership = Membership::new(config.own, Member::first(config.own, config.members()));
        let state = State { down_since, membership, ..State::default() };
        let life = life();
        let node = Arc::new(Self {
            config,
            state_dir: state_dir.into(),
            device,
            module_problem,
            wire,
            events,
            rpc: Transport::default(),
            handlers: Arc::default(),
            inits: Inits::default(),
            sessions: Sessions::new(life),
            restartables: Restartables::default(),
            commands: Commands::default(),
            moves: Moves::default(),
            memory: Memory::default(),
            written: Mutex::default(),
            recording: Mutex::default(),
            placing: Mutex::default(),
            life,
            state: Mutex::new(state),
        });
        crate::cluster::requests::register(&node);
        crate::job::requests::register(&node);
        crate::swap::requests::register(&node);
        crate::attach::requests::register(&node);
        crate::migrate::requests::register(&node);
        crate::api::events::register(&node);
        node
    }

    /// The changing part.
    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node's slot.
    pub(crate) fn own(&self) -> u32 {
        self.config.own
    }

    /// This node's name.
    pub(crate) fn name(&self) -> &str {
        &self.config.own_node().name
    }

    /// A time-out, scaled.
    pub(crate) fn time(&self, time: Duration) -> Duration {
        self.config.scaled(time)
    }

    /// Notes an event.
    pub(crate) fn note(&self, event: EventRow) {
        self.events.note(event);
    }

    /// The module's version; empty if it is not loaded.
    pub(crate) fn module_version(&self) -> String {
        self.device.as_ref().map(|device| device.version()).unwrap_or_default()
    }

    /// Whether a module is here that does not talk to us: nobody tells what it keeps, and for whom.
    pub(crate) fn is_blind(&self) -> bool {
        self.device.is_none() && module::is_loaded()
    }

    /// Whether a node is up as far as the transport knows.
    pub(crate) fn is_up(&self, slot: u32) -> bool {
        slot == self.own() || self.state().up.contains(&slot)
    }

    /// All nodes that are up, this one included.
    pub(crate) fn all_up(&self) -> Vec<u32> {
        let mut up: Vec<u32> = self.state().up.iter().copied().collect();
        up.push(self.own());
        up.sort_unstable();
        up
    }

    /// For how long a peer has not been in session; none if it is.
    pub(crate) fn down_for(&self, slot: u32) -> Option<Duration> {
        self.state().down_since.get(&slot).map(Instant::elapsed)
    }

    /// A job's record.
    pub(crate) fn job(&self, job: u32) -> Option<JobRecord> {
        self.state().jobs.get(job).cloned()
    }

    /// Notes what became of another home's job and tells the others. False if something newer is
    /// known.
    pub(crate) fn publish(self: &Arc<Self>, record: JobRecord) -> bool {
        let is_news = self.state().jobs.merge(record.clone());
        if is_news {
            self.broadcast(UpdateJobs { records: vec![record] });
        }
        is_news
    }

    /// Changes a job of this home and tells the others.
    pub(crate) fn change_job(
        self: &Arc<Self>,
        job: u32,
        change: impl FnOnce(&mut JobRecord),
    ) -> Option<JobRecord> {
        let changed = self.state().jobs.change_own(self.own(), job, change)?;
        self.broadcast(UpdateJobs { records: vec![changed.clone()] });
        Some(changed)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Node 1 of three, without a module. It keeps nothing.
    pub(crate) fn node() -> Arc<Node> {
        node_of(3)
    }

    /// The same of so many.
    pub(crate) fn node_of(count: u32) -> Arc<Node> {
        let node = |slot| {
            format!("[[node]]\nslot={slot}\nname=\"node{0}\"\naddr=\"10.0.0.{0}\"\n", slot + 1)
        };
        let nodes: String = (0..count).map(node).collect();
        let text = format!("[holon]\nencryption=\"plain\"\n{nodes}");
        let config = Config::parse(&text, "node1").expect("good");
        Node::new(config, Err("no module".into()), Wire::default(), Path::new("/nowhere"))
    }

    #[test]
    fn every_request_has_a_handler_and_a_unique_name() {
        let mut declared = Vec::new();
        for (_, text) in crate::structure_tests::sources() {
            let name =
                |line: &str| Some(line.strip_prefix("request!(")?.split(' ').next()?.to_owned());
            declared.extend(text.lines().filter_map(name));
        }
        let mut handled = node().handlers.names();
        declared.sort();
        handled.sort_unstable();
        assert_eq!(declared, handled);
    }
}
