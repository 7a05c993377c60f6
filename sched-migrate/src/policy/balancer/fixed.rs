//! Fixed-point arithmetic. It saturates, because peers supply some of the operands.

use netproto::time::Duration;

/// The fixed-point representation of 1: one runnable thread, no slowdown, the reference speed.
pub const ONE: u64 = 1000;

/// Computes `value * numerator / denominator`. A denominator of zero counts as one.
pub(super) fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    let exact = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(exact).unwrap_or(u64::MAX)
}

pub(super) fn sum(values: impl IntoIterator<Item = u64>) -> u64 {
    values.into_iter().fold(0, u64::saturating_add)
}

/// Rounds a demand up to whole threads if it is at least halfway there. The first measurements of
/// a process are too low, because delay is credited only when it gets to run.
pub(super) fn whole_threads(demand: u64) -> u64 {
    (demand.saturating_add(ONE / 2) / ONE * ONE).max(demand)
}

pub(super) fn rounded_up(demand: u64) -> u64 {
    demand.div_ceil(ONE).saturating_mul(ONE)
}

pub(super) fn difference(a: u64, b: u64) -> i64 {
    let signed = |value| i64::try_from(value).unwrap_or(i64::MAX);
    signed(a) - signed(b)
}

/// Updates a moving average with a value that held for `elapsed`. The old average weighs as much
/// as a value that held for `window`.
pub(super) fn blend(average: u64, value: u64, elapsed: Duration, window: Duration) -> u64 {
    let total = elapsed.plus(window).as_ns();
    // Rounding the distance down lets the average reach a constant input exactly.
    let kept = scale(average.abs_diff(value), window.as_ns(), total);
    if average < value {
        value - kept
    } else {
        value + kept
    }
}
