//! Nodes that come, go, and lose their disks.

use super::cluster::{eventually, Cluster};
use crate::{request_force, Error, Slots};
use std::cell::Cell;
use std::time::Duration;

#[test]
fn a_cluster_grows_to_five_voters_and_shrinks_without_its_leader() {
    let (cluster, all) = (Cluster::new(1), [0, 1, 2, 3, 4, 5]);
    (1..6).for_each(|slot| cluster.start(slot));
    cluster.settle(&all[..5], &all[..5]);
    assert!(cluster.settle(&all, &all[..5]).is_empty());
    cluster.propose(5, "learner");
    cluster.stop(1);
    cluster.settle(&all, &[0, 2, 3, 4, 5]);
    cluster.settle(&[4, 5], &[4, 5]);
    assert_eq!(cluster.read(4), ["first", "learner"]);
    assert_eq!(cluster.log(0).propose("removed", Duration::from_secs(2)), Err(Error::NoQuorum));
}

#[test]
fn the_voters_change_only_with_consent_and_with_a_majority_present() {
    let (cluster, was_asked) = (Cluster::new(3), Cell::new(false));
    let wanted = Slots::from([0, 1]);
    let refuse = |sets: &[Slots]| {
        assert_eq!(sets, [[0, 1, 2].into(), [0, 1].into()]);
        was_asked.set(true);
        false
    };
    eventually(|| {
        cluster.log(cluster.leader()).reconcile(&wanted, &refuse).is_ok() && was_asked.get()
    });
    cluster.stop(1);
    let leader = cluster.log(cluster.leader());
    leader.reconcile(&wanted, &|_| true).unwrap();
    assert_eq!(leader.status().voters, [Slots::from([0, 1, 2])]);
}

#[test]
fn a_node_with_a_new_disk_votes_only_after_it_has_caught_up() {
    let cluster = Cluster::new(3);
    cluster.stop(2);
    cluster.propose(0, "second");
    cluster.stop(0);
    cluster.replace_disk(1);
    cluster.start(2);
    assert_eq!(cluster.log(2).sync(Duration::from_secs(5)), Err(Error::NoQuorum));
    cluster.start(0);
    assert!(cluster.settle(&[0, 1, 2], &[0, 1, 2]).is_empty());
    cluster.stop(0);
    assert_eq!(cluster.read(1), ["first", "second"]);
}

#[test]
fn a_disk_from_a_backup_cannot_outvote_an_entry_that_it_has_forgotten() {
    let cluster = Cluster::new(3);
    let (path, old) = (cluster.dir(1).join(crate::journal::FILE), cluster.log(1).status().id);
    let backup = std::fs::read(&path).unwrap();
    for entry in 0..10 {
        cluster.propose(1, &entry.to_string());
        cluster.read(2);
    }
    cluster.stop(2);
    cluster.propose(0, "last");
    (0..2).for_each(|slot| cluster.stop(slot));
    std::fs::write(path, backup).unwrap();
    (1..3).for_each(|slot| cluster.start(slot));
    eventually(|| cluster.log(1).status().id != old);
    assert_eq!(cluster.log(2).sync(Duration::from_secs(5)), Err(Error::NoQuorum));
    cluster.start(0);
    cluster.settle(&[0, 1, 2], &[0, 1, 2]);
    assert_eq!(cluster.read(1).last().unwrap(), "last");
}

#[test]
fn a_pair_survives_the_loss_of_either_disk() {
    let cluster = Cluster::new(2);
    for slot in [1, 0] {
        cluster.replace_disk(slot);
        cluster.settle(&[0, 1], &[0, 1]);
        assert_eq!(cluster.read(slot), ["first"]);
    }
}

#[test]
fn a_forced_membership_keeps_the_latest_surviving_log() {
    let cluster = Cluster::new(4);
    cluster.stop(0);
    cluster.propose(1, "second");
    (1..4).for_each(|slot| cluster.stop(slot));
    request_force(&cluster.dir(0)).unwrap();
    cluster.start(1);
    cluster.start(0);
    cluster.settle(&[0, 1], &[0, 1]);
    cluster.propose(0, "third");
    assert!(!cluster.dir(0).join("force").exists());
    cluster.start(2);
    cluster.settle(&[0, 1, 2], &[0, 1, 2]);
    assert_eq!(cluster.read(2), ["first", "second", "third"]);
}

#[test]
fn a_node_of_another_cluster_joins_only_without_its_log() {
    let cluster = Cluster::new(1);
    cluster.start(1);
    cluster.log(1).initialize(&[cluster.log(1).status().id]).unwrap();
    cluster.propose(1, "other");
    let wanted = Slots::from([0, 1]);
    cluster.log(0).reconcile(&wanted, &|_| true).unwrap();
    assert_eq!(cluster.log(0).status().members, [0].into());
    cluster.replace_disk(1);
    cluster.settle(&[0, 1], &[0, 1]);
    assert_eq!(cluster.read(1), ["first"]);
}

#[test]
fn a_single_node_keeps_its_log_in_another_slot() {
    let cluster = Cluster::new(1);
    cluster.stop(0);
    std::fs::rename(cluster.dir(0), cluster.dir(7)).unwrap();
    cluster.start(7);
    assert_eq!(cluster.read(7), ["first"]);
}
