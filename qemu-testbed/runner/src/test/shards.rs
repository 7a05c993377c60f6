//! Splits the full set into shards, by the durations in `qemu-testbed/durations.txt`.
//!
//! The durations are in the repository, so that a shard is the same on every host. A shard is a
//! run of consecutive scenarios: these share the packages that they unpack, and a new scenario
//! shifts the later shards only a little, which keeps a rotation through them meaningful.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::repetitions::group_of;
use super::results::Record;
use crate::{place, ui};

/// A shard starts no scenario after this many minutes.
pub(super) const BUDGET_MINUTES: u32 = 30;
/// What is planned for a shard. The rest is for starting and checking its clusters.
const PLANNED_S: u32 = 25 * 60;

const HEADER: &str = "\
# Seconds per scenario on two cores without KVM, from which `test --shard` forms its parts.
# `test --save-durations` records them. Most were measured beside a second cluster, as in
# `test --all`, and are shorter on an idle host. An estimate is an earlier measurement, scaled by
# the share of the work that is left, and by the mean gain of the scenarios that were measured
# again. The next measurement replaces it.
";
/// Follows the seconds of a scenario that has not been measured in its present form.
const ESTIMATE: &str = " estimate";

#[derive(Clone, Copy)]
struct Entry {
    seconds: u32,
    is_estimate: bool,
}

/// The entries by the name of their scenario.
struct Durations(BTreeMap<String, Entry>);

fn path() -> PathBuf {
    place::repo().join("qemu-testbed/durations.txt")
}

impl Durations {
    fn load() -> Result<Self> {
        let read = || Self::parse(&fs::read_to_string(path())?);
        read().with_context(|| format!("read {}", path().display()))
    }

    fn parse(text: &str) -> Result<Self> {
        let entry = |line: &str| {
            let (line, is_estimate) =
                line.strip_suffix(ESTIMATE).map_or((line, false), |it| (it, true));
            let (name, seconds) = line.split_once(char::is_whitespace)?;
            Some((name.to_owned(), Entry { seconds: seconds.trim().parse().ok()?, is_estimate }))
        };
        let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let entries =
            lines.map(|line| entry(line).with_context(|| format!("{line:?} is not NAME SECONDS")));
        entries.collect::<Result<_>>().map(Self)
    }

    fn text(&self) -> String {
        let line = |(name, entry): (&String, &Entry)| {
            format!("{name} {}{}\n", entry.seconds, if entry.is_estimate { ESTIMATE } else { "" })
        };
        HEADER.to_owned() + &String::from_iter(self.0.iter().map(line))
    }

    fn record(&mut self, name: &str, seconds: f64) {
        let entry = Entry { seconds: seconds.ceil() as u32, is_estimate: false };
        self.0.insert(name.to_owned(), entry);
    }

    /// A scenario that has not been measured gets a shard of its own.
    fn of(&self, name: &str) -> u32 {
        self.0.get(name).map_or(PLANNED_S, |entry| entry.seconds)
    }

    /// The names without all but the longest of each group of alternatives. Planning with that one
    /// gives every seed the same shards.
    fn longest_alternatives<'a>(&self, names: &[&'a str]) -> Vec<&'a str> {
        let longest = |group: &[&'static str]| group.iter().copied().max_by_key(|it| self.of(it));
        let counts = |name: &&str| group_of(name).and_then(longest).is_none_or(|it| it == *name);
        names.iter().copied().filter(counts).collect()
    }

    fn split<'a>(&self, names: &[&'a str], limit_s: u32) -> Vec<Vec<&'a str>> {
        let (mut shards, mut planned) = (Vec::<Vec<_>>::new(), 0);
        for &name in names {
            planned += self.of(name);
            match shards.last_mut() {
                Some(last) if planned <= limit_s => last.push(name),
                _ => {
                    shards.push(vec![name]);
                    planned = self.of(name);
                }
            }
        }
        shards
    }
}

/// Splits `names` into runs that each take about as long as that many shards.
pub(super) fn split<'a>(names: &[&'a str], shards: u32) -> Result<Vec<Vec<&'a str>>> {
    Ok(Durations::load()?.split(names, shards * PLANNED_S))
}

