//! This node's event log: kept in memory, appended to a size-limited file, and streamed to
//! watchers.

use super::event_totals::EventTotals;
use crate::host::time::now_rfc3339;
use holon_api::arg;
use holon_api::rows::EventRow;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::time::Duration;

const KEPT_MAX: usize = 2000;
const FILE_LEN_MAX: u64 = 4 << 20;

/// The most recent events of this node, and the file that stores them.
pub(crate) struct EventLog {
    node: String,
    path: PathBuf,
    inner: Mutex<Inner>,
    news: Condvar,
    totals: EventTotals,
}

struct Inner {
    kept: VecDeque<EventRow>,
    next_seq: u64,
    file: Option<File>,
}

impl EventLog {
    /// Opens the log of `node`, and loads the events that are still in the file.
    pub(crate) fn open(node: &str, path: PathBuf) -> Self {
        let mut kept = VecDeque::new();
        if let Ok(file) = File::open(&path) {
            for line in BufReader::new(file).lines().map_while(Result::ok) {
                // Skip a line that a power failure has truncated.
                if let Ok(event) = serde_json::from_str::<EventRow>(&line) {
                    kept.push_back(event);
                }
                if kept.len() > KEPT_MAX {
                    kept.pop_front();
                }
            }
        }
        let next_seq = kept.back().map_or(1, |event| event.seq + 1);
        let file = OpenOptions::new().create(true).append(true).open(&path).ok();
        let inner = Inner { kept, next_seq, file };
        Self {
            node: node.into(),
            path,
            inner: Mutex::new(inner),
            news: Condvar::new(),
            totals: EventTotals::default(),
        }
    }

    pub(crate) fn totals(&self) -> &EventTotals {
        &self.totals
    }

    /// Logs an event, and fills in its time, node and sequence number.
    pub(crate) fn note(&self, mut event: EventRow) {
        let mut inner = self.inner.lock();
        event.time = now_rfc3339();
        event.node = self.node.clone();
        event.seq = inner.next_seq;
        // The reason may contain a command's name, which must not break the event's line.
        let one_line = |reason: String| arg::shortened(reason.replace(char::is_control, " "));
        event.reason = event.reason.map(one_line);
        inner.next_seq += 1;
        log::info!("{}", summary(&event));
        self.totals.count(&event);
        self.append(&mut inner, &event);
        inner.kept.push_back(event);
        if inner.kept.len() > KEPT_MAX {
            inner.kept.pop_front();
        }
        self.news.notify_all();
    }

    fn append(&self, inner: &mut Inner, event: &EventRow) {
        let Ok(mut line) = serde_json::to_vec(event) else {
            return;
        };
        line.push(b'\n');
        let Some(file) = &mut inner.file else { return };
        // Ignore errors, because a full disk must not stop the node.
        let _ = file.write_all(&line);
        if file.metadata().is_ok_and(|meta| meta.len() > FILE_LEN_MAX) {
            let _ = fs::rename(&self.path, self.path.with_extension("jsonl.1"));
            inner.file = OpenOptions::new().create(true).append(true).open(&self.path).ok();
        }
    }

    /// The events after a sequence number, oldest first, and the latest sequence number.
    pub(crate) fn after(&self, seq: u64) -> (Vec<EventRow>, u64) {
        let inner = self.inner.lock();
        let events = inner.kept.iter().filter(|event| event.seq > seq).cloned().collect();
        (events, inner.next_seq - 1)
    }

    /// The events after a sequence number. Waits for up to `time` if there are none yet.
    pub(crate) fn wait_after(&self, seq: u64, time: Duration) -> Vec<EventRow> {
        let mut inner = self.inner.lock();
        self.news.wait_while_for(&mut inner, |inner| inner.next_seq <= seq + 1, time);
        inner.kept.iter().filter(|event| event.seq > seq).cloned().collect()
    }
}

/// One line for a log.
fn summary(event: &EventRow) -> String {
    let mut text = event.kind.clone();
    if let Some(process) = event.process {
        text += &format!(" {process}");
    } else if let Some(job) = event.job {
        text += &format!(" job {job}");
    }
    for (word, value) in [(" from", &event.from), (" to", &event.to), (":", &event.reason)] {
        if let Some(value) = value {
            text += &format!("{word} {value}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: &str) -> EventRow {
        EventRow { kind: kind.into(), ..EventRow::default() }
    }

    #[test]
    fn numbers_go_on_after_a_restart() {
        let dir = tempfile::tempdir().expect("created");
        let first = EventLog::open("node1", dir.path().join("events"));
        first.note(event("node-up"));
        first.note(event("node-down"));
        let again = EventLog::open("node1", first.path.clone());
        again.note(event("node-up"));
        let (all, last_seq) = again.after(0);
        assert_eq!(last_seq, 3);
        assert_eq!(all.iter().map(|e| e.seq).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(again.after(2).0.len(), 1);
    }

    #[test]
    fn a_reason_is_no_second_event() {
        let dir = tempfile::tempdir().expect("created");
        let log = EventLog::open("node1", dir.path().join("events"));
        log.note(EventRow { reason: Some("can't run x\n<0>y".into()), ..event("job-lost") });
        assert_eq!(log.after(0).0[0].reason.as_deref(), Some("can't run x <0>y"));
    }

    #[test]
    fn followers_are_woken() {
        let dir = tempfile::tempdir().expect("created");
        let log = std::sync::Arc::new(EventLog::open("node1", dir.path().join("events")));
        let follower = std::thread::spawn({
            let log = log.clone();
            move || log.wait_after(0, Duration::from_secs(20))
        });
        log.note(event("job-started"));
        let got = follower.join().expect("no panic");
        assert_eq!(got[0].kind, "job-started");
        assert!(log.wait_after(1, Duration::from_millis(1)).is_empty());
    }
}
