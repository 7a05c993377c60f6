//! The jobs of a user from SSSD map its cache, which changes and differs between nodes.

use anyhow::{ensure, Context, Result};

use crate::image::extras;
use crate::instance::ready;
use crate::place;
use crate::support::cluster::{as_account, eventually, Cluster, SOON};
use crate::support::environments::{describe, is_restored, protect, start_over, OBSERVER};
use crate::support::packages::unpack_on;

const PACKAGES: &str = "sssd-common sssd-proxy libnss-sss libnss-extrausers";
const SCRIPT: &str = "/var/tmp/sssd.sh";
const SLEEPER: &str = "perl -e 'scalar getpwuid $<; sleep 999'";
/// Looks its user up again after SIGUSR1.
const ASKER: &str = r#"perl -e '$SIG{USR1} = sub { $go = 1 }; $first = getpwuid $<;
    sleep 1 until $go; print "$first ", scalar getpwuid($<), " ", scalar getgrgid(5000)'"#;

pub(crate) fn prepare() -> Result<()> {
    extras::bundle(PACKAGES).map(drop)
}

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/software/sssd.sh");
    let (instance, nodes) = (cluster.instance_again()?, &*cluster);
    ready::on_all(&instance, |_, node| {
        unpack_on(nodes, node, PACKAGES)?;
        nodes.push(node, &script, SCRIPT)?;
        nodes.sh(node, &format!("sh {SCRIPT} start")).map(drop)
    })?;

    let sleeper = save_and_restore(cluster, start(cluster, SLEEPER)?)?;
    cluster.find(1, sleeper, "perl -e")?;
    cluster.sh(1, &format!("clusterctl job kill {sleeper}"))?;
    cluster.ended(1, sleeper, SOON)?;
    let asker = save_and_restore(cluster, start(cluster, ASKER)?)?;
    knows_its_user(cluster, asker)?;

    // A portable job lacks the cache, and stays connected to SSSD after its lookup.
    let run = format!("clusterctl run --checkpoint-every 5m -- {ASKER}");
    let job = as_carol(cluster, &run)?.parse()?;
    looks_up(cluster, "ls -l fd | grep socket:")?;
    protect(cluster, job)?;
    cluster.kill(1)?;
    is_restored(cluster, job)?;
    knows_its_user(cluster, job)?;
    cluster.sh(OBSERVER, &format!("clusterctl job fetch --discard {job}"))?;
    (2..=3).try_for_each(|node| cluster.sh(node, &format!("sh {SCRIPT} stop")).map(drop))?;
    start_over(cluster, &[])
}

fn as_carol(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.sh(1, &as_account("carol", &format!("mkdir -p work && cd work && {line}")))
}

/// Starts a job, and waits until it has mapped the cache.
fn start(cluster: &Cluster, command: &str) -> Result<u32> {
    let job = as_carol(cluster, &format!("clusterctl run -d -- {command}"))?.parse()?;
    looks_up(cluster, "grep /var/lib/sss/mc/passwd maps").map(|()| job)
}

/// Waits until a command succeeds in the `/proc` directory of the latest job.
fn looks_up(cluster: &Cluster, sign: &str) -> Result<()> {
    let line = format!("cd /proc/$(pgrep -nxu carol perl) && {sign}");
    eventually("the job to look up its user", SOON, || {
        Ok(cluster.capture(1, &line)?.status.success().then_some(()))
    })
}

/// Returns the restored job. SSSD has replaced its cache meanwhile.
fn save_and_restore(cluster: &Cluster, job: u32) -> Result<u32> {
    as_carol(cluster, &format!("clusterctl checkpoint {job} --to ~/{job}.ckpt --stop"))?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, "systemctl restart testbed-sssd")?;
    Ok(as_carol(cluster, &format!("clusterctl restore ~/{job}.ckpt"))?.parse()?)
}

fn knows_its_user(cluster: &Cluster, job: u32) -> Result<()> {
    let end = format!(
        "clusterctl job kill -s USR1 {job} >&2 && clusterctl job wait --timeout 2m {job} >&2 && \
         clusterctl job logs {job}"
    );
    let log = cluster.sh(OBSERVER, &end).with_context(|| describe(cluster, job))?;
    ensure!(log == "carol carol carol", "job {job} has printed {log:?}");
    let missed = cluster.json(OBSERVER, &format!("job show {job}"))?["unavailable"].to_string();
    ensure!(!missed.contains("/var/lib/sss"), "job {job} has missed {missed}");
    Ok(())
}
