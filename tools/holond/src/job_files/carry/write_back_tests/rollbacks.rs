//! Rollbacks with the kernel's record of writes, and without any.

use super::merging::{sh_as_root, Mounted};
use super::*;
use crate::host::cgroup::Instance;
use crate::job::writes::tests::Init;
use crate::job_files::carry::baseline::{Epoch, Known};
use crate::job_files::carry::destination::{Changes, CopyDirectory, OpenDirectory, Step};
use crate::rpc::ACTION_TIME;
use holon_filetree::Retention;
use holon_simkit::privileges::skip;

/// A job that works in its original, through mounts of its own.
struct Recorded {
    init: Init,
    _mounted: Option<Mounted>,
    bench: Bench,
}

/// Lets the clock of file times, which lags, pass the present.
fn pass_time() {
    let now = Timestamp::now().as_duration().unsigned_abs();
    let coarse = || nix::time::clock_gettime(nix::time::ClockId::CLOCK_REALTIME_COARSE);
    while Duration::from(coarse().expect("a clock")) <= now {
        std::thread::yield_now();
    }
}

/// Puts the original on a new file system. A Btrfs is mounted by a subvolume, as distributions do.
fn mount_new(bench: &Bench, kind: &str) -> Option<Mounted> {
    if Command::new(format!("mkfs.{kind}")).arg("-V").output().is_err() {
        skip(&format!("its case for {kind} needs mkfs.{kind}"));
        return None;
    }
    let (top, mounted) = (bench.top.path(), Mounted(bench.original.clone()));
    sh_as_root(top, &format!("truncate -s 300M disk; mkfs.{kind} -q disk; mount disk work"));
    if kind == "btrfs" {
        sh_as_root(top, "btrfs subvolume create work/@; umount work; mount -o subvol=@ disk work");
    }
    sh_as_root(top, "rm -rf work/lost+found; chown nobody:nogroup work");
    Some(mounted)
}

impl Recorded {
    fn new(script: &str) -> Self {
        Self::of(Bench::new(false, script), None)
    }

    fn of(bench: Bench, mounted: Option<Mounted>) -> Self {
        let (init, scope) = (Init::start(), vec![bench.original.clone()]);
        let scope = crate::job::writes::Scope::Originals(scope);
        bench.it.jobs.writes.begin(&bench.record(), Self::RUN, init.pid(), &scope);
        Self { init, _mounted: mounted, bench }
    }

    const RUN: Instance = Instance { job: JOB, restarts: 0 };

    /// Runs a script as the job, in the original or in its copy.
    fn job(&self, script: &str) {
        let (pid, top) = (self.init.pid(), self.bench.original.display());
        let view = match self.bench.record().has_copies() {
            true => format!("mount --bind {} {top}", self.bench.copy.display()),
            false => ":".into(),
        };
        let user = "setpriv --reuid=nobody --regid=nogroup --clear-groups";
        let line = format!("{view} && cd {top} && exec {user} sh -c \"$0\"");
        let enter = ["-m", "-t", &pid.to_string(), "sh", "-c", &line, script];
        assert!(Command::new("nsenter").args(enter).status().expect("run").success(), "{script}");
    }

    fn user(&self, script: &str) -> String {
        sh(&self.bench.original, script)
    }

    fn checkpoint(&mut self) -> Reader {
        let Self { init, bench, .. } = self;
        bench.taken = Timestamp::now();
        let tops = std::slice::from_ref(&bench.original);
        bench.it.jobs.writes.mark(&bench.record(), (Self::RUN, init.pid()), tops, &[]);
        pass_time();
        bench.checkpoint(|_| ())
    }

    /// Returns whether the job has got a private copy.
    fn roll_back(&self, reader: &Reader) -> bool {
        let has_copy = self.bench.roll_back(reader, None);
        pass_time();
        has_copy
    }
}

impl Bench {
    /// Deletes all versions that would expire at some time.
    pub(super) fn expire_all(&self) {
        let user = self.record().account;
        let store = kept_store(&self.it.node, &user).expect("opened");
        let retention = Retention { age: Duration::ZERO, bytes: 0, promised: Duration::ZERO };
        rights::as_user(&user, || Ok(store.expire(&retention)?)).expect("expired");
    }

