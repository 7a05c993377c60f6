//! Shows where the nodes spend their time.

use std::cell::RefCell;
use std::collections::BTreeSet;

use anyhow::Result;

use super::guests::{self, SCRIPTS};
use super::options;
use crate::support::cluster::Cluster;

thread_local! {
    /// The labels of the profiles so far.
    static TAKEN: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// Runs `work`. With `--profile`, its first run with this label is profiled.
/// A failure of the profiler does not affect the result.
pub(super) fn during<T>(
    cluster: &Cluster,
    label: &str,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let title = format!("{label}, {}", cluster.encryption().word());
    if !options::profile() || !TAKEN.with_borrow_mut(|taken| taken.insert(label.to_owned())) {
        return work();
    }
    let script = |step| guests::on_all(cluster, |_| format!("sh {SCRIPTS}/profile.sh {step}"));
    // The wait for the slowest node to start must not count as idle time of the others.
    let started = script("start").and_then(|_| script("mark"));
    let result = work();
    match started.and(script("stop")) {
        Ok(profiles) => {
            for (node, text) in (1..).zip(profiles) {
                println!("  profile of node{node} ({title}): {text}");
            }
        }
        Err(error) => println!("  no profile ({title}): {error:#}"),
    }
    result
}
