//! Modification times that keep `make` correct although the two clocks differ. All times are in
//! nanoseconds since the epoch.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::entry::{Entry, Kind};

pub(crate) const SECOND: i64 = 1_000_000_000;
pub(crate) const DAY: i64 = 86_400 * SECOND;
/// The longest step of the clock from which files get their times.
pub(crate) const TICK: i64 = SECOND / 50;

/// The distance between adjusted times, which NTFS can still represent.
pub(crate) const STEP: i64 = 100;

pub(crate) fn now() -> i64 {
    UNIX_EPOCH.elapsed().map_or(0, |since| since.as_nanos() as i64)
}

pub(crate) fn modified(meta: &Metadata) -> i64 {
    meta.mtime().saturating_mul(SECOND).saturating_add(meta.mtime_nsec())
}

pub(crate) fn to_pair(time: i64) -> holon_filetree::Time {
    (time.div_euclid(SECOND), time.rem_euclid(SECOND))
}

pub(crate) fn to_system(time: i64) -> SystemTime {
    let distance = Duration::from_nanos(time.unsigned_abs());
    match time < 0 {
        true => UNIX_EPOCH - distance,
        false => UNIX_EPOCH + distance,
    }
}

/// How long after a scan a write may still leave a file's timestamps unchanged.
pub(crate) fn granularity(listing: &[Entry], now: i64) -> Duration {
    let recent = now - 2 * SECOND..=now + 2 * SECOND;
    match listing.iter().any(|entry| recent.contains(&entry.mtime) && entry.mtime % SECOND == 0) {
        true => Duration::from_secs(2),
        false => Duration::from_nanos(TICK as u64),
    }
}

/// Moves times in the client's past into the server's past, in order and as little as possible.
/// Whatever the job writes is then newer than its sources.
pub(crate) fn date_sources(listing: &mut [Entry], client_now: i64, server_now: i64) {
    let lowest = server_now.saturating_sub(STEP * (listing.len() as i64 + 1));
    let mut times = distinct(listing, lowest..=client_now);
    let mut ceiling = server_now;
    for time in times.values_mut().rev() {
        ceiling = ceiling.saturating_sub(STEP).min(*time);
        *time = ceiling;
    }
    replace(listing, &times);
}

/// Moves the times within `run` to just after `start`, in order. If that is the time of the push, a
/// source that was edited during the run is newer than what was built from its old content.
pub(crate) fn date_results(changes: &mut [Entry], run: RangeInclusive<i64>, start: i64) {
    let mut times = distinct(changes, run);
    let mut floor = start;
    for time in times.values_mut() {
        floor = floor.saturating_add(STEP);
        *time = floor;
    }
    replace(changes, &times);
}

fn distinct(listing: &[Entry], range: RangeInclusive<i64>) -> BTreeMap<i64, i64> {
    let within =
        listing.iter().filter(|entry| entry.kind == Kind::File && range.contains(&entry.mtime));
    within.map(|entry| (entry.mtime, entry.mtime)).collect()
}

fn replace(listing: &mut [Entry], times: &BTreeMap<i64, i64>) {
    for entry in listing.iter_mut().filter(|entry| entry.kind == Kind::File) {
        entry.mtime = times.get(&entry.mtime).copied().unwrap_or(entry.mtime);
    }
}
