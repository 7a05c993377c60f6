//! The state that the modules of this folder share.

use super::address::holds::Holds;
use super::checks::Checks;
use super::history::History;
use super::init_handle::InitHandle;
use super::inits::Inits;
use super::lent::absence::Absences;
use super::lifecycle::exec::table::Execs;
use super::lifecycle::fence::state::Fences;
use super::lifecycle::loss::watch::Watch;
use super::lifecycle::lost_memory::victims::Victims;
use super::mirror::state::Mirror;
use super::stdio::session::Sessions;
use super::stdio::streams::Restartables;
use super::supervisor::Supervisor;
use super::witnesses::table::Witnesses;
use super::writes::Recorder;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::host::ps::Commands;
use crate::node::Node;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};

type CreateStubs = Box<dyn Fn(&JobRecord, &InitHandle) -> anyhow::Result<()> + Send + Sync>;

/// What this node has of jobs, apart from their replicated records.
pub(crate) struct Jobs {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) inits: Inits,
    pub(crate) history: History,
    pub(crate) sessions: Sessions,
    pub(crate) execs: Execs,
    pub(crate) restartables: Restartables,
    pub(crate) commands: Commands,
    pub(crate) writes: Recorder,
    pub(crate) witnesses: Witnesses,
    pub(crate) absences: Absences,
    pub(crate) memory_victims: Victims,
    /// Writes back the carried directories of a job whose processes have exited. It returns false
    /// if another thread is busy with them.
    pub(crate) deliver_results: OnceLock<Box<dyn Fn(u32) -> bool + Send + Sync>>,
    /// Completes the root of a portable job that starts here.
    pub(crate) create_stubs: OnceLock<CreateStubs>,
    /// Held while a login looks for its job or creates it.
    pub(super) login_turns: crate::host::turns::Turns,
    pub(super) mirror: Mirror,
    pub(super) leads: super::leads::Leads,
    pub(super) pids: super::pids::history::History,
    pub(crate) checks: Arc<Checks>,
    supervisor: OnceLock<Arc<dyn Supervisor>>,
    pub(super) fences: Fences,
    pub(super) address_holds: Holds,
    pub(super) losses: Watch,
    pub(super) trimmed: Mutex<HashMap<u32, u64>>,
    pub(super) unaccepted: Mutex<BTreeSet<u32>>,
    /// For how many more ticks the loads of all nodes are polled.
    pub(super) active_ticks: AtomicU32,
    pub(super) start_listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Jobs {
    /// The state alone. [`Self::new`] also answers requests.
    pub(super) fn empty(cluster: &Arc<Cluster>) -> Self {
        Self {
            node: cluster.node.clone(),
            cluster: cluster.clone(),
            inits: Inits::default(),
            history: History::new(&cluster.node.state_dir),
            sessions: Sessions::new(cluster.node.life),
            execs: Execs::default(),
            restartables: Restartables::default(),
            commands: Commands::default(),
            writes: Recorder::new(&cluster.node.state_dir),
            witnesses: Default::default(),
            absences: Default::default(),
            memory_victims: Victims::default(),
            deliver_results: Default::default(),
            create_stubs: Default::default(),
            login_turns: Default::default(),
            mirror: Mirror::default(),
            leads: Default::default(),
            pids: Default::default(),
            checks: Default::default(),
            supervisor: OnceLock::new(),
            fences: Default::default(),
            address_holds: Holds::default(),
            losses: Watch::default(),
            trimmed: Mutex::default(),
            unaccepted: Mutex::default(),
            active_ticks: AtomicU32::default(),
            start_listener: OnceLock::new(),
        }
    }

    pub(crate) fn set_supervisor(&self, supervisor: Arc<dyn Supervisor>) {
        assert!(self.supervisor.set(supervisor).is_ok(), "there is only one supervisor");
    }

    pub(super) fn supervisor(&self) -> &dyn Supervisor {
        &**self.supervisor.get().expect("the supervisor is set at startup")
    }

    /// The restartable jobs whose home is to move, while no majority has stored that. Other nodes
    /// may still restart them, so they have to be fenced like the rest.
    pub(crate) fn unaccepted(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.unaccepted.lock()
    }

    /// By job, how many bytes this daemon has cut from the start of its log. The lock is held
    /// while a log is trimmed or read.
    pub(super) fn trimmed(&self) -> MutexGuard<'_, HashMap<u32, u64>> {
        self.trimmed.lock()
    }
}