    /// Checks that the job's record has these words, and names the latest entry of the store.
    fn assert_told(&self, words: &str) {
        let (note, id) = (self.record().results_note().expect("told"), self.kept_sets().pop());
        let advice = format!("`clusterctl files recover {}", id.expect("kept"));
        assert!(note.contains(words) && note.contains(&advice), "{note}");
    }
}

#[test]
fn a_rollback_undoes_the_files_of_the_job_on_each_file_system_and_can_be_undone() {
    holon_simkit::needs_root!();
    for kind in ["ext4", "xfs", "btrfs"] {
        let bench = Bench::new(false, ":");
        let Some(mounted) = mount_new(&bench, kind) else { continue };
        let mut it = Recorded::of(bench, Some(mounted));
        it.user("echo 1 >thesis");
        it.job("mkdir parts; echo 1 | tee rows latest parts/1 parts/2.open");
        let reader = it.checkpoint();
        for round in ["first", "second"] {
            it.job("echo 2 >>rows; echo 2 >next; mv next latest; mkdir new; echo 2 >new/out");
            it.job("rm parts/1; mv parts/2.open parts/2");
            it.user("echo 2 | tee thesis notes");
            assert!(!it.roll_back(&reader), "{kind}, {round}");
            let undone = "latest:1 notes:2 parts/1:1 parts/2.open:1 rows:1 thesis:2";
            assert_eq!(it.bench.files(), undone, "{kind}, {round}");
            it.bench.assert_told("(latest, rows) and removed 2 files (new/out, parts/2)");
            it.bench.assert_told("brought back 2 files (parts/1, parts/2.open)");
        }
        it.bench.expire_all();
        let (user, ids) = (it.bench.record().account, it.bench.kept_sets());
        let note = it.bench.record().results_note().expect("told");
        assert!(ids.len() == 2 && ids.iter().all(|id| note.contains(id)), "{note}");
        let store = kept_store(&it.bench.it.node, &user).expect("opened");
        let recover = || Ok(store.restore(&ids[1], &it.bench.original, &[], true)?);
        assert!(rights::as_user(&user, recover).expect("recovered").is_complete());
        assert_eq!(it.user("echo $(cat latest rows new/out parts/2)"), "2 1 2 2 1\n");
    }
}

#[test]
fn a_run_since_the_boot_is_undone_although_its_checkpoint_is_older() {
    holon_simkit::needs_root!();
    let mut bench = Bench::new(false, "echo 1 >rows");
    let reader = bench.checkpoint(|_| ());
    bench.taken = Timestamp::UNIX_EPOCH;
    bench.place().note_use().expect("noted");
    sh(&bench.original, "echo 2 >>rows");
    assert!(!bench.roll_back(&reader, Some(Writes::fixed(&[], Author::Job))));
    assert_eq!(bench.files(), "rows:1");
}

#[test]
fn a_restore_names_what_an_interrupted_attempt_has_displaced() {
    holon_simkit::needs_root!();
    let mut it = Recorded::new("echo 1 >rows");
    let reader = it.checkpoint();
    it.job("echo 2 >>rows");
    assert!(!it.roll_back(&reader));
    // The daemon has died before it has stored the record.
    it.bench.it.cluster.change_job(JOB, |it| it.carried[0].changes = None);
    assert!(!it.roll_back(&reader));
    it.bench.assert_told("replaced 1 file (rows)");
}

#[test]
fn what_the_user_writes_during_a_gap_in_the_record_stays() {
    holon_simkit::needs_root!();
    let mut it = Recorded::new("mkdir out");
    it.job("echo 1 >summary");
    let reader = it.checkpoint();
    it.job("echo 2 >>summary");
    it.user("echo mine | tee -a out/notes summary");
    // This leaves the same gap as a stop of the daemon.
    it.bench.it.jobs.writes.expect_write_back(&it.bench.record());
    assert!(it.roll_back(&reader));
    it.job("echo 3 >out/new");
    let files = "out/new:3 out/notes:mine summary:1 summary:2 summary:mine";
    assert_eq!((it.bench.end(), it.bench.files()), (None, files.into()));
}

#[test]
fn what_the_job_has_written_again_expires() {
    holon_simkit::needs_root!();
    let mut it = Recorded::new("echo 1 >rows");
    let reader = it.checkpoint();
    it.job("echo 2 | tee -a rows out");
    assert!(!it.roll_back(&reader));
    for (script, count) in [("seq 2 3 >>rows", 1), ("echo 3 >out", 1), ("echo 2 >out", 0)] {
        it.job(script);
        it.bench.expire_all();
        assert_eq!(it.bench.kept_sets().len(), count, "{script}");
    }
}

