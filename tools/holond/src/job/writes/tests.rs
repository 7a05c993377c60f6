//! The rules of a history, and trials of the kernel's events, which need root.

use super::upkeep::needs_history;
use super::*;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::tests::record;
use crate::cluster::record::JobState;
use std::io::Read;
use std::process::{Child, Command, Stdio};

const NONE: Evidence = Evidence { is_written: false, is_own: false, may_be_written: false };
const OWN: Evidence = Evidence { is_own: true, ..NONE };
const WRITTEN: Evidence = Evidence { is_written: true, ..OWN };
const OPENED: Evidence = Evidence { may_be_written: true, ..NONE };

/// A process with mounts of its own, like the init of a job.
pub(crate) struct Init(Child);

impl Init {
    pub(crate) fn start() -> Self {
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", "echo; exec cat"]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("run");
        child.stdout.as_mut().expect("piped").read_exact(&mut [0]).expect("it has unshared");
        Self(child)
    }

    pub(crate) fn pid(&self) -> i32 {
        self.0.id().cast_signed()
    }

    /// The path by which a directory is reached through its mounts.
    pub(crate) fn view(&self, path: &Path) -> PathBuf {
        crate::init::portable::below(Path::new(&format!("/proc/{}/root", self.pid())), path)
    }
}

impl Drop for Init {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}

fn history() -> History {
    let mut history = History::new("now", "boot", 1);
    history.head.tops = vec!["/w".into()];
    history
}

fn note(history: &mut History, number: u64, is_write: bool, now: Time) -> bool {
    history.note(((1, number, 1), Path::new("/w/a")), is_write, now).is_some()
}

fn evidence(history: &History, file: FileId) -> Evidence {
    history.evidence(Path::new("/w/a"), file, history.time_of(1, 0))
}

#[test]
fn only_a_write_to_the_same_file_after_the_checkpoint_counts() {
    let mut history = history();
    assert!(note(&mut history, 1, true, 5));
    history.mark(1, 10);
    // The clock has been set back.
    assert!(note(&mut history, 2, true, 7) && note(&mut history, 3, false, 7));
    assert!(!note(&mut history, 2, true, 12), "it is stored once");
    let files = [(1, 1, 1), (1, 2, 1), (1, 3, 1), (2, 2, 1), (1, 2, 2)];
    assert_eq!(files.map(|it| evidence(&history, it)), [OWN, WRITTEN, OPENED, NONE, NONE]);
}

#[test]
fn after_a_gap_any_file_may_have_been_written_until_the_next_checkpoint() {
    let gaps: [fn(&mut History); 2] = [
        |history| history.lose(12),
        |history| {
            assert!((10..70_000).all(|number| note(history, number, true, 12)));
            assert!(history.limit() && history.count() == 0);
        },
    ];
    for gap in gaps {
        let mut history = history();
        history.mark(1, 10);
        gap(&mut history);
        note(&mut history, 1, true, 13);
        assert!(evidence(&history, (1, 1, 1)).is_written);
        assert_eq!(evidence(&history, (1, 2, 1)), OPENED);
        history.mark(1, 20);
        assert_eq!(evidence(&history, (1, 2, 1)), NONE);
    }
}

#[test]
fn a_boot_or_a_stopped_daemon_leaves_a_gap() {
    let run = Run { instance: Instance { job: 7, restarts: 0 } };
    for (boot, run, expected) in
        [(boot_id(), Some(run), OPENED), ("other".into(), None, OPENED), (boot_id(), None, NONE)]
    {
        let state = tempfile::tempdir().expect("a directory");
        let mut journal = Journal::new(&state.path().join(DIR), 7, history());
        journal.history.mark(1, 10);
        journal.change(|it| (it.head.boot, it.head.run) = (Some(boot), run));
        let recorder = Recorder::new(state.path());
        recorder.load(None);
        assert_eq!(evidence(&recorder.0.state.lock().journals[&7].history, (1, 1, 1)), expected);
    }
}

