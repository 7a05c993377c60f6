//! Conflicts, rollbacks, failures, and what release 0.2.0 has left on the disk.

use super::*;
use crate::job_files::carry::fetch::{MeasureResults, RetryWriteBack};
use crate::job_files::carry::moving;
use nix::mount::{mount, umount2, MntFlags, MsFlags};

impl Bench {
    pub(super) fn retry(&self) -> Result<Option<String>, crate::rpc::CallError> {
        self.it.cluster.call(0, &RetryWriteBack { job: JOB }, ACTION_TIME)
    }

    pub(super) fn files(&self) -> String {
        sh(&self.original, "echo $(grep -r . | sort)").trim_end().into()
    }

    pub(super) fn inode(&self, name: &str) -> u64 {
        fs::metadata(self.original.join(name)).expect("there").ino()
    }

    /// Makes the copy and the baseline look as release 0.2.0 writes them.
    fn downgrade(&self, is_assumed: bool, torn: &[&str]) {
        let origin = "trusted.holon.origin";
        xattr::remove(&self.copy, origin).expect("removed");
        for path in fs::read_dir(&self.copy).expect("there").map(|it| it.expect("read").path()) {
            let value = xattr::get(&path, origin).expect("read").expect("a file");
            xattr::set(&path, origin, &value[..8]).expect("set");
        }
        let tree = original::tree(&self.record(), 0).expect("readable");
        let all = Scanner::default().scan(&tree, Scan::ORIGINAL, &mut Chunks::of).expect("scanned");
        let entries = all.iter().map(|(path, item)| {
            let is_torn = torn.iter().any(|it| Path::new(it) == path);
            let fingerprint = if is_torn { "null".into() } else { item.fingerprint().to_string() };
            let name = serde_json::to_string(&Arg::from(path.as_os_str())).expect("encoded");
            format!("[{name},{fingerprint},[{},0]]", item.attributes.gid)
        });
        let entries = entries.collect::<Vec<_>>().join(",");
        let json = format!(r#"{{"entries":[{entries}],"is_assumed":{is_assumed}}}"#);
        fs::write(self.place().baseline(), json).expect("written");
    }
}

pub(super) fn sh_as_root(directory: &Path, script: &str) {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output();
    let output = output.expect("sh");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Unmounts a file system. A thread must not have mounts of its own, because the workers that it
/// starts would keep them when they serve other tests.
pub(super) struct Mounted(pub(super) PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

/// Runs `check` with an original of 20 MiB.
pub(super) fn on_small_disk(script: &'static str, check: fn(&Bench)) {
    let bench = Bench::new(false, ":");
    let _mounted = Mounted(bench.original.clone());
    let options = format!("size=20m,mode=755,uid={}", bench.record().account.uid);
    mount(Some("tmpfs"), &bench.original, Some("tmpfs"), MsFlags::empty(), Some(&*options))
        .expect("mounted");
    sh(&bench.original, script);
    bench.leave(":");
    check(&bench);
}

/// The original is ext4 on a thin device, whose pool runs full. Writes then succeed and read back
/// correctly, and only the first `fsync` tells that they are not on the disk.
#[test]
fn after_a_failed_sync_the_copy_stays_and_a_retry_writes_it_anew() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "mkdir ../pool");
    let top = bench.top.path();
    let _mounted = [bench.original.clone(), top.join("pool")].map(Mounted);
    // Only the free blocks are holes, so that the journal of ext4 goes on working.
    let setup = "mount -t tmpfs -o size=17m,huge=never pool pool; truncate -s 16M pool/disk
        mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 pool/disk; fallocate -l 16M pool/disk
        mount -o loop pool/disk work; rmdir work/lost+found; chown nobody:nogroup work
        fstrim work";
    sh_as_root(top, setup);
    sh(&bench.original, "echo old >model; sync -f .");
    bench.leave(":");
    let expected = sh(&bench.copy, "seq 100000 >next; mv next model; cksum <model");
    sh_as_root(top, "! cat /dev/zero >pool/filler");
    let why = bench.end().expect("kept");
    assert!(why.contains("sync the new files"), "{why}");
    assert!(bench.retry().is_err());
    assert_eq!(sh(&bench.original, "cat model"), "old\n");
    assert_eq!(sh(&bench.copy, "cksum <model"), expected);

    sh_as_root(top, "rm pool/filler");
    bench.retry().expect("written");
    assert!(!bench.record().has_copies());
    assert_eq!(sh(&bench.original, "dd if=model iflag=direct bs=1M | cksum"), expected);
    assert_eq!(bench.kept("model"), "old\n");
}

#[test]
fn a_full_disk_leaves_the_old_version_and_no_backups() {
    holon_simkit::needs_root!();
    on_small_disk("yes old | head -c 12M >model", |bench| {
        sh(&bench.copy, "yes new | head -c 12M >next; mv next model");
        let before = state(&bench.original);
        for _ in 0..2 {
            let error = bench.stage(Sequel::Ended).map(drop).expect_err("no room");
            assert!(format!("{error:#}").contains("No space"), "{error:#}");
            assert_eq!(state(&bench.original), before);
        }
        assert!(bench.kept_sets().is_empty());
    });
}

#[test]
fn a_rename_needs_no_space_and_no_backup() {
    holon_simkit::needs_root!();
    on_small_disk("mkdir old; yes | head -c 12M >old/data", |bench| {
        let inode = bench.inode("old/data");
        sh(&bench.copy, "mv old new");
        bench.stage(Sequel::Ended).and_then(|mut it| it.commit(&bench.it)).expect("written");
        assert_eq!(state(&bench.original), state(&bench.copy));
        assert_eq!((bench.inode("new/data"), bench.kept_sets()), (inode, Vec::new()));
    });
}

#[test]
fn a_return_that_is_given_up_leaves_no_trace() {
    holon_simkit::needs_root!();
    let bench = Bench::new(true, "echo old >model");
    bench.leave(":");
    sh(&bench.copy, "echo new >next; mv next model; echo 1 >secret; chmod 0 secret");
    let before = state(&bench.original);
    let mut staged = bench.stage(Sequel::GoesOn(&[])).expect("staged");
    staged.update.sync().expect("synced");
    assert_eq!(sh(&bench.original, "ls; cat model"), "model\nold\n");
    drop(staged);
    assert_eq!(state(&bench.original), before);
}

#[test]
fn an_unreadable_file_of_a_failed_return_does_not_block_the_results() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    bench.leave(":");
    sh(&bench.copy, "echo 1 >secret; chmod 0 secret");
    bench.stage(Sequel::GoesOn(&[])).and_then(|mut it| it.commit(&bench.it)).expect("written");
    sh(&bench.copy, "rm -f secret; echo 1 >result");
    assert_eq!((bench.end(), sh(&bench.original, "ls")), (None, "result\n".into()));
}

