//! A guest's serial console log, and recovery from the kernel panic that emulation causes.
//!
//! Linux patches its own text while it boots: it writes a breakpoint (`int3`) over the first byte
//! of an instruction, changes the other bytes, and then replaces the breakpoint. With QEMU's
//! multi-threaded TCG, another virtual CPU can keep executing a stale translation that still
//! contains the breakpoint. The kernel no longer expects it and panics with `Oops: int3`.
//!
//! Single-threaded TCG would avoid that, but would also hide the races that the scenarios look for.
//! The module in `guest/stale-int3` recovers from it, and a boot that panics before that module is
//! loaded is repeated. No other panic is retried, and neither is this one once Holon is loaded: a
//! retry must never hide a bug in the module.

use std::fmt;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::ui;

/// How often one boot is attempted.
pub(crate) const BOOT_ATTEMPTS: u32 = 4;
/// How often the log of a booting guest is read.
const POLL: Duration = Duration::from_millis(250);
/// Written to the log whenever QEMU starts, because a restored guest prints no banner.
const POWER_ON: &str = "testbed: power on";
/// The first message of a kernel, also after a reboot or kexec inside the same QEMU.
const BANNER: &str = "Linux version ";

/// A kernel panic, as the console reported it.
#[derive(Debug)]
pub(crate) struct Panic {
    /// The lines that identify it.
    summary: String,
    /// Whether it is the text patching race, without Holon involved.
    is_emulator_race: bool,
}

impl Panic {
    /// Finds the panic in the output of one boot.
    fn find(boot: &str) -> Option<Self> {
        let line = |word| boot.lines().find(|line| line.contains(word)).map(str::trim);
        let (oops, panic) = (line("Oops"), line("Kernel panic")?);
        let lines: Vec<_> = [oops, line("RIP: "), Some(panic)].into_iter().flatten().collect();
        // The report lists the loaded modules, the last unloaded one and the current task.
        let report = boot.find("Oops").map_or("", |start| &boot[start..]);
        let is_breakpoint = oops.is_some_and(|oops| oops.contains("Oops: int3"));
        let is_emulator_race = is_breakpoint && !report.contains("holon");
        Some(Self { summary: lines.join("; "), is_emulator_race })
    }
}

impl fmt::Display for Panic {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "the guest kernel panicked: {}", self.summary)
    }
}

impl std::error::Error for Panic {}

/// Records in the log that a new QEMU process starts.
pub(crate) fn mark_power_on(log: &Path) -> Result<()> {
    let file = File::options().create(true).append(true).open(log);
    file.and_then(|mut file| writeln!(file, "\n{POWER_ON}"))
        .with_context(|| format!("write {}", log.display()))
}

