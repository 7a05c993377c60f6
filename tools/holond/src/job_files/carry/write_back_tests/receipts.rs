//! What becomes of files that are not known to be durable elsewhere.

use super::merging::{sh_as_root, Mounted};
use super::{sh, Bench, JOB};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::files::Location;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::store;
use crate::host::cgroup::Instance;
use crate::host::tasks::IS_INLINE;
use crate::job::carried::mount;
use crate::job::lifecycle::end::durable;
use crate::job::witnesses;
use crate::job::writes::{Author, Scope, Writes};
use crate::job_files::carry::destination::Purpose;
use crate::job_files::carry::displaced::AddReports;
use crate::job_files::carry::feed::Feed;
use crate::job_files::carry::fetch::ReleaseResults;
use crate::job_files::carry::original::Sequel;
use crate::job_files::carry::results::{copy_tree, tick};
use crate::job_files::carry::{lost, moving};
use crate::job_files::copy::scan::Scan;
use crate::rpc::ACTION_TIME;
use holon_checkpoint_file::Reader;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// Set when a test is repeated in a mount namespace of its own.
const IS_PRIVATE: &str = "HOLON_TEST_THIN";
const WRITE: &str = "seq 1500000 >result";

fn as_root(directory: &Path, script: &str) -> bool {
    let mut command = Command::new("sh");
    command.args(["-c", script]).current_dir(directory).stderr(Stdio::null());
    command.status().expect("a shell").success()
}

/// Runs a test whose original is an ext4 on a thin device.
fn on_thin_device(test: impl FnOnce(&Bench)) {
    if std::env::var_os(IS_PRIVATE).is_none() {
        return holon_simkit::privileges::repeat_with_mounts(&[(IS_PRIVATE, "1".as_ref())]);
    }
    let bench = Bench::new(false, ":");
    // The metadata are at the start, and can always be written.
    let script = "mkdir pool && mount -t tmpfs -o size=48M pool pool \
        && mkfs.ext4 -q -b 4096 -N 256 -O ^has_journal pool/image 100M >/dev/null \
        && fallocate -l 1M pool/image && mount -o loop,errors=continue pool/image work \
        && rmdir work/lost+found && chown nobody:nogroup work";
    match as_root(bench.top.path(), script) {
        true => test(&bench),
        false => holon_simkit::privileges::skip("it needs mkfs.ext4 and a loop device"),
    }
    as_root(bench.top.path(), "umount -l work pool");
}

impl Bench {
    /// Lets the write-back of what `write` does fail. Other programs' syncs take the errors.
    fn while_full(&self, write: impl FnOnce()) {
        assert!(!as_root(self.top.path(), "cat /dev/zero >pool/filler"));
        write();
        assert!(!as_root(self.top.path(), "sync -f work || sync work/result"));
        assert!(as_root(self.top.path(), "rm pool/filler && sync -f work"));
    }

    fn has_result_after_remount(&self) -> bool {
        witnesses::tick(&self.it.jobs);
        let script = "umount work && mount -o loop pool/image work";
        assert!(as_root(self.top.path(), script));
        as_root(&self.original, "seq 1500000 | cmp -s - result")
    }

    fn begin_in_original(&self) {
        let record = self.record();
        self.it.jobs.witnesses.begin(&record, Some(&[mount(&self.it.node, &record, 0, false)]));
    }

    /// Returns a checkpoint with a `result` that is not on the disk. The job then runs `rest`.
    fn fail_at_end(&self, rest: &str) -> Reader {
        self.hear(|it| it.checkpoints.every_ms = Some(60_000));
        self.begin_in_original();
        self.while_full(|| drop(sh(&self.original, WRITE)));
        let reader = self.checkpoint(|_| ());
        sh(&self.original, rest);
        durable::sync(&self.it.jobs, &self.record());
        assert!(self.record().sync_error().is_some());
        reader
    }

    fn leave_and_sync(&self) {
        let record = self.record();
        self.leave(":");
        // The second attempt of a handover finds clean pages.
        assert!(moving::sync_originals(&self.it, &record));
        assert!(moving::sync_originals(&self.it, &record));
    }

    /// Applies the record that another node has made, and tidies up.
    fn hear(&self, change: impl FnOnce(&mut JobRecord)) {
        drop(self.it.cluster.state().jobs.change(JOB, change));
        store::write(&self.it.cluster);
        tick(&self.it);
    }