#[test]
fn a_crash_after_the_commit_is_no_conflict() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 | tee counter gone");
    bench.leave(":");
    sh(&bench.copy, "echo 2 >counter; rm gone; echo 1 >new");
    let mut staged = bench.stage(Sequel::Ended).expect("staged");
    staged.commit(&bench.it).expect("written");
    let files = [bench.place().baseline(), bench.place().intent()];
    let saved = files.clone().map(|it| fs::read(it).expect("there"));
    drop(staged);
    files.iter().zip(saved).for_each(|(path, bytes)| fs::write(path, bytes).expect("put back"));
    assert_eq!((bench.end(), bench.files()), (None, "counter:2 new:1".into()));
}

#[test]
fn equal_changes_are_a_conflict() {
    holon_simkit::needs_root!();
    for (is_partial, change) in [(true, "echo 10 >counter"), (false, "mv task done")] {
        let bench = Bench::new(is_partial, "echo 0 | tee counter task");
        bench.leave(":");
        for directory in [&bench.copy, &bench.original] {
            sh(directory, change);
        }
        assert!(bench.end().is_some_and(|why| why.contains("has changed")), "{change}");
        assert!(bench.record().has_conflict());
    }
}

#[test]
fn the_jobs_of_a_sweep_share_a_directory() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 | tee input log-b; touch -d 2020-01-01 . *");
    let next = JobRecord { job: JOB + 1, ..bench.record() }.in_state(JobState::Running);
    bench.it.cluster.state().jobs.merge(next);
    bench.leave(":");
    sh(&bench.copy, "mkdir out; cat input >out/a");
    sh(&bench.original, "echo 2 >log-b; mkdir out; echo 1 >out/b");
    assert_eq!((bench.end(), bench.files()), (None, "input:1 log-b:2 out/a:1 out/b:1".into()));
}

