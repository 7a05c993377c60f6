//! Prepares `lint` and `unit` in the CPU time that the scenarios leave unused.
//!
//! Scenarios spend much of their time waiting for timeouts. Meanwhile, a process of the lowest
//! priority compiles, and runs the tests that read no clock. The other tests have time limits,
//! which they would miss at that priority, so they run once the guests are down.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use rustix::process::{self as rx, Pid, Signal};
use serde_json::json;
use tempfile::TempDir;

use super::checks::{LINT, UNIT};
use crate::place;
use crate::ui::Step;

/// The checks that gain from it.
pub(super) const CHECKS: [&str; 2] = ["lint", "unit"];
/// The crates without I/O, and their simulations.
const TIMELESS: &str = "ckpt netproto sched-migrate vm-remote holon-sim";

/// Cargo starts each test program through one of these scripts. `$0` is the directory of the
/// outputs, and `$1` the program. Only passes are kept, so a failure is repeated and shown.
const RECORD: &str = r#"out=$0/${1##*/}
case " $TIMELESS " in *" $CARGO_PKG_NAME "*) "$@" >"$out.part" && mv "$out.part" "$out" ;; esac"#;
const REPLAY: &str = r#"out=$0/${1##*/}
if [ "$out" -nt "$1" ]; then cat "$out"; else exec "$@"; fi"#;

/// The scheduler may share the CPUs equally between sessions, whatever the priority of their
/// processes, so the session gets the lowest priority too. `$0` has the arguments of clippy.
const WORK: &str = r#"trap 'kill -KILL 0' TERM; echo 19 >/proc/self/autogroup
{ cargo "$@" --tests; cargo $0; } & wait"#;
const NICE_LOWEST: i32 = 19;

/// The work in progress. Dropping it ends the work.
pub(super) struct Ahead {
    child: Child,
    outputs: TempDir,
}

impl Ahead {
    /// Starts the work, which also ends with the calling thread. It reports nothing, because the
    /// checks themselves meet any error again.
    pub(super) fn start() -> Result<Self> {
        let outputs = tempfile::tempdir()?;
        let mut command = Command::new("sh");
        command.args(["-c", WORK, &LINT.join(" ")]).args(UNIT).arg(runner(RECORD, outputs.path()));
        command.current_dir(place::repo()).env("TIMELESS", TIMELESS);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let lower = || {
            rx::setsid()?;
            rx::setpriority_process(None, NICE_LOWEST)?;
            Ok(rx::set_parent_process_death_signal(Some(Signal::TERM))?)
        };
        // SAFETY: between fork and exec the closure only makes system calls.
        let child = unsafe { command.pre_exec(lower) }.spawn().context("run sh")?;
        Ok(Self { child, outputs })
    }

    /// Lets the rest of the work run at normal priority, and waits for it. Returns the option with
    /// which `cargo test` prints the output of the programs that have passed, and runs the others.
    pub(super) fn finish(&mut self) -> Result<String> {
        let step = Step::start("finish the host checks that ran beside the scenarios");
        // It may have ended, and not every kernel has this file.
        let _ = fs::write(format!("/proc/{}/autogroup", self.child.id()), "0");
        let _ = rx::setpriority_pgrp(Some(Pid::from_child(&self.child)), 0);
        self.child.wait()?;
        step.done();
        Ok(runner(REPLAY, self.outputs.path()))
    }
}

impl Drop for Ahead {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = rx::kill_process_group(Pid::from_child(&self.child), Signal::KILL);
            let _ = self.child.wait();
        }
    }
}

fn runner(script: &str, outputs: &Path) -> String {
    let words = json!(["sh", "-c", script, outputs.to_string_lossy()]);
    format!("--config=target.'cfg(all())'.runner={words}")
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::SystemTime;

    use super::*;
    use crate::process;

    /// A crate whose one test notes each run in the file `runs`, and passes if `good` exists.
    fn krate(name: &str) -> Result<TempDir> {
        const TEST: &str = r#"#![doc = "```\nassert_eq!(1 + 1, 2);\n```"]
        #[test] fn noted() {
            let runs = std::fs::read_to_string("runs").unwrap_or_default();
            std::fs::write("runs", runs + "x").unwrap();
            assert!(std::path::Path::new("good").exists());
        }"#;
        let dir = tempfile::tempdir()?;
        let manifest = format!("[package]\nname = '{name}'\n[lib]\npath = 'lib.rs'\n[workspace]");
        for (file, text) in [("Cargo.toml", &*manifest), ("lib.rs", TEST), ("good", "")] {
            fs::write(dir.path().join(file), text)?;
        }
        Ok(dir)
    }

    /// Returns whether the test counts as passed, and how often it has run so far.
    fn test(dir: &Path, script: &str) -> Result<(bool, usize)> {
        let mut cargo = Command::new("cargo");
        cargo.current_dir(dir).env("TIMELESS", TIMELESS).args(UNIT).arg(runner(script, dir));
        cargo.args((script == RECORD).then_some("--tests"));
        let output = process::capture(cargo.arg("--target-dir=target"))?;
        let is_shown = String::from_utf8_lossy(&output.stdout).contains("test noted ... ok");
        let runs = fs::read(dir.join("runs")).unwrap_or_default().len();
        Ok((output.status.success() && is_shown, runs))
    }

    #[test]
    fn a_pass_is_replayed_until_the_program_changes() -> Result<()> {
        let dir = krate("netproto")?;
        test(dir.path(), RECORD)?;
        assert_eq!(test(dir.path(), REPLAY)?, (true, 1));
        File::open(dir.path().join("lib.rs"))?.set_modified(SystemTime::now())?;
        assert_eq!(test(dir.path(), REPLAY)?, (true, 2));
        Ok(())
    }

    #[test]
    fn a_failure_is_repeated() -> Result<()> {
        let dir = krate("netproto")?;
        fs::remove_file(dir.path().join("good"))?;
        test(dir.path(), RECORD)?;
        assert_eq!(test(dir.path(), REPLAY)?, (false, 2));
        Ok(())
    }

    #[test]
    fn the_tests_of_other_crates_run_only_afterwards() -> Result<()> {
        let dir = krate("holond")?;
        assert_eq!(test(dir.path(), RECORD)?.1, 0);
        assert_eq!(test(dir.path(), REPLAY)?, (true, 1));
        Ok(())
    }
}
