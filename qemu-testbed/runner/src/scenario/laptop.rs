//! A node sleeps, or gets another address, and rejoins by itself.

use anyhow::{ensure, Result};

use crate::instance::control::Encryption;
use crate::process::quote;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::counters::{self, until_changed, STARTED};
use crate::support::joining::{self, is_healthy};
use crate::support::kills::kill_job;
use crate::support::network::{between, RESTORE_MAC};
use crate::support::scenario::{long, Scenario};
use crate::switch::Faults;

pub(crate) const ALL: &[Scenario] = &[
    long("suspend", suspend),
    long("suspend-leaving", leaving),
    long("join-new-address", new_address),
];

const DROP_IN: &str = "/run/systemd/system/systemd-suspend.service.d";
/// Exists while node3 is prepared for a sleep that it does not enter.
const PREPARED: &str = "/run/prepared-for-sleep";
const TOML: &str = "/etc/holon/nodes.toml";

fn count(cluster: &Cluster, node: usize, kind: &str) -> Result<usize> {
    Ok(cluster.events(node)?.iter().filter(|event| event.kind == kind).count())
}

/// node3 sleeps with a guest, a service, a restartable job, and a job that runs on node2. None of
/// them is lost or restarted.
fn suspend(cluster: &mut Cluster) -> Result<()> {
    let start = |home: usize, options: &str, on: usize| {
        let job = cluster.run(home, &format!("--on node{home} {options} -- sleep 580000"))?;
        let id = cluster.find(home, job, "sleep")?;
        if on != home {
            cluster.migrate(&id, on)?;
        }
        anyhow::Ok((job, id))
    };
    let (guest, own) = (start(1, "--no-balance", 3)?, start(3, "--no-balance", 2)?);
    let restartable = start(3, "--no-balance --restart exec", 3)?.0;
    let service =
        cluster.run_as_root(3, "--on node3 --name awake --restart always -- sleep 9999")?;
    cluster.find(3, service, "sleep")?;
    let losses = || -> Result<Vec<usize>> {
        let all = ["job-lost", "memory-lost"].map(|kind| [1, 2].map(|node| (node, kind)));
        all.into_iter().flatten().map(|(node, kind)| count(cluster, node, kind)).collect()
    };
    let (before, reopened) = (losses()?, count(cluster, 3, "node-uncordoned")?);

    let verdicts =
        || anyhow::Ok(count(cluster, 1, "node-given-up")? + count(cluster, 2, "node-given-up")?);
    let earlier_verdicts = verdicts()?;

    let unit = format!("[Service]\nExecStartPost=sh {DROP_IN}/mac\n");
    let (unit, mac) = (quote(&unit), quote(RESTORE_MAC));
    let files = format!("printf %s {unit} >{DROP_IN}/mac.conf && echo {mac} >{DROP_IN}/mac");
    cluster.sh(3, &format!("mkdir -p {DROP_IN} && {files} && systemctl daemon-reload"))?;
    cluster.sh(3, "systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl suspend")?;
    // The preparation copies node3's installation to other nodes, and may take ten minutes.
    eventually("node3 to sleep", SOON * 10, || Ok(cluster.sees_up(1, 2).ok()))?;
    let row = |job: u32| cluster.json(1, &format!("job show {job}"));
    for job in [guest.0, restartable, service] {
        let row = row(job)?;
        let is_intact = row["state"] == "running" && row["restarts"] == 0;
        ensure!(is_intact && row["home"] != "node3", "while node3 sleeps: {row}");
    }

    eventually("node3 to be declared dead", SOON * 3, || {
        Ok((verdicts()? > earlier_verdicts).then_some(()))
    })?;
    cluster.instance_again()?.wake(3)?;
    eventually("node3 to wake", SOON * 3, || Ok(cluster.sees_up(1, 3).ok()))?;
    cluster.sh(3, &format!("date -s @{}", cluster.sh(1, "date +%s.%N")?))?;
    cluster.sh(3, &format!("rm -r {DROP_IN} && systemctl daemon-reload"))?;
    eventually("node3 to lift its cordon", SOON, || {
        Ok((count(cluster, 3, "node-uncordoned")? > reopened).then_some(()))
    })?;
    ensure!(losses()? == before, "something was lost while node3 slept");
    let memory = cluster.json(1, "mem status")?.to_string();
    ensure!(!memory.contains("given-up"), "node3 cannot share memory after its sleep: {memory}");
    cluster.sees_on(1, &own.1, 3)?;
    cluster.migrate(&guest.1, 3)?;
    eventually("the restartable job to return", SOON * 2, || {
        let row = row(restartable)?;
        Ok((row["home"] == "node3" && row["state"] == "running").then_some(()))
    })?;
    [guest.0, own.0, restartable, service].into_iter().try_for_each(|job| kill_job(cluster, job))
}