#[test]
fn the_second_job_from_one_checkpoint_file_does_not_wait_for_the_first() {
    holon_simkit::needs_root!();
    for (name, files) in [("second", "first:1 input:0 second:2"), ("first", "first:1 input:0")] {
        let bench = Bench::new(false, "echo 0 >input");
        let (it, reader) = (&bench.it, bench.checkpoint(|_| ()));
        it.cluster.change_job(JOB, |it| it.carried.clear());
        let first = JobRecord { job: JOB + 1, ..bench.record() }.in_state(JobState::Running);
        let stored = Files::read(&reader, &first.account, Audience::User).expect("valid");
        it.cluster.state().jobs.merge(first);
        stored.place(it, &reader, JOB + 1, &drop).expect("restored");
        assert!(!it.cluster.job(JOB + 1).expect("known").has_copies());
        assert!(bench.restore(&reader, Audience::User).expect("restored"));
        sh(&bench.original, "echo 1 >first");
        sh(&bench.copy, &format!("echo 2 >{name}"));
        let is_conflict = bench.end().map(|why| why.contains("first has changed"));
        assert_eq!((is_conflict, bench.files()), ((name == "first").then_some(true), files.into()));
    }
}

#[test]
fn a_restored_job_waits_for_the_results_and_locks_of_the_stopped_one() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ": >lock");
    let (it, reader) = (&bench.it, bench.checkpoint(|_| ()));
    let next = JobRecord { job: JOB + 1, carried: Vec::new(), ..bench.record() };
    bench.leave(":");
    let file = fs::File::open(bench.original.join("lock")).expect("there");
    let links = [link_to(&file)];
    let lock = nix::fcntl::Flock::lock(file, nix::fcntl::FlockArg::LockExclusive).expect("free");
    locks::note(it, &bench.record(), &[bench.original.as_path()], &links).expect("noted");
    drop(lock);
    tick(it);
    it.cluster.change_job(JOB, |it| it.forge().state = JobState::Ended);
    let attempt = || sh(&bench.original, "flock -n lock true || echo taken");
    assert_eq!(attempt(), "taken\n");
    let stored = Files::read(&reader, &next.account, Audience::User).expect("valid");
    it.cluster.state().jobs.merge(next);
    let write_back = |line: String| {
        if line.starts_with("waiting") {
            assert!(it.jobs.deliver_results.get().expect("registered")(JOB));
        }
    };
    stored.place(it, &reader, JOB + 1, &write_back).expect("restored");
    assert!(!bench.record().has_copies() && !it.cluster.job(JOB + 1).expect("known").has_copies());
    assert_eq!(attempt(), "");
}

#[test]
fn results_are_dated_before_a_changed_input_however_it_was_read() {
    holon_simkit::needs_root!();
    for change in ["echo new >src", "echo new >next; mv next src"] {
        let bench = Bench::new(true, "echo old >src; touch -d 2020-01-01 src");
        bench.leave(":");
        sh(&bench.original, &format!("{change}; touch -d 2021-01-01 src"));
        // A reflink sets no access time either.
        sh(&bench.copy, "dd if=src of=out iflag=noatime; touch -d tomorrow last; ln out same");
        assert_eq!((bench.end(), bench.files()), (None, "out:old same:old src:new".into()));
        assert_eq!(sh(&bench.original, "echo $(ls -t)"), "src last out same\n");
        let note = bench.record().results_note().expect("told");
        assert!(note.contains("1 file (src) changed while"), "{note}");
    }
}

