//! Plans for made-up jobs in a temporary directory.

use super::plan::{Plan, Planner};
use super::selection::Selection;
use super::usage::{words, Usage};
use std::fs::{self, File, FileTimes};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

/// The job starts in the future, so that only the files that [`Disk::read`] marks are recent.
const STARTED: u64 = 1 << 32;

struct Disk(tempfile::TempDir);

impl Disk {
    fn with(files: &[&str]) -> Self {
        let disk = Self(tempfile::tempdir_in("/tmp").expect("a directory"));
        for path in files.iter().map(|name| disk.path(name)) {
            fs::create_dir_all(path.parent().expect("a parent")).expect("created");
            fs::write(path, "x").expect("written");
        }
        disk
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn read(&self, name: &str) {
        let times = FileTimes::new().set_accessed(UNIX_EPOCH + Duration::from_secs(STARTED));
        File::open(self.path(name)).and_then(|file| file.set_times(times)).expect("set");
    }

    fn usage(&self, working: &str, open: &[&str], named: &[&str]) -> Usage {
        Usage {
            working: vec![self.path(working)],
            open: open.iter().map(|name| (self.path(name), true)).collect(),
            named: named.iter().map(|name| self.path(name)).collect(),
            started: (STARTED.cast_signed(), 0),
            ..Usage::default()
        }
    }

    fn plan(&self, usage: &Usage, earlier: Option<Plan>) -> anyhow::Result<Plan> {
        let (uid, home) = (nix::unistd::getuid().as_raw(), self.path("home"));
        let (is_repeated, plan) = (earlier.is_some(), earlier.unwrap_or_default());
        Planner { usage, uid, home, nfs: vec![self.path("nfs")], is_repeated, plan }.run()
    }

    fn taken<'a>(&self, plan: &Plan, names: &[&'a str]) -> Vec<&'a str> {
        names.iter().copied().filter(|name| plan.takes(&self.path(name))).collect()
    }
}

#[test]
fn a_working_directory_is_taken_whole_and_another_only_in_part() {
    let files = ["home/sim/a/b", "data/in", "data/other", "home/notes", "nfs/out"];
    let disk = Disk::with(&files);
    let plan = disk.plan(&disk.usage("home/sim", &["data/in", "nfs/out"], &[]), None).expect("ok");
    assert_eq!(plan.directories, ["home/sim", "data"].map(|it| disk.path(it)));
    assert_eq!(disk.taken(&plan, &files), files[..2]);
    assert!(plan.takes(&disk.path("home/sim/created-later")));
    assert_eq!(plan.summary()[0], disk.path("home/sim").display().to_string());
}

#[test]
fn only_the_used_files_of_a_home_directory_are_taken() {
    let used = ["home/out", "home/run.py", "home/inputs/1", "home/results/new"];
    let files = [&used[..], &["home/results/old", "home/.ssh/key", "home/photos/1"]].concat();
    let disk = Disk::with(&files);
    ["home/results/new", "home/.ssh/key"].into_iter().for_each(|name| disk.read(name));
    let named = ["home/run.py", "home/inputs", "home/-v", "home/.", "home/.."];
    let plan = disk.plan(&disk.usage("home", &["home/out"], &named), None).expect("ok");
    assert_eq!(plan.directories, [disk.path("home")]);
    assert_eq!(disk.taken(&plan, &files), used);
}

#[test]
fn a_directory_with_too_many_entries_is_taken_in_part() {
    let disk = Disk::with(&["big/out", "big/old", "sim/a"]);
    for index in 0..20_000 {
        fs::hard_link(disk.path("big/old"), disk.path(&format!("big/{index}"))).expect("linked");
    }
    let plan = disk.plan(&disk.usage("big", &["big/out"], &[]), None).expect("ok");
    assert_eq!(disk.taken(&plan, &["big/out", "big/old"]), ["big/out"]);
    // A mere argument is not worth so many stubs.
    let plan = disk.plan(&disk.usage("sim", &[], &["big/old"]), None).expect("ok");
    assert_eq!(plan.directories, [disk.path("sim")]);
}

#[test]
fn the_socket_of_another_program_is_not_taken() {
    let disk = Disk::with(&["home/out"]);
    let _agent = std::os::unix::net::UnixListener::bind(disk.path("home/agent")).expect("bound");
    let usage = Usage { started: (0, 0), ..disk.usage("home", &[], &[]) };
    let plan = disk.plan(&usage, None).expect("ok");
    assert_eq!(disk.taken(&plan, &["home/out", "home/agent"]), ["home/out"]);
}

#[test]
fn a_small_environment_is_taken_whole_and_a_place_becomes_a_stub() {
    let files = ["home/sim/a", "env/lib/fast.so", "env/lib/late.py", "home/envs/big/lib/fast.so"];
    let disk = Disk::with(&files);
    let mut usage = disk.usage("home", &[files[1], files[3]], &[]);
    usage.open.values_mut().for_each(|is_written| *is_written = false);
    usage.environments.copied.push(disk.path("env"));
    usage.places.push(disk.path("home/envs/big"));
    let plan = disk.plan(&usage, None).expect("ok");
    let asked = [files[1], files[2], "home/envs", "home/envs/big"];
    assert_eq!(disk.taken(&plan, &asked), asked[..3]);
    usage.open.insert(disk.path(files[3]), true);
    assert!(disk.plan(&usage, None).is_err(), "a place is read-only");
}

