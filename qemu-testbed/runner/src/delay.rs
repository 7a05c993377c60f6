//! `--step-delay`, which makes emulated guests look as fast to the testbed as those under KVM.
//!
//! Fast guests break two assumptions that slow ones hide. A program gets much further between two
//! steps of the testbed, so each step waits first. And a power cut follows a write long before the
//! kernel's periodic writeback, so the guests have none.

use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

static DELAY: OnceLock<Duration> = OnceLock::new();

/// Keeps a guest from writing dirty pages back merely because they are old.
pub(crate) const STOP_WRITEBACK: &str = "echo 0 >/proc/sys/vm/dirty_writeback_centisecs";

/// Parses the option's value.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let delay = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    delay.ok_or_else(|| "expected a number of seconds, such as 1.5".to_owned())
}

/// Sets the delay of this process, once.
pub(crate) fn choose(delay: Duration) {
    DELAY.get_or_init(|| delay);
}

pub(crate) fn per_step() -> Duration {
    DELAY.get().copied().unwrap_or_default()
}

/// Precedes each command or copy in a guest, and each change of its power or links.
pub(crate) fn before_step() {
    thread::sleep(per_step());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_a_finite_number_of_seconds() {
        assert_eq!(parse("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse("0"), Ok(Duration::ZERO));
        for text in ["", "-1", "1s", "inf", "NaN"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
