//! The logs that releases have stored.

use super::*;
use crate::released_tests::clusters;
use holon_cluster_state::notices::{self, Notice, Ticket};
use holon_cluster_state::volumes::{self, Action, FileSystem, Mirror, Replica, Stamp, Storage};
use holon_cluster_state::{Claim, Grant, Position};
use holon_raft::Machine;
use holon_simkit::samples;
use std::fs;
use std::path::Path;

const STAMP: Stamp = Stamp { epoch: 1, count: 40, offset: 8192 };

#[test]
fn a_released_cluster_continues_its_log() {
    for stored in clusters::all() {
        let mut nodes = Nodes::default();
        (0..).zip(&stored).for_each(|(slot, dir)| nodes.start_in(slot, samples::copy_of(dir)));
        nodes.await_voters();
        let records = clusters::json_in(&stored[0].join("jobs.json"));
        let numbers = records.as_array().expect("an array").iter().map(|it| it["job"].as_u64());
        let last = numbers.max().flatten().expect("a job");
        for (slot, dir) in (0..).zip(&stored) {
            let cluster = nodes.get(slot);
            sync(&cluster).expect("it has a quorum");
            let journal = fs::read_to_string(dir.join("log/journal")).expect("read");
            let id = format!("{{\"Id\":{}}}", status(&cluster).id.0);
            assert!(journal.contains(&id), "slot {slot} has discarded its log");
            assert!(u64::from(read(&cluster, |it| it.last_job)) >= last);
        }
        let next = read(&nodes.get(0), |it| it.last_job) + 1;
        assert_eq!([0, 1, 2].map(|slot| nodes.number(slot)), [next, next + 1, next + 2]);
    }
}

fn volume_entries() -> impl Iterator<Item = Entry> {
    let replicas = [0, 1].map(|node| Replica { node, path: None });
    let mirror = Mirror { number: 1, secret: "test".into(), bytes: 64 << 20, replicas };
    let actions = [
        Action::Create { storage: Storage::Mirror(mirror), uid: 0, node: 0 },
        Action::Formatted(FileSystem { kind: "ext4".into(), uuid: "1234".into() }),
        Action::Stamp { by: 0, epoch: 1, stamp: STAMP, is_shared: true },
        Action::Grow { bytes: 128 << 20 },
        Action::Open { epoch: 1, node: 0, is_repair: false },
        Action::Close { epoch: 2 },
        Action::Accept { revision: 5, node: 1, is_older: false },
        Action::Open { epoch: 3, node: 1, is_repair: true },
    ];
    let change = |action| volumes::Change { name: "data".into(), id: 9, action };
    actions.into_iter().map(change).map(Entry::Volume)
}

fn notice() -> Notice {
    Notice { uid: 1000, variables: [("HOLON_EVENT".into(), "service-failed".into())].into() }
}

/// Every kind of entry that 0.3.0 has added, and those that it needs before it.
fn entries() -> Vec<Entry> {
    let at = |revision| Position { revision, ..Position::default() };
    let claim = |revision| {
        let grant = Grant { at: at(revision), ..Grant::default() };
        Box::new(Claim { job: JOB, after: at(revision), grant })
    };
    let states = [("volume data".into(), Some("degraded".into()))].into();
    let ticket = Ticket { id: 1, attempts: 0, runner: None };
    let notices = [
        notices::Change::Listen(2, true),
        notices::Change::Report { revision: 0, states, notices: vec![notice()] },
        notices::Change::Begin(ticket, 2),
        notices::Change::End(ticket.begun_by(2), false),
    ];
    let renewal = Entry::Renew { seen: at(1), claim: claim(2) };
    let first = [Entry::Open { last_job: JOB }, Entry::Claim(claim(1)), renewal];
    first.into_iter().chain(volume_entries()).chain(notices.map(Entry::Notice)).collect()
}

fn open_alone(dir: &Path) -> Arc<Cluster> {
    let cluster = crate::daemon::tests::daemon_storing_in(dir, 1, 0).cluster.clone();
    open(&cluster).expect("opened");
    cluster
}

#[test]
fn the_entries_and_the_snapshot() {
    let write = |dir: &Path| {
        let cluster = open_alone(dir);
        for entry in entries() {
            assert_eq!(append(&cluster, &entry).expect("committed"), Outcome::Done, "{entry:?}");
        }
        require(&cluster).expect("sealed");
        // The journal gets this only after hundreds of entries.
        fs::write(dir.join("snapshot"), cluster.agreement.replica.snapshot()).expect("written");
    };
    samples::check("log", write, |dir| {
        let cluster = open_alone(dir);
        sync(&cluster).expect("applied");
        let agreed = read(&cluster, Clone::clone);
        assert_eq!((agreed.last_job, agreed.version_min), (JOB, Some(10)));
        assert_eq!(agreed.runs.get(JOB).map(|it| it.at.revision), Some(2));
        let volume = agreed.volumes.get("data").expect("known");
        assert_eq!((volume.node, volume.epoch, volume.stale), (1, 4, Some(0)));
        assert!(volume.is_in_repair && volume.stamps[&0] == STAMP);
        assert!(matches!(&volume.storage, Storage::Mirror(it) if it.bytes == 128 << 20));
        let failed = Ticket { id: 1, attempts: 1, runner: None };
        assert_eq!(agreed.notices.first(), Some(&(failed, notice())));
        assert_eq!(agreed.notices.states["volume data"], "degraded");

        let replica = replica::Replica::default();
        let snapshot = fs::read_to_string(dir.join("snapshot")).expect("read");
        replica.restore(Some(&snapshot)).expect("valid");
        assert_eq!(*replica.agreed.lock(), agreed);
    });
}
