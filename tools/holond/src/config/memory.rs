//! The `[memory]` table, which configures remote memory. Most keys are sysctls listed in [`KNOBS`].

use super::table::{Lined, Source, Table};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The keys that set a sysctl of the same name.
const KNOBS: &[(&str, Wanted)] = &[
    ("scope", Wanted::Word(&[("none", 0), ("jobs", 1), ("all", 2)])),
    ("copies", Wanted::Number(1..=2, "1 or 2")),
    ("job_max_mb", MEGABYTES),
    ("lend_max_mb", MEGABYTES),
    ("lend_keep_mb", MEGABYTES),
    ("lend_owner_max_mb", MEGABYTES),
];
const MEGABYTES: Wanted = Wanted::Number(0..=u64::MAX, "a number of megabytes");

const LOST_AFTER: Wanted =
    Wanted::Number(5_000..=u64::MAX, "a number of milliseconds, at least 5000");
/// The default is long enough to outlast a brief stall of a node, and short enough for jobs to
/// wait.
const LOST_AFTER_MS: u64 = 15_000;

/// The settings in `[memory]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemoryConfig {
    /// The sysctls to set. The others keep their current values.
    pub(crate) knobs: Vec<(&'static str, u64)>,
    /// How long a majority must have seen a node down before it is declared dead, at timescale 1.
    pub(crate) lost_after: Duration,
}

/// The valid values of a key.
enum Wanted {
    /// One of these words, each with its number.
    Word(&'static [(&'static str, u64)]),
    /// A number in this range, with the description for error messages.
    Number(RangeInclusive<u64>, &'static str),
}

impl Wanted {
    fn take(
        &self,
        source: &mut Source<'_>,
        table: &mut Table<'_>,
        key: &'static str,
    ) -> Option<u64> {
        match self {
            Self::Word(words) => table.word(source, key, words),
            Self::Number(range, wanted) => {
                let Lined { line, value } = table.value(source, key, wanted)?;
                if !range.contains(&value) {
                    source.faults.push(line, format!("{key} must be {wanted}"));
                }
                Some(value)
            }
        }
    }
}

impl MemoryConfig {
    pub(super) fn read(source: &mut Source<'_>, mut table: Table<'_>) -> Self {
        let mut take = |key, wanted: &Wanted| wanted.take(source, &mut table, key);
        let knobs = KNOBS.iter().filter_map(|(key, wanted)| Some((*key, take(*key, wanted)?)));
        let knobs = knobs.collect();
        let lost_after = take("lost_after_ms", &LOST_AFTER).unwrap_or(LOST_AFTER_MS);
        table.finish(source);
        Self { knobs, lost_after: Duration::from_millis(lost_after) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    const NODE: &str = "[holon]\nencryption = \"plain\"\n\
                        [[node]]\nslot = 0\nname = \"node1\"\naddr = \"192.0.2.1\"\n[memory]\n";

    fn memory(lines: &str) -> MemoryConfig {
        Config::parse(&format!("{NODE}{lines}"), "node1").expect("good").memory
    }

    #[test]
    fn what_is_given_is_set_and_nothing_else() {
        assert_eq!(memory("").knobs, []);
        assert_eq!(memory("").lost_after, Duration::from_secs(15));
        let some = memory("lend_owner_max_mb = 64\nscope = \"none\"\nlost_after_ms = 9000");
        assert_eq!(some.knobs, [("scope", 0), ("lend_owner_max_mb", 64)]);
        assert_eq!(some.lost_after, Duration::from_secs(9));
    }

    #[test]
    fn what_it_may_not_be_is_told() {
        for (line, what) in [
            ("copies = 3", "copies must be 1 or 2"),
            ("copies = 0", "copies must be 1 or 2"),
            ("lost_after_ms = 4999", "lost_after_ms must be a number of milliseconds, at least"),
            ("scope = \"some\"", "scope is \"some\", but must be \"none\" or \"jobs\""),
            ("lend_max = 1", "unknown key \"lend_max\" in [memory]: expected one of scope, copies"),
            ("lend_max_mb = -1", "lend_max_mb must be a number of megabytes"),
        ] {
            let faults = Config::parse(&format!("{NODE}{line}"), "node1").expect_err("bad");
            assert!(faults.to_string().contains(what), "{faults}");
        }
    }

    #[test]
    fn the_example_has_each_key_and_good_values() {
        let example = include_str!("../../pkg/nodes.toml.example");
        let (_, table) = example.split_once("# [memory]\n").expect("a table");
        let (table, _) = table.split_once("\n\n").expect("an end");
        let lines = table.lines().filter_map(|line| line.strip_prefix("# "));
        let given = memory(&lines.collect::<Vec<_>>().join("\n")).knobs;
        let keys: Vec<&str> = given.iter().map(|(key, _)| *key).collect();
        assert_eq!(keys, KNOBS.iter().map(|(key, _)| *key).collect::<Vec<_>>());
        assert!(table.contains("# lost_after_ms = "));
    }
}
