//! The commits of a tandem job in a cluster without older nodes.

use super::{memory, Nodes, JOB, MIB};
use crate::checkpoint::replicas::copies::Missing;
use crate::checkpoint::replicas::disk::sync_tests::{self, Counts};
use crate::checkpoint::replicas::state::{Timer, Work};
use crate::checkpoint::replicas::{commit, copies, disk, notes, rehearsal, stream};
use crate::cluster::agreement::grants;
use crate::cluster::record::checkpoints::{Restored, Stored};
use crate::cluster::table::store;
use crate::job::lifecycle::failure;
use holon_checkpoint_file::BLOCK_LEN;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

impl Nodes {
    /// The log has checkpoint 2 and a stream, of which the other nodes hear nothing further.
    fn streaming() -> Self {
        let mut nodes = Self::new();
        nodes.change_everywhere(|it| it.checkpoints.tandem = true);
        for it in &nodes.all {
            it.cluster.state().versions.extend((0..3).map(|slot| (slot, "10".to_owned())));
        }
        for bytes in [&b"1"[..], &b"12"[..]] {
            nodes.store(bytes).expect("stored");
        }
        nodes.work.live.as_mut().expect("a stream").announcement = Timer::after(Duration::MAX);
        nodes
    }

    fn logged_number(&self) -> u64 {
        grants::of(self.cluster(0), &self.job(0)).expect("a grant").checkpoint
    }

    fn notes(&self, slot: usize) -> PathBuf {
        notes::path(&self.all[slot].node, JOB, self.job(0).checkpoints.stream.expect("a stream"))
    }

    /// Damages only the last checkpoint. If it `is_unfinished`, its sync is not known either.
    fn tear(&self, slot: usize, last: &Stored, is_unfinished: bool) {
        let overwrite = |path: PathBuf, offset: u64| {
            let file = File::options().write(true).open(path).expect("opened");
            file.write_all_at(b"damage", offset).expect("written");
        };
        overwrite(disk::path(&self.all[slot].node, JOB, last.file), last.len - last.new_bytes);
        if is_unfinished {
            overwrite(self.notes(slot), 2 * BLOCK_LEN as u64);
        }
    }
}

#[test]
fn an_epoch_has_one_sync_in_series() {
    let mut nodes = Nodes::streaming();
    let top = |slot: usize| nodes.all[slot].node.state_dir.canonicalize().expect("it exists");
    let tops: Vec<PathBuf> = (0..3).map(top).collect();
    let tables = || Vec::from_iter(tops.iter().map(|it| fs::read(it.join(store::RECORDS)).ok()));
    let before = tables();
    // The log would have to sync too.
    nodes.lost.lock().extend([(1, "AppendLog"), (1, "SyncLog"), (2, "")]);
    for len in [BLOCK_LEN, 2 * MIB] {
        let counts = sync_tests::during(tops.clone(), 4, || {
            nodes.store(&memory(1, len)).expect("stored");
        });
        assert_eq!(counts, Counts { all: 4, in_series: 1 }, "the data and a note on two nodes");
    }
    assert_eq!(nodes.job(0).checkpoints.released.len, 2 * MIB as u64);
    assert!(nodes.logged_number() == 2 && tables() == before);
}

#[test]
fn a_takeover_finds_the_last_checkpoint_and_ends_the_stream() {
    let mut nodes = Nodes::streaming();
    nodes.store(b"123").expect("stored");
    nodes.store(b"1234").expect("stored");
    assert_eq!(nodes.job(2).checkpoints.number(), 2);
    assert_eq!(nodes.recover(2).expect("fetched"), b"1234");
    // The old home can still reach its holder.
    nodes.lost.lock().extend([(1, "AppendLog"), (2, "AppendLog")]);
    nodes.store(b"12345").expect_err("the stream is sealed");
    assert_eq!(nodes.job(0).checkpoints.released.len, 4);
}

#[test]
fn the_home_alone_knows_the_last_checkpoint_too() {
    let mut nodes = Nodes::streaming();
    nodes.store(b"123").expect("stored");
    nodes.power_off(1);
    assert_eq!(nodes.choose(2, &nodes.job(2), false).expect("fetched"), b"123");
    nodes.power_off(0);
    assert!(matches!(nodes.choose(2, &nodes.job(2), true), Err(Missing::ForNow(_))));
}

#[test]
fn a_new_holder_releases_nothing_until_the_log_names_it() {
    let mut nodes = Nodes::streaming();
    nodes.power_off(1);
    nodes.lost.lock().push((2, "AppendLog"));
    for _ in 0..2 {
        nodes.store(b"123").expect_err("there is no majority");
        assert_eq!(nodes.job(0).checkpoints.released.len, 2);
    }
    nodes.lost.lock().pop();
    assert_eq!(nodes.store(b"1234").expect("stored").holders, [0, 2]);
}