    /// Has the job's copy arrive as in a move, and writes `result` in it.
    fn work_in_copy(&self) {
        self.leave(":");
        sh(&self.copy, "echo done >result");
        self.hear(|_| ());
    }
}

#[test]
fn what_a_failed_sync_has_lost_is_written_again() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        bench.begin_in_original();
        sh(&bench.original, "echo old >notes; sync notes");
        bench.while_full(|| drop(sh(&bench.original, WRITE)));
        bench.leave_and_sync();
        sh(&bench.original, "echo mine >>notes; ln result link; rm link");
        assert_eq!(bench.end(), None);
        assert_eq!(bench.kept("notes"), "old\n");
        assert!(bench.has_result_after_remount());
        assert_eq!(sh(&bench.original, "cat notes"), "old\nmine\n");
    });
}

#[test]
fn an_error_during_a_restart_of_the_daemon_is_not_missed() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        bench.begin_in_original();
        let stored = bench.it.jobs.witnesses.descriptors();
        bench.it.jobs.witnesses.forget(JOB);
        bench.while_full(|| drop(sh(&bench.original, WRITE)));
        bench.it.jobs.witnesses.adopt(stored);
        bench.leave_and_sync();
        assert_eq!(bench.end(), None);
        assert!(bench.has_result_after_remount());
    });
}

#[test]
fn a_job_that_an_earlier_daemon_has_started_misses_no_later_error() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        IS_INLINE.set(true);
        witnesses::adopt(&bench.it.jobs);
        IS_INLINE.set(false);
        bench.while_full(|| drop(sh(&bench.original, WRITE)));
        bench.leave_and_sync();
        assert_eq!(bench.end(), None);
        assert!(bench.has_result_after_remount());
    });
}

#[test]
fn a_job_in_the_foreground_misses_no_error_after_its_first_checkpoint() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        bench.hear(|it| {
            (it.files, it.carried, it.has_log) = (Location::Local, Vec::new(), false);
            it.account.home = bench.original.display().to_string();
            it.checkpoints.last = Some(super::first_checkpoint());
        });
        witnesses::tick(&bench.it.jobs);
        bench.while_full(|| drop(sh(&bench.original, WRITE)));
        durable::sync(&bench.it.jobs, &bench.record());
        assert!(bench.record().sync_error().is_some());
    });
}

#[test]
fn a_restore_after_a_failed_end_writes_the_checkpoints_files_again() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        bench.roll_back(&bench.fail_at_end(":"), None);
        assert_eq!(bench.end(), None);
        assert!(bench.has_result_after_remount());
    });
}

#[test]
fn a_write_error_of_a_lost_run_is_not_missed() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        bench.hear(|it| it.checkpoints.every_ms = Some(60_000));
        bench.begin_in_original();
        bench.while_full(|| drop(sh(&bench.original, WRITE)));
        let reader = bench.checkpoint(|_| ());
        // An ordinary job has no directories before its restore.
        let carried = bench.record().carried;
        bench.hear(|it| {
            it.forge().state = JobState::Lost;
            it.carried.clear();
        });
        IS_INLINE.set(true);
        witnesses::tick(&bench.it.jobs);
        IS_INLINE.set(false);
        assert!(bench.it.jobs.witnesses.descriptors().is_empty());
        bench.hear(|it| {
            it.forge().state = JobState::Running;
            it.carried = carried;
        });
        // This gives the job a copy.
        sh(&bench.original, "echo 1 >doubtful");
        assert!(bench.roll_back(&reader, None));
        sh(&bench.original, "ln result link; rm link");
        assert_eq!(bench.end(), None);
        assert!(bench.has_result_after_remount());
    });
}

#[test]
fn a_rollback_after_a_failed_end_does_not_just_shorten_a_file() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        let reader = bench.fail_at_end("echo more >>result");
        assert!(!bench.roll_back(&reader, Some(Writes::fixed(&[], Author::Job))));
        assert_eq!(bench.end(), None);
        assert!(bench.has_result_after_remount());
    });
}

#[test]
fn a_write_back_after_a_failed_end_does_not_trust_a_renamed_file() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        assert!(bench.roll_back(&bench.fail_at_end("mv result done"), None));
        sh(&bench.copy, "mv result done");
        assert_eq!(bench.end(), None);
        sh(&bench.original, "mv done result");
        assert!(bench.has_result_after_remount());
    });
}

