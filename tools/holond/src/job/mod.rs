//! The life cycle of jobs on this node: their inits, processes, streams and logs. The records that
//! every node replicates are in [`crate::cluster`].

mod activity;
pub(crate) mod address;
mod address_recovery;
mod admission;
pub(crate) mod adopt;
mod aliases;
pub(crate) mod carried;
pub(crate) mod end;
pub(crate) mod exec;
pub(crate) mod failure;
pub(crate) mod fd_store;
pub(crate) mod fence;
pub(crate) mod init_handle;
pub(crate) mod inits;
pub(crate) mod inventory;
pub(crate) mod list;
pub(crate) mod log_reader;
pub(crate) mod login;
pub(crate) mod logout;
pub(crate) mod logs;
pub(crate) mod lost_memory;
pub(crate) mod mirror;
pub(crate) mod namespaces;
pub(crate) mod oom;
pub(crate) mod other_user;
pub(crate) mod periodic;
pub(crate) mod pids;
mod quota;
pub(crate) mod requests;
pub(crate) mod restart;
mod rivals;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod start;
pub(crate) mod stdio;
pub(crate) mod streams;

use crate::cluster::Cluster;
use crate::host::ps::Commands;
use crate::node::Node;
use inits::Inits;
use parking_lot::{Mutex, MutexGuard};
use session::Sessions;
use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::AtomicU32;
use std::sync::Arc;
use streams::Restartables;

/// What this node has of jobs, apart from their replicated records.
pub(crate) struct Jobs {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) inits: Inits,
    pub(crate) sessions: Sessions,
    pub(crate) execs: exec::Execs,
    pub(crate) restartables: Restartables,
    pub(crate) commands: Commands,
    pub(crate) memory_victims: lost_memory::Victims,
    /// Writes back the carried directories of a job whose processes have exited. It returns false
    /// if another thread is busy with them.
    pub(crate) deliver_results: std::sync::OnceLock<Box<dyn Fn(u32) -> bool + Send + Sync>>,
    /// Held while a login looks for its job or creates it.
    login_turns: crate::host::turns::Turns,
    mirror: mirror::Mirror,
    checks: service::Checks,
    fences: fence::Fences,
    address_holds: address_recovery::Holds,
    lost: Mutex<BTreeSet<(u32, u32)>>,
    trimmed: Mutex<HashMap<u32, u64>>,
    unaccepted: Mutex<BTreeSet<u32>>,
    /// For how many more ticks the loads of all nodes are polled.
    active_ticks: AtomicU32,
}

impl Jobs {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Arc<Self> {
        let jobs = Arc::new(Self {
            node: cluster.node.clone(),
            cluster: cluster.clone(),
            inits: Inits::default(),
            sessions: Sessions::new(cluster.node.life),
            execs: exec::Execs::default(),
            restartables: Restartables::default(),
            commands: Commands::default(),
            memory_victims: lost_memory::Victims::default(),
            deliver_results: Default::default(),
            login_turns: Default::default(),
            mirror: mirror::Mirror::default(),
            checks: Default::default(),
            fences: Default::default(),
            address_holds: address_recovery::Holds::default(),
            lost: Mutex::default(),
            trimmed: Mutex::default(),
            unaccepted: Mutex::default(),
            active_ticks: AtomicU32::default(),
        });
        requests::register(&jobs);
        aliases::register(&jobs);
        mirror::register(&jobs);
        rivals::register(&jobs);
        service::change::register(&jobs);
        jobs
    }

    /// The job and PID of each process whose body was lost with its node.
    pub(crate) fn lost(&self) -> MutexGuard<'_, BTreeSet<(u32, u32)>> {
        self.lost.lock()
    }

    /// The restartable jobs whose home is to move, while no majority has stored that. Other nodes
    /// may still restart them, so they have to be fenced like the rest.
    pub(crate) fn unaccepted(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.unaccepted.lock()
    }

    /// By job, how many bytes this daemon has cut from the start of its log. The lock is held
    /// while a log is trimmed or read.
    fn trimmed(&self) -> MutexGuard<'_, HashMap<u32, u64>> {
        self.trimmed.lock()
    }
}
