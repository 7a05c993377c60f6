//! Explains a failed demo in a few lines, and keeps the rest for whoever looks closer.

use std::fs;
use std::path::Path;

use anyhow::Error;

use crate::support::cluster::Cluster;
use crate::support::{checks, evidence};

/// An error can contain the whole output of a command. Only this much of it is printed.
const SHOWN_LINES: usize = 4;
const SHOWN_CHARACTERS: usize = 200;

/// Saves the logs, and returns a few lines on the cause. There is no cluster if it did not start.
pub(super) fn explain(mut cluster: Option<&mut Cluster>, dir: &Path, error: &Error) -> String {
    let error = format!("{error:#}");
    let mut lines = shortened(&error);
    if let Some(cluster) = cluster.as_deref_mut() {
        lines.extend(evidence::failed_daemons(cluster));
        let warning = checks::consoles(cluster).err().map(|warning| format!("{warning:#}"));
        lines.extend(warning.filter(|warning| *warning != error));
    }
    if let Some(saved) = evidence::save(cluster.as_deref(), dir) {
        if fs::write(saved.join("error.txt"), error + "\n").is_ok() {
            lines.push(format!("The whole error and the nodes' logs are in {}.", saved.display()));
        }
    }
    format!("The demo has failed:\n  {}", lines.join("\n  "))
}

fn shortened(error: &str) -> Vec<String> {
    let cut = |line: &str| match line.char_indices().nth(SHOWN_CHARACTERS) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line.to_owned(),
    };
    let mut all = error.lines().filter(|line| !line.trim().is_empty());
    let mut lines: Vec<_> = all.by_ref().take(SHOWN_LINES).map(cut).collect();
    lines.extend(all.next().map(|_| "…".to_owned()));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_is_cut_to_a_few_lines() {
        assert_eq!(shortened("one\n\ntwo\n"), ["one", "two"]);
        assert_eq!(shortened("1\n2\n3\n4\n5\n6"), ["1", "2", "3", "4", "…"]);
        assert_eq!(shortened(&"ä".repeat(300)), ["ä".repeat(200) + "…"]);
    }
}