#[test]
fn the_note_of_a_failed_sync_survives_a_power_cut() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    let (top, place) = (bench.top.path(), bench.place());
    let _mounted = Mounted(top.join("holon/carried"));
    sh_as_root(top, "mkfs.ext4 -q disk 8M; mount -m -o loop,commit=600 disk holon/carried");
    place.note_unsynced().expect("noted");
    sh_as_root(top, "cp disk cut; umount -l holon/carried; mount -o loop cut holon/carried");
    assert!(place.unsynced().exists());
}

#[test]
fn a_write_error_fails_its_own_job_and_no_other() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        let jobs = &bench.it.jobs;
        // Each job is a shell with mounts of its own, which runs the line that it is sent.
        let [mut other, mut writer] = [JOB + 1, JOB + 2].map(|job| {
            let (carried, files) = (Vec::new(), Location::Local);
            let mut record = JobRecord { job, carried, files, has_log: true, ..bench.record() };
            record.checkpoints.last = Some(super::first_checkpoint());
            jobs.cluster.state().jobs.merge(record.clone());
            let mut shell = Command::new("unshare");
            shell.args(["-m", "sh", "-c", "echo; while read -r it; do eval \"$it\"; echo; done"]);
            let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("sh");
            let mut lines = BufReader::new(shell.stdout.take().expect("piped")).lines();
            lines.next();
            let (instance, pid) = (Instance { job, restarts: 0 }, shell.id().cast_signed());
            jobs.writes.begin(&record, instance, pid, &Scope::Disk);
            jobs.witnesses.begin(&record, None);
            (record, shell, lines)
        });
        bench.while_full(|| {
            let line = format!("cd {}; {WRITE}\n", bench.original.display());
            let input = writer.1.stdin.as_mut().expect("piped");
            std::io::Write::write_all(input, line.as_bytes()).expect("sent");
            writer.2.next();
            witnesses::tick(jobs);
        });
        let fails = |record: &JobRecord| {
            durable::sync(jobs, record);
            jobs.cluster.job(record.job).is_some_and(|it| it.sync_error().is_some())
        };
        // An error that no program has seen yet goes to any descriptor.
        assert!(!as_root(bench.top.path(), "cat /dev/zero >pool/filler"));
        assert!(as_root(&bench.original, "seq 1500000 >unseen"));
        assert_eq!([fails(&other.0), fails(&writer.0)], [false, true]);
        for shell in [&mut other.1, &mut writer.1] {
            shell.wait().expect("it ends with its input");
        }
    });
}

#[test]
fn the_copy_of_a_portable_job_that_restarts_in_its_original_is_kept() {
    holon_simkit::needs_root!();
    for is_noted in [true, false] {
        let bench = Bench::new(false, "echo 1 >input");
        bench.work_in_copy();
        if !is_noted {
            // As release 0.3.0 has left it.
            fs::remove_file(bench.place().parent.join("run.json")).expect("noted");
        }
        bench.hear(|it| (it.forge().restarts, it.carried[0].copy_on) = (1, None));
        assert!(!bench.copy.exists());
        bench.expire_all();
        assert_eq!(bench.kept("result"), "done\n");
    }
}

#[test]
fn an_arriving_portable_job_notes_its_run_and_keeps_the_copy_of_a_lost_one() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    bench.work_in_copy();
    let away = Carried { node: Some(1), ..Carried::new(&bench.original, 1, false) };
    let next = JobRecord { carried: vec![away], ..bench.record() }.in_run(1);
    assert!(bench.it.cluster.state().jobs.merge(next.clone()));
    for _ in 0..2 {
        moving::prepare(&bench.it, &next).expect("prepared");
        assert_eq!((bench.kept_sets().len(), bench.kept("result")), (1, "done\n".into()));
    }
}

#[test]
fn a_restored_run_that_leaves_at_once_leaves_only_what_was_lost() {
    holon_simkit::needs_root!();
    for has_lost_copy in [false, true] {
        let bench = Bench::new(false, ":");
        bench.work_in_copy();
        let restored = bench.record().in_run(bench.record().restarts() + 1);
        assert!(bench.it.cluster.state().jobs.merge(restored.clone()));
        if has_lost_copy {
            let other = bench.place().parent.join("other");
            fs::create_dir(&other)
                .and_then(|()| fs::write(other.join("only"), "lost"))
                .expect("made");
        }
        lost::follow_leaving_run(&bench.it, &restored).expect("noted");
        bench.hear(|it| it.carried[0].copy_on = None);
        assert!(!bench.copy.exists());
        assert_eq!(bench.kept_sets().len(), if has_lost_copy { 2 } else { 0 });
    }
}