/// A process is leaving node3, its home, when that prepares to sleep. It is at home afterwards, and
/// cannot leave from the start of a preparation until the sleep is abandoned.
fn leaving(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(3, "--on node3 --no-balance -- sleep 580000")?;
    let id = cluster.find(3, job, "sleep")?;
    // After this round trip node2 has the job's namespaces, so the next move starts at once.
    for node in [2, 3] {
        cluster.migrate(&id, node)?;
        cluster.fetched(3, &id)?;
    }
    let wait = format!("touch {PREPARED}; while test -e {PREPARED}; do sleep 1; done");
    let unit = quote(&format!("[Service]\nExecStart=\nExecStart=sh -c '{wait}'\n"));
    let file = format!("printf %s {unit} >{DROP_IN}/awake.conf");
    cluster.sh(3, &format!("mkdir -p {DROP_IN} && {file} && systemctl daemon-reload"))?;

    // Over a slow link the move outlasts a preparation that does not wait for it.
    between(cluster, 2, 3, Faults { delay_ms: 500, ..Faults::default() })?;
    let started = until_changed(STARTED, counters::read(cluster, 3, STARTED)?);
    let leave = format!("clusterctl migrate {id} --to node2");
    let moving = cluster.begin(3, &leave)?;
    cluster.sh(3, &format!("{started} && systemctl start --no-block systemd-suspend.service"))?;
    let is_prepared = format!("test -e {PREPARED}");
    eventually("node3 to be prepared", SOON * 3, || Ok(cluster.sh(3, &is_prepared).ok()))?;
    cluster.instance().link_clear()?;
    let _either_way = moving.finish()?;
    cluster.sees_on(3, &id, 3)?;
    cluster.fails(3, &leave, 1, "(aborted)")?;
    abandon_sleep(cluster)?;

    // A real-time process cannot return, so this preparation lasts until it is an ordinary one.
    let slow_job = cluster.run(3, "--on node3 --no-balance -- sleep 580001")?;
    let slow = cluster.find(3, slow_job, "sleep")?;
    cluster.migrate(&slow, 2)?;
    let task = cluster.sh(2, "pgrep -xf 'sleep 580001'")?;
    cluster.sh(2, &format!("chrt -f -p 1 {task}"))?;
    cluster.sh(3, "systemctl start --no-block systemd-suspend.service")?;
    eventually("node3 to gather its jobs", SOON, || cluster.event(2, "migrate-refused", &slow))?;
    let refused = cluster.fails(3, &leave, 1, "(aborted)");
    cluster.sh(3, &format!("! {is_prepared}"))?;
    cluster.sh(2, &format!("chrt -o -p 0 {task}"))?;
    eventually("node3 to be prepared", SOON * 3, || Ok(cluster.sh(3, &is_prepared).ok()))?;
    [&id, &slow].into_iter().try_for_each(|id| cluster.sees_on(3, id, 3))?;
    abandon_sleep(cluster)?;

    cluster.sh(3, &format!("rm -r {DROP_IN} && systemctl daemon-reload"))?;
    cluster.migrate(&id, 2)?;
    [job, slow_job].into_iter().try_for_each(|job| kill_job(cluster, job))?;
    refused
}

/// Ends the sleep that node3 is prepared for, and waits until that node is open again.
fn abandon_sleep(cluster: &Cluster) -> Result<()> {
    let reopened = count(cluster, 3, "node-uncordoned")?;
    cluster.sh(3, &format!("rm {PREPARED}"))?;
    eventually("node3 to lift its cordon", SOON, || {
        Ok((count(cluster, 3, "node-uncordoned")? > reopened).then_some(()))
    })
}

/// Gives node2 and node3 these addresses, of which neither can tell the other.
fn renumber(cluster: &Cluster, hosts: [u8; 2]) -> Result<()> {
    for node in [2, 3] {
        cluster.sh(node, "ip -4 addr flush dev eth1")?;
    }
    cluster.sees_up(1, 1)?;
    for (node, host) in (2..).zip(hosts) {
        cluster.sh(node, &format!("ip addr add 10.77.0.{host}/24 dev eth1"))?;
    }
    (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))
}

/// Two nodes of a hand-written list get new addresses. In a joined cluster, they then swap theirs.
fn new_address(cluster: &mut Cluster) -> Result<()> {
    let on_all = |line: &str| (1..=3).try_for_each(|node| cluster.sh(node, line).map(drop));
    let is_plain = cluster.encryption() == Encryption::Plain;
    if is_plain {
        on_all(&format!("cp {TOML} {TOML}.keyless"))?;
        for node in 1..=3 {
            let key = cluster.sh(node, "holond key")?;
            on_all(&format!("sed -i '/^name = \"node{node}\"/a {key}' {TOML}"))?;
        }
        on_all("systemctl restart holond")?;
    }
    let has_noted = "test -e /var/lib/holon/addresses.json";
    eventually("the nodes to note their addresses", SOON, || Ok(on_all(has_noted).ok()))?;
    renumber(cluster, [12, 13])?;
    cluster.sh(3, "systemctl restart holond")?;
    is_healthy(cluster, 3, 3)?;
    renumber(cluster, [2, 3])?;
    if is_plain {
        on_all(&format!("mv {TOML}.keyless {TOML}"))?;
    }

    joining::unconfigure(cluster)?;
    joining::form(cluster, false)?;
    for hosts in [[3, 2], [2, 3]] {
        renumber(cluster, hosts)?;
        let wanted = hosts.map(|host| format!("10.77.0.{host}:7788")).join("\n");
        eventually("the new addresses in the list", SOON, || {
            let listed = cluster.sh(1, "jq -r '.list[1:][].addr' /var/lib/holon/nodes.json")?;
            Ok((listed == wanted).then_some(()))
        })?;
    }
    joining::restore(cluster)
}