#[test]
fn the_unfinished_output_of_another_job_is_no_input() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo begun >out-2; touch -d 2020-01-01 out-2");
    bench.leave(":");
    let mut baseline = Baseline::load(&bench.place()).expect("read").expect("stored");
    baseline.set_foreign(&bench.original, &[bench.original.join("out-2")]);
    baseline.store(&bench.place()).expect("stored");
    sh(&bench.original, "echo done >>out-2; touch -d 2021-01-01 out-2");
    let time = sh(&bench.copy, "echo done >out-1; stat -c %y out-1");
    assert_eq!((bench.end(), sh(&bench.original, "stat -c %y out-1")), (None, time));
    assert_eq!(bench.record().results_note(), None);
}

#[test]
fn a_claim_by_mkdir_on_both_sides_is_a_conflict_for_a_spread_job() {
    holon_simkit::needs_root!();
    let cases = [(true, "touch last", true), (true, "touch claim/1", false), (false, ":", false)];
    for (may_spread, work, is_conflict) in cases {
        let bench = Bench::new(false, "mkdir before");
        bench.leave(":");
        bench.it.cluster.change_job(JOB, |it| (it.may_spread, it.moves) = (may_spread, 1));
        sh(&bench.original, "mkdir claim");
        sh(&bench.copy, &format!("mkdir claim alone; {work}"));
        let found = bench.end().map(|why| why.contains("claim was created by both"));
        assert_eq!(found, is_conflict.then_some(true), "{work}");
    }
}

#[test]
fn a_removed_input_is_named_and_leaves_the_times_alone() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 >data; ln -s data current");
    bench.leave(":");
    let time = sh(&bench.copy, "cp current out; stat -c %y out");
    sh(&bench.original, "rm current");
    assert_eq!((bench.end(), sh(&bench.original, "stat -c %y out")), (None, time));
    assert!(bench.record().results_note().is_some_and(|it| it.contains("(current) changed")));
}

#[test]
fn a_conflict_can_be_resolved_and_removals_are_reported() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 >gone");
    bench.leave(":");
    sh(&bench.copy, "rm gone; echo job >note");
    sh(&bench.original, "echo mine >note");
    assert!(bench.end().is_some() && bench.retry().is_err());
    let note = bench.record().results_note().expect("told");
    let size = bench.it.cluster.call(0, &MeasureResults { job: JOB }, ACTION_TIME);
    assert!(size.is_ok_and(|it| it > 0));
    assert!(note.contains("job fetch 3") && note.contains("files recover job-3"), "{note}");
    sh(&bench.original, "rm note");
    let note = bench.retry().expect("written").expect("told");
    assert!(note.contains("removed 1 file (gone)"), "{note}");
    assert_eq!((bench.record().results_note(), bench.kept("gone")), (Some(note), "1\n".into()));
}

#[test]
fn the_copy_of_a_lost_run_waits_for_its_user() {
    holon_simkit::needs_root!();
    let bench = Bench::new(true, "echo 1 >rows");
    bench.leave(":");
    sh(&bench.copy, "echo 2 >>rows");
    bench.it.cluster.change_job(JOB, |it| it.forge().state = JobState::Lost);
    assert!(bench.it.jobs.deliver_results.get().expect("registered")(JOB));
    let record = bench.record();
    let tree = copy_tree(&bench.it, &record, 0).expect("there");
    assert!(Feed::open(&bench.it, (&record, 0), tree, 0, Purpose::WriteBack).is_err());
    assert_eq!(bench.files(), "rows:1");
    assert!(record.results_note().is_some_and(|it| it.contains("job fetch")));
    bench.retry().expect("written");
    assert_eq!(bench.files(), "rows:1 rows:2");
}

