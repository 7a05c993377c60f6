//! Reports memory pressure (PSI) to the module, which uses it to decide when to evict pages.
//!
//! Without pressure the thread sleeps on a PSI trigger.

use crate::kernel::Device;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use procfs::{Current, MemoryPressure};
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

const PATH: &str = "/proc/pressure/memory";
/// Fires when tasks have stalled on memory for 20 ms within one second.
const TRIGGER: &[u8] = b"some 20000 1000000\0";
const INTERVAL: Duration = Duration::from_millis(500);
/// The number of intervals without pressure after which the thread sleeps on the trigger again.
const CALM_INTERVALS: u32 = 6;

/// Starts the monitoring thread. Without PSI, the module decides by free memory alone.
pub(crate) fn start(device: &Arc<Device>) {
    let trigger = match arm() {
        Ok(trigger) => trigger,
        Err(error) => {
            log::warn!("cannot monitor {PATH}: {error}; eviction will depend on free memory only");
            return;
        }
    };
    let device = device.clone();
    let thread = std::thread::Builder::new().name("pressure".into());
    if let Err(error) = thread.spawn(move || run(&device, &trigger)) {
        log::error!("cannot create the thread that monitors {PATH}: {error}");
    }
}

fn arm() -> std::io::Result<File> {
    let mut file = OpenOptions::new().read(true).write(true).open(PATH)?;
    file.write_all(TRIGGER)?;
    Ok(file)
}

fn run(device: &Device, trigger: &File) {
    loop {
        let mut fds = [PollFd::new(trigger.as_fd(), PollFlags::POLLPRI)];
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(errno) => {
                log::error!(
                    "cannot poll {PATH}: {errno}; eviction will depend on free memory only"
                );
                return;
            }
        }
        measure(device);
    }
}

/// Reports the pressure of each interval to the module, until it has subsided.
fn measure(device: &Device) {
    let (mut before, mut at) = (total_us(), Instant::now());
    let mut calm = 0;
    while calm < CALM_INTERVALS {
        std::thread::sleep(INTERVAL);
        let (now_us, now) = (total_us(), Instant::now());
        let share = share(now_us.saturating_sub(before), now.duration_since(at));
        (before, at) = (now_us, now);
        calm = if share == 0 { calm + 1 } else { 0 };
        if let Err(errno) = device.memory_stall(share) {
            log::warn!("cannot report memory pressure to the module: {errno}");
        }
    }
}

fn total_us() -> u64 {
    MemoryPressure::current().map_or(0, |pressure| pressure.some.total)
}

/// The stalled share of an interval, in hundredths of a percent.
fn share(waited_us: u64, elapsed: Duration) -> u32 {
    let elapsed_us = elapsed.as_micros().max(1);
    let share = u128::from(waited_us) * 10_000 / elapsed_us;
    u32::try_from(share.min(10_000)).unwrap_or(10_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_of_the_time_that_went_by() {
        assert_eq!(share(50_000, Duration::from_millis(500)), 1000);
        assert_eq!(share(1, Duration::from_millis(500)), 0);
        assert_eq!(share(600_000, Duration::from_millis(500)), 10_000, "readings are not one");
    }
}
