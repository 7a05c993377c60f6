//! The environment through which a job's tools count the CPUs of the cluster.
//!
//! Threads cannot spread, so the kernel's count stays that of one node, and each tool that starts
//! processes is told separately. A tool gets a variable if that ranks below the user's own
//! settings. Otherwise a wrapper on `PATH` looks for those settings whenever the tool starts.
//! Python libraries that have neither a variable nor a command get a Python module, which the
//! kernel module offers to each interpreter that has the count.

use crate::arg::Arg;
use nix::unistd::{access, AccessFlags};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The CPUs of all nodes that accept work, without a bound. Every balanced job has it.
pub const TOTAL: &str = "HOLON_CPUS";
/// The count that tools see.
const COUNT: &str = "HOLON_NPROC";
/// The names of the variables that Holon has derived from the count, separated by spaces.
const DERIVED: &str = "HOLON_NPROC_VARS";
/// GNU parallel reads this instead of running `lscpu`. A `-j` in `PARALLEL` would override its
/// configuration files, apply to remote hosts, and let several holders into the mutex of `sem`.
const LSCPU: &str = "PARALLEL_LSCPU";
const VARIABLES: [&str; 3] = ["PYTHON_CPU_COUNT", "PYTEST_XDIST_AUTO_NUM_WORKERS", LSCPU];

const WRAPPERS: &str = "/usr/lib/holon/cpus";
/// The directories in [`WRAPPERS`]. Each is used only if the tool of that name is installed, so
/// that `command -v` does not find a wrapper without its tool.
const TOOLS: [&str; 4] = ["cargo", "cmake", "ninja", "nproc"];
const PYTHON_PATH: &str = "PYTHONPATH";

/// The entries `NAME=value` of an environment.
pub struct Environment<'a>(pub &'a mut Vec<Arg>);

impl Environment<'_> {
    /// The value of a variable.
    pub fn get(&self, name: &str) -> Option<&OsStr> {
        self.0.iter().find_map(|entry| value_in(entry, name))
    }

    /// Sets or replaces a variable.
    pub fn set(&mut self, name: &str, value: impl AsRef<OsStr>) {
        self.unset(name);
        let entry = [name.as_bytes(), b"=", value.as_ref().as_bytes()].concat();
        self.0.push(OsStr::from_bytes(&entry).into());
    }

    fn unset(&mut self, name: &str) {
        self.0.retain(|entry| value_in(entry, name).is_none());
    }

    /// The count that tools are to see, if that is not their node's.
    pub fn count(&self) -> Option<u32> {
        self.get(COUNT)?.to_str()?.parse().ok().filter(|count| *count > 0)
    }

    /// Sets the count and the variables that follow from it.
    pub fn set_count(&mut self, count: u32) {
        self.set(COUNT, count.to_string());
        VARIABLES.iter().for_each(|name| self.derive(name));
    }

    /// Gives a tool's variable the count, unless it is set already.
    pub fn derive(&mut self, name: &str) {
        let Some(count) = self.count().filter(|_| self.get(name).is_none()) else { return };
        self.set(name, derived_value(name, count));
        self.set(DERIVED, format!("{} {name}", self.derived()).trim_start());
    }

    fn derived(&self) -> String {
        self.get(DERIVED).unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Removes the count, the wrappers, and the derived variables that the user has not changed.
    pub fn clear_count(&mut self) {
        let Some(count) = self.count() else { return };
        for name in self.derived().split(' ') {
            if self.get(name) == Some(derived_value(name, count).as_ref()) {
                self.unset(name);
            }
        }
        self.unset(COUNT);
        self.unset(DERIVED);
        self.remove_from_python_path();
        self.remove_from_path(is_wrapper_directory);
    }

    /// Removes what describes the caller's job, before the environment is passed to another.
    pub fn leave_job(&mut self) {
        if self.count().is_some() {
            self.unset(TOTAL);
        }
        self.clear_count();
    }

    /// Puts the wrappers first in `PATH` if there is a count. This searches the user's
    /// directories, so the caller must have the user's credentials.
    pub fn add_wrappers(&mut self) {
        if self.count().is_none() {
            return;
        }
        self.remove_from_path(is_wrapper_directory);
        let path = self.path();
        let tools = TOOLS.iter().filter(|tool| path.iter().any(|it| is_program(&it.join(tool))));
        self.set_path(tools.map(|tool| Path::new(WRAPPERS).join(tool)).chain(path.iter().cloned()));
    }

    /// Removes the entry that a job has if release 0.3.0 has started it.
    fn remove_from_python_path(&mut self) {
        let all = self.get(PYTHON_PATH).into_iter().flat_map(std::env::split_paths);
        let (added, entries): (Vec<_>, Vec<_>) = all.partition(|it| is_wrapper_directory(it));
        if added.is_empty() {
            return;
        }
        match std::env::join_paths(entries) {
            Ok(path) if !path.is_empty() => self.set(PYTHON_PATH, path),
            _ => self.unset(PYTHON_PATH),
        }
    }

    /// The directories in `PATH`.
    pub fn path(&self) -> Vec<PathBuf> {
        self.get("PATH").into_iter().flat_map(std::env::split_paths).collect()
    }

    /// Removes some directories from `PATH`.
    pub fn remove_from_path(&mut self, is_removed: impl Fn(&Path) -> bool) {
        self.set_path(self.path().into_iter().filter(|directory| !is_removed(directory)));
    }

    fn set_path(&mut self, directories: impl Iterator<Item = PathBuf>) {
        // An empty `PATH` means the working directory, unlike a missing one.
        if let Some(path) = std::env::join_paths(directories).ok().filter(|it| !it.is_empty()) {
            self.set("PATH", path);
        }
    }
}