/// Reads a log, which need not be valid UTF-8.
pub(crate) fn read(log: &Path) -> Result<String> {
    let bytes = fs::read(log).with_context(|| format!("read {}", log.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Splits a log into the output of each boot, oldest first.
fn boots(log: &str) -> Vec<&str> {
    let starts = log.match_indices(POWER_ON).chain(log.match_indices(BANNER));
    let mut edges: Vec<_> = starts.map(|(at, _)| at).chain([0, log.len()]).collect();
    edges.sort_unstable();
    edges.windows(2).map(|edge| &log[edge[0]..edge[1]]).collect()
}

/// The lines of a log, except those of boots that were repeated because of the emulator's race.
pub(crate) fn significant_lines(log: &str) -> impl Iterator<Item = &str> {
    let mut boots = boots(log);
    let current = boots.pop();
    boots.retain(|boot| !Panic::find(boot).is_some_and(|panic| panic.is_emulator_race));
    boots.into_iter().chain(current).flat_map(str::lines)
}

fn current_panic(log: &Path) -> Option<Panic> {
    Panic::find(boots(&read(log).ok()?).last()?)
}

/// Runs `work` on a guest, and fails with a [`Panic`] if the guest's kernel panics meanwhile.
///
/// A panicked guest keeps its connections open, so `power_off` is called to make `work` return.
pub(crate) fn watch<T>(
    log: &Path,
    power_off: impl FnOnce() + Send,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    thread::scope(|scope| {
        let (done, is_done) = mpsc::channel::<()>();
        let watcher = scope.spawn(move || loop {
            let is_last = is_done.recv_timeout(POLL) != Err(RecvTimeoutError::Timeout);
            if let Some(panic) = current_panic(log) {
                power_off();
                return Some(panic);
            }
            if is_last {
                return None;
            }
        });
        let result = work();
        drop(done);
        match watcher.join().ok().flatten() {
            Some(panic) => Err(panic).with_context(|| format!("see {}", log.display())),
            None => result,
        }
    })
}

/// Calls `boot` again if it fails because of the emulator's race. Its argument says whether this is
/// such a retry, in which case the guest is powered off.
pub(crate) fn retry_boot<T>(mut boot: impl FnMut(bool) -> Result<T>) -> Result<T> {
    let mut result = boot(false);
    for attempt in 2..=BOOT_ATTEMPTS {
        let panic = result.as_ref().err().and_then(|error| error.downcast_ref::<Panic>());
        let Some(panic) = panic.filter(|panic| panic.is_emulator_race) else { break };
        ui::note(format!(
            "{panic}; this is a race in QEMU's emulation, booting again \
             (attempt {attempt} of {BOOT_ATTEMPTS})"
        ));
        result = boot(true);
    }
    result
}

#[cfg(test)]
mod tests {
    use anyhow::{anyhow, bail};

    use super::*;

    const BOOT: &str = "[ 0.0] Linux version 7.2.0\n[ 0.4] smp: Bringing up secondary CPUs\n";

    fn oops(kind: &str, modules: &str) -> String {
        format!(
            "[ 1.0] Oops: {kind}: 0000 [#1] SMP NOPTI\n[ 1.0] RIP: 0010:sched_clock_cpu+0x10\n\
             [ 1.0] Modules linked in:{modules}\n\
             [ 1.1] Kernel panic - not syncing: Fatal exception in interrupt\n"
        )
    }

    fn append(log: &Path, text: &str) {
        let mut file = File::options().create(true).append(true).open(log).expect("opened");
        file.write_all(text.as_bytes()).expect("written");
    }

    /// Boots a mock guest whose first attempts print `panics` and hang until they are powered off.
    /// Returns the argument of each attempt, the result and the log.
    fn boot(panics: &[String]) -> (Vec<bool>, Result<()>, String) {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("serial.log");
        let mut attempts = Vec::new();
        let result = retry_boot(|is_retry| {
            let panic = panics.get(attempts.len());
            attempts.push(is_retry);
            mark_power_on(&log)?;
            let (power, off) = mpsc::channel::<()>();
            let guest = || {
                append(&log, BOOT);
                let Some(panic) = panic else { return Ok(()) };
                append(&log, panic);
                let _ = off.recv();
                bail!("connection closed")
            };
            watch(&log, move || drop(power), guest).context("node1")
        });
        (attempts, result, read(&log).expect("a log"))
    }

    #[test]
    fn the_race_is_retried_and_does_not_count_as_a_kernel_warning() {
        let (attempts, result, log) = boot(&[oops("int3", ""), oops("int3", " virtio_blk")]);
        assert_eq!(attempts, [false, true, true]);
        result.expect("booted");
        assert!(!significant_lines(&log).any(|line| line.contains("Oops")), "{log}");
        assert!(significant_lines(&log).any(|line| line.contains("secondary CPUs")));
    }

    #[test]
    fn retries_are_limited_and_the_last_panic_counts() {
        let (attempts, result, log) = boot(&vec![oops("int3", ""); 10]);
        assert_eq!(attempts.len(), BOOT_ATTEMPTS as usize);
        assert!(format!("{:#}", result.expect_err("never boots")).contains("Oops: int3"));
        assert_eq!(significant_lines(&log).filter(|line| line.contains("Oops")).count(), 1);
    }

    #[test]
    fn panics_that_holon_may_have_caused_are_neither_retried_nor_hidden() {
        for panic in [
            oops("int3", " holon(OE) virtio_net"),
            oops("int3", " virtio_net [last unloaded: holon(OE)]"),
            oops("general protection fault", ""),
            "Kernel panic - not syncing: Attempted to kill init!\n".to_owned(),
        ] {
            let (attempts, result, log) = boot(&[panic]);
            assert_eq!(attempts, [false], "{log}");
            assert!(result.expect_err("panicked").is::<Panic>());
            let later = format!("{log}{POWER_ON}\n{BOOT}");
            assert!(significant_lines(&later).any(|line| line.contains("Kernel panic")));
        }
    }

    #[test]
    fn other_errors_are_not_retried() {
        let mut attempts = 0;
        let result: Result<()> = retry_boot(|_| {
            attempts += 1;
            Err(anyhow!("QEMU is not installed"))
        });
        assert_eq!((attempts, result.is_err()), (1, true));
    }

    #[test]
    fn a_panic_is_noticed_even_if_it_came_before_the_wait_but_only_in_the_current_boot() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("serial.log");
        append(&log, &format!("{BOOT}reboot: Restarting system\n{BOOT}{}", oops("int3", "")));
        assert!(watch(&log, || (), || Ok(())).expect_err("panicked").is::<Panic>());
        // A guest that is restored from a template prints nothing.
        mark_power_on(&log).expect("marked");
        watch(&log, || (), || Ok(())).expect("a new boot");
    }

    #[test]
    fn a_warning_before_the_repeated_boot_still_counts() {
        let log = format!("{BOOT}WARNING: leak\n{BOOT}{}{POWER_ON}\n{BOOT}", oops("int3", ""));
        assert!(significant_lines(&log).any(|line| line.contains("WARNING")));
    }
}
