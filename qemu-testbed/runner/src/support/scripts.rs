//! Runs the Python scripts of `qemu-testbed/scenario` in a guest.
//!
//! `words` is a script's path in that directory, followed by its arguments.

use anyhow::{ensure, Context, Result};

use super::cluster::Cluster;
use super::soak;
use crate::place;

/// The directory of the scripts in the repository, and in a guest.
const SOURCE: &str = "qemu-testbed/scenario";
const TARGET: &str = "/var/tmp";

/// Copies the scripts to node1, and returns the command that runs one of them.
pub(crate) fn script(cluster: &Cluster, words: &str) -> Result<String> {
    script_on(cluster, 1, words)
}

/// Like [`script`], on any node.
pub(crate) fn script_on(cluster: &Cluster, node: usize, words: &str) -> Result<String> {
    Ok(format!("{} && {}", copy(cluster, node, words)?, command(words)))
}

/// Like [`script`], but any user can run the command.
pub(crate) fn installed(cluster: &Cluster, words: &str) -> Result<String> {
    cluster.sh(1, &copy(cluster, 1, words)?).map(|_| command(words))
}

/// Copies a script's folder to a node, and returns the command with which root completes it.
fn copy(cluster: &Cluster, node: usize, words: &str) -> Result<String> {
    let (folder, _) = words.split_once('/').with_context(|| format!("no folder in `{words}`"))?;
    let push = |name| cluster.push(node, &place::repo().join(SOURCE).join(name), TARGET);
    push(folder)?;
    let mut prepare = format!("chmod -R a+rX {TARGET}/{folder}");
    if folder != "support" {
        // The shared modules go next to the script, because its jobs would inherit a PYTHONPATH.
        push("support")?;
        prepare = format!("cp -p {TARGET}/support/*.py {TARGET}/{folder} && {prepare}");
    }
    Ok(prepare)
}

fn command(words: &str) -> String {
    let soak = if soak::is_on() { "SOAK=1 " } else { "" };
    format!("{soak}python3 -S {TARGET}/{words}")
}

/// Runs a script on node1.
pub(crate) fn play(cluster: &Cluster, words: &str) -> Result<()> {
    cluster.sh(1, &script(cluster, words)?).map(drop)
}

/// Runs a script, and calls `act` repeatedly while the script keeps the file `flag` on node1.
pub(crate) fn play_with(
    cluster: &mut Cluster,
    words: &str,
    flag: &str,
    act: impl FnMut(&mut Cluster) -> Result<()>,
) -> Result<()> {
    play_on(cluster, 1, words, flag, act)
}

/// Like [`play_with`], on any node.
pub(crate) fn play_on(
    cluster: &mut Cluster,
    node: usize,
    words: &str,
    flag: &str,
    mut act: impl FnMut(&mut Cluster) -> Result<()>,
) -> Result<()> {
    const ENDED: &str = "/var/tmp/script-ended";
    cluster.sh(node, &format!("rm -f {flag} {ENDED}"))?;
    let line = format!("trap ':>{ENDED}' EXIT; {}", script_on(cluster, node, words)?);
    let running = cluster.begin(node, &line)?;
    // Waiting in the guest costs far less of its CPU time than an ssh session for each check.
    let wait = format!("until [ -e {ENDED} -o -e {flag} ]; do sleep 0.5; done; [ ! -e {ENDED} ]");
    let mut acts = 0;
    while cluster.capture(node, &wait)?.status.success() {
        act(cluster)?;
        acts += 1;
    }
    let output = running.finish()?;
    ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    ensure!(acts > 0, "{words} never created {flag}");
    Ok(())
}
