//! Keeps what explains a failure, before its cluster is taken down.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::cluster::Cluster;
use crate::ui;

/// A node that does not deliver its journal in this time probably hangs.
const JOURNAL_MAX: Duration = Duration::from_secs(60);

/// Copies the journals, console logs and packet captures of a failed cluster to a new directory.
/// A cluster that did not start has left no journals.
pub(crate) fn save(cluster: Option<&Cluster>, dir: &Path) -> Option<PathBuf> {
    let saved = copy(cluster, dir);
    match &saved {
        Ok(to) => ui::note(format!("journals, consoles and captures are in {}", to.display())),
        Err(error) => ui::note(format!("cannot save the logs of this cluster: {error:#}")),
    }
    saved.ok()
}

fn copy(cluster: Option<&Cluster>, dir: &Path) -> Result<PathBuf> {
    let mut names = (1..).map(|number| dir.join(format!("failed-{number}")));
    let to = names.find(|path| !path.exists()).context("no free name")?;
    fs::create_dir_all(to.join("capture"))?;
    if let Some(cluster) = cluster {
        for node in 1..=cluster.len() {
            let line = "journalctl -b -o short-monotonic";
            if let Ok(output) = cluster.capture_within(node, line, JOURNAL_MAX) {
                fs::write(to.join(format!("node{node}.journal.log")), output.stdout)?;
            }
        }
    }
    for (subdir, extension) in [("", "log"), ("capture", "")] {
        for entry in fs::read_dir(dir.join(subdir)).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().ends_with(extension) {
                fs::copy(entry.path(), to.join(subdir).join(entry.file_name()))?;
            }
        }
    }
    Ok(to)
}

/// The last messages of each daemon that has failed, or that systemd keeps restarting.
pub(crate) fn failed_daemons(cluster: &Cluster) -> Vec<String> {
    const LINE: &str = "case $(systemctl is-active holond) in failed|activating) \
                        journalctl -q -b -t holond -o cat -n 2; esac";
    let mut lines = Vec::new();
    for node in 1..=cluster.len() {
        let Ok(output) = cluster.capture_within(node, LINE, JOURNAL_MAX) else { continue };
        let messages = String::from_utf8_lossy(&output.stdout);
        lines.extend(messages.lines().map(|it| format!("holond has failed on node{node}: {it}")));
    }
    lines
}