#[test]
fn each_job_gets_the_writes_through_its_own_mounts_and_a_restart_loses_nothing() {
    holon_simkit::needs_root!();
    let top = tempfile::tempdir_in("/var/tmp").expect("a directory");
    let (state, tops) = (tempfile::tempdir().expect("a directory"), [top.path().to_owned()]);
    let (recorder, jobs) = (Recorder::new(state.path()), [record(7, 0), record(8, 0)]);
    let checkpoint =
        Stored { number: 1, taken: crate::host::time::now_rfc3339(), ..Stored::default() };
    // Without a reader, the last events are still queued at the restart.
    recorder.0.has_reader.store(true, Ordering::Relaxed);
    let (inits, scope) = ([Init::start(), Init::start()], Scope::Disk);
    for (job, init) in jobs.iter().zip(&inits) {
        let instance = Instance { job: job.job, restarts: 0 };
        recorder.begin(&JobRecord { has_log: true, ..job.clone() }, instance, init.pid(), &scope);
        recorder.mark(job, (instance, init.pid()), &tops, &[]);
    }
    let shell = |directory: &Path, script: &str| {
        let status = Command::new("sh").args(["-ec", script]).current_dir(directory).status();
        assert!(status.expect("started").success());
    };
    shell(top.path(), "echo | tee thesis opened read >both");
    shell(&inits[0].view(top.path()), "echo >new; mv new renamed; echo >>both; : <read >>opened");
    shell(&inits[1].view(top.path()), "echo >>both; echo >gone; rm gone");
    let restarted = Recorder::new(state.path());
    restarted.load(recorder.0.state.lock().group.take());

    let writes = restarted.since(&jobs[0], &checkpoint, top.path()).expect("recorded");
    let of = |name: &str| {
        let it = writes.of(name.as_ref(), id_of(&top.path().join(name).metadata().expect("there")));
        (it.is_written, it.is_written || it.may_be_written)
    };
    let [written, opened, other] = [(true, true), (false, true), (false, false)];
    let names = ["renamed", "both", "opened", "read", "thesis"];
    assert_eq!(names.map(of), [written, written, opened, other, other]);
    // A drain compares these.
    let names = |job| Vec::from_iter(restarted.written(job).into_iter().map(|it| it.0));
    assert_eq!(names(&jobs[0]), ["both", "opened", "renamed"].map(|it| top.path().join(it)));
    assert_eq!(names(&jobs[1]), ["both", "gone"].map(|it| top.path().join(it)));

    assert!(restarted.since(&jobs[0], &checkpoint, Path::new("/proc")).is_none());
    restarted.tidy(|job, _| job == 7);
    assert!(restarted.0.state.lock().group.is_none(), "without a run, nothing is watched");
    assert_eq!(fs::read_dir(state.path().join(DIR)).expect("listed").count(), 1);
}

#[test]
fn a_record_that_begins_after_its_run_is_not_complete() {
    holon_simkit::needs_root!();
    let state = tempfile::tempdir().expect("a directory");
    let (recorder, init) = (Recorder::new(state.path()), Init::start());
    let [early, late] = [7, 8].map(|job| JobRecord { has_log: true, ..record(job, 0) });
    let run = |it: &JobRecord| Instance { job: it.job, restarts: 0 };
    recorder.begin(&early, run(&early), init.pid(), &Scope::Disk);
    for job in [&early, &late] {
        recorder.resume(job, run(job), init.pid(), &Scope::Disk);
    }
    let point = path_of(&recorder.0.state.lock().journals[&7].history.head.points[0]).to_owned();
    assert_eq!([early, late].map(|it| recorder.all_written(&it, &point).is_some()), [true, false]);
    recorder.tidy(|_, _| false);
}

#[test]
fn a_symbolic_link_or_another_file_system_gives_no_record() {
    holon_simkit::needs_root!();
    let top = tempfile::tempdir_in("/var/tmp").expect("a directory");
    let (init, link, points) = (Init::start(), top.path().join("link"), fanotify::mount_points());
    std::os::unix::fs::symlink(top.path(), &link).expect("linked");
    let mut state = State::default();
    let paths = [top.path(), link.as_path(), Path::new("/proc")];
    assert_eq!(paths.map(|it| state.watch(init.pid(), it, &points).is_ok()), [true, false, false]);
}

#[test]
fn a_lost_job_keeps_its_history_only_for_a_restore_or_a_write_back() {
    let lost = record(7, 0).in_state(JobState::Lost);
    assert!(needs_history(&record(7, 0)) && !needs_history(&lost));
    let mut saved = lost.clone();
    saved.checkpoints.last = Some(Stored::default());
    assert!(needs_history(&saved));
    let copy = Carried { copy_on: Some(1), ..Carried::new(Path::new("/w"), 0, false) };
    assert!(needs_history(&JobRecord { carried: vec![copy], ..lost }));
}

#[test]
fn the_released_record_is_read() {
    let files = [("/w/job", 1), ("/w/other", 2), ("/w/renamed/moved", 3), ("/w/renamed/edited", 4)];
    let write = |dir: &Path| {
        let mut journal = Journal::new(dir, 7, history());
        journal.change(|it| it.mark(1, 10));
        for ((path, number), is_write) in [(files[0], true), (files[2], true), (files[3], false)] {
            let line = journal.history.note(((1, number, 1), Path::new(path)), is_write, 11);
            journal.push(line);
        }
        journal.write();
    };
    holon_simkit::samples::check("writes", write, |dir| {
        let (loaded, mut expected) = (Journal::load(dir, 7).history, history());
        expected.mark(1, 10);
        assert_eq!(loaded.head, expected.head);
        let found = files.map(|(path, number)| loaded.evidence(path.as_ref(), (1, number, 1), 10));
        assert!(found[0].is_written && found[2].is_written);
        assert_eq!([found[1], found[3]], [NONE, OPENED]);
        assert!(loaded.used().contains_key(Path::new("/w/job")));
    });
}

#[test]
fn a_damaged_line_is_not_believed() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut journal = Journal::new(dir.path(), 7, history());
    journal.write();
    let line = journal.history.note(((1, 1, 1), Path::new("/w/job")), true, 11);
    journal.push(line);
    journal.write();
    let count = || Journal::load(dir.path(), 7).history.used().len();
    assert_eq!(count(), 1);
    let text = fs::read_to_string(journal.path()).expect("written");
    fs::write(journal.path(), text.replace("/w/job", "/w/jog")).expect("damaged");
    assert_eq!(count(), 0);
}