#[test]
fn a_file_that_the_job_has_only_opened_keeps_the_users_change() {
    holon_simkit::needs_root!();
    let mut it = Recorded::new("echo 1 >table");
    let reader = it.checkpoint();
    it.job("cat <>table");
    // Like a store through a mapping, this raises no event on the job's mounts.
    it.user("echo 2 1<>table");
    assert!(it.roll_back(&reader));
    it.job("cat <>table >out");
    assert_eq!((it.bench.end(), it.bench.files()), (None, "out:1 table:2".into()));
}

#[test]
fn a_line_that_the_user_appends_stays_or_is_kept_for_good() {
    holon_simkit::needs_root!();
    for (name, lost_run) in [("rows", ":"), ("../link", ":"), ("../link", "echo 2 >>rows")] {
        let mut it = Recorded::new(": >rows; ln rows ../link");
        it.job("echo 1 >>rows");
        let reader = it.checkpoint();
        it.job(lost_run);
        it.user(&format!("echo mine >>{name}"));
        assert!(!it.roll_back(&reader));
        it.job("seq 2 9 >>rows");
        assert_eq!(it.bench.end(), None);
        it.bench.expire_all();
        if lost_run == ":" {
            assert_eq!(it.user("head -n 2 rows"), "1\nmine\n");
        } else {
            assert_eq!(it.bench.kept("rows"), "1\n2\nmine\n");
            it.bench.assert_told("replaced 1 file (rows)");
        }
    }
}

#[test]
fn in_a_copy_a_file_that_only_the_user_has_written_is_a_conflict() {
    holon_simkit::needs_root!();
    for change in ["echo mine >>rows; rm input", "sed -i '$a mine' rows"] {
        let mut it = Recorded::new(": >input");
        it.job("echo 1 >rows");
        let reader = it.checkpoint();
        it.user(change);
        assert!(it.roll_back(&reader), "{change}");
        it.job("echo 2 >>rows");
        assert!(it.bench.end().is_some_and(|why| why.contains("rows has changed")), "{change}");
        assert_eq!(it.bench.files(), "rows:1 rows:mine");
    }
}

#[test]
fn a_change_that_raises_no_event_is_neither_undone_nor_shown_to_the_job() {
    holon_simkit::needs_root!();
    let scripts =
        ["rm a", "mv a b", "ln a b", "chmod 700 a", ": >a", ": >b", "mkdir b", "ln -s a b"];
    for script in scripts {
        let mut it = Recorded::new("echo 1 >a");
        let reader = it.checkpoint();
        let saved = state(&it.bench.original);
        it.job(script);
        let left = state(&it.bench.original);
        assert!(it.roll_back(&reader), "{script}");
        assert_eq!((state(&it.bench.copy), state(&it.bench.original)), (saved, left), "{script}");
        it.job(script);
        let listing = "find . -printf '%p %n %y %m %s\\n' | grep -v ' d ' | sort; ls";
        let expected = sh(&it.bench.copy, listing);
        assert_eq!((it.bench.end(), it.user(listing)), (None, expected), "{script}");
    }
}

#[test]
fn the_only_form_of_the_users_data_survives() {
    holon_simkit::needs_root!();
    for (first, is_in_place) in [(":", true), ("echo early >inbox/early", false)] {
        let mut it = Recorded::new(&format!("mkdir inbox; {first}"));
        let reader = it.checkpoint();
        it.user("echo late >inbox/late");
        it.job("gzip inbox/*");
        assert_eq!(it.roll_back(&reader), !is_in_place);
        it.job("gzip inbox/* || true");
        assert_eq!(it.bench.end(), None);
        it.bench.expire_all();
        if is_in_place {
            it.bench.assert_told("removed 1 file (inbox/late.gz)");
            assert_eq!(it.bench.kept("inbox/late.gz | zcat"), "late\n");
        } else {
            assert_eq!(it.user("zcat inbox/*"), "early\nlate\n");
        }
    }
}