/// The scenarios of one shard, counted from 1, with all their alternatives.
pub(super) fn shard<'a>(number: usize, names: &[&'a str]) -> Result<Vec<&'a str>> {
    let durations = Durations::load()?;
    let shards = durations.split(&durations.longest_alternatives(names), PLANNED_S);
    let count = shards.len();
    let shard = number.checked_sub(1).and_then(|index| shards.into_iter().nth(index));
    let shard = shard.with_context(|| format!("there is no shard {number}; use 1 to {count}"))?;
    ui::note(format!("shard {number} of {count}"));
    Ok(shard
        .into_iter()
        .flat_map(|name| group_of(name).map_or(vec![name], <[_]>::to_vec))
        .collect())
}

/// Records how long those of `names` took that have passed.
pub(super) fn save_durations<'a>(
    records: impl Iterator<Item = &'a Record>,
    names: &[&str],
) -> Result<()> {
    let mut known = Durations::load()?;
    for record in records {
        if record.failures.is_empty() && names.contains(&record.name.as_str()) {
            known.record(&record.name, record.seconds);
        }
    }
    fs::write(path(), known.text()).with_context(|| format!("write {}", path().display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::select::full_set;

    #[test]
    fn a_scenario_without_a_duration_gets_its_own_shard() {
        let durations = Durations::parse("# comment\na 1\nb 2\nd 3\n").expect("valid");
        let shards = durations.split(&["a", "b", "c", "d"], PLANNED_S);
        assert_eq!(shards, [&["a", "b"][..], &["c"], &["d"]]);
        assert!(Durations::parse("a-b soon").is_err());
    }

    #[test]
    fn an_estimate_stays_marked_until_its_scenario_is_measured() {
        let mut durations = Durations::parse("a 1 estimate\nb 2 estimate\nc 3\n").expect("valid");
        durations.record("b", 4.5);
        assert_eq!(durations.text().strip_prefix(HEADER), Some("a 1 estimate\nb 5\nc 3\n"));
    }

    #[test]
    fn only_the_longest_of_a_group_counts() {
        let text = "everyday 1\neveryday-extras 2\ndrain 1\n";
        let names = ["everyday", "drain", "everyday-extras"];
        let counted = Durations::parse(text).expect("valid").longest_alternatives(&names);
        assert_eq!(counted, ["drain", "everyday-extras"]);
    }

    #[test]
    fn the_shards_cover_the_full_set_once_and_fit_their_time() {
        let durations = Durations::load().expect("valid");
        let names = durations.longest_alternatives(&full_set());
        let shards = durations.split(&names, PLANNED_S);
        assert_eq!(shards.concat(), names);
        for shard in shards {
            assert!(shard.iter().map(|name| durations.of(name)).sum::<u32>() <= PLANNED_S);
        }
    }

    /// Tests grow as a product of their cases. The budget may only fall, and the aim is 480.
    #[test]
    fn the_full_set_keeps_to_its_budget() {
        const FULL_SET_MINUTES_MAX: u32 = 540;
        const SCENARIO_S_MAX: u32 = 10 * 60;
        const REMEDY: &str =
            "let the seed choose among repetitions, with support::sample or test::repetitions";
        let durations = Durations::load().expect("valid");
        for (name, Entry { seconds, .. }) in &durations.0 {
            let fits = *seconds <= SCENARIO_S_MAX;
            assert!(fits, "{name} takes {seconds} s; split it, or {REMEDY}");
        }
        let names = durations.longest_alternatives(&full_set());
        let minutes = names.iter().map(|name| durations.of(name)).sum::<u32>().div_ceil(60);
        assert!(minutes <= FULL_SET_MINUTES_MAX, "the full set takes {minutes} minutes; {REMEDY}");
    }

    /// `--save-durations` records only passes, so this finds a new scenario that has never run.
    #[test]
    fn the_full_set_and_the_durations_have_the_same_names() {
        let (durations, names) = (Durations::load().expect("valid"), full_set());
        for name in &names {
            let is_measured = durations.0.contains_key(*name);
            assert!(is_measured, "run `cargo testbed test {name} --save-durations`");
        }
        for name in durations.0.keys() {
            assert!(names.contains(&name.as_str()), "remove {name} from durations.txt");
        }
    }
}
