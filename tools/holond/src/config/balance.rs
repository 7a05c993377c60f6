//! The `[balance]` table, which says which jobs the load balancer may move, and how many CPUs
//! their tools count.

use super::table::{Source, Table};
use std::num::NonZeroU32;
use std::time::Duration;

const SERVICE_WINDOW_S: u32 = 300;
/// In a shorter window, the samples would be less than a second apart.
const SERVICE_WINDOW_MIN_S: u32 = 20;

/// Printed by `holond check` for a file that does not set `jobs`.
pub(super) const NOTICE: &str =
    "only jobs started with `clusterctl run --balance` or `clusterctl shell` are balanced. To \
     balance all jobs, add a [balance] table with jobs = \"all\"";

/// The jobs that are balanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    None,
    Asked,
    All,
}

/// The settings in `[balance]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BalanceConfig {
    jobs: Option<Scope>,
    cpu_count_factor: u32,
    service_window_s: u32,
}

impl BalanceConfig {
    pub(super) fn read(source: &mut Source<'_>, mut table: Table<'_>) -> Self {
        let words = [("none", Scope::None), ("asked", Scope::Asked), ("all", Scope::All)];
        let jobs = table.word(source, "jobs", &words);
        let wanted = "a whole number of at least 1; with 1, tools count the CPUs of one node";
        let factor = table.value::<NonZeroU32>(source, "cpu_count_factor", wanted);
        let wanted = format!("a number of seconds, at least {SERVICE_WINDOW_MIN_S}");
        let window = table.value::<u32>(source, "service_window_s", &wanted);
        if let Some(it) = window.as_ref().filter(|it| it.value < SERVICE_WINDOW_MIN_S) {
            source.faults.push(it.line, format!("service_window_s must be {wanted}"));
        }
        let service_window_s = window.map_or(SERVICE_WINDOW_S, |it| it.value);
        table.finish(source);
        Self { jobs, cpu_count_factor: factor.map_or(1, |it| it.value.get()), service_window_s }
    }

    /// How long a service is measured, and a node has to be overloaded, before that has an effect.
    pub(crate) fn service_window(self) -> Duration {
        Duration::from_secs(self.service_window_s.into())
    }

    /// How many CPUs the tools of a job count, given those of its home and of the other nodes.
    pub(crate) fn cpu_count(self, home: u32, others: u32) -> u32 {
        home.saturating_add(others).min(home.saturating_mul(self.cpu_count_factor))
    }

    /// Whether the file leaves the choice to the default.
    pub(super) fn is_default(self) -> bool {
        self.jobs.is_none()
    }

    /// Whether a new job is balanced, given what its user has asked for.
    pub(crate) fn applies(self, asked: Option<bool>) -> bool {
        match self.jobs.unwrap_or(Scope::Asked) {
            Scope::None => false,
            Scope::Asked => asked.unwrap_or(false),
            Scope::All => asked.unwrap_or(true),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn parse(table: &str) -> Option<Config> {
        let node = "[[node]]\nslot=0\nname=\"a\"\naddr=\"10.0.0.1\"";
        let text = format!("[holon]\nencryption=\"plain\"\n{table}\n{node}\n");
        Config::parse(&text, "a").ok()
    }

    /// For a home with 8 CPUs, in a small and in a large cluster.
    fn counts(table: &str) -> Option<[u32; 2]> {
        parse(table).map(|config| [4, 500].map(|others| config.balance.cpu_count(8, others)))
    }

    #[test]
    fn the_cpu_count_is_bounded_and_off_in_an_older_file() {
        assert_eq!(counts("[balance]\njobs=\"all\""), Some([8, 8]));
        let with = |value| counts(&format!("[balance]\r\nCPU_Count_Factor = {value}"));
        assert_eq!(["2", "\" 2 \"", "+2 # twice"].map(with), [Some([12, 16]); 3]);
        assert_eq!(["1", "4294967295"].map(with), [Some([8, 8]), Some([12, 508])]);
        assert_eq!(["0", "-1", "1.5", "\"1,5\"", "false", "\"off\""].map(with), [None; 6]);
    }

    #[test]
    fn the_service_window_has_a_minimum() {
        let of = |table: &str| parse(table).map(|it| it.balance.service_window().as_secs());
        let with = |value| of(&format!("[balance]\nservice_window_s = {value}"));
        assert_eq!([of(""), with(20), with(19), with(-1)], [Some(300), Some(20), None, None]);
    }

    /// For a job that says nothing, `--balance` and `--no-balance`.
    fn balanced(table: &str) -> Option<[bool; 3]> {
        let config = parse(table)?;
        Some([None, Some(true), Some(false)].map(|asked| config.balance.applies(asked)))
    }

    #[test]
    fn an_older_file_balances_only_on_request() {
        assert_eq!(balanced(""), Some([false, true, false]));
        assert_eq!(balanced("[balance]\njobs=\"all\""), Some([true, true, false]));
        assert_eq!(balanced("[balance]\njobs=\"none\""), Some([false; 3]));
        assert_eq!(balanced("[balance]\njobs=\"some\""), None);
    }

    #[test]
    fn a_new_installation_balances_all_jobs() {
        let example = include_str!("../../pkg/nodes.toml.example");
        let table = example.split("\n\n").find(|part| part.contains("\n[balance]\n"));
        assert_eq!(balanced(table.expect("a [balance] table")), Some([true, true, false]));
        assert_eq!(table.and_then(counts), Some([12, 32]));
    }
}
