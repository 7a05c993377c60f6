//! Reads the fields of the text that the kernel prints in `/proc/PID/fdinfo`.

/// What follows `name` and its colon, without leading white space.
fn after<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    Some(text.split_once(name)?.1.strip_prefix(':')?.trim_start())
}

/// The value of a field that is a number in base `radix`.
pub(super) fn number(text: &str, name: &str, radix: u32) -> Option<u64> {
    u64::from_str_radix(after(text, name)?.split_ascii_whitespace().next()?, radix).ok()
}

/// Like [`number`], for a field of 32 bits.
pub(super) fn small(text: &str, name: &str, radix: u32) -> Option<u32> {
    number(text, name, radix)?.try_into().ok()
}

/// The nanoseconds of a field of the form `(SECONDS, NANOSECONDS)`.
pub(super) fn time_ns(text: &str, name: &str) -> Option<u64> {
    let (pair, _) = after(text, name)?.strip_prefix('(')?.split_once(')')?;
    let (seconds, nanos) = pair.split_once(", ")?;
    seconds.parse::<u64>().ok()?.checked_mul(1_000_000_000)?.checked_add(nanos.parse().ok()?)
}