#[test]
fn the_compressed_form_of_a_stub_stays() {
    holon_simkit::needs_root!();
    let mut it = Recorded::of(Bench::new(true, "echo old >other"), None);
    drop(it.checkpoint());
    let reader = it.bench.checkpoint(|it| {
        (it.is_partial, it.entries[1].1.form) = (true, Form::Stub { is_directory: false });
    });
    it.job("gzip other");
    assert!(it.roll_back(&reader));
    assert_eq!((it.bench.end(), it.user("ls; zcat *")), (None, "other.gz\nold\n".into()));
    assert!(it.bench.record().results_note().is_some_and(|it| it.contains("(other.gz) was left")));
}

#[test]
fn a_query_by_the_user_is_no_write() {
    holon_simkit::needs_root!();
    if Command::new("sqlite3").arg("-version").output().is_err() {
        return skip("it needs sqlite3");
    }
    let insert = |value: u32| format!("sqlite3 results.db 'insert into t values ({value})'");
    for (more, has_copy) in [(":", false), ("mkdir empty", true)] {
        let mut it = Recorded::new("sqlite3 results.db 'create table t (v)'");
        let (reader, select) = (it.checkpoint(), "sqlite3 results.db 'select * from t'");
        it.job(&format!("{}; {more}", insert(1)));
        assert_eq!(it.user(select), "1\n");
        assert_eq!(it.roll_back(&reader), has_copy);
        it.job(&insert(2));
        assert_eq!((it.bench.end(), it.user(select)), (None, "2\n".into()));
    }
}

#[test]
fn without_a_record_the_users_files_stay_or_are_kept_for_good() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "mkdir out; echo 1 | tee rows summary");
    let reader = bench.checkpoint(|_| ());
    sh(&bench.original, "echo mine | tee -a out/notes summary rows");
    assert!(bench.roll_back(&reader, None));
    sh(&bench.copy, "echo 2 | tee -a out/new rows");
    assert_eq!(bench.end(), None);
    assert_eq!(bench.files(), "out/new:2 out/notes:mine rows:1 rows:2 summary:1 summary:mine");
    bench.expire_all();
    assert_eq!(bench.kept("rows"), "1\nmine\n");
    bench.assert_told("replaced 1 file (rows)");
    bench.assert_told("(out/notes, summary) were left alone");
}

#[test]
fn a_database_and_its_side_files_stay_or_go_together() {
    holon_simkit::needs_root!();
    for (script, expected) in [
        (":", "db-journal:2 db.c:2 db:2"),
        ("echo 3 >db", "db.c:2 db:3"),
        ("ln db db.old", "db.c:2 db.old:1 db:1"),
        ("echo 3 >db-wal", "db-wal:3 db.c:2 db:1"),
    ] {
        let bench = Bench::new(false, "echo 1 >db");
        let reader = bench.checkpoint(|_| ());
        sh(&bench.original, "echo 2 | tee db db-journal db.c");
        assert!(bench.roll_back(&reader, None));
        sh(&bench.copy, script);
        assert_eq!(bench.end(), None);
        assert_eq!(sh(&bench.original, "echo $(grep -r . | LC_ALL=C sort)").trim(), expected);
        assert!(script == ":" || bench.kept("db db-journal") == "2\n2\n");
    }
}

#[test]
fn hard_links_of_either_run_keep_their_content() {
    holon_simkit::needs_root!();
    for (lost, restored, expected) in [
        ("echo 2 >>a", "ln b c", "a:1 b:1 c:1"),
        ("rm a b", "ln a c", "a:1 b:1 c:1"),
        ("ln a c; ln a d", "rm a b", "c:1 d:1"),
        ("ln a c", "echo 3 >>a", "a:1 a:3 b:1 b:3 c:1"),
    ] {
        let bench = Bench::new(false, "echo 1 >a; ln a b");
        let reader = bench.checkpoint(|_| ());
        sh(&bench.original, lost);
        assert!(bench.roll_back(&reader, None));
        sh(&bench.copy, restored);
        assert_eq!(bench.end(), None, "{lost}");
        assert_eq!(sh(&bench.original, "echo $(grep -r . | LC_ALL=C sort)").trim(), expected);
    }
}

#[test]
fn a_result_brings_back_its_directory_and_replaces_one_at_its_name() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "mkdir gone; echo 1 | tee gone/a gone/b");
    let reader = bench.checkpoint(|_| ());
    sh(&bench.original, "rm -r gone; mkdir out; echo 2 >out/a");
    assert!(bench.roll_back(&reader, None));
    sh(&bench.copy, "echo 3 | tee gone/a out");
    assert_eq!((bench.end(), bench.files()), (None, "gone/a:3 out:3".into()));
    assert_eq!(bench.kept("out/a"), "2\n");
}

