//! Why this node keeps its copy of a mirror away from the other one.
//!
//! A cause is only in the daemon's memory, and lapses unless it is renewed. A backup whose daemon
//! dies, whose disk hangs or whose copy does not return thus becomes an ordinary failure.

use super::catalog::{self, Named};
use super::drbd::{Data, Resource, Status};
use super::owner;
use super::requests::GetCauses;
use crate::cluster::Cluster;
use crate::rpc::QUERY_TIME;
use holon_api::EventKind;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a cause lasts without progress. It exceeds the keepers' pauses between attempts.
const LIFE_TIME: Duration = Duration::from_secs(60);
/// The same once the copy is current again, which other nodes may learn a little later.
const LINGER_TIME: Duration = Duration::from_secs(5);

/// By the ID of the volume.
static RECORDS: Mutex<BTreeMap<u32, Record>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Cause {
    /// A backup is reading it.
    Backup,
    /// It has yet to get the writes that it has missed during a backup.
    AfterBackup,
    /// It is [undated](super::undated), and does not match the other copy.
    Undated,
    /// It would be refilled, but the other copy lacks the volume's file system.
    Spared,
}

impl Cause {
    pub(super) fn is_backup(self) -> bool {
        matches!(self, Self::Backup | Self::AfterBackup)
    }
}

#[derive(Clone, Copy)]
struct Record {
    cause: Cause,
    until: Instant,
}

impl Record {
    /// Follows the state of the copy, and returns whether the cause still holds.
    fn holds(&mut self, status: Option<Status>, is_stale: bool, now: Instant) -> bool {
        match (self.cause, status) {
            (Cause::Undated | Cause::Spared, Some(_)) => return false,
            (_, Some(it)) if it.own == Data::Failed => return false,
            (Cause::AfterBackup, Some(it)) if it.is_in_sync() && !is_stale => {
                self.until = self.until.min(now + LINGER_TIME);
            }
            (Cause::AfterBackup, Some(it)) if it.is_connected => self.until = now + LIFE_TIME,
            _ => {}
        }
        now < self.until
    }
}

/// Records a cause, or renews it.
pub(super) fn record(cluster: &Cluster, named: &Named, cause: Cause) {
    let until = Instant::now() + cluster.node.time(LIFE_TIME);
    RECORDS.lock().insert(named.volume.id, Record { cause, until });
}

/// The cause for this node's copy. When that of a stale copy lapses, this logs the failure.
pub(super) fn review(cluster: &Cluster, named: &Named) -> Option<Cause> {
    let (own, id, mut records) = (cluster.node.own(), named.volume.id, RECORDS.lock());
    let record = records.get_mut(&id)?;
    let status = Resource::of(&cluster.node.config, named).and_then(|it| it.status());
    let (cause, is_stale) = (record.cause, named.volume.stale == Some(own));
    if record.holds(status, is_stale, Instant::now()) {
        return Some(cause);
    }
    records.remove(&id);
    drop(records);
    if is_stale && cause.is_backup() {
        named.note(cluster, EventKind::VolumeDegraded, own);
    }
    None
}

/// The answer to [`GetCauses`].
pub(super) fn all(cluster: &Cluster) -> BTreeMap<String, Cause> {
    let cause = |named: Named| review(cluster, &named).map(|cause| (named.name, cause));
    catalog::all(cluster).into_iter().filter_map(cause).collect()
}

/// The causes on a node, or `None` if it seems to work but has not told them.
pub(super) fn ask(cluster: &Cluster, node: u32) -> Option<BTreeMap<String, Cause>> {
    match node == cluster.node.own() || owner::is_alive(cluster, node) {
        true => cluster.call(node, &GetCauses, QUERY_TIME).ok(),
        false => Some(BTreeMap::new()),
    }
}

/// Whether a backup explains why a mirror's copy on `node` is away, or `None` if that is unknown.
pub(crate) fn is_in_backup(cluster: &Cluster, name: &str, node: u32) -> Option<bool> {
    Some(ask(cluster, node)?.get(name).is_some_and(|it| it.is_backup()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::drbd::tests::status_of;

    const ALONE: &str = "cs:WFConnection ro:Secondary/Unknown ds:UpToDate/DUnknown";
    const FILLING: &str = "cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate";
    const WHOLE: &str = "cs:Connected ro:Secondary/Primary ds:UpToDate/UpToDate";

    /// Whether a cause holds at each of these seconds, at which the copy has that state.
    fn history<const N: usize>(cause: Cause, steps: [(u64, &str, bool); N]) -> [bool; N] {
        let start = Instant::now();
        let mut record = Record { cause, until: start + LIFE_TIME };
        steps.map(|(second, states, is_stale)| {
            let now = start + Duration::from_secs(second);
            record.holds(Some(status_of(states, 0)), is_stale, now)
        })
    }

    #[test]
    fn a_backup_explains_the_catching_up_but_no_later_failure() {
        let steps = [
            (1, ALONE, true),
            (500, FILLING, true),
            (900, WHOLE, true),
            (901, WHOLE, false),
            (907, ALONE, true),
        ];
        assert_eq!(history(Cause::AfterBackup, steps), [true, true, true, true, false]);
    }

    #[test]
    fn a_backup_without_progress_becomes_a_failure() {
        let failed = "cs:Connected ro:Secondary/Primary ds:Diskless/UpToDate";
        for cause in [Cause::Backup, Cause::AfterBackup] {
            assert_eq!(history(cause, [(59, ALONE, true), (61, ALONE, true)]), [true, false]);
            assert_eq!(history(cause, [(1, failed, true)]), [false]);
        }
    }
}
