//! Finds leaks, by comparing what Holon uses on a node with what it has used earlier.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{bail, ensure, Context, Result};

use super::SCRIPTS;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::ui;

const MIB: u64 = 1024;
/// How much each amount of `usage.sh` may grow since a cold start, and since the first round. Much
/// is set up on first use, and the allocator keeps freed memory, so only the latter can be strict.
const GROWTH_MAX: [(&str, u64, u64); 6] = [
    ("descriptors", 10, 3),
    ("threads", 8, 3),
    ("KiB of the daemon's memory", 16 * MIB, 8 * MIB),
    ("KiB of kernel memory", 48 * MIB, 12 * MIB),
    ("references to the module", 0, 0),
    ("KiB in /var/lib/holon", 16 * MIB, 8 * MIB),
];

/// When the earlier sample was taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Since {
    /// Before any load. No job or volume exists now either.
    Start,
    /// After the first round. Both times, the node has only the standby copy of the service.
    FirstRound,
}

#[derive(Default)]
pub(crate) struct Usage {
    amounts: BTreeMap<String, u64>,
    objects: BTreeSet<String>,
}

impl Usage {
    pub(crate) fn of(cluster: &Cluster, node: usize) -> Result<Self> {
        let text = cluster.sh(node, &format!("sh {SCRIPTS}/usage.sh"))?;
        Self::parse(&text).with_context(|| format!("usage.sh on node{node} has printed:\n{text}"))
    }

    /// The lowest amounts of several samples, because work in progress would hide later growth.
    pub(crate) fn at_rest(cluster: &Cluster, node: usize) -> Result<Self> {
        const SAMPLES: usize = 8;
        let mut lowest = Self::of(cluster, node)?;
        for _ in 1..SAMPLES {
            for (name, amount) in Self::of(cluster, node)?.amounts {
                lowest.amounts.entry(name).and_modify(|it| *it = amount.min(*it));
            }
        }
        Ok(lowest)
    }

    fn parse(text: &str) -> Result<Self> {
        let mut usage = Self::default();
        for line in text.lines() {
            match line.split_once(' ') {
                Some(("object", what)) => usage.objects.extend([what.to_owned()]),
                Some(("amount", rest)) => {
                    let (amount, name) = rest.split_once(' ').context("an amount has no name")?;
                    usage.amounts.insert(name.to_owned(), amount.parse()?);
                }
                _ => bail!("cannot parse {line:?}"),
            }
        }
        for (name, ..) in GROWTH_MAX {
            ensure!(usage.amounts.contains_key(name), "there is no amount of {name}");
        }
        Ok(usage)
    }

    fn leaks(&self, now: &Self, since: Since) -> Vec<String> {
        let mut leaks = Vec::new();
        for (name, cold, warm) in GROWTH_MAX {
            let growth_max = if since == Since::Start { cold } else { warm };
            let (before, after) = (self.amounts[name], now.amounts[name]);
            if after > before + growth_max {
                leaks.push(format!("{after} {name}, after {before}"));
            }
        }
        if since == Since::Start {
            leaks.extend(now.objects.difference(&self.objects).cloned());
        }
        leaks
    }

    /// Waits until a node is back at this usage. The daemon frees some things only periodically.
    pub(crate) fn is_regained(&self, cluster: &Cluster, node: usize, since: Since) -> Result<()> {
        const DETAILS: &str = "cd /proc/$(systemctl show -P MainPID holond); \
            readlink fd/* | sort | uniq -c; cat task/*/comm | sort | uniq -c; \
            du -k -d 2 /var/lib/holon; grep -e SUnreclaim -e VmallocUsed /proc/meminfo; \
            awk 'NR > 2 { print int($3 * $4 / 1024), $1 }' /proc/slabinfo | sort -rn | head -20; \
            awk '/pages=/ { sum[$3] += $2 / 1024 } END { for (it in sum) print sum[it], it }' \
                /proc/vmallocinfo | sort -rn | head";
        let mut leaks = Vec::new();
        let waited = eventually(&format!("node{node} to free what it has used"), 3 * SOON, || {
            let now = Self::of(cluster, node)?;
            leaks = self.leaks(&now, since);
            Ok(leaks.is_empty().then_some(now))
        });
        let now = waited.with_context(|| {
            let details = cluster.sh(node, &format!("{DETAILS}; :")).unwrap_or_default();
            format!("node{node} leaks:\n{}\nIt has:\n{details}", leaks.join("\n"))
        })?;
        ui::note(format!("node{node} had {self}\n  and has {now}"));
        Ok(())
    }
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            &GROWTH_MAX.map(|(name, ..)| format!("{} {name}", self.amounts[name])).join(", "),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(descriptors: u64, objects: &str) -> Usage {
        let amounts = GROWTH_MAX.map(|(name, ..)| format!("amount 1 {name}\n")).concat();
        Usage::parse(&format!("{amounts}amount {descriptors} descriptors\n{objects}"))
            .expect("valid")
    }

    #[test]
    fn growth_and_new_objects_are_leaks() {
        let before = usage(20, "object file old");
        assert!(before.leaks(&usage(24, "object file old"), Since::Start).is_empty());
        assert_eq!(before.leaks(&usage(24, ""), Since::FirstRound), ["24 descriptors, after 20"]);
        assert_eq!(before.leaks(&usage(20, "object cgroup 7"), Since::Start), ["cgroup 7"]);
    }

    #[test]
    fn a_missing_amount_is_an_error() {
        assert!(Usage::parse("amount 3 threads").is_err());
        let script = include_str!("../../../../scenario/soak/usage.sh");
        assert!(GROWTH_MAX.iter().all(|(name, ..)| script.contains(&format!(") {name}\""))));
    }
}
