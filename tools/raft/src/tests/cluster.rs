//! Nodes that call each other directly, with faults.

use crate::{Log, Machine, Network, Options, Slots};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub(super) const SECOND: Duration = Duration::from_millis(100);
pub(super) const LONG: Duration = Duration::from_secs(300);

/// Avoids the disk, whose syncs can take longer than the shortened timeouts.
pub(super) fn directory() -> TempDir {
    TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap()
}

#[track_caller]
pub(super) fn eventually(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(30), "timed out");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A machine that lists its entries, and answers with their number.
#[derive(Default)]
pub(super) struct List(Mutex<Vec<String>>);

impl Machine for List {
    fn apply(&self, _: u64, entry: &str) -> Result<String, String> {
        self.0.lock().push(entry.into());
        Ok(self.0.lock().len().to_string())
    }

    fn snapshot(&self) -> String {
        self.0.lock().join(" ")
    }

    fn restore(&self, snapshot: Option<&str>) -> Result<(), String> {
        *self.0.lock() = snapshot.unwrap_or("").split_whitespace().map(Into::into).collect();
        Ok(())
    }
}

type Running = (Arc<Log>, Arc<List>);

pub(super) struct Cluster {
    nodes: Mutex<BTreeMap<u32, Running>>,
    cuts: Mutex<BTreeSet<Slots>>,
    /// Nodes that are connected, but whose daemons are silent.
    pub(super) silent: Mutex<Slots>,
    pub(super) messages: AtomicUsize,
    /// The percentage of replies that are lost.
    pub(super) loss: AtomicUsize,
    dir: TempDir,
}

struct Port(Weak<Cluster>, u32);

impl Network for Port {
    fn is_up(&self, slot: u32) -> bool {
        let (Some(cluster), ends) = (self.0.upgrade(), Slots::from([self.1, slot])) else {
            return false;
        };
        ends.is_subset(&cluster.running()) && !cluster.cuts.lock().contains(&ends)
    }

    fn call(&self, slot: u32, message: &[u8], timeout: Duration) -> Option<String> {
        let cluster = self.0.upgrade().filter(|_| self.is_up(slot))?;
        cluster.messages.fetch_add(1, Relaxed);
        if !cluster.silent.lock().is_disjoint(&[self.1, slot].into()) {
            std::thread::sleep(SECOND.mul_f64(timeout.as_secs_f64()));
            return None;
        }
        let log = cluster.try_log(slot)?;
        Some(log.handle(message)).filter(|_| fastrand::usize(..100) >= cluster.loss.load(Relaxed))
    }
}

impl Cluster {
    /// Starts a log on the first slots, with the entry "first".
    pub(super) fn new(count: u32) -> Arc<Self> {
        let (nodes, cuts, silent, messages, loss) = Default::default();
        let cluster = Arc::new(Self { nodes, cuts, silent, messages, loss, dir: directory() });
        (0..count).for_each(|slot| cluster.start(slot));
        let ids = Vec::from_iter((0..count).map(|slot| cluster.log(0).identify(slot).unwrap().id));
        cluster.log(0).initialize(&ids).unwrap();
        cluster.propose(0, "first");
        eventually(|| (0..count).all(|slot| cluster.local(slot) == ["first"]));
        cluster
    }

    pub(super) fn dir(&self, slot: u32) -> PathBuf {
        self.dir.path().join(slot.to_string())
    }

    pub(super) fn running(&self) -> Slots {
        self.nodes.lock().keys().copied().collect()
    }

    pub(super) fn try_log(&self, slot: u32) -> Option<Arc<Log>> {
        self.nodes.lock().get(&slot).map(|node| node.0.clone())
    }

    pub(super) fn log(&self, slot: u32) -> Arc<Log> {
        self.try_log(slot).unwrap()
    }

    pub(super) fn start(self: &Arc<Self>, slot: u32) {
        let (list, port) = (Arc::new(List::default()), Port(Arc::downgrade(self), slot));
        let options = Options { dir: self.dir(slot), slot, second: SECOND };
        let log = Log::open(options, list.clone(), Arc::new(port)).unwrap();
        self.nodes.lock().insert(slot, (Arc::new(log), list));
        self.running().into_iter().for_each(|peer| self.announce(slot, peer));
    }

    pub(super) fn stop(&self, slot: u32) {
        let (log, _) = self.nodes.lock().remove(&slot).unwrap();
        log.0.stop();
        self.running().into_iter().for_each(|peer| self.announce(slot, peer));
    }

    pub(super) fn replace_disk(self: &Arc<Self>, slot: u32) {
        self.stop(slot);
        std::fs::remove_dir_all(self.dir(slot)).unwrap();
        self.start(slot);
    }

    pub(super) fn set_cut(&self, a: u32, b: u32, is_cut: bool) {
        match is_cut {
            true => self.cuts.lock().insert([a, b].into()),
            false => self.cuts.lock().remove(&[a, b].into()),
        };
        self.announce(a, b);
    }

    fn announce(&self, a: u32, b: u32) {
        self.try_log(a).inspect(|log| log.peer_changed(b));
        self.try_log(b).inspect(|log| log.peer_changed(a));
    }

    #[track_caller]
    pub(super) fn propose(&self, slot: u32, entry: &str) {
        let count: usize = self.log(slot).propose(entry, LONG).unwrap().parse().unwrap();
        assert_eq!(self.local(slot)[count - 1], entry);
    }

    pub(super) fn local(&self, slot: u32) -> Vec<String> {
        self.nodes.lock()[&slot].1 .0.lock().clone()
    }

    #[track_caller]
    pub(super) fn read(&self, slot: u32) -> Vec<String> {
        self.log(slot).sync(LONG).unwrap();
        self.local(slot)
    }

    pub(super) fn leader(&self) -> u32 {
        let mut leader = None;
        eventually(|| {
            leader =
                self.running().into_iter().find(|it| self.log(*it).status().leader == Some(*it));
            leader.is_some()
        });
        leader.unwrap()
    }

    /// Reconciles until the running members agree. Returns the changes that needed consent.
    #[track_caller]
    pub(super) fn settle(&self, members: &[u32], voters: &[u32]) -> Vec<Vec<Slots>> {
        let wanted = Slots::from_iter(members.iter().copied());
        let changes = Mutex::new(Vec::new());
        let prepare = |sets: &[Slots]| {
            changes.lock().push(sets.to_vec());
            true
        };
        eventually(|| {
            for slot in self.running() {
                let _ = self.log(slot).reconcile(&wanted, &prepare);
            }
            (&self.running() & &wanted).into_iter().all(|slot| {
                let status = self.log(slot).status();
                (status.ids.len(), &status.members) == (members.len(), &wanted)
                    && status.ids.contains(&status.id)
                    && status.voters == [voters.iter().copied().collect()]
            })
        });
        changes.into_inner()
    }
}