#[test]
fn many_directories_are_merged() {
    let files: Vec<String> = (0..40).map(|index| format!("conda/{index}/a.so")).collect();
    let files: Vec<&str> = files.iter().map(String::as_str).chain(["sim/a"]).collect();
    let disk = Disk::with(&files);
    let plan = disk.plan(&disk.usage("sim", &files, &[]), None).expect("ok");
    assert_eq!(plan.directories, ["sim", "conda"].map(|it| disk.path(it)));
}

#[test]
fn only_an_open_file_adds_a_directory_to_an_earlier_plan() {
    let disk = Disk::with(&["sim/a", "data/in"]);
    let first = disk.plan(&disk.usage("sim", &[], &[]), None).ok();
    let count = |usage| disk.plan(&usage, first.clone()).expect("ok").directories.len();
    assert_eq!(count(disk.usage("sim", &[], &["data/in"])), 1);
    assert_eq!(count(disk.usage("sim", &["data/in"], &[])), 2);
}

#[test]
fn a_file_with_another_writer_stays_and_so_does_a_job_that_uses_it() {
    let disk = Disk::with(&["sim/ours", "sim/theirs"]);
    let usage = disk.usage("sim", &["sim/ours"], &[]);
    let mut plan = disk.plan(&usage, None).expect("ok");
    plan.leave([disk.path("sim/theirs")].into(), &usage).expect("not used");
    assert_eq!(disk.taken(&plan, &["sim/ours", "sim/theirs"]), ["sim/ours"]);
    assert_eq!(plan.summary(), [format!("part of {}", disk.path("sim").display())]);
    assert!(plan.leave([disk.path("sim/ours")].into(), &usage).is_err());
}

#[test]
fn a_job_that_writes_to_a_system_directory_is_refused() {
    let disk = Disk::with(&["sim/a"]);
    assert!(disk.plan(&disk.usage("sim", &["/dev/null"], &[]), None).is_ok());
    assert!(disk.plan(&disk.usage("sim", &["/opt/app/log"], &[]), None).is_err());
}

#[test]
fn a_mount_inside_a_tree_is_left_out() {
    let disk = Disk::with(&["sim/a", "sim/mnt/b"]);
    let mut selection = Selection::new([disk.path("sim/mnt")].into());
    assert!(selection.add_tree(&disk.path("sim")));
    let taken = ["sim/a", "sim/mnt", "sim/mnt/b"].map(|it| selection.contains(&disk.path(it)));
    assert_eq!(taken, [true, false, false]);
}

#[test]
fn paths_are_found_inside_arguments() {
    let found: Vec<&[u8]> = words(b"sh\0-c\0./sim --in=a,b >>out\0my file\0").collect();
    for word in ["./sim", "a", "b", "out", "my file"] {
        assert!(found.contains(&word.as_bytes()), "{word}");
    }
}

#[test]
fn a_file_that_the_job_has_written_is_taken_wherever_it_is() {
    let files = ["home/.state/run", "results/table", "home/.state/other", "results/other"];
    let disk = Disk::with(&files);
    let written = [files[0], files[1], "home/removed"].map(|it| disk.path(it)).into();
    let plan = disk.plan(&Usage { written, ..disk.usage("home", &[], &[]) }, None).expect("ok");
    assert_eq!(disk.taken(&plan, &files), files[..2]);
}

#[test]
fn encrypted_files_stay_behind() {
    holon_simkit::needs_root!();
    holon_simkit::encryption::with_encryption(|top| {
        // The paths below are absolute, so this disk has only the home directory.
        let (disk, mixed) = (Disk::with(&["home/file"]), top.join("mixed"));
        let (secret, file) = (mixed.join("secret"), mixed.join("secret/file"));
        std::os::unix::fs::symlink("../file", secret.join("link")).expect("made");
        let usage = |working: &PathBuf, open: &[&PathBuf]| Usage {
            working: vec![working.clone()],
            open: open.iter().map(|it| (it.into(), false)).collect(),
            named: [file.clone(), secret.clone(), secret.join("link")].into(),
            written: vec![file.clone()],
            searched: vec![secret.clone()],
            ..Usage::default()
        };
        let plan = disk.plan(&usage(&mixed, &[]), None).expect("a plan");
        assert!(plan.takes(&mixed.join("file")) && !plan.takes(&secret) && !plan.takes(&file));
        let plan = disk.plan(&usage(&top.join("plain"), &[]), None).expect("a plan");
        assert!(!plan.directories.contains(&secret) && !plan.takes(&file));
        for usage in [usage(&secret, &[]), usage(&mixed, &[&file])] {
            let error = disk.plan(&usage, None).expect_err("refused");
            assert!(error.is::<crate::host::encryption::Encrypted>(), "{error:#}");
        }
    });
}
