//! Turns the options of `cargo testbed test` into a list of tests.

use anyhow::{ensure, Result};

use super::{changed, checks, guests, repetitions, shards};
use crate::cli;
use crate::image::Kernel;

/// The scenarios that are not in the full set: they are very slow, or repeat another one with more
/// programs or rounds. They run with `--soak`, or by their exact name. So does `lintian`, which
/// needs root and a set of packages of its own. A test in `shards.rs` limits the others' durations.
pub(super) const SOAK: &[&str] = &[
    "everyday-moments-2",
    "files-long-twins",
    "home-upgrade",
    "install",
    "lintian",
    "pressure",
    "soak",
    "soak-short",
    "upgrade-record-0-2-0",
    "upgrade-record-0-3-0",
];

/// The default on the small kernels: short scenarios that take the locks of each subsystem.
pub(super) const LOCKDEP: &[&str] = &[
    "move-signals",
    "move-pattern",
    "kill-mid-move",
    "swap-round-trip",
    "threads-discard",
    "files-twins",
    "sockets-move",
    "address-move",
    "terminal-jobs",
    "checkpoint-save",
    "balance-guard",
    "job-fence-stopped-daemon",
];

/// All names, in the order in which the tests run.
pub(super) fn all_names() -> Vec<&'static str> {
    checks::NAMES.iter().copied().chain(guests::names()).collect()
}

/// The scenarios that the full set has with some seed.
pub(super) fn full_set() -> Vec<&'static str> {
    let is_in = |name: &&str| !SOAK.contains(name) && !repetitions::is_part_of_another(name);
    guests::names().filter(is_in).collect()
}

/// Whether a selected test runs in the round with this seed.
pub(super) fn runs_with(args: &cli::Test, name: &str, seed: u64) -> bool {
    let is_full_set = args.all || args.shard.is_some();
    !is_full_set || args.soak || repetitions::is_chosen(name, seed)
}

/// The names of the selected tests, in the order in which they run.
pub(crate) fn select(args: &cli::Test, kernel: Kernel) -> Result<Vec<&'static str>> {
    let mut selected = all_names();
    for prefix in args.names.iter().chain(&args.skip) {
        ensure!(
            selected.iter().any(|name| name.starts_with(prefix.as_str())),
            "no test name starts with `{prefix}`; `cargo testbed test --list` prints all names"
        );
    }
    let set = set(args, kernel)?;
    selected.retain(|name| set.contains(name) && !has_prefix(name, &args.skip));
    selected.retain(|name| args.seeds().any(|seed| runs_with(args, name, seed)));
    ensure!(!selected.is_empty(), "no test is selected; check --skip, or add --soak");
    Ok(selected)
}

fn set(args: &cli::Test, kernel: Kernel) -> Result<Vec<&'static str>> {
    let mut set = if let Some(number) = args.shard {
        shards::shard(number, &full_set())?
    } else if let Some(revision) = &args.changed {
        changed::tests_since(revision)?
    } else if !args.names.is_empty() {
        all_names().into_iter().filter(|name| has_prefix(name, &args.names)).collect()
    } else if args.all || args.soak {
        all_names()
    } else if args.list {
        return Ok(all_names());
    } else if kernel.is_small() {
        LOCKDEP.to_vec()
    } else {
        checks::NAMES.iter().copied().chain(guests::quick()).collect()
    };
    set.retain(|name| args.soak || !SOAK.contains(name) || args.names.iter().any(|it| it == name));
    Ok(set)
}

fn has_prefix(name: &str, prefixes: &[String]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix.as_str()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    fn on(kernel: Kernel, line: &str) -> Result<Vec<&'static str>> {
        let cli = Cli::try_parse_from(format!("testbed test {line}").split_whitespace())?;
        let Command::Test(args) = cli.command else { panic!("{cli:?}") };
        select(&args, kernel)
    }

    fn named(line: &str) -> Vec<&'static str> {
        on(Kernel::Stock, line).expect("a valid selection")
    }

    #[test]
    fn names_and_skips_are_prefixes() {
        assert_eq!(named("swap-cut"), ["swap-cut-heals", "swap-cut-stays"]);
        assert_eq!(named("swap-cut --skip swap-cut-h"), ["swap-cut-stays"]);
        assert!(!named("--skip unit").contains(&"unit"));
    }

    #[test]
    fn unknown_names_and_empty_selections_are_errors() {
        for line in
            ["no-such", "--skip no-such", "swap-cut --skip swap-", "--shard 0", "--shard 999"]
        {
            assert!(on(Kernel::Stock, line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_quick_set_has_the_host_checks_and_some_scenarios() {
        let (quick, all) = (named(""), named("--all"));
        let left_out = checks::NAMES.iter().filter(|name| !quick.contains(name));
        assert!(left_out.eq(&["lintian"]));
        assert!(quick.contains(&"build-node-killed"));
        assert!(quick.len() < all.len() && quick.iter().all(|name| all.contains(name)));
    }

    #[test]
    fn a_soak_scenario_needs_the_option_or_its_exact_name() {
        for line in ["--soak", "--soak home-", "home-upgrade", "--list"] {
            assert!(named(line).contains(&"home-upgrade"), "{line}");
        }
        assert!(!named("home-").contains(&"home-upgrade"));
        assert!(named("--all --repeat 9").iter().all(|name| !SOAK.contains(name)));
        assert_eq!(named("--all --soak"), all_names());
    }

    #[test]
    fn only_the_full_set_leaves_repetitions_out() {
        const BOTH: [&str; 2] = ["runtime-torch-balanced", "runtime-torch-long"];
        let has = |line: &str| BOTH.map(|name| named(line).contains(&name));
        assert_eq!((has("--all"), has("--all --seed 2")), ([true, false], [false, true]));
        for line in ["--all --repeat 2", "--all --soak", "runtime-torch", "--list"] {
            assert_eq!(has(line), [true, true], "{line}");
        }
        assert_eq!(named("runtime-torch-long"), ["runtime-torch-long"]);
        assert!(named("build").contains(&"build") && !named("--all").contains(&"build"));
    }

    #[test]
    fn the_shards_of_a_seed_have_the_scenarios_of_its_full_set() {
        for seed in 1..=4 {
            let shard = |number| on(Kernel::Stock, &format!("--shard {number} --seed {seed}")).ok();
            let mut found = Vec::from_iter((1..100).map_while(shard).flatten());
            let mut wanted = named(&format!("--all --seed {seed}"));
            wanted.retain(|name| !checks::NAMES.contains(name));
            found.sort_unstable();
            wanted.sort_unstable();
            assert_eq!(found, wanted);
        }
    }

    #[test]
    fn the_lockdep_kernel_has_its_own_default() {
        assert_eq!(on(Kernel::Lockdep, "").expect("selected").len(), LOCKDEP.len());
    }

    #[test]
    fn names_are_unique() {
        let mut names = all_names();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all_names().len());
    }
}
