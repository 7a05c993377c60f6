//! Time and randomness.

use crate::raw;

/// Nanoseconds of the monotonic clock.
pub fn now_ns() -> u64 {
    // SAFETY: the function has no preconditions.
    unsafe { raw::kpi_clock_ns() }
}

/// Cryptographically secure random bytes.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // SAFETY: the array is writable for its length.
    unsafe { raw::kpi_random(bytes.as_mut_ptr(), N) };
    bytes
}