/// Whether an entry of `PATH` is one that holds wrappers.
pub fn is_wrapper_directory(directory: &Path) -> bool {
    directory.starts_with(WRAPPERS)
}

/// Whether the caller can execute this file.
pub fn is_program(path: &Path) -> bool {
    path.is_file() && access(path, AccessFlags::X_OK).is_ok()
}

fn value_in<'a>(entry: &'a Arg, name: &str) -> Option<&'a OsStr> {
    entry.as_bytes().strip_prefix(name.as_bytes())?.strip_prefix(b"=").map(OsStr::from_bytes)
}

fn derived_value(name: &str, count: u32) -> String {
    match name {
        LSCPU => format!("CPU(s):{count}"),
        _ => count.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_job_inherits_only_what_the_user_has_set() {
        let own = ["PYTHON_CPU_COUNT=6", "PATH=/usr/bin::/bin"].map(Arg::from);
        let mut entries = own.to_vec();
        let mut env = Environment(&mut entries);
        env.set(TOTAL, "40");
        env.set_count(6);
        env.add_wrappers();
        env.derive("CARGO_BUILD_JOBS");
        assert_eq!(env.get(LSCPU), Some("CPU(s):6".as_ref()));
        assert!(env.path().contains(&"/usr/lib/holon/cpus/nproc".into()));
        env.set("PYTEST_XDIST_AUTO_NUM_WORKERS", "3");
        env.leave_job();
        let [python, path] = own;
        assert_eq!(entries, [python, "PYTEST_XDIST_AUTO_NUM_WORKERS=3".into(), path]);
    }

    #[test]
    fn a_wrapper_needs_a_count_and_its_tool() {
        for own in [&["HOLON_NPROC=6", "PATH=/nowhere"][..], &["HOLON_NPROC=6"], &["PATH=/bin"]] {
            let own: Vec<Arg> = own.iter().copied().map(Arg::from).collect();
            let mut entries = own.clone();
            Environment(&mut entries).add_wrappers();
            assert_eq!(entries, own);
        }
    }

    #[test]
    fn the_python_path_stays_the_users() {
        let old = "PYTHONPATH=/usr/lib/holon/cpus/python:lib:";
        for (before, after) in [(old, "PYTHONPATH=lib:"), ("PYTHONPATH=", "PYTHONPATH=")] {
            let mut entries = ["HOLON_NPROC=6", before].map(Arg::from).to_vec();
            let mut env = Environment(&mut entries);
            env.add_wrappers();
            assert_eq!(env.0[1], Arg::from(before));
            env.clear_count();
            assert_eq!(entries, [Arg::from(after)]);
        }
    }
}