#[test]
fn a_kill_does_not_release_the_copy_of_a_lost_run() {
    holon_simkit::needs_root!();
    for state in [JobState::Fenced, JobState::Lost] {
        let bench = Bench::new(true, "echo 1 >rows");
        bench.leave(":");
        sh(&bench.copy, "echo 2 >>rows");
        bench.it.cluster.change_job(JOB, |it| it.forge().state = state);
        crate::job::lifecycle::end::killed(&bench.it.jobs, JOB);
        assert!(bench.it.jobs.deliver_results.get().expect("registered")(JOB));
        assert_eq!((bench.record().state(), bench.files()), (JobState::Ended, "rows:1".into()));
        assert!(bench.record().results_note().is_some_and(|it| it.contains("incomplete")));
        bench.retry().expect("written");
        assert_eq!(bench.files(), "rows:1 rows:2");
    }
}

#[test]
fn a_file_that_the_job_has_unshared_is_replaced() {
    holon_simkit::needs_root!();
    for command in ["cp", "cp -p"] {
        let bench = Bench::new(false, "echo 1 >data; cp -al ../work ../snap");
        bench.leave(":");
        sh(&bench.copy, &format!("{command} data next; mv next data"));
        assert_eq!(bench.end(), None);
        assert_eq!(sh(&bench.original, "echo 2 >>data; cat ../snap/data"), "1\n");
    }
}

#[test]
fn a_rollback_does_not_take_a_reused_number_for_the_same_file() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo v1 >state");
    let reader = bench.checkpoint(|it| {
        // The file system may have given the number of v1 to v3.
        sh(&bench.original, "sleep 0.02; echo v3 >next; mv next state; ln state ../best");
        it.entries[1].1.number = bench.inode("state");
    });
    assert!(!bench.roll_back(&reader, Some(Writes::fixed(&[], Author::Job))));
    assert_eq!(sh(&bench.original, "cat state ../best"), "v1\nv3\n");
}

#[test]
fn a_rollback_undoes_only_what_the_job_has_written() {
    holon_simkit::needs_root!();
    for is_partial in [false, true] {
        let bench = Bench::new(is_partial, "echo 1 | tee state thesis");
        let reader = bench.checkpoint(|it| it.is_partial = is_partial);
        if is_partial {
            bench.it.cluster.change_job(JOB, |it| it.carried.clear());
        }
        sh(&bench.original, "mkdir new; echo 2 | tee state thesis notes out junk new/job new/mine");
        let own = ["state", "out", "junk", "new", "new/job"].map(|it| (it, Author::Job));
        assert_eq!(bench.roll_back(&reader, Some(Writes::fixed(&own, Author::Other))), is_partial);
        sh(if is_partial { &bench.copy } else { &bench.original }, "echo 3 >out");
        assert_eq!(bench.end(), None);
        // Only a rollback in place undoes anything.
        let undone = "new/mine:2 notes:2 out:3 state:1 thesis:2";
        let left = "junk:2 new/job:2 new/mine:2 notes:2 out:3 state:2 thesis:2";
        assert_eq!(bench.files(), if is_partial { left } else { undone });
        assert!(bench.record().results_note().is_some_and(|it| it.contains("junk")));
    }
}

#[test]
fn the_moves_of_a_lost_run_stay() {
    holon_simkit::needs_root!();
    let files = "mkdir box; echo 1 | tee box/a state task; echo 2 >update";
    let mut bench = Bench::new(true, &format!("{files}; echo 3 >own"));
    let reader = bench.checkpoint(|it| {
        it.is_partial = true;
        it.entries.retain(|it| [&b""[..], b"state", b"own"].contains(&it.0.as_bytes()));
    });
    bench.taken = Timestamp::now();
    bench.it.cluster.change_job(JOB, |it| it.carried.clear());
    let moves = "mv box crate; mv task done; mv update state; mv own moved";
    sh(&bench.original, &format!("sleep 0.1; mkdir done; {moves}; echo 4 >done/junk"));
    assert!(bench.roll_back(&reader, Some(Writes::fixed(&[], Author::Job))));
    let files = "crate/a:1 done/junk:4 done/task:1 moved:3 state:2";
    assert_eq!((bench.end(), bench.files()), (None, files.into()));
}

