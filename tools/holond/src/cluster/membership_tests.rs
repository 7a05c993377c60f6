//! Checks that no job runs twice and no job number is allocated twice, however nodes.toml changes.

use super::simulation::{set, Cluster};
use super::*;
use crate::cluster::membership::persist::AHEAD;
use crate::cluster::peers::{self, Hello};
use crate::rpc::decode_reply;

#[test]
fn from_three_to_five_file_by_file() {
    let mut cluster = Cluster::new("a b c");
    assert_eq!(cluster.quorate(), "abc");
    cluster.start("cde", "a b c d e");
    assert_eq!(cluster.quorate(), "abc");
    cluster.cut("ab");
    assert_eq!(cluster.quorate(), "ab", "three of five are no quorum yet");
    cluster.cut("");
    cluster.start("ba", "a b c d e");
    assert_eq!(cluster.quorate(), "abcde");
    cluster.cut("ab");
    assert_eq!(cluster.quorate(), "cde");
    assert!(cluster.fences('a') && !cluster.fences('c'));
}

/// From one file to another.
const CHANGES: [(&str, &str); 9] = [
    ("a", "a2"),
    ("a b", "a b2"),
    ("a b", "a b2 c"),
    ("a b c", "a b2 c"),
    ("a b c", "a b c d"),
    ("a b c", "a b c d e"),
    ("a b c", "a b"),
    ("a b c", "a b g"),
    ("a b c d", "a b c"),
];

#[test]
fn each_change_ends_in_a_quorum_and_no_job_with_it() {
    for (old, new) in CHANGES {
        let machines = new.replace([' ', '2'], "");
        for first in 0..machines.len() {
            let (later, sooner) = machines.split_at(first);
            let mut cluster = Cluster::new(old);
            for machine in sooner.chars().chain(later.chars()) {
                cluster.start(&machine.to_string(), new);
                cluster.fence();
            }
            let end = (cluster.quorate(), cluster.running());
            assert_eq!(end, (machines.clone(), "a".into()), "{old} to {new} from {sooner}");
        }
    }
}

#[test]
fn all_keys_can_be_renewed() {
    let mut cluster = Cluster::new("a b c");
    cluster.start("abc", "a2 b2 c2");
    assert_eq!(cluster.quorate(), "abc");
}

#[test]
fn machines_that_were_tried_alone_become_a_cluster() {
    let mut cluster = Cluster::default();
    for machine in ["a", "b", "c"] {
        cluster.start(machine, machine);
    }
    cluster.start("abc", "a b c");
    assert_eq!(cluster.quorate(), "abc");
}

#[test]
fn a_machine_that_was_tried_alone_replaces_no_members() {
    let mut cluster = Cluster::new("a b c");
    cluster.start("d", "d");
    cluster.start("da", "a b c d");
    assert_eq!(cluster.quorate(), "abc");
    assert!(!cluster.fences('b'));
    cluster.start("bc", "a b c d");
    assert_eq!(cluster.quorate(), "abcd");
}

#[test]
fn nor_do_machines_with_records_of_a_version_that_kept_no_members() {
    let mut cluster = Cluster::new("a b c");
    let file = "a b c d e";
    for (slot, machine) in [(3, 'd'), (4, 'e')] {
        cluster.machines.entry(machine).or_default().members =
            Membership::new(slot, Member::first(slot, set(file)));
    }
    cluster.start("dea", file);
    cluster.cut("bc");
    assert_eq!(cluster.quorate(), "bc");
}

#[test]
fn an_upgraded_cluster_keeps_its_quorum() {
    let mut cluster = Cluster::default();
    for (slot, machine) in (0..).zip('a'..='c') {
        cluster.machines.entry(machine).or_default().members =
            Membership::new(slot, Member::first(slot, set("a b c")));
    }
    cluster.start("ab", "a b c");
    assert_eq!(cluster.quorate(), "abc");
    let in_force: Sets = [(CLUSTER, set("a b c"))].into();
    assert!(cluster.machines.values().all(|it| it.members.ours.sets == in_force));
}

#[test]
fn a_new_node_takes_the_place_of_one_that_dies_meanwhile() {
    let mut cluster = Cluster::new("a b c");
    cluster.start("abc", "a b c d");
    cluster.cut("c");
    cluster.start("d", "a b c d");
    assert_eq!(cluster.quorate(), "abd");
}

