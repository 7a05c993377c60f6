//! Stands in for the processes of a job while it runs at a lender.

use crate::cluster::record::JobRecord;
use crate::job::lifecycle::status::STOP_SIGNALS;
use anyhow::{ensure, Result};
use holon_api::arg::shortened_to;
use holon_api::rows::ProcessRow;
use holon_api::ProcessId;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// These keep the report of a lender within one reply between daemons.
const ROWS_MAX: usize = 256;
const TEXT_LEN_MAX: usize = 300;
/// Bounds a reported size or time, so that sums of them cannot overflow.
const AMOUNT_MAX: u64 = 1 << 46;

/// Makes a lender's text safe for records and terminals.
pub(crate) fn printable(text: String) -> String {
    shortened_to(text, TEXT_LEN_MAX).replace(char::is_control, "?")
}

/// Stands for the processes of a job from the beginning of its departure until the end of its loan.
#[derive(Default)]
pub(crate) struct Absence {
    pub(super) run: u32,
    pub(super) has_left: bool,
    pub(super) signals: Vec<i32>,
    /// How many of them the lender has delivered: by now, by its last commit, and by the one
    /// before. Only the effects of the third group are certain to be in the last checkpoint.
    pub(super) delivered: usize,
    delivered_at_commit: usize,
    saved: usize,
    pub(super) rows: Vec<ProcessRow>,
}

impl Absence {
    /// Diverts further signals to the lender. Fails if the checkpoint may have missed one.
    pub(crate) fn leave(&mut self) -> Result<()> {
        ensure!(self.signals.is_empty(), "it has just received a signal");
        self.has_left = true;
        Ok(())
    }

    /// The signals that follow the first `delivered`.
    pub(crate) fn signals_after(&mut self, delivered: usize) -> Vec<i32> {
        self.delivered = delivered.clamp(self.delivered, self.signals.len());
        self.signals[self.delivered..].to_vec()
    }

    pub(crate) fn note_commit(&mut self) {
        self.saved = std::mem::replace(&mut self.delivered_at_commit, self.delivered);
    }

    /// A lender that returns a job has stopped delivering signals before its last checkpoint.
    pub(crate) fn note_return(&mut self) {
        self.saved = self.delivered_at_commit;
    }

    /// The signals whose effects a restore may undo.
    pub(crate) fn unsaved(&self) -> &[i32] {
        &self.signals[self.saved..]
    }

    /// The signal that has told the job to end, if a restore would undo that.
    pub(crate) fn stop_signal(&self) -> Option<i32> {
        let kill = self.signals.iter().find(|it| **it == libc::SIGKILL);
        kill.or_else(|| self.unsaved().iter().find(|it| STOP_SIGNALS.contains(it))).copied()
    }

    /// Takes the lender's process list, in which it cannot choose the job, the user or a node.
    pub(crate) fn report(&mut self, record: &JobRecord, home: &str, rows: Vec<ProcessRow>) {
        let (job, lender) = (record.job, record.lender().unwrap_or_default());
        let own = |row: ProcessRow| ProcessRow {
            id: ProcessId { job, pid: row.id.pid },
            job,
            pid: row.id.pid,
            parent: row.parent,
            origin: home.into(),
            user: record.account.name.clone(),
            home: home.into(),
            node: format!("lender:{lender}"),
            lender_key: record.lender_key(),
            state: row.state,
            local_bytes: row.local_bytes.min(AMOUNT_MAX),
            command: printable(row.command),
            cpu_ms: row.cpu_ms.map(|ms| ms.min(AMOUNT_MAX)),
            ..ProcessRow::default()
        };
        let rows = rows.into_iter().filter(|row| row.id.pid > 1);
        self.rows = rows.take(ROWS_MAX).map(own).collect();
    }
}

/// By job. Each lasts as long as the loan that holds it.
#[derive(Default)]
pub(crate) struct Absences(pub(super) Mutex<HashMap<u32, Weak<Mutex<Absence>>>>);

impl Absences {
    pub(crate) fn begin(&self, record: &JobRecord) -> Arc<Mutex<Absence>> {
        let new = Arc::new(Mutex::new(Absence { run: record.restarts(), ..Absence::default() }));
        let mut all = self.0.lock();
        all.retain(|_, it| it.strong_count() > 0);
        all.insert(record.job, Arc::downgrade(&new));
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_returned_job_has_survived_the_signals_before_its_last_commit() {
        let signals = vec![libc::SIGTERM, libc::SIGUSR1];
        let mut absence = Absence { signals, delivered: 1, ..Absence::default() };
        absence.note_commit();
        absence.note_return();
        assert_eq!((absence.stop_signal(), absence.unsaved()), (None, &[libc::SIGUSR1][..]));
    }

    #[test]
    fn a_stop_signal_counts_until_a_checkpoint_shows_that_the_job_has_survived_it() {
        for (signal, in_the_end) in [(libc::SIGTERM, None), (libc::SIGKILL, Some(libc::SIGKILL))] {
            let mut absence = Absence { signals: vec![signal], ..Absence::default() };
            assert!(absence.leave().is_err());
            assert!(absence.signals_after(usize::MAX).is_empty());
            absence.note_commit();
            assert_eq!(absence.stop_signal(), Some(signal));
            absence.note_commit();
            assert_eq!(absence.stop_signal(), in_the_end);
        }
    }
}
