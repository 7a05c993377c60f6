//! Lets go of the volumes before the daemon and the network stop. It needs neither.
//!
//! systemd unmounts a file system only after both have gone. A mirror would then wait for the
//! daemon for ever, and a shared disk may be out of reach.

use super::{catalog, device, drbd};
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// How long programs that are being stopped may keep a volume in use.
const BUSY_TIME: Duration = Duration::from_secs(5);
/// How long an unmount or a flush may write.
const WRITE_TIME: Duration = Duration::from_secs(45);

/// Whether a program succeeds before `end`. One that waits for a device cannot be killed.
fn succeeds_by(end: Instant, program: &str, args: &[&str]) -> bool {
    let mut command = Command::new(program);
    let spawned = command.args(args).stdin(Stdio::null()).stderr(Stdio::null()).spawn();
    let (Ok(mut child), mut status) = (spawned, None) else { return false };
    device::wait(end.saturating_duration_since(Instant::now()), || {
        status = child.try_wait().ok().flatten();
        status.is_some()
    });
    status.is_some_and(|it| it.success())
}

fn unmount(path: &str, end: Instant) -> bool {
    !device::is_busy(path) || succeeds_by(end, "umount", &["--all-targets", path])
}

/// Unmounts the volumes that `volume mount` has here, which stay in repair. Returns the devices
/// that are still in use. Less than a minute passes after each call of `say`.
pub(crate) fn unmount_repairs(say: impl Fn(String)) -> Vec<String> {
    let lent = catalog::files("lent").into_iter().filter_map(|it| fs::read_to_string(it).ok());
    let stays = |path: &String| {
        say(format!("unmounting {path}"));
        let end = Instant::now() + WRITE_TIME;
        if device::wait(BUSY_TIME, || unmount(path, end)) {
            return false;
        }
        say(format!("{path} is still in use; writing its data to the disks"));
        succeeds_by(Instant::now() + WRITE_TIME, "blockdev", &["--flushbufs", path]);
        true
    };
    lent.filter(|it| device::is_busy(it)).filter(stays).collect()
}

/// Stops all mirrors while the network is up, so that their peers need not wait for a timeout. One
/// that stays in use fails its I/O from then on.
pub(crate) fn shut_down() {
    let (mut left, end) = (drbd::started(), Instant::now() + BUSY_TIME);
    device::wait(BUSY_TIME, || {
        left.retain(|file| {
            let is_free = drbd::device_of(file).is_none_or(|path| unmount(&path, end));
            !is_free || drbd::stop(file).is_err()
        });
        left.is_empty()
    });
    for file in left {
        log::warn!("{} cannot be stopped; failing its I/O", file.display());
        if let Err(error) = drbd::cut_off(&file) {
            log::warn!("{error:#}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_waits_does_not_hold_up_the_shutdown() {
        let directory = tempfile::tempdir().expect("a directory");
        let pipe = directory.path().join("pipe").display().to_string();
        let later = Instant::now() + Duration::from_secs(600);
        assert!(succeeds_by(later, "mkfifo", &[&pipe]) && !succeeds_by(later, "false", &[]));
        assert!(!succeeds_by(Instant::now(), "cat", &[&pipe]));
        fs::write(&pipe, "").expect("it was still waiting");
    }
}