#[test]
fn an_undone_change_costs_no_quorum() {
    let mut cluster = Cluster::new("a b c");
    // Most of these are not there at all.
    cluster.start("ab", "a b g d e f");
    assert_eq!(cluster.quorate(), "");
    cluster.start("ab", "a b c");
    assert_eq!(cluster.quorate(), "abc");
    cluster.start("abc", "a b c d e");
    assert_eq!(cluster.quorate(), "abc", "absent nodes block nothing");
    cluster.start("abc", "a b c");
    cluster.cut("c");
    assert_eq!(cluster.quorate(), "ab");
}

#[test]
fn a_replaced_machine_keeps_its_jobs_until_it_has_lost_the_quorum() {
    let mut cluster = Cluster::new("c b a");
    cluster.machines.values_mut().for_each(|it| it.is_running = false);
    cluster.machines.get_mut(&'c').expect("started").is_running = true;
    // Machine b goes by the old file, and so does the one that is replaced.
    cluster.start("ga", "g b a");
    cluster.fence();
    assert!(!cluster.take_over('a', || false) && !cluster.take_over('b', || false));
    assert_eq!(cluster.running(), "c");
    cluster.start("b", "g b a");
    cluster.fence();
    assert_eq!(cluster.running(), "");
    assert!(cluster.take_over('a', || false));
}

#[test]
fn neither_half_decides_before_the_administrator_says_so() {
    let mut cluster = Cluster::new("a b c d");
    cluster.start("ab", "a b");
    cluster.start("cd", "- - c d");
    assert_eq!(cluster.quorate(), "");
    let a = cluster.machines.get_mut(&'a').expect("started");
    a.members.ours.sets = [(AHEAD, set("a b"))].into();
    cluster.talk();
    assert_eq!(cluster.quorate(), "ab", "one node tells the others");
}

#[test]
fn a_node_with_a_fresh_disk_is_let_in_by_most() {
    let mut cluster = Cluster::new("a b c");
    cluster.cut("b");
    cluster.lose_disk('c');
    cluster.talk();
    assert_eq!(cluster.quorate(), "", "one of three has a say");
    cluster.cut("");
    cluster.talk();
    assert_eq!(cluster.quorate(), "abc");
}

#[test]
fn a_fresh_disk_gets_no_vote_from_a_machine_that_was_tried_alone() {
    let mut cluster = Cluster::new("a b c");
    cluster.start("d", "d");
    cluster.start("a", "a b c d");
    cluster.cut("ad");
    cluster.lose_disk('a');
    cluster.start("d", "a b c d");
    assert!(cluster.machines[&'a'].members.ours.is_new(), "b and c know what it has recorded");
    cluster.cut("");
    cluster.start("bc", "a b c d");
    assert_eq!(cluster.quorate(), "abcd");
}

#[test]
fn a_node_ends_its_jobs_only_if_others_may_start_them() {
    let may = |nodes: &str, up: &[u32], left: &[u32]| {
        let members = Membership::new(0, Member::first(0, set(nodes)));
        members.others_may_decide(up, left)
    };
    assert!(may("a b c", &[0], &[]));
    assert!(!may("a b c", &[0, 1], &[]), "it has the quorum itself");
    assert!(!may("a b c", &[0], &[1]), "one has left: the other alone decides nothing");
    assert!(!may("a b", &[0], &[]));
    assert!(!may("a b c d", &[0, 1], &[]), "neither half decides");
    assert!(may("a b c d e", &[0, 1], &[]));
}

#[test]
fn a_full_disk_keeps_no_job_alive() {
    let mut cluster = Cluster::new("a b c");
    cluster.machines.get_mut(&'a').expect("started").is_full = true;
    cluster.start("bcdea", "a b c d e");
    cluster.cut("ab");
    assert!(cluster.fences('a'), "by its disk it has two of three");
}

#[test]
fn who_knows_later_members_does_not_vote_with_the_earlier_ones() {
    let [old, new] = [(0, set("a b c")), (1, set("a b c d e"))];
    let mut members = Membership::new(1, Member::first(1, old.1.clone()));
    members.ours.sets.insert(new.clone());
    let votes = |members: &Membership, asked: &[&(u64, Members)]| {
        members.votes_by(&asked.iter().map(|set| (*set).clone()).collect())
    };
    assert!(!votes(&members, &[&old]));
    assert!(votes(&members, &[&old, &new]) && votes(&members, &[&new]));
    members.ours.sets.clear();
    assert!(!votes(&members, &[&new]), "a new node has no vote");
}

