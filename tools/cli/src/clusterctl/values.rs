//! Parses the values of options.

use holon_api::service::{Weight, FAILURES, TIME_MS};
use holon_api::trace::INTERVAL_MS;
use std::time::Duration;

/// With less memory than this, the job's init could not start the command.
const MEMORY_MIN: u64 = 16 << 20;

/// A time such as `90s`, `10m`, `500ms`; a bare number is seconds.
pub(super) fn duration_ms(text: &str) -> Result<u64, String> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let factor = match unit {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err("expected a number followed by ms, s, m or h".into()),
    };
    let number: u64 = number.parse().map_err(|_| "expected a number followed by ms, s, m or h")?;
    number.checked_mul(factor).ok_or_else(|| "the duration is too large".into())
}

pub(super) fn period_ms(text: &str) -> Result<u64, String> {
    let time = Some(duration_ms(text)?).filter(|time| *time >= 1000);
    time.ok_or_else(|| "expected at least 1s".into())
}

pub(super) fn sample_ms(text: &str) -> Result<u64, String> {
    let time = Some(duration_ms(text)?).filter(|time| INTERVAL_MS.contains(time));
    time.ok_or_else(|| "expected 2ms to 10s".into())
}

pub(super) fn interval(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|seconds| (0.1..=3600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or_else(|| "expected 0.1 to 3600 seconds".into())
}

pub(super) fn signal_number(text: &str) -> Result<i32, String> {
    /// The C library reserves the two below these.
    const REAL_TIME_SIGNALS: std::ops::RangeInclusive<i32> = 34..=64;
    if let Ok(number) = text.parse::<i32>() {
        if REAL_TIME_SIGNALS.contains(&number) {
            return Ok(number);
        }
        let known = nix::sys::signal::Signal::try_from(number);
        return known
            .map(|s| s as i32)
            .map_err(|_| format!("unknown signal {number}; see `kill -l`"));
    }
    let upper = text.to_ascii_uppercase();
    let name = if upper.starts_with("SIG") { upper } else { format!("SIG{upper}") };
    let signal: Result<nix::sys::signal::Signal, _> = name.parse();
    signal.map(|s| s as i32).map_err(|_| format!("unknown signal {text}; see `kill -l`"))
}

/// A size such as `512M` or `1.5G`. The units are powers of 1024.
pub fn memory_bytes(text: &str) -> Result<u64, String> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text[number.len()..].to_ascii_uppercase().as_str() {
        "" | "B" => Some(0),
        "K" | "KB" | "KIB" => Some(10),
        "M" | "MB" | "MIB" => Some(20),
        "G" | "GB" | "GIB" => Some(30),
        "T" | "TB" | "TIB" => Some(40),
        _ => None,
    };
    let size = number.parse::<f64>().ok().zip(shift).map(|(it, shift)| it * 2f64.powi(shift));
    let size = size.filter(|size| (MEMORY_MIN as f64..2f64.powi(60)).contains(size));
    size.map(|size| size as u64).ok_or_else(|| "expected at least 16M, with K, M, G or T".into())
}

/// A number of CPUs, in per cent of one.
pub fn cpu_percent(text: &str) -> Result<u32, String> {
    let cpus = text.parse::<f64>().ok().filter(|cpus| (0.01..=8192.0).contains(cpus));
    cpus.map(|cpus| (cpus * 100.0).round() as u32).ok_or_else(|| "expected 0.01 to 8192".into())
}

/// One of the times of a service.
pub fn service_time_ms(text: &str) -> Result<u64, String> {
    let time = Some(duration_ms(text)?).filter(|time| TIME_MS.contains(time));
    time.ok_or_else(|| "expected 1s to 24h".into())
}

/// A number of failed health checks.
pub fn failure_count(text: &str) -> Result<u32, String> {
    text.parse().ok().filter(|it| FAILURES.contains(it)).ok_or_else(|| "expected 1 to 1000".into())
}

/// An entry of the environment.
pub fn variable(text: &str) -> Result<String, String> {
    let is_valid = text.find('=').is_some_and(|at| at > 0) && !text.contains('\0');
    is_valid.then(|| text.into()).ok_or_else(|| "expected NAME=VALUE".into())
}

/// The name of a variable whose value is given elsewhere.
pub fn variable_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
    let is_valid = !text.is_empty() && text.chars().all(is_allowed);
    is_valid.then(|| text.into()).ok_or_else(|| "expected the name of a variable".into())
}

pub(super) fn variable_or_name(text: &str) -> Result<String, String> {
    let entry = variable(text).or_else(|_| variable_name(text));
    entry.map_err(|_| "expected NAME or NAME=VALUE".into())
}

pub(super) fn weight(text: &str) -> Result<Weight, String> {
    text.split(',').try_fold(Weight::default(), |all, part| match part.split_once('=') {
        Some(("cpu", value)) => Ok(Weight { cpu_percent: cpu_percent(value)?, ..all }),
        Some(("memory", value)) => Ok(Weight { memory_bytes: memory_bytes(value)?, ..all }),
        _ => Err("expected cpu=N, memory=SIZE or both, as in cpu=2,memory=4G".into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_limits() {
        assert_eq!(memory_bytes("1.5G"), Ok(3 << 29));
        assert_eq!(memory_bytes("64mib"), Ok(64 << 20));
        assert!(["", "512", "-1G", "G", "4X", "inf", "1e30"]
            .iter()
            .all(|it| memory_bytes(it).is_err()));
        assert_eq!(cpu_percent("0.5"), Ok(50));
        assert!(["0", "nan", "2x"].iter().all(|it| cpu_percent(it).is_err()));
    }

    #[test]
    fn times_and_signals() {
        assert_eq!(duration_ms("90s"), Ok(90_000));
        assert_eq!(duration_ms("2m"), Ok(120_000));
        assert_eq!(duration_ms("5"), Ok(5000));
        assert!(duration_ms("m").is_err() && duration_ms("5 parsecs").is_err());
        assert_eq!(interval("0.5"), Ok(Duration::from_millis(500)));
        assert!(["0", "-1", "nan", "inf", "1s"].iter().all(|text| interval(text).is_err()));
        assert_eq!(signal_number("KILL"), Ok(9));
        assert_eq!(signal_number("sigterm"), Ok(15));
        assert_eq!(signal_number("10"), Ok(10));
        assert_eq!(signal_number("40"), Ok(40));
        assert!(signal_number("77").is_err() && signal_number("x").is_err());
    }
}
