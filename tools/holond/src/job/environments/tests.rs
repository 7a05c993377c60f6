//! Searches made-up home directories.

use super::*;
use std::os::unix::fs::{symlink, PermissionsExt};

/// It is not in a temporary directory, for which other rules apply.
struct Disk(tempfile::TempDir);

impl Disk {
    /// Each entry is an executable file, or a link of the form `NAME>TARGET`.
    fn with(entries: &[&str]) -> Self {
        let disk = Self(tempfile::tempdir_in("/home").expect("a directory"));
        for entry in entries {
            let (name, target) = entry.split_once('>').unwrap_or((entry, ""));
            let path = disk.path(name);
            fs::create_dir_all(path.parent().expect("below the top")).expect("created");
            if target.is_empty() {
                fs::write(&path, "").expect("written");
                fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("set");
            } else {
                symlink(disk.path(target), path).expect("linked");
            }
        }
        disk
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn finder(&self, working: &str, variables: &[&str]) -> Finder {
        let mut finder = Finder::new(&self.path("home"), vec![self.path("nfs")], Vec::new());
        finder.working.push(self.path(working));
        let top = format!("{}/", self.0.path().display());
        variables.iter().for_each(|it| finder.add_variable(it.replace('@', &top).as_bytes()));
        finder
    }

    fn names<'a>(&self, paths: impl IntoIterator<Item = &'a PathBuf>) -> Vec<&'a str> {
        let name = |path: &'a PathBuf| path.strip_prefix(&self.0).ok()?.to_str();
        paths.into_iter().filter_map(name).collect()
    }
}

#[test]
fn a_path_is_resolved_with_every_link_on_its_way() {
    holon_simkit::needs_root!();
    let disk =
        Disk::with(&["srv/disk/samples/a", "home/disk>srv/disk", "home/p>home/disk/samples"]);
    let found = resolve(&disk.path("home/p/../samples/./a")).expect("there");
    assert_eq!(found.path, disk.path("srv/disk/samples/a"));
    assert_eq!(disk.names(&found.links), ["home/p", "home/disk"]);
    symlink("loop", disk.path("loop")).expect("linked");
    for path in [disk.path("loop"), disk.path("none"), "/proc/self/cwd".into(), "a".into()] {
        assert_eq!(resolve(&path), None, "{path:?}");
    }
}

#[test]
fn an_activated_environment_comes_with_the_interpreter_that_it_links_to() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&[
        "home/venv/bin/python>home/.pyenv/versions/3/bin/python",
        "home/.pyenv/versions/3/bin/python",
        "home/conda/envs/a/bin/python",
        "home/modules/a.py",
        "home/scratch/old",
        "nfs/env/bin/python",
    ]);
    let path = "PATH=@home/venv/bin:@home/conda/envs/a/bin:@nfs/env/bin:/usr/bin:@none";
    let finder = disk.finder("home/p", &[path, "PYTHONPATH=@home/modules", "TMP=@home/scratch"]);
    let expected = ["home/.pyenv/versions/3", "home/conda/envs/a", "home/modules", "home/venv"];
    assert_eq!(disk.names(finder.places.keys()), expected);
    assert_eq!(finder.program("python".as_ref()), Some(disk.path("home/venv/bin/python")));
}

#[test]
fn of_a_home_directory_only_the_software_is_taken() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&[
        "home/bin/tool",
        "home/.local/lib/python3/site-packages/a.py",
        "home/.local/share/Trash/old",
        "home/.cargo/bin/rustup",
        "home/.rustup/toolchains/stable/bin/rustc",
        "home/R/library/a/DESCRIPTION",
        "home/.ssh/id",
        "home/Documents/letter",
        "nfs/bin/R",
        "nfs/bin/ssh",
    ]);
    for (name, mode) in [("home/.ssh", 0o700), ("home/R", 0o755), ("home/.rustup", 0o755)] {
        fs::set_permissions(disk.path(name), fs::Permissions::from_mode(mode)).expect("set");
    }
    let mut finder =
        disk.finder("home", &["PATH=@home/bin:@home/.cargo/bin:@nfs/bin", "HOME=@home"]);
    finder.add_home();
    let expected = ["home/.cargo", "home/.local/lib", "home/.rustup", "home/R", "home/bin"];
    assert_eq!(disk.names(finder.places.keys()), expected);
}

#[test]
fn a_program_and_a_library_lead_to_their_prefix() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&["a/bin/sim", "b/bin/python", "b/lib/python3/torch/lib/c.so", "c/run"]);
    let mut finder = disk.finder("home", &[]);
    let names = ["a/bin/sim", "b/lib/python3/torch/lib/c.so", "c/run"];
    assert_eq!(names.map(|it| finder.add_program(&disk.path(it))), [true, true, false]);
    assert_eq!(disk.names(finder.places.keys()), ["a", "b"]);
}

#[test]
fn no_place_contains_a_directory_in_which_the_job_works() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&["app/bin/sim", "app/runs/1/deck", "src/out/x", "p/bin/tool"]);
    let finder = disk.finder("app/runs/1", &["PATH=@app/bin"]);
    assert_eq!(disk.names(finder.places.keys()), ["app/bin"]);
    let finder = disk.finder("src/out", &["PYTHONPATH=@src"]);
    assert_eq!((finder.places.len(), disk.names(&finder.refused)), (0, vec!["src"]));
    let finder = disk.finder("p", &["PATH=@p/bin", "PYTHONPATH=@p"]);
    assert!(finder.places.is_empty() && finder.refused.is_empty());
}

#[test]
fn a_variable_does_not_make_a_temporary_directory_read_only() {
    holon_simkit::needs_root!();
    let (disk, cache) = (Disk::with(&[]), tempfile::tempdir_in("/tmp").expect("a directory"));
    let finder = disk.finder("home", &[&format!("CACHE_PATH={}", cache.path().display())]);
    assert!(finder.places.is_empty() && finder.refused.contains(cache.path()));
}

#[test]
fn a_build_directory_is_no_environment() {
    holon_simkit::needs_root!();
    let disk = Disk::with(&["p/venv/bin/python", "p/venv/lib/a", "p/.env/bin/a", "p/build/bin/a"]);
    let finder = disk.finder("p", &["PATH=@p/venv/bin:@p/build/bin", "ACTIVE=@p/venv"]);
    let is_environment = |name| finder.is_environment(&disk.path(name), &disk.path("p"));
    assert_eq!(["p/venv", "p/.env", "p/build"].map(is_environment), [true, true, false]);
}
