//! Loads nodes.toml at startup, retrying while the hostname or DNS is not ready yet.

use super::{Config, Faults};
use anyhow::{bail, Result};
use sd_notify::NotifyState;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long to wait for DNS and the hostname at boot. After that the daemon exits, and systemd
/// restarts it indefinitely, because its limit is five failures in ten seconds.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_secs(1);

/// Loads the file. Temporary errors are logged, and the file is read again until they clear.
pub(crate) fn await_file(path: &Path) -> Result<Config> {
    await_good(|| Config::load(path), PATIENCE, PAUSE)
}

fn await_good(
    mut load: impl FnMut() -> Result<Config, Faults>,
    patience: Duration,
    pause: Duration,
) -> Result<Config> {
    let end = Instant::now() + patience;
    let mut told = Faults::default();
    loop {
        let faults = match load() {
            Ok(config) => return Ok(config),
            Err(faults) => faults,
        };
        if faults != told {
            faults.lines().for_each(|line| log::error!("{line}"));
        }
        if !faults.may_pass() {
            bail!("nodes.toml is invalid: correct it, run `holond check`, and start holond again");
        }
        if Instant::now() >= end {
            bail!(
                "nodes.toml is still unusable after {} s: correct the errors above; systemd will \
                 retry",
                patience.as_secs()
            );
        }
        if faults != told {
            let status = faults.lines().next().unwrap_or_default();
            // This does nothing if the daemon was not started by systemd.
            let _ = sd_notify::notify(&[NotifyState::Status(&format!("waiting: {status}"))]);
        }
        told = faults;
        std::thread::sleep(pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "[holon]\nencryption = \"plain\"\n[[node]]\nslot = 0\nname = \"node1\"\n";

    fn load(addr: &str, host: &str) -> Result<Config, Faults> {
        Config::parse(&format!("{NODE}addr = \"{addr}\"\n"), host)
    }

    #[test]
    fn a_hostname_that_comes_late_is_waited_for() {
        let mut tries = 0;
        let found = await_good(
            || {
                tries += 1;
                load("192.0.2.1", if tries < 3 { "localhost" } else { "node1" })
            },
            Duration::from_secs(60),
            Duration::ZERO,
        );
        assert_eq!(found.expect("in the end").own, 0);
        assert_eq!(tries, 3);
    }

    #[test]
    fn what_needs_another_file_is_not() {
        let mut tries = 0;
        let mut count = |addr: &str, host: &str, patience| {
            tries = 0;
            let load = || {
                tries += 1;
                load(addr, host)
            };
            let error = await_good(load, patience, Duration::ZERO).expect_err("bad");
            (tries, error.to_string())
        };
        let (tries, error) = count("10.1.2", "node1", Duration::from_secs(60));
        assert!(tries == 1 && error.contains("holond check"), "{tries}: {error}");
        let (tries, error) = count("192.0.2.1", "localhost", Duration::ZERO);
        assert!(tries == 1 && error.contains("will retry"), "{tries}: {error}");
    }
}
