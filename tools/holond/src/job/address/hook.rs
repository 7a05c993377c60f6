//! Runs `address_hook`, which tells a network that ignores ARP where a service's addresses are.

use anyhow::{ensure, Context, Result};
use ipnet::IpNet;
use nix::sys::signal::{killpg, Signal};
use nix::unistd::Pid;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// How long the hook may run.
pub(super) const HOOK_TIME: Duration = Duration::from_secs(60);
/// The pause after a failure is this part of the time limit.
const PAUSE_DIVISOR: u32 = 12;

/// The hook's progress for one stay of a service on this node. Dropping it kills a hook that still
/// runs, which could otherwise take the addresses back from the next home.
#[derive(Default)]
pub(super) struct Hook {
    child: Option<Child>,
    is_done: bool,
    /// When and why it has last failed.
    failure: Option<(Instant, String)>,
}

impl Hook {
    /// Starts the hook or collects its result, without waiting, until it has succeeded once.
    pub(super) fn poll(&mut self, path: &Path, parent: &str, addresses: &[IpNet], limit: Duration) {
        let pause = limit / PAUSE_DIVISOR;
        let is_due = self.failure.as_ref().is_none_or(|(at, _)| at.elapsed() >= pause);
        let ips: Vec<_> = addresses.iter().map(|it| it.addr().to_string()).collect();
        let mut step = || -> Result<()> {
            if self.child.is_none() && is_due && !self.is_done {
                // Unlike a timer here, `timeout` also ends a hook that outlives the daemon.
                let mut command = Command::new("timeout");
                command.args(["-s", "KILL", &limit.as_secs_f32().to_string()]);
                command.arg(path).arg(parent).args(&ips).stdin(Stdio::null()).process_group(0);
                self.child = Some(command.spawn().context("cannot start it")?);
            }
            let Some(child) = &mut self.child else { return Ok(()) };
            let Some(status) = child.try_wait()? else { return Ok(()) };
            self.child = None;
            ensure!(status.success(), "{status}");
            (self.is_done, self.failure) = (true, None);
            Ok(())
        };
        if let Err(error) = step() {
            let why = format!("`{} {parent} {}` failed: {error:#}", path.display(), ips.join(" "));
            log::warn!("{why}");
            self.failure = Some((Instant::now(), why));
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.failure.as_ref().map(|(_, why)| format!("{why}; see `journalctl -u holond`"))
    }
}

impl Drop for Hook {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
            let _ = child.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::nets;
    use super::*;

    /// Polls until `is_over`. The hook is the shell, which takes the "interface" for its script.
    fn poll(hook: &mut Hook, script: &Path, limit_ms: u64, is_over: impl Fn(&Hook) -> bool) {
        let (script, end) = (script.to_str().expect("UTF-8"), Instant::now() + HOOK_TIME);
        let addresses = nets(&["192.0.2.7/24", "2001:db8::7/64"]);
        while !is_over(hook) {
            assert!(Instant::now() < end, "{:?}", hook.problem());
            hook.poll(Path::new("/bin/sh"), script, &addresses, Duration::from_millis(limit_ms));
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn a_hook_that_fails_or_hangs_is_reported_and_repeated() {
        let dir = tempfile::tempdir().expect("a directory");
        let (script, mut hook) = (dir.path().join("hook"), Hook::default());
        let write = |text| std::fs::write(&script, text).expect("written");
        write("sleep 1000");
        poll(&mut hook, &script, 50, |it| it.problem().is_some());
        write("exit 3");
        poll(&mut hook, &script, 3000, |it| {
            it.problem().is_some_and(|it| it.contains("status: 3"))
        });
        write("[ \"$*\" = '192.0.2.7 2001:db8::7' ]");
        poll(&mut hook, &script, 3000, |it| it.is_done);
        assert_eq!(hook.problem(), None);
    }

    #[test]
    fn a_hook_ends_with_the_stay_of_its_service() {
        let dir = tempfile::tempdir().expect("a directory");
        let (script, mut hook) = (dir.path().join("hook"), Hook::default());
        std::fs::write(&script, "sleep 1000").expect("written");
        poll(&mut hook, &script, 1_000_000, |it| it.child.is_some());
        let pid = hook.child.as_ref().expect("running").id();
        drop(hook);
        assert!(!Path::new(&format!("/proc/{pid}")).exists());
    }
}
