//! The `[balance]` table, which says which jobs the load balancer may move.

use super::table::{Source, Table};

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
}

impl BalanceConfig {
    pub(super) fn read(source: &mut Source<'_>, mut table: Table<'_>) -> Self {
        let words = [("none", Scope::None), ("asked", Scope::Asked), ("all", Scope::All)];
        let jobs = table.word(source, "jobs", &words);
        table.finish(source);
        Self { jobs }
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

    /// For a job that says nothing, `--balance` and `--no-balance`.
    fn balanced(table: &str) -> Option<[bool; 3]> {
        let node = "[[node]]\nslot=0\nname=\"a\"\naddr=\"10.0.0.1\"";
        let text = format!("[holon]\nencryption=\"plain\"\n{table}\n{node}\n");
        let config = Config::parse(&text, "a").ok()?;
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
    }
}