#[test]
fn an_entry_with_a_doubtful_author_is_not_rolled_back() {
    holon_simkit::needs_root!();
    for (script, expected) in [(":", "state:2"), ("echo 3 >state", "state:3")] {
        let bench = Bench::new(false, "echo 1 >state");
        let reader = bench.checkpoint(|_| ());
        sh(&bench.original, "echo 2 >state");
        assert!(bench.roll_back(&reader, Some(Writes::fixed(&[], Author::Unknown))));
        sh(&bench.copy, script);
        assert_eq!((bench.end(), bench.files()), (None, expected.into()));
        assert!(bench.record().results_note().is_some_and(|it| it.contains("(state)")));
    }
}

#[test]
fn without_a_record_only_what_the_restored_run_writes_is_replaced() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 | tee state thesis");
    // As release 0.2.0 has listed them.
    let reader = bench.checkpoint(|it| it.entries.iter_mut().for_each(|it| it.1.born = None));
    sh(&bench.original, "mkdir parts; echo 2 | tee state thesis notes parts/1; sleep 0.02");
    assert!(bench.roll_back(&reader, None));
    sh(&bench.copy, "mkdir parts; echo 3 | tee state parts/2");
    assert_eq!(bench.end(), None);
    assert_eq!(bench.files(), "notes:2 parts/1:2 parts/2:3 state:3 thesis:2");
    assert_eq!(bench.kept("state"), "2\n");
}

#[test]
fn a_doubtful_entry_that_stays_is_named() {
    holon_simkit::needs_root!();
    for script in ["echo 3 >latest.new; mv latest.new latest", ":"] {
        let bench = Bench::new(false, "echo 1 | tee latest gone");
        let reader = bench.checkpoint(|_| ());
        sh(&bench.original, "rm gone; : >latest.new; sleep 0.02");
        assert!(bench.roll_back(&reader, None));
        sh(&bench.copy, script);
        sh(&bench.original, "sleep 0.02; : >later");
        assert_eq!(bench.end(), None);
        assert_eq!(sh(&bench.original, "echo *"), "later latest latest.new\n");
        let note = bench.record().results_note().expect("told");
        assert!(note.contains("2 files (gone, latest.new) were left alone"), "{note}");
        assert_eq!(note.contains("replaced 1 file"), script != ":", "{note}");
    }
}

#[test]
fn a_file_that_is_written_while_the_home_is_cut_off_stays_or_conflicts() {
    holon_simkit::needs_root!();
    for (is_recorded, is_both) in [(true, false), (true, true), (false, false), (false, true)] {
        let bench = Bench::new(false, ":");
        let reader = bench.checkpoint(|_| ());
        // The restore cannot reach the original.
        sh(bench.top.path(), "echo 1 >work/result; mv work away; sleep 0.02");
        let writes = Writes::fixed(&[("notes", Author::Other)], Author::Job);
        assert!(bench.roll_back(&reader, is_recorded.then_some(writes)));
        sh(bench.top.path(), "sleep 0.02; mv away work; echo mine >work/notes");
        sh(&bench.copy, if is_both { "echo 2 | tee result notes" } else { "echo 2 >result" });
        let is_conflict = bench.end().map(|why| why.contains("notes has changed"));
        let files = if is_both { "notes:mine result:1" } else { "notes:mine result:2" };
        assert_eq!((is_conflict, bench.files()), (is_both.then_some(true), files.into()));
    }
}

#[test]
fn the_last_moment_before_a_crash_does_not_block_the_results() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "mkdir parts text; echo 1 | tee state thesis");
    let reader = bench.checkpoint(|_| ());
    let last = "mkdir mine; echo 2 | tee state draft mine/new parts/1 thesis text/new notes";
    sh(&bench.original, &format!("{last}; sleep 0.02"));
    let writes = Writes::fixed(&[("notes", Author::Other)], Author::Unknown);
    assert!(bench.roll_back(&reader, Some(writes)));
    sh(&bench.copy, "echo 3 | tee state.new parts/2; mv state.new state");
    let merged = "draft:2 mine/new:2 notes:2 parts/1:2 parts/2:3 state:3 text/new:2 thesis:2";
    assert_eq!((bench.end(), bench.files()), (None, merged.into()));
    assert_eq!(bench.kept("state"), "2\n");
}

