//! The keys of a `[[node]]` that say what it offers to the jobs of other nodes.
//!
//! A node tells its peers what it offers at present, so these keys may differ between the files.

use super::table::{Lined, Source, Table};
use std::ops::RangeInclusive;
use std::time::Duration;

const IDLE_AFTER_S: u32 = 300;
const SPEEDS: RangeInclusive<f64> = 0.1..=100.0;

/// When a node takes the processes and pages of other nodes' jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guests {
    Always,
    /// Once its owner has been idle for this time.
    Idle(Duration),
    Never,
}

/// What a node offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hosting {
    pub(crate) guests: Guests,
    /// The relative speed of one CPU, in per cent.
    pub(crate) speed_percent: u64,
}

impl Hosting {
    pub(super) fn read(source: &mut Source<'_>, table: &mut Table<'_>) -> Self {
        let idle_after = table.value::<u32>(source, "idle_after_s", "a number of seconds");
        let seconds = idle_after.as_ref().map_or(IDLE_AFTER_S, |it| it.value);
        let idle = Guests::Idle(Duration::from_secs(seconds.into()));
        let words = [("always", Guests::Always), ("idle", idle), ("never", Guests::Never)];
        let guests = table.word(source, "guests", &words).unwrap_or(Guests::Always);
        if let Some(Lined { line, .. }) = idle_after.filter(|_| guests != idle) {
            source.mistakes.push(line, "idle_after_s has no effect without guests = \"idle\"");
        }
        Self { guests, speed_percent: speed_percent(source, table) }
    }
}

fn speed_percent(source: &mut Source<'_>, table: &mut Table<'_>) -> u64 {
    let wanted = format!("a number from {} to {}", SPEEDS.start(), SPEEDS.end());
    let Some(Lined { line, value }) = table.value(source, "speed", &wanted) else { return 100 };
    if !SPEEDS.contains(&value) {
        source.faults.push(line, format!("speed is {value}, but must be {wanted}"));
    }
    f64::round(value * 100.0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{change::Change, Config, Faults};

    fn parse(lines: &str) -> Result<Config, Faults> {
        let node = "[[node]]\nslot=0\nname=\"a\"\naddr=\"10.0.0.1\"";
        Config::parse(&format!("[holon]\nencryption=\"plain\"\n{node}\n{lines}\n"), "a")
    }

    #[test]
    fn keys_and_defaults() {
        let idle = |seconds| Guests::Idle(Duration::from_secs(seconds));
        for (lines, guests, speed_percent) in [
            ("", Guests::Always, 100),
            ("guests = \"never\"\nspeed = 2", Guests::Never, 200),
            ("guests = \"idle\"\nspeed = 0.75", idle(300), 75),
            ("guests = \"idle\"\nidle_after_s = 7", idle(7), 100),
        ] {
            let config = parse(lines).expect("valid");
            assert_eq!(config.own_node().hosting, Hosting { guests, speed_percent });
            assert!(config.mistakes.is_empty());
        }
    }

    #[test]
    fn bad_values_are_named() {
        for (line, what) in [
            ("guests = \"often\"", "guests is \"often\", but must be \"always\" or \"idle\""),
            ("speed = 0", "speed is 0, but must be a number from 0.1 to 100"),
            ("speed = nan", "speed is NaN"),
            ("idle_after_s = -1", "idle_after_s must be a number of seconds"),
        ] {
            let faults = parse(line).expect_err("invalid").to_string();
            assert!(faults.contains(what), "{faults}");
        }
        assert!(!parse("idle_after_s = 7").expect("valid").mistakes.is_empty());
    }

    #[test]
    fn a_change_needs_only_a_restart_of_that_node() {
        let [old, new] = ["", "guests = \"idle\"\nspeed = 2"].map(|it| parse(it).expect("valid"));
        assert_eq!((old.shared(), old.members()), (new.shared(), new.members()));
        let Change { restart, reload } = Change::between(&old, &new);
        assert_eq!(restart, ["speed of a", "guests of a"]);
        assert!(reload.is_empty());
    }
}
