//! Proposals and elections under faults.

use super::cluster::{eventually, Cluster, LONG, SECOND};
use crate::client::ENTRY_LEN_MAX;
use crate::engine::SNAPSHOT_ENTRIES;
use crate::format::{Entry, Payload, Position, Vote};
use crate::wire::{Message, Request};
use crate::Error;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

#[test]
fn an_idle_log_sends_no_heartbeats() {
    let cluster = Cluster::new(3);
    eventually(|| {
        cluster.messages.store(0, Relaxed);
        std::thread::sleep(SECOND * 10);
        cluster.messages.load(Relaxed) <= 2
    });
}

#[test]
fn a_dead_leader_is_replaced_and_catches_up_from_a_snapshot() {
    let cluster = Cluster::new(3);
    let old = cluster.leader();
    cluster.stop(old);
    let new = cluster.leader();
    (0..SNAPSHOT_ENTRIES * 3).for_each(|it| cluster.propose(new, &it.to_string()));
    cluster.start(old);
    let all = cluster.read(new);
    assert_eq!(cluster.read(old), all);
    (0..3).for_each(|slot| cluster.stop(slot));
    cluster.start(old);
    assert_eq!(cluster.local(old), all);
    assert_eq!(cluster.log(old).propose("alone", LONG), Err(Error::NoQuorum));
    cluster.start(new);
    assert_eq!(cluster.read(new), all);
}

#[test]
fn a_silent_leader_is_replaced_and_serves_no_stale_read() {
    let cluster = Cluster::new(3);
    let old = cluster.leader();
    cluster.silent.lock().insert(old);
    cluster.propose((old + 1) % 3, "second");
    assert_eq!(cluster.log(old).sync(Duration::from_secs(3)), Err(Error::NoQuorum));
    cluster.silent.lock().clear();
    assert_eq!(cluster.read(old), ["first", "second"]);
}

#[test]
fn both_ends_of_a_cut_link_can_propose() {
    let cluster = Cluster::new(3);
    let leader = cluster.leader();
    cluster.set_cut(leader, (leader + 1) % 3, true);
    (0..3).for_each(|slot| cluster.propose(slot, &slot.to_string()));
    assert_eq!(cluster.read(0), ["first", "0", "1", "2"]);
}

#[test]
fn a_node_resumes_when_its_disk_works_again() {
    let cluster = Cluster::new(3);
    let leader = cluster.leader();
    let slot = (leader + 1) % 3;
    let obstacle = cluster.dir(slot).join("journal.new");
    std::fs::create_dir(&obstacle).unwrap();
    (0..SNAPSHOT_ENTRIES * 2).for_each(|it| cluster.propose(leader, &it.to_string()));
    eventually(|| cluster.log(slot).status().problem.is_some_and(|it| it.contains("cannot write")));
    std::fs::remove_dir(obstacle).unwrap();
    eventually(|| cluster.local(slot) == cluster.local(leader));
}

#[test]
fn invalid_input_is_refused() {
    let cluster = Cluster::new(1);
    let (node, status) = (cluster.log(0), cluster.log(0).status());
    let (id, log) = (status.id, status.log.unwrap());
    let gap = Entry { at: Position { term: 9, leader: id, index: 7 }, payload: Payload::Blank };
    let vote = Vote { term: 9, node: id, is_elected: true };
    let request = Request::Append { vote, after: None, entries: vec![gap], commit: None }.into();
    let message = Message::Request { log, from: id, to: id, counts: [].into(), request };
    let message = serde_json::to_vec(&message).unwrap();
    for bytes in [&b""[..], b"{]", &message] {
        assert!(node.handle(bytes).contains(r#""Refused""#));
    }
    assert!(matches!(node.propose(&"x".repeat(ENTRY_LEN_MAX + 1), LONG), Err(Error::Failed(_))));
    assert!(node.initialize(&[id]).is_err());
    assert_eq!(cluster.read(0), ["first"]);
}

#[test]
fn random_faults_neither_lose_nor_repeat_an_entry() {
    let (cluster, is_over) = (Cluster::new(3), AtomicBool::new(false));
    let ids = cluster.log(0).status().ids;
    let client = |slot| {
        let mut results = Vec::new();
        while !is_over.load(Relaxed) {
            let (entry, time) = (format!("{slot}.{}", results.len()), Duration::from_secs(5));
            results.extend(cluster.try_log(slot).map(|log| (log.propose(&entry, time), entry)));
            std::thread::sleep(SECOND / 10);
        }
        results
    };
    cluster.loss.store(5, Relaxed);
    let results = std::thread::scope(|scope| {
        let clients = [0, 1, 2].map(|slot| scope.spawn(move || client(slot)));
        for _ in 0..30 {
            std::thread::sleep(SECOND);
            let slot = fastrand::u32(..3);
            match fastrand::u32(..4) {
                0 => {
                    cluster.stop(slot);
                    cluster.start(slot);
                }
                fault => cluster.set_cut(slot, (slot + 1) % 3, fault == 1),
            }
        }
        is_over.store(true, Relaxed);
        clients.map(|client| client.join().unwrap()).concat()
    });
    cluster.loss.store(0, Relaxed);
    (0..3).for_each(|slot| cluster.set_cut(slot, (slot + 1) % 3, false));
    eventually(|| cluster.read(0) == cluster.read(1) && cluster.read(1) == cluster.read(2));
    assert!((0..3).all(|slot| ids.contains(&cluster.log(slot).status().id)), "a false rollback");
    let all = cluster.read(0);
    for (result, entry) in results {
        let places = Vec::from_iter((1..=all.len()).filter(|place| all[place - 1] == entry));
        match result {
            Ok(place) => assert_eq!(places, [place.parse::<usize>().unwrap()]),
            Err(Error::Unknown) => assert!(places.len() <= 1),
            Err(_) => assert!(places.is_empty()),
        }
    }
}