#[test]
fn a_damaged_last_checkpoint_does_not_pass_for_an_unfinished_one() {
    for is_unfinished in [false, true] {
        let mut nodes = Nodes::streaming();
        let last = nodes.store(b"123").expect("stored");
        (0..2).for_each(|slot| nodes.tear(slot, &last, is_unfinished));
        let chosen = |by_hand| nodes.choose(2, &nodes.job(2), by_hand).ok();
        let previous = is_unfinished.then(|| b"12".to_vec());
        assert_eq!(chosen(false), previous);
        fs::remove_file(nodes.notes(0)).expect("removed");
        assert_eq!([chosen(false), chosen(true)], [None, previous]);
        let refusal = nodes.choose(2, &nodes.job(2), false).expect_err("refused").to_string();
        assert_eq!(refusal.contains("restore --previous"), is_unfinished, "{refusal}");
        nodes.power_off(0);
        assert!(matches!(nodes.choose(2, &nodes.job(2), true), Err(Missing::ForNow(_))));
    }
}

#[test]
fn a_late_request_leaves_the_later_checkpoints_on_the_holder() {
    let mut nodes = Nodes::streaming();
    let stream = nodes.job(0).checkpoints.stream.expect("a stream");
    let [late, last] = [&b"123"[..], &b"1234"[..]].map(|it| nodes.store(it).expect("stored"));
    let start = late.len - late.new_bytes;
    copies::send_noted(nodes.cluster(0), (JOB, stream), &late, start).expect_err("it is too late");
    assert!(disk::has(&nodes.all[1].node, JOB, &last));
}

#[test]
fn a_restarted_daemon_continues_after_the_last_checkpoint_of_its_stream() {
    for is_repair in [false, true] {
        let mut nodes = Nodes::streaming();
        let stale = nodes.job(0).checkpoints;
        nodes.store(b"123").expect("stored");
        nodes.cluster(0).state().jobs.change(JOB, |it| it.checkpoints = stale);
        nodes.work = Work::default();
        if is_repair {
            assert_eq!((nodes.repair(), nodes.logged_number()), (vec![0, 1], 3));
        }
        assert_eq!(nodes.store(b"1234").expect("stored").number, 4);
    }
}

#[test]
fn the_holder_rehearses_a_takeover_once() {
    let nodes = Nodes::streaming();
    let due = || [1, 2].map(|slot| rehearsal::take_due(&nodes.all[slot]).len());
    assert_eq!(due(), [0, 0]);
    nodes.power_off(0);
    assert_eq!([due(), due()], [[1, 0], [0, 0]]);
}

#[test]
fn the_first_checkpoint_of_a_restored_run_does_not_record_the_previous_one_again() {
    for is_restored in [false, true] {
        let mut nodes = Nodes::streaming();
        let restored = Restored { run: nodes.job(0).restarts(), number: 2, log_len: 0 };
        nodes.cluster(0).state().jobs.change(JOB, |it| {
            it.checkpoints.restored = is_restored.then_some(restored);
            it.checkpoints.last.as_mut().expect("stored").is_committed = false;
        });
        nodes.lost.lock().extend([(1, "AppendLog"), (2, "AppendLog")]);
        assert_eq!(nodes.store(b"123").is_ok(), is_restored, "only the stream needs no log");
    }
}

#[test]
fn a_takeover_cannot_overlook_a_later_stream() {
    let mut nodes = Nodes::streaming();
    let mut before = nodes.job(2);
    let sealed = stream::seal(nodes.cluster(2), &before, false).expect("a checkpoint");
    nodes.store(b"123").expect("the log takes it");
    before.checkpoints.stream = sealed.stream;
    // The log would accept this number, as that of an attempt which has failed.
    let next = before.next_run(2, Some(Stored { number: 3, ..sealed.expected.clone() }));
    let error = failure::claim(&nodes.all[2].jobs, &next).expect_err("outdated");
    assert!(error.why.contains("newer record"), "{}", error.why);
}

#[test]
fn an_older_node_or_a_new_file_sends_the_commit_through_the_log() {
    for is_older in [false, true] {
        let mut nodes = Nodes::streaming();
        let notes = nodes.notes(0);
        if is_older {
            nodes.cluster(0).state().versions.insert(2, "9".into());
        } else {
            nodes.work.chain = None;
        }
        nodes.store(b"123").expect("stored");
        assert_eq!((nodes.logged_number(), nodes.job(1).checkpoints.open_stream()), (3, None));
        nodes.files_after_sweep(0);
        assert!(!notes.exists());
    }
}

#[test]
fn an_announcement_is_on_the_disk_of_the_home_with_a_new_revision() {
    let mut nodes = Nodes::streaming();
    let revision = nodes.job(0).revision();
    nodes.store(b"123").expect("stored");
    assert_eq!(nodes.job(0).revision(), revision);
    commit::announce(nodes.cluster(0), Some(nodes.job(0)));
    assert!(nodes.job(0).revision() > revision && store::is_current(nodes.cluster(0)));
}
