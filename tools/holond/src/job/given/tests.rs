//! Chooses the files of made-up jobs.

use crate::cluster::record::carried::Carried;
use crate::job::carried::{choose, Chosen};
use holon_api::request::RunSpec;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;

/// It is not in a temporary directory, whose links a job cannot have.
struct Disk(tempfile::TempDir);

impl Disk {
    fn with(files: &[&str], links: &[(&str, &str)]) -> Self {
        let disk = Self(tempfile::tempdir_in("/home").expect("a directory"));
        for path in files.iter().map(|it| disk.path(it)) {
            fs::create_dir_all(path.parent().expect("below the top")).expect("created");
            fs::write(path, "").expect("written");
        }
        for (name, target) in links {
            symlink(disk.path(target), disk.path(name)).expect("linked");
        }
        disk
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn allocate(&self, name: &str, len: i64) {
        let file = File::create(self.path(name)).expect("created");
        nix::fcntl::posix_fallocate(&file, 0, len).expect("allocated");
    }

    /// Runs in `p`. In the other arguments and in the result, `@` stands for the top.
    fn choose(&self, argv: &[&str], env: &[&str], carry: &[&str], may_leave: bool) -> Vec<String> {
        let top = format!("{}/", self.0.path().display());
        let args =
            |all: &[&str]| all.iter().map(|it| it.replace('@', &top).as_str().into()).collect();
        let (argv, env, carry, cwd) = (args(argv), args(env), args(carry), self.path("p"));
        let cwd = cwd.as_os_str().into();
        let mut spec =
            RunSpec { portable: true, argv, env, carry, cwd, may_leave, ..RunSpec::default() };
        let root = crate::host::users::account("root").expect("everywhere");
        let root = crate::host::users::Account { home: format!("{top}home"), ..root };
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let Chosen { carried, given } = choose(&jobs, &mut spec, &root).expect("chosen");
        let kind = |it: &Carried| match it.is_partial {
            true => "part",
            false if given.data.contains(&it.path) => "data",
            false => "carry",
        };
        let carried = carried.iter().map(|it| (kind(it), it.path.to_lossy()));
        let places = given.places.iter().map(|it| ("read", it.0.to_lossy()));
        let ways = given.ways.iter().map(|it| ("link", it.to_lossy()));
        let missing = given.unavailable.iter().map(|it| ("lack", it.clone()));
        let all = carried.chain(places).chain(ways).chain(missing);
        all.map(|(kind, path)| format!("{kind} {}", path.replace(&top, "@"))).collect()
    }
}

#[test]
fn a_carried_directory_keeps_the_name_that_it_was_given() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&["p/sum.py", "srv/disk/samples/a"], &[("disk", "srv/disk")]);
    let found = disk.choose(&["true"], &[], &["@disk/samples"], false);
    assert_eq!(found, ["carry @p", "carry @srv/disk/samples", "link @disk"]);
}

#[test]
fn links_and_arguments_lead_to_data_that_is_carried_or_read() {
    holon_simkit::needs_root!();
    let files = ["p/sum.py", "small/a", "deeper/a", "large/a", "one/deck", "one/other", "out/x"];
    let links = [("p/data", "small"), ("small/more", "deeper"), ("p/large", "large")];
    let disk = Disk::with(&files, &links);
    disk.allocate("large/a", (1 << 30) + 1);
    let found = disk.choose(&["true", "@one/deck", "--to=@out", "..", "@none"], &[], &[], false);
    let carried = ["data @deeper", "data @out", "carry @p", "data @small"];
    assert_eq!(found, [&carried[..], &["read @large", "read @one/deck"]].concat());
}

#[test]
fn only_a_large_environment_in_the_working_directory_is_shared() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&["p/.venv/bin/python", "p/.venv/lib/big.so"], &[]);
    let choose = |carry: &[&str]| disk.choose(&["true"], &["PATH=@p/.venv/bin"], carry, false);
    assert_eq!(choose(&[]), ["carry @p"]);
    disk.allocate("p/.venv/lib/big.so", 65 << 20);
    assert_eq!(choose(&[]), ["part @p", "read @p/.venv"]);
    assert_eq!(choose(&["@p"]), ["carry @p"]);
}

#[test]
fn a_job_in_a_sandbox_is_told_what_it_lacks() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&["p/a.py", "venv/bin/python", "data/a"], &[("p/data", "data")]);
    let found = disk.choose(&["true"], &["PATH=@venv/bin"], &[], true);
    assert_eq!(found, ["carry @p", "lack @data", "lack @venv"]);
}
