//! Lets tests that need privileges run where they can, and say so where they cannot.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

/// Skips the calling test unless root runs it. The argument is the test's result in that case.
///
/// An ordinary user's namespace has only one user, and cannot set groups or trusted attributes.
#[macro_export]
macro_rules! needs_root {
    ($($result:expr)?) => {
        if !$crate::privileges::is_root() {
            $crate::privileges::skip("it needs root");
            return $($result)?;
        }
    };
}

/// For a test that needs root only to mount. Other users run it in a user namespace.
#[macro_export]
macro_rules! needs_mounts {
    () => {
        if !$crate::privileges::is_root() {
            return $crate::privileges::repeat_with_mounts(&[]);
        }
    };
}

/// Whether the process is root in its user namespace.
pub fn is_root() -> bool {
    std::fs::metadata("/proc/self").expect("/proc is mounted").uid() == 0
}

/// Reports that the calling test has not run.
pub fn skip(why: &str) {
    // The harness would hide what `eprintln!` prints in a test that passes.
    let line = format!("SKIPPED {}: {why}\n", test_name());
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// Runs the calling test again, as root of a new mount namespace and with these further variables.
/// Panics if it fails there.
pub fn repeat_with_mounts(variables: &[(&str, &OsStr)]) {
    let works = |flags: &&str| {
        Command::new("unshare").args([flags, "true"]).output().is_ok_and(|it| it.status.success())
    };
    let Some(flags) = ["-m", "-Urm"].into_iter().find(works) else {
        return skip("it needs root or a user namespace");
    };
    let mut command = Command::new("unshare");
    command.arg(flags).arg(std::env::current_exe().expect("a path"));
    command.arg("--exact").arg(test_name()).envs(variables.iter().copied());
    let output = command.stderr(std::io::stderr()).output().expect("started");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains(" 1 passed"), "{text}");
}

/// The harness names the thread of a test after it.
fn test_name() -> String {
    std::thread::current().name().unwrap_or("a test").into()
}