#[test]
fn without_room_in_the_store_the_job_gets_a_copy() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "mkdir ../holon-replaced");
    let _mounted = Mounted(bench.top.path().join(replaced::DIR));
    sh_as_root(bench.top.path(), "mount -t tmpfs -o size=1m,mode=755 store holon-replaced");
    let reader = bench.checkpoint(|_| ());
    sh(&bench.original, "yes | head -c 2M >large");
    let before = state(&bench.original);
    assert!(bench.roll_back(&reader, Some(Writes::fixed(&[], Author::Job))));
    assert_eq!(state(&bench.original), before);
}

#[test]
fn what_a_baseline_of_release_0_3_0_undoes_is_kept_for_good() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    bench.leave(":");
    sh(&bench.original, "echo late >late.gz");
    let tree = original::tree(&bench.record(), 0).expect("readable");
    let all = Scanner::default().scan(&tree, Scan::ORIGINAL, &mut Chunks::of).expect("scanned");
    let entries = all.iter().map(|(path, item)| (path.clone(), Known::of(item))).collect();
    let epoch: Epoch =
        serde_json::from_str(r#"{"run":0,"checkpoint":1,"is_restored":true}"#).expect("valid");
    let baseline = Baseline { entries, epoch: Some(epoch), ..Baseline::default() };
    baseline.store(&bench.place()).expect("stored");
    sh(&bench.copy, "echo 1 >out");
    assert_eq!((bench.end(), bench.files()), (None, "out:1".into()));
    bench.expire_all();
    assert_eq!(bench.kept("late.gz"), "late\n");
}

#[test]
fn files_with_one_number_in_two_subvolumes_are_edited_in_place() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, ":");
    let Some(_mounted) = mount_new(&bench, "btrfs") else { return };
    let setup = "btrfs subvolume create a; echo 1 >a/log; chown -R nobody:nogroup a
        btrfs subvolume snapshot a b";
    sh_as_root(&bench.original, setup);
    let inode = bench.inode("a/log");
    assert_eq!(bench.inode("b/log"), inode);
    bench.leave(":");
    sh(&bench.copy, "echo 2 >>b/log");
    assert_eq!((bench.end(), bench.files()), (None, "a/log:1 b/log:1 b/log:2".into()));
    assert_eq!(bench.inode("b/log"), inode);
}

#[test]
fn a_file_that_the_lost_run_has_damaged_or_removed_is_kept_intact() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "mkdir in; echo 1 | tee cut in/gone same");
    let reader = bench.checkpoint(|_| ());
    sh(&bench.original, ": >cut; rm in/gone");
    assert!(bench.roll_back(&reader, None));
    // This makes the damage look like another program's.
    pass_time();
    sh(&bench.original, "chmod g+w cut");
    assert_eq!(bench.end(), None);
    assert_eq!(bench.files(), "same:1");
    bench.expire_all();
    assert_eq!(bench.kept("cut in/gone"), "1\n1\n");
    bench.assert_told("other versions of 2 files (cut, in/gone)");
}

#[test]
fn a_sender_that_would_delete_an_intact_version_is_refused() {
    holon_simkit::needs_root!();
    let bench = Bench::new(false, "echo 1 >cut");
    let reader = bench.checkpoint(|_| ());
    sh(&bench.original, ": >cut");
    assert!(bench.roll_back(&reader, None));
    let (cluster, record) = (&bench.it.cluster, bench.record());
    let tree = copy_tree(&bench.it, &record, 0).expect("there");
    let listing = Scanner::default().scan(&tree, Scan::COPY, &mut Chunks::of).expect("scanned");
    let changes = listing.into_iter().map(|(path, it)| (path.as_os_str().into(), Some(it)));
    let blob = serde_json::to_vec(&Changes::from_iter(changes)).expect("encoded");
    let open = OpenDirectory { record, index: 0, purpose: Purpose::WriteBack, is_asked: false };
    let id = cluster.call(0, &open, ACTION_TIME).expect("opened");
    let begin = CopyDirectory(id, Step::Begin { is_exact: true, in_use: Vec::new() });
    let refusal = cluster.call_with_blob(0, &begin, &blob, ACTION_TIME).expect_err("refused");
    assert!(refusal.to_string().contains("upgrade that node"), "{refusal}");
}