#[test]
fn a_checkpoint_from_before_the_departure_is_the_ancestor() {
    holon_simkit::needs_root!();
    let bench = Bench::new(true, "echo 1 | tee state thesis");
    let reader = bench.checkpoint(|it| it.is_partial = true);
    bench.it.cluster.change_job(JOB, |it| it.checkpoints.last = Some(first_checkpoint()));
    bench.leave("echo 2 | tee state thesis");
    let writes = Writes::fixed(&[("state", Author::Job)], Author::Other);
    assert!(bench.roll_back(&reader, Some(writes)));
    sh(&bench.copy, "echo 3 >>state");
    assert_eq!((bench.end(), bench.files()), (None, "state:1 state:3 thesis:2".into()));
}

#[test]
fn a_conflict_in_a_return_gives_a_portable_job_a_copy() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    bench.leave(":");
    let (record, away) = (bench.record(), bench.copy.with_extension("away"));
    fs::rename(&bench.copy, &away).expect("moved");
    for directory in [&away, &bench.original] {
        sh(directory, "echo 1 >new");
    }
    for has_copy in [false, true] {
        moving::prepare(&bench.it, &record).expect("prepared");
        assert_eq!(bench.copy.exists(), has_copy);
        let tree = Tree::new(fs::File::open(&away).expect("there"), &bench.original, None);
        let mut feed =
            Feed::open(&bench.it, (&record, 0), tree, 0, Purpose::Arrival).expect("open");
        assert_eq!(feed.pass(Scan::COPY, Vec::new(), &|_| ()).is_ok(), has_copy);
    }
}

#[test]
fn the_results_of_release_0_2_0_are_delivered() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 | tee grown gone kept; ln grown ..");
    bench.leave(":");
    bench.downgrade(false, &[]);
    sh(&bench.copy, "echo 2 >>grown; rm gone; echo 1 >new");
    let inode = bench.inode("kept");
    assert_eq!((bench.end(), bench.files()), (None, "grown:1 grown:2 kept:1 new:1".into()));
    assert_eq!((sh(bench.top.path(), "cat grown"), bench.inode("kept")), ("1\n2\n".into(), inode));
}

#[test]
fn a_file_whose_sync_has_failed_is_written_anew() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 >result");
    bench.leave(":");
    bench.downgrade(false, &["result"]);
    let _pinned = fs::File::open(bench.original.join("result")).expect("there");
    let inode = bench.inode("result");
    assert_eq!((bench.end(), bench.files()), (None, "result:1".into()));
    assert_ne!(bench.inode("result"), inode);
}

#[test]
fn an_assumed_baseline_removes_no_later_file() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 >state");
    bench.leave(":");
    sh(&bench.original, "echo 2 | tee state notes; touch -d 2020-01-01 state");
    bench.it.cluster.change_job(JOB, |it| it.forge().restarts += 1);
    bench.downgrade(true, &[]);
    sh(&bench.copy, "echo 3 >state");
    assert_eq!((bench.end(), bench.files()), (None, "notes:2 state:3".into()));
}

#[test]
fn the_staged_files_of_a_dead_daemon_are_deleted() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    let user = bench.record().account;
    let store = kept_store(&bench.it.node, &user).expect("opened");
    let origin =
        holon_filetree::Origin { top: bench.original.clone(), job: None, label: "".into() };
    let options = holon_filetree::Options::all_or_nothing();
    let stage =
        || Ok(holon_filetree::Transaction::begin(&store, origin, options)?.create("a".as_ref())?);
    rights::as_user(&user, stage).expect("staged");
    assert_ne!(sh(&bench.original, "ls -A"), "");
    tick(&bench.it);
    assert_eq!(sh(&bench.original, "ls -A"), "");
}
