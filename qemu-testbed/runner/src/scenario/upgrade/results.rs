//! The new release delivers what the previous one has left on the disks.
//!
//! | directory | its node | what is left |
//! |---|---|---|
//! | `exported` | 1 | a checkpoint file on node2, and a file that a rollback has removed |
//! | `sent` | 2 | an unfetched workspace on node1 |
//! | `copied` | 1 | the copy of an ended job on node2 |
//! | `crashed` | 3 | a stored checkpoint, and what the job has written after it |

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::instance::control::Boot;
use crate::instance::ready;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::ledger::{is_protected, reaches};
use crate::support::outsider::{authorize, revoke};
use crate::support::released::{
    has_log, install_old, is_healthy, replace_packages, NO_STATE, UNLOAD,
};
use crate::ui::Step;

const TOP: &str = "/home/user/upgrade";
const REPLACED: &str = "/var/lib/holon-replaced";
const WORKSPACES: &str = "/home/user/.local/state/holon";
const VIA: &str = "clusterctl --via lab";
/// `SIGUSR1` starts its second step, and `SIGUSR2` the last. The first two each print a line.
const PROGRAM: &str = r#"perl -e '$| = 1; $SIG{USR1} = sub { $done = 1 };
    $SIG{USR2} = sub { $done = 2 };
    sub add { open my $file, ">>", $_[0] or die $!; print $file "$_[1]\n"; close $file or die $! }
    sub pause { print "step $_[0]\n"; select undef, undef, undef, 0.2 until $done >= $_[0] }
    add "log", 1; pause 1;
    add "log", 2; add "new", "job"; unlink "old" or die $!; pause 2;
    add "log", 3'"#;
/// The lines of all files after one undisturbed run.
const RESULTS: &str = "input:kept\nlog:0\nlog:1\nlog:2\nlog:3\nnew:job";
/// Creates a file that no job uses, whose line follows those.
const ADD_NOTES: &str = "echo mine >notes";
const NOTES: &str = "notes:mine";

/// Job numbers, by the names of their directories.
struct Left {
    exported: u32,
    sent: u32,
    copied: u32,
    crashed: u32,
}

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    install_old(cluster, &format!("{NO_STATE} && rm -rf {REPLACED} {WORKSPACES} {TOP}"))?;
    has_log(cluster)?;
    let step = Step::start("leave results with the previous release");
    let left = leave(cluster)?;
    step.done();

    let step = Step::start("upgrade all nodes");
    ready::on_all(cluster.instance(), |own, node| {
        let ssh = own.ssh(node)?;
        replace_packages(&ssh)?;
        ssh.sh("sync").map(drop)
    })?;
    ready::start_daemons(cluster.instance())?;
    step.done();

    let with_notes = format!("{RESULTS}\n{NOTES}");
    has_lines(cluster, 1, "copied", &with_notes)?;
    eventually("the copy to count as delivered", SOON, || {
        let row = cluster.json(2, &format!("job show {}", left.copied))?;
        Ok(row["carried"][0]["copy_on"].is_null().then_some(()))
    })?;
    cluster.sh(2, &format!("clusterctl job wait {}", left.copied))?;

    is_protected(cluster, 1, left.crashed, |row| row["restarts"] == 1)?;
    finish(cluster, left.crashed)?;
    has_lines(cluster, 3, "crashed", &with_notes)?;

    let imported = user(cluster, 2, "", "clusterctl restore exported.ckpt")?;
    finish(cluster, imported.parse().with_context(|| format!("`restore` printed {imported:?}"))?)?;
    has_lines(cluster, 1, "exported", RESULTS)?;

    user(cluster, 2, "sent", &format!("{VIA} job fetch {}", left.sent))?;
    has_lines(cluster, 2, "sent", &with_notes)?;

    recovers_removed_file(cluster, left.exported)?;
    for node in 1..=cluster.len() {
        cluster.sh(node, &format!("rm -rf {WORKSPACES} {TOP}"))?;
    }
    [1, 2].into_iter().try_for_each(|node| revoke(cluster, node))?;
    is_healthy(cluster)
}

