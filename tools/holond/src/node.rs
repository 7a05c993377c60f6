//! The facts about this node that the whole daemon needs: its configuration, its kernel module and
//! its event log. Mutable state belongs to the module that changes it.

use crate::config::Config;
use crate::host::event_log::EventLog;
use crate::kernel::{module, Device};
use holon_api::rows::EventRow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// This node.
pub(crate) struct Node {
    pub(crate) config: Config,
    /// The directory of the daemon's persistent state.
    pub(crate) state_dir: PathBuf,
    /// The module, if the daemon could connect to it.
    pub(crate) device: Option<Arc<Device>>,
    /// Why there is no `device`; empty if there is one.
    pub(crate) module_problem: String,
    pub(crate) events: EventLog,
    /// Identifies this start of the daemon: the time of the start, in nanoseconds.
    pub(crate) life: u64,
}

impl Node {
    pub(crate) fn new(
        config: Config,
        device: Result<Arc<Device>, String>,
        state_dir: &Path,
    ) -> Self {
        let events = EventLog::open(&config.own_node().name, state_dir.join("events.jsonl"));
        let (device, module_problem) = match device {
            Ok(device) => (Some(device), String::new()),
            Err(problem) => (None, problem),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let life = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        Self { config, state_dir: state_dir.into(), device, module_problem, events, life }
    }

    /// This node's slot.
    pub(crate) fn own(&self) -> u32 {
        self.config.own
    }

    /// This node's name.
    pub(crate) fn name(&self) -> &str {
        &self.config.own_node().name
    }

    /// Scales a timeout by the configured `timescale`.
    pub(crate) fn time(&self, time: Duration) -> Duration {
        self.config.scaled(time)
    }

    /// Logs an event.
    pub(crate) fn note(&self, event: EventRow) {
        self.events.note(event);
    }

    /// The module's version; empty if it is not loaded.
    pub(crate) fn module_version(&self) -> String {
        self.device.as_ref().map(|device| device.version()).unwrap_or_default()
    }

    /// Whether a module is loaded that the daemon cannot use, so that its state is unknown.
    pub(crate) fn is_blind(&self) -> bool {
        self.device.is_none() && module::is_loaded()
    }
}