#[test]
fn the_copy_of_a_move_that_was_never_confirmed_outlasts_a_kill() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    bench.work_in_copy();
    let arriving = JobRecord { moving_to: Some(0), ..bench.record() };
    lost::note_run(&bench.it, &arriving).expect("noted");
    bench.hear(|it| (it.forge().state, it.carried[0].copy_on) = (JobState::Ended, None));
    assert!(!bench.copy.exists());
    assert_eq!(bench.kept("result"), "done\n");
}

#[test]
fn a_rollback_keeps_what_only_the_displaced_copy_has() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 >input");
    let reader = bench.checkpoint(|it| it.node = None);
    bench.work_in_copy();
    for _ in 0..2 {
        assert!(bench.roll_back(&reader, None));
        assert_eq!(sh(&bench.copy, "ls"), "input\n");
        assert_eq!((bench.kept_sets().len(), bench.kept("*")), (1, "done\n".into()));
    }
}

#[test]
fn the_files_of_a_displaced_copy_are_named_until_the_end() {
    holon_simkit::needs_root!();
    let bench = Bench::new(true, "echo 1 >input");
    let reader = bench.checkpoint(|it| it.is_partial = true);
    bench.work_in_copy();
    assert!(bench.roll_back(&reader, None));
    let note = bench.record().carried.remove(0).changes.expect("told");
    let advice = format!("`clusterctl files recover {} --to DIR`", bench.kept_sets()[0]);
    assert!(note.contains("displaced 1 file (result)") && note.contains(&advice), "{note}");
    // The job has been rolled back on another node too.
    let reports = AddReports(bench.record(), 0, vec![note.clone(), "later".into()]);
    bench.it.cluster.call(0, &reports, ACTION_TIME).expect("added");
    assert_eq!(bench.end(), None);
    assert_eq!(bench.record().carried[0].changes, Some(format!("{note}; later")));
}

#[test]
fn a_copy_that_a_crash_has_left_half_displaced_is_kept() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 >input");
    let reader = bench.checkpoint(|it| it.node = None);
    bench.work_in_copy();
    fs::rename(&bench.copy, bench.copy.with_extension("restored")).expect("renamed");
    assert!(bench.roll_back(&reader, None));
    bench.hear(|_| ());
    assert_eq!(bench.kept("result"), "done\n");
}

#[test]
fn a_copy_stays_while_the_store_cannot_take_it() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    bench.work_in_copy();
    let stores = bench.top.path().join("holon-replaced");
    assert!(as_root(bench.top.path(), &format!("rm -rf {0}; : >{0}", stores.display())));
    bench.hear(|it| (it.forge().restarts, it.carried[0].copy_on) = (1, None));
    bench.hear(|it| it.forge().state = JobState::Ended);
    assert_eq!(sh(&bench.copy, "cat result"), "done\n");
}

#[test]
fn a_copy_that_does_not_fit_does_not_fill_the_store() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "mkdir ../holon-replaced");
    let (top, stores) = (bench.top.path(), Mounted(bench.top.path().join("holon-replaced")));
    sh_as_root(top, "mount -t tmpfs -o size=24m,mode=755 store holon-replaced");
    bench.work_in_copy();
    sh(&bench.copy, "yes | head -c 12M >large");
    bench.hear(|it| (it.forge().restarts, it.carried[0].copy_on) = (1, None));
    assert!(bench.copy.join("large").exists());
    assert!(holon_filetree::Capacity::available_for(&stores.0) > 23 << 20);
}

#[test]
fn a_move_or_an_order_is_a_receipt() {
    holon_simkit::needs_root!();
    let moved = |bench: &Bench| {
        bench.hear(|it| (it.forge().restarts, it.moves, it.carried[0].copy_on) = (1, 1, Some(1)));
    };
    let discarded = |bench: &Bench| {
        bench.hear(|it| it.forge().state = JobState::Lost);
        let order = ReleaseResults { record: bench.record(), index: 0, note: "discarded".into() };
        bench.it.cluster.call(0, &order, ACTION_TIME).expect("released");
        bench.hear(|_| ());
    };
    for end in [&moved as &dyn Fn(&Bench), &discarded] {
        let bench = Bench::new(false, ":");
        bench.work_in_copy();
        end(&bench);
        assert!(!bench.copy.exists() && bench.kept_sets().is_empty());
    }
}

