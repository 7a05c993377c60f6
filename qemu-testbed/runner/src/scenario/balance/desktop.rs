//! Scenarios for nodes that take guests only while their owner is idle, or never.

use anyhow::{ensure, Context, Result};

use crate::support::balancer::forget_failures;
use crate::support::cluster::{as_user, eventually, exit, Cluster, SOON};
use crate::support::resting::Resting;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[long("balance-desktop", desktop)];

const TOML: &str = "/etc/holon/nodes.toml";
const SAVED: &str = "/root/desktop.toml";

/// Four tasks for a node with two CPUs. Each computes until `go` exists.
const BATCH: &str = "echo ready; seq 4 | xargs -P 4 -n 1 dash -c \
    'until [ -e go ]; do i=0; while [ $i -lt 9999 ]; do i=$((i+1)); done; done; \
    echo task $0' | sort; echo ok";

/// Root's logins create no sessions, so logind is idle unless an inhibitor says otherwise.
const OWNER_RETURNS: &str =
    "systemd-run --collect -u desktop-owner systemd-inhibit --what=idle sleep infinity";

/// node2 is a desktop whose owner comes and goes, and node3 never takes guests.
fn desktop(cluster: &mut Cluster) -> Result<()> {
    forget_failures(cluster)?;
    let settings = [(2, "guests = \"idle\"\\nidle_after_s = 1"), (3, "guests = \"never\"")];
    let configured = settings.iter().try_for_each(|(node, lines)| {
        let edit = format!("sed -i '/^name = \"node{node}\"/a {lines}' {TOML}");
        let line = format!("cp -p {TOML} {SAVED} && {edit} && systemctl restart holond");
        cluster.sh(*node, &line).map(drop)
    });
    let result = configured
        .and_then(|()| owner_comes_and_goes(cluster))
        .with_context(|| cluster.sh(1, "clusterctl balance; clusterctl ps").unwrap_or_default());
    let restore =
        format!("systemctl stop desktop-owner; mv {SAVED} {TOML} && systemctl restart holond");
    let restored = [2, 3].map(|node| cluster.sh(node, &restore).map(drop));
    result?;
    restored.into_iter().collect::<Result<()>>()?;
    refusals_become(cluster, "null null null")
}

/// Waits until the first three nodes give these reasons for refusing guests.
fn refusals_become(cluster: &Cluster, expected: &str) -> Result<()> {
    let line =
        "clusterctl balance -o json | jq -r '[.items[:3][].refusal | tostring] | join(\" \")'";
    eventually(&format!("the refusals \"{expected}\""), SOON, || {
        Ok((cluster.sh(1, line)? == expected).then_some(()))
    })
}

/// Waits until node2 has guests of these jobs, or has none.
fn has_guests(cluster: &Cluster, jobs: &[u32], expected: bool) -> Result<()> {
    let what = if expected { "guests to come to node2" } else { "all guests to leave node2" };
    eventually(what, SOON * 2, || {
        let all = cluster.processes(1)?;
        let is_on = |node: &str| all.iter().any(|it| jobs.contains(&it.job) && it.node == node);
        ensure!(!is_on("node3"), "node3 has taken a guest");
        // A process that is moving may be missing from the list.
        let tasks = all.iter().filter(|it| it.job == jobs[0] && it.command.starts_with("dash"));
        Ok((tasks.count() == 4 && is_on("node2") == expected).then_some(()))
    })
}

fn owner_comes_and_goes(cluster: &Cluster) -> Result<()> {
    refusals_become(cluster, "null null never")?;
    // The balancer does not know this guest, so the node has to drain it.
    let sleeper = Resting::start_with(cluster, "--no-balance", "echo ready; exec sleep 9999")?;
    let id = cluster.find(1, sleeper.job, "sleep")?;
    cluster.migrate(&id, 2)?;
    let batch = Resting::start_with(cluster, "--balance", BATCH)?;
    has_guests(cluster, &[batch.job], true)?;

    cluster.sh(2, OWNER_RETURNS)?;
    refusals_become(cluster, "null owner-active never")?;
    has_guests(cluster, &[batch.job, sleeper.job], false)?;
    let migrate = format!("clusterctl migrate {id} --to node2");
    cluster.fails(1, &migrate, exit::REFUSED, "(target-cordoned)")?;
    cluster.sees_on(1, &id, 1)?;
    // The next daemon finds the module's gate closed, and must not take that for a cordon.
    cluster.sh(2, "systemctl restart holond")?;
    cluster.sees_up(2, cluster.len())?;
    let own = cluster.sh(2, &as_user("clusterctl run -- echo own job"))?;
    ensure!(own == "own job", "the owner's job printed: {own}");
    own_orphan_returns(cluster)?;

    cluster.sh(2, "systemctl stop desktop-owner")?;
    has_guests(cluster, &[batch.job], true)?;
    let events = cluster.events(2)?;
    for kind in ["guests-refused", "guests-accepted"] {
        ensure!(events.iter().any(|it| it.kind == kind), "there is no event {kind}");
    }
    let said = batch.finish()?;
    ensure!(said == "ready\ntask 1\ntask 2\ntask 3\ntask 4\nok", "the batch printed: {said}");
    Ok(())
}

/// A daemon that the owner's job has started on another node is no guest on the desktop, although
/// it has no surrogate there.
fn own_orphan_returns(cluster: &Cluster) -> Result<()> {
    let script = "until [ -e orphan.go ]; do sleep 0.3; done; (sleep 9998 &); exec sleep 9997";
    let job = cluster.run(2, &format!("--no-balance -- sh -c '{script}'"))?;
    cluster.migrate(&cluster.find(2, job, "sh")?, 1)?;
    cluster.sh(2, "touch /home/user/orphan.go")?;
    let orphan = cluster.find(2, job, "sleep 9998")?;
    cluster.find(2, job, "sleep 9997")?;
    cluster.migrate(&orphan, 2)?;
    cluster.sh(2, &format!("rm /home/user/orphan.go; clusterctl job kill {job} -s KILL"))?;
    cluster.ended(2, job, SOON)
}
