//! Wall-clock times as RFC 3339 text in UTC, such as `2026-11-21T03:08:29.120Z`.

use jiff::Timestamp;
use std::time::Duration;

pub(crate) fn now_rfc3339() -> String {
    rfc3339(Timestamp::now())
}

/// The time this long ago.
pub(crate) fn ago(time: Duration) -> String {
    rfc3339(Timestamp::now().checked_sub(time).unwrap_or(Timestamp::UNIX_EPOCH))
}

/// How long ago a time was; zero if it is invalid, or ahead of this node's clock.
pub(crate) fn age(time: &str) -> Duration {
    let since = time.parse().ok().map(|then| Timestamp::now().duration_since(then));
    since.and_then(|it| it.try_into().ok()).unwrap_or_default()
}

#[cfg(test)]
thread_local! {
    /// Replaces the result of [`booted`] in a simulation.
    pub(crate) static BOOTED: std::cell::Cell<Option<(i64, i64)>> = Default::default();
}

/// When this machine has booted, in seconds and nanoseconds since 1970.
pub(crate) fn booted() -> procfs::ProcResult<(i64, i64)> {
    #[cfg(test)]
    if let Some(time) = BOOTED.get() {
        return Ok(time);
    }
    Ok((procfs::boot_time_secs()?.cast_signed(), 0))
}

/// The fraction always has three digits, so that the texts sort by time.
fn rfc3339(time: Timestamp) -> String {
    format!("{time:.3}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fraction_is_padded_or_truncated_to_milliseconds() {
        let at = |seconds, ns| rfc3339(Timestamp::constant(seconds, ns));
        assert_eq!(at(951_782_400, 0), "2000-02-29T00:00:00.000Z");
        assert_eq!(at(1_795_230_509, 999_999_999), "2026-11-21T03:08:29.999Z");
    }
}
