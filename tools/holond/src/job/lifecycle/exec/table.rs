//! The commands of `clusterctl job exec` that run on this node.

use crate::cluster::record::JobRecord;
use crate::job::stdio::session::Session;
use holon_api::rows::LossRow;
use holon_api::ProcessId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;

/// Matches the exits that job inits report with the sessions of these commands.
#[derive(Default)]
pub(crate) struct Execs(Mutex<Table>);

#[derive(Default)]
pub(super) struct Table {
    pub(super) running: HashMap<ProcessId, Command>,
    /// How many commands are being started.
    pub(super) starting: usize,
    /// The exits that were reported meanwhile. One may be that of a command whose PID is not known
    /// yet.
    pub(super) early: HashMap<ProcessId, i32>,
}

pub(super) struct Command {
    pub(super) session: Arc<Session>,
    /// What the job had lost before the command began.
    pub(super) lost_before: LossRow,
}

impl Command {
    pub(super) fn new(session: &Arc<Session>, record: &JobRecord) -> Self {
        Self { session: session.clone(), lost_before: record.lost().cloned().unwrap_or_default() }
    }
}

impl Execs {
    pub(super) fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }

    /// Whether one of them runs in a job.
    pub(crate) fn runs_in(&self, job: u32) -> bool {
        self.table().running.keys().any(|process| process.job == job)
    }

    /// The command of a session, while it runs.
    pub(crate) fn process_of(&self, session: u64) -> Option<ProcessId> {
        self.table()
            .running
            .iter()
            .find(|(_, it)| it.session.id == session)
            .map(|(process, _)| *process)
    }
}
