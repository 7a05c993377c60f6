//! Interactive shells, editors, stopped processes and sessions of `tmux` and `screen` move.

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::packages::{unpack, unpack_on};
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::{play, script, script_on};
use crate::support::servers::drain_under;

pub(crate) const ALL: &[Scenario] = &[
    quick("terminal-jobs", |cluster| play(cluster, "terminal/cases.py jobs")),
    long("terminal-stopped", |cluster| play(cluster, "terminal/stopped.py")),
    long("terminal-background", |cluster| play(cluster, "terminal/cases.py background scattered")),
    long("terminal-programs", programs),
    long("terminal-drain", |cluster| drain_under(cluster, "terminal/cases.py drain")),
    long("terminal-sessions-saved", sessions_saved),
    long("terminal-sessions-drained", sessions_drained),
];

fn programs(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "vim tmux")?;
    play(cluster, "terminal/cases.py editor multiplexer hangup")
}

/// Installs the multiplexers on all nodes, and runs a test that leaves files on node1.
fn with_multiplexers(cluster: &mut Cluster, test: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    for node in 1..=cluster.len() {
        unpack_on(cluster, node, "screen tmux")?;
        // The preloaded image lacks the package's own rule.
        let rule = "echo 'd /run/screen 0777 root utmp' >/etc/tmpfiles.d/screen-cleanup.conf";
        cluster.sh(
            node,
            &format!("{rule} && systemd-tmpfiles --create screen-cleanup.conf && sync"),
        )?;
    }
    test(cluster)?;
    cluster.sh(1, "rm -r /home/user/sessions").map(drop)
}

fn sessions_saved(cluster: &mut Cluster) -> Result<()> {
    with_multiplexers(cluster, |cluster| {
        let run = |it| play(cluster, &format!("terminal/sessions.py saved_{it}")).err();
        let cases = ["tmux", "screen", "script", "in_cluster"];
        let failures: Vec<_> = cases.into_iter().filter_map(run).collect();
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    })
}

/// Computations in `tmux` and `screen` survive the drain and power-off of their node, and return.
fn sessions_drained(cluster: &mut Cluster) -> Result<()> {
    with_multiplexers(cluster, |cluster| {
        let sessions = cluster.sh(1, &script(cluster, "terminal/sessions.py leave")?)?;
        println!("{sessions}");
        cluster.kill(1)?;
        cluster.sees_up(2, 2)?;
        let away = script_on(cluster, 2, &format!("terminal/sessions.py away '{sessions}'"))?;
        cluster.sh(2, &away)?;
        cluster.boot(1)?;
        play(cluster, &format!("terminal/sessions.py back '{sessions}'"))
    })
}
