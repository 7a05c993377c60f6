//! Signals that meet a move. A process that is killed during one leaves nothing behind on either
//! node, and a signal that arrives after one follows the process.

use anyhow::{ensure, Context, Result};

use crate::process::quote;
use crate::support::cluster::{Cluster, SOON};
use crate::support::counters::in_time;
use crate::support::kills::kill_mid_move;
use crate::support::scenario::{long, Scenario};
use crate::support::scripts::script_on;
use crate::switch::Faults;

pub(crate) const ALL: &[Scenario] =
    &[long("kill-mid-move", kill_mid_move), long("source-asked-twice", asked_twice)];

/// The number of the failure `not-here`.
const NOT_HERE: u32 = 24;
/// The status with which the tree exits when it gets its signal.
const SIGNALLED: i32 = 7;

/// A tree whose origin is node2 moves from node3 to its home. node3 refuses to move the tasks that
/// it has left there, and passes on a signal that arrives after their exit.
///
/// The three nodes differ so that a cut link can delay the commit without delaying the preparation.
fn asked_twice(cluster: &mut Cluster) -> Result<()> {
    const FIFO: &str = "/run/moved-twice";
    let tree = quote(&format!("trap 'kill $!; exit {SIGNALLED}' USR2; sleep 580000 & wait"));
    let parent = format!("exec >/dev/null 2>&1; trap : USR1; sleep 580001; bash -c {tree}; exit");
    let job = cluster.run(1, &format!("--no-balance -- sh -c {}", quote(&parent)))?;
    cluster.find(1, job, "sleep 580001")?;
    cluster.migrate(&cluster.find(1, job, "sh")?, 2)?;
    cluster.sh(1, &format!("clusterctl job kill {job} -s USR1"))?;
    let child = cluster.find(1, job, "sleep 580000")?;
    let root = cluster.find(1, job, "bash")?;
    let surrogate = cluster.sh(2, "pgrep -f '^bash -c trap'")?;
    cluster.migrate(&root, 3)?;
    [&root, &child].into_iter().try_for_each(|id| cluster.fetched(1, id))?;

    let pids = [&root, &child].map(|id| id.replacen(&format!("{job}."), "", 1)).join(" ");
    let script = script_on(cluster, 3, &format!("moves/twice.py {job} 0 {FIFO} {pids}"))?;
    cluster.sh(3, &format!("rm -f {FIFO} && mkfifo {FIFO}"))?;
    let asking = cluster.begin(3, &script)?;
    let cut = Faults { down: true, ..Faults::default() };
    let mut delay_signal = || {
        cluster.sh(3, &format!("timeout 100 cat {FIFO}"))?;
        cluster.instance().link(1, 2, cut)?;
        cluster.sh(3, &format!("timeout 100 sh -c 'echo >{FIFO} && cat {FIFO}'"))?;
        cluster.instance().link(2, 3, cut)?;
        let sent =
            in_time(&format!("while grep -q 'ShdPnd.*800' /proc/{surrogate}/status; do :; done"));
        cluster.sh(2, &format!("kill -USR2 {surrogate} && {sent}"))?;
        cluster.instance().link(1, 2, Faults::default())
    };
    let (delayed, asked) = (delay_signal(), asking.finish());
    cluster.instance().link_clear()?;
    let asked = asked?;
    ensure!(asked.status.success(), "the race was not forced: {asked:?}");
    delayed?;

    let failures = String::from_utf8_lossy(&asked.stdout).trim().to_owned();
    cluster
        .ended(1, job, SOON)
        .with_context(|| format!("the signal was lost; the second moves gave {failures}"))?;
    ensure!(failures == format!("{NOT_HERE} {NOT_HERE}"), "the second moves gave {failures}");
    let waited = cluster.capture(1, &format!("clusterctl job wait {job}"))?;
    ensure!(waited.status.code() == Some(SIGNALLED), "`job wait` gave {waited:?}");
    cluster.sh(3, &format!("rm {FIFO}")).map(drop)
}