#[test]
fn a_late_answer_takes_nothing_back() {
    let mut members = Membership::new(0, Member::first(0, set("a b c")));
    let word = |sets: &[&str]| Member {
        sets: (0..).zip(sets.iter().map(|nodes| set(nodes))).collect(),
        ..Member::default()
    };
    let later = word(&["a b c", "a b c d"]);
    members.hear(1, later.clone());
    members.hear(1, word(&["a b c"]));
    assert_eq!(members.said[&1], later);
}

/// Random numbers below a limit, the same in each run.
fn dice() -> impl FnMut(usize) -> usize {
    let mut seed = 1u64;
    move |below| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % below
    }
}

#[test]
fn no_job_runs_twice() {
    let mut draw = dice();
    let (mut runs, mut numbers) = (0, 0);
    for round in 0..5000 {
        let (old, new) = CHANGES[draw(CHANGES.len())];
        // Somebody changes the file once more before all have it.
        let files = [old, new, new, CHANGES[1 + draw(CHANGES.len() - 1)].1].map(set);
        let mut cluster = Cluster::new(old);
        for machine in new.chars().filter(|it| it.is_alphabetic() && !old.contains(*it)) {
            if draw(2) == 0 {
                // It was tried alone first.
                cluster.start_one(machine, &set(&machine.to_string()));
                cluster.start_one(machine, &files[1]);
            }
        }
        let (mut lost, mut given) = (None, BTreeSet::new());
        for step in 0..40 {
            let machine = ('a'..='g').nth(draw(7)).expect("one of seven");
            let action = draw(24);
            match action {
                0..=3 => cluster.start_one(machine, &files[draw(files.len())]),
                4 => cluster.cut(&('a'..='g').filter(|_| draw(2) == 0).collect::<String>()),
                5 | 6 => cluster.change_link('a', machine),
                7 => cluster.cut(""),
                _ if !cluster.machines.contains_key(&machine) => {}
                8 => {
                    // One at a time: nobody may know what most have lost, or who alone decided.
                    let has_vote = |it: char| !cluster.machines[&it].members.ours.is_new();
                    if old.len() > 1 && has_vote(machine) && lost.is_none_or(has_vote) {
                        lost = Some(machine);
                        cluster.lose_disk(machine);
                    }
                }
                9 | 10 => {
                    let it = cluster.machines.get_mut(&machine).expect("started");
                    it.is_full ^= action == 9;
                    it.hello = Some(it.members.ours.clone());
                }
                11..=13 => {
                    cluster.fence();
                    runs += usize::from(cluster.take_over(machine, || draw(3) == 0));
                    let running = cluster.running();
                    assert!(running.len() <= 1, "round {round}, step {step}: {running}");
                }
                14..=16 => {
                    if let Some(number) = cluster.take_number(machine, || draw(3) == 0) {
                        numbers += 1;
                        assert!(given.insert(number), "round {round}, step {step}: {number}");
                    }
                }
                _ => cluster.say(machine, || draw(4) == 0),
            }
        }
    }
    assert!(runs > 100 && numbers > 1000, "{runs} runs and {numbers} numbers only");
}

#[test]
fn hellos_arrive_as_they_were_sent() {
    let cluster = crate::daemon::tests::daemon().cluster.clone();
    cluster.state().up.insert(1);
    assert_eq!(
        (cluster.voters(), cluster.has_quorum()),
        (vec![0, 1], true),
        "it has not spoken yet"
    );
    let hello = peers::own_hello(&cluster, 1);
    let request = serde_json::to_vec(&hello).expect("JSON");
    let reply = serde_json::to_vec(&Ok::<_, ()>(hello)).expect("JSON");
    let asked: Hello = serde_json::from_slice(&request).expect("a hello");
    let mut said = decode_reply::<Hello>(&reply).expect("a hello");
    let ours = cluster.state().membership.ours.clone();
    assert_eq!([&asked.config.member, &said.config.member], [&ours; 2]);
    said.config.member.sets.clear();
    peers::merge_hello(&cluster, 1, &said);
    assert_eq!(
        (cluster.voters(), cluster.has_quorum()),
        (vec![0], false),
        "a new node has no vote"
    );
}
