//! Observes the syncs of checkpoints and notes, and how many of them follow each other.

use parking_lot::{Condvar, Mutex};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A sync waits this long for the others. It runs out only if one of them depends on it.
const PATIENCE: Duration = Duration::from_secs(20);

static OBSERVERS: Mutex<Vec<Arc<Observer>>> = Mutex::new(Vec::new());

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) all: u32,
    /// The longest chain in which each sync has begun after the end of the one before.
    pub(crate) in_series: u32,
}

struct Observer {
    directories: Vec<PathBuf>,
    expected: u32,
    counts: Mutex<Counts>,
    has_begun: Condvar,
}

/// A sync in progress, with its place in a chain.
pub(crate) struct Observed(Arc<Observer>, u32);

impl Drop for Observed {
    fn drop(&mut self) {
        let mut counts = self.0.counts.lock();
        counts.in_series = counts.in_series.max(self.1);
    }
}

/// Stands for a slow disk, on which no sync ends before all the expected ones have begun.
pub(crate) fn observe(file: &File) -> Option<Observed> {
    let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?;
    let covers = |it: &&Arc<Observer>| it.directories.iter().any(|top| path.starts_with(top));
    let observer = OBSERVERS.lock().iter().find(covers)?.clone();
    let mut counts = observer.counts.lock();
    let place = counts.in_series + 1;
    counts.all += 1;
    observer.has_begun.notify_all();
    observer.has_begun.wait_while_for(&mut counts, |it| it.all < observer.expected, PATIENCE);
    drop(counts);
    Some(Observed(observer, place))
}

/// Counts the syncs of `work` below `directories`.
pub(crate) fn during(directories: Vec<PathBuf>, expected: u32, work: impl FnOnce()) -> Counts {
    let (counts, has_begun) = (Mutex::default(), Condvar::new());
    let observer = Arc::new(Observer { directories, expected, counts, has_begun });
    OBSERVERS.lock().push(observer.clone());
    work();
    OBSERVERS.lock().retain(|it| !Arc::ptr_eq(it, &observer));
    let counts = observer.counts.lock();
    *counts
}