/// Ends with all nodes on, and without their daemons and modules.
fn leave(cluster: &mut Cluster) -> Result<Left> {
    let (exported, sent) = (export(cluster)?, send(cluster)?);

    let copied = start(cluster, 1, "copied", "clusterctl run -d --portable")?;
    cluster.sh(1, &format!("clusterctl job move {copied} --to node2"))?;
    user(cluster, 1, "copied", ADD_NOTES)?;

    let crashed = start(cluster, 3, "crashed", "clusterctl run -d --checkpoint-every 1h")?;
    user(cluster, 3, "crashed", &format!("clusterctl checkpoint {crashed}"))?;
    advance(cluster, crashed)?;
    user(cluster, 3, "crashed", &format!("{ADD_NOTES} && sync"))?;

    cluster.sh(1, UNLOAD)?;
    cluster.sees_up(2, 2)?;
    finish(cluster, copied)?;
    let row = cluster.json(2, &format!("job show {copied}"))?;
    ensure!(row["carried"][0]["copy_on"] == "node2", "no copy is left: {row}");
    has_lines(cluster, 1, "copied", &format!("input:kept\nlog:0\nlog:1\n{NOTES}\nold:gone"))?;

    // From here on the previous release has no quorum, so it cannot restore the job.
    cluster.kill(3)?;
    cluster.sh(2, UNLOAD)?;
    cluster.instance().start(3, Boot::Cold)?;
    ready::booted(cluster.instance(), 3, Boot::Cold)?;
    cluster.sh(3, UNLOAD)?;
    let written = format!("input:kept\nlog:0\nlog:1\nlog:2\nnew:job\n{NOTES}");
    has_lines(cluster, 3, "crashed", &written)?;
    Ok(Left { exported, sent, copied, crashed })
}

/// The rollback removes the file that the job creates in its second step, but keeps it.
fn export(cluster: &Cluster) -> Result<u32> {
    let job = start(cluster, 1, "exported", "clusterctl run -d --portable")?;
    user(cluster, 1, "exported", &format!("clusterctl checkpoint {job}"))?;
    advance(cluster, job)?;
    user(cluster, 1, "exported", &format!("clusterctl restore {job} && ! test -e new"))?;
    let save = format!("mkdir -p {TOP} && clusterctl checkpoint {job} --to {TOP}/exported.ckpt");
    cluster.sh(2, &as_user(&format!("{save} --stop")))?;
    Ok(job)
}

fn send(cluster: &Cluster) -> Result<u32> {
    authorize(cluster, (2, "user"), 1, "lab", "")?;
    let job = start(cluster, 2, "sent", &format!("{VIA} run -d"))?;
    finish(cluster, job)?;
    user(cluster, 2, "sent", &format!("! test -e new && {ADD_NOTES}"))?;
    Ok(job)
}

fn recovers_removed_file(cluster: &Cluster, job: u32) -> Result<()> {
    let list = user(cluster, 1, "", "clusterctl files list -o json")?;
    let rows: Value = serde_json::from_str(&list)?;
    let rows = rows["items"].as_array().into_iter().flatten();
    // The rollback is the first thing that has replaced any of this job's files.
    let first = rows.filter(|it| it["job"] == job).min_by_key(|it| it["time"].as_str());
    let id = first.and_then(|it| it["id"].as_str());
    let id = id.with_context(|| format!("job {job} is not listed: {list}"))?;
    user(cluster, 1, "", &format!("clusterctl files recover {id} --to {TOP}/recovered"))?;
    user(cluster, 1, "recovered", "grep -x job new").map(drop)
}

/// Runs a command as the ordinary user, in a directory below [`TOP`].
fn user(cluster: &Cluster, node: usize, name: &str, line: &str) -> Result<String> {
    cluster.sh(node, &as_user(&format!("cd {TOP}/{name} && {line}")))
}

/// Starts the program in a new directory with the command `run`, and waits for its first step.
fn start(cluster: &Cluster, node: usize, name: &str, run: &str) -> Result<u32> {
    let line = format!(
        "mkdir -p {TOP}/{name} && cd {TOP}/{name} && \
         echo kept >input && echo 0 >log && echo gone >old && {run} -- {PROGRAM}"
    );
    let said = cluster.sh(node, &as_user(&line))?;
    let job = said.parse().with_context(|| format!("`{run}` printed {said:?}"))?;
    reaches(cluster, 2, job, 1)?;
    Ok(job)
}

/// Lets a job take its second step.
fn advance(cluster: &Cluster, job: u32) -> Result<()> {
    cluster.sh(2, &format!("clusterctl job kill {job} -s USR1"))?;
    reaches(cluster, 2, job, 2)
}

/// Lets a job that has taken only its first step run to a successful end.
fn finish(cluster: &Cluster, job: u32) -> Result<()> {
    let log = cluster.sh(2, &format!("clusterctl job logs {job}"))?;
    ensure!(log == "step 1", "job {job} has printed {log:?}");
    advance(cluster, job)?;
    let end = format!("clusterctl job kill {job} -s USR2 && clusterctl job wait {job}");
    cluster.sh(2, &end).map(drop)
}

/// Waits until the files of a directory, including hidden ones, have exactly these lines.
fn has_lines(cluster: &Cluster, node: usize, name: &str, wanted: &str) -> Result<()> {
    let line = format!("cd {TOP}/{name} && grep -r '' | LC_ALL=C sort -s -t : -k 1,1");
    let mut found = String::new();
    eventually(&format!("the files of {name} on node{node}"), SOON, || {
        found = cluster.sh(node, &line)?;
        Ok((found == wanted).then_some(()))
    })
    .with_context(|| format!("{name} has\n{found}\ninstead of\n{wanted}"))
}