#[test]
fn a_baseline_that_a_power_cut_has_torn_does_not_withhold_the_results() {
    holon_simkit::needs_root!();
    for rest in ["", "{\"entries\":[", "\0\0"] {
        let bench = Bench::new(false, "echo 1 >input");
        bench.work_in_copy();
        fs::write(bench.place().baseline(), rest).expect("written");
        assert_eq!(bench.end(), None);
        assert_eq!(sh(&bench.original, "cat input result"), "1\ndone\n");
    }
}

#[test]
fn a_failed_sync_gives_no_right_to_replace_a_later_edit() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    bench.hear(|it| it.started = crate::host::time::now_rfc3339());
    sh(&bench.original, "echo old | tee notes result");
    bench.leave(":");
    bench.place().note_unsynced().expect("noted");
    let inode = sh(&bench.original, "stat -c %i result");
    let mut first = bench.stage(Sequel::Ended).expect("staged");
    sh(&bench.original, "echo mine >>notes");
    assert!(first.commit(&bench.it).is_err());
    drop(first);
    assert_eq!(bench.end(), None);
    assert_eq!(sh(&bench.original, "cat notes result"), "old\nmine\nold\n");
    assert_ne!(sh(&bench.original, "stat -c %i result"), inode);
}

/// A job that has left `result` in its original, where the sync has failed.
fn after_failed_sync() -> Bench {
    let bench = Bench::new(false, ":");
    bench.hear(|it| it.started = crate::host::time::now_rfc3339());
    sh(&bench.original, "echo old >result");
    bench.leave(":");
    bench.place().note_unsynced().expect("noted");
    bench
}

#[test]
fn the_jobs_version_is_kept_if_a_damaged_file_is_renamed_or_replaced() {
    holon_simkit::needs_root!();
    for edit in ["mv result old", "sed -i s/old/new/ result"] {
        let bench = after_failed_sync();
        sh(&bench.original, edit);
        assert_eq!(bench.end(), None, "{edit}");
        assert_eq!(bench.kept("result"), "old\n", "{edit}");
    }
}

#[test]
fn the_jobs_version_is_kept_if_a_damaged_file_changes_between_two_passes() {
    holon_simkit::needs_root!();
    let bench = after_failed_sync();
    let record = bench.record();
    let tree = copy_tree(&bench.it, &record, 0).expect("readable");
    let mut feed = Feed::open(&bench.it, (&record, 0), tree, 0, Purpose::WriteBack).expect("open");
    feed.pass(Scan { is_frozen: false, ..Scan::COPY }, Vec::new(), &|_| ()).expect("staged");
    sh(&bench.original, "echo mine >>result");
    assert!(feed.pass(Scan::COPY, Vec::new(), &|_| ()).is_err());
    drop(feed);
    assert_eq!(bench.end(), None);
    assert_eq!(bench.kept("result"), "old\n");
}

#[test]
fn an_edit_that_passes_for_damage_does_not_expire() {
    holon_simkit::needs_root!();
    let bench = after_failed_sync();
    sh(&bench.original, "touch -r result ../time; echo new >result; touch -r ../time result");
    bench.place().note_unsynced().expect("noted");
    assert_eq!(bench.end(), None);
    bench.expire_all();
    assert_eq!(bench.kept("result"), "new\n");
}

#[test]
fn a_rollback_gets_a_copy_if_a_damaged_file_has_been_edited() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        let reader = bench.fail_at_end(":");
        sh(&bench.original, "echo mine >>result");
        assert!(bench.roll_back(&reader, Some(Writes::fixed(&[], Author::Other))));
        assert_eq!(bench.end(), None);
        assert_eq!(bench.kept("result").lines().last(), Some("1500000"));
    });
}

#[test]
fn a_restore_keeps_the_marks_of_a_failed_sync() {
    holon_simkit::needs_root!();
    on_thin_device(|bench| {
        bench.begin_in_original();
        bench.while_full(|| drop(sh(&bench.original, WRITE)));
        let reader = bench.checkpoint(|_| ());
        bench.leave_and_sync();
        sh(&bench.original, "ln result link; rm link");
        bench.hear(|it| it.carried[0].copy_on = None);
        bench.roll_back(&reader, None);
        assert_eq!(bench.end(), None);
        assert!(bench.has_result_after_remount());
    });
}
