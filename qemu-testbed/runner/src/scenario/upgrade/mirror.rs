//! Mirrors between this release and 0.3.0, which keeps their stamps in files.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::packages;
use crate::support::released::{self, has_log, install_new, is_healthy, take_out, NO_STATE};

const IMAGES: &str = "/var/lib/holon-volumes";
const WRITER: &str = "while date | tee -a /vol/ext4/ledger >>/vol/xfs/ledger; do sleep 1; done";
const CLEAN: &str = "ext4/ledger ext4/lost+found xfs/ledger";
const STAMPED: &str = "ext4/ledger ext4/lost+found ext4/lost+found/holon-stamp xfs/ledger \
    xfs/lost+found xfs/lost+found/holon-stamp";
const REFILLS: &str = "journalctl -u holond --since @$(cat /run/began) | grep -c refilling";

/// Only node2 gets this release. The stamps follow the service in both directions, the old release
/// finds a restored copy by the new stamp, and its vote lets node2 log the loss of node3.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    released::install_old(cluster, NO_STATE)?;
    has_log(cluster)?;
    for node in 1..=2 {
        packages::unpack_on(cluster, node, "drbd-utils xfsprogs")?;
        cluster.sh(node, "date +%s >/run/began")?;
    }
    take_out(cluster, 2)?;
    install_new(cluster, 2)?;
    for (kind, size) in [("ext4", "20M"), ("xfs", "310M")] {
        let options = format!("--mirror node1,node2 --size {size} --format {kind}");
        cluster.sh(1, &format!("clusterctl volume create {kind} {options}"))?;
    }
    let options = "--name writer --restart always --on node1 --volume ext4 --volume xfs";
    cluster.run_as_root(1, &format!("{options} -- sh -c '{WRITER}'"))?;
    has_files(cluster, STAMPED)?;
    for (node, files) in [(2, CLEAN), (1, STAMPED), (2, CLEAN)] {
        is_healthy(cluster)?;
        cluster.sh(1, &format!("clusterctl job move writer --to node{node}"))?;
        has_files(cluster, files)?;
    }
    for node in 1..=2 {
        ensure!(!cluster.capture(node, REFILLS)?.status.success(), "node{node} was refilled");
    }

    cluster.kill(3)?;
    restore_snapshots(cluster)?;
    eventually("node2 to give node3 up", 3 * SOON, || {
        let events = cluster.json(2, "events").unwrap_or_default();
        let mut all = events["items"].as_array().into_iter().flatten();
        Ok(all.any(|it| it["type"] == "node-given-up" && it["node"] == "node2").then_some(()))
    })?;

    cluster.sh(2, "clusterctl service remove writer")?;
    cluster.sh(2, "for it in ext4 xfs; do clusterctl volume remove $it || test $? = 4; done")?;
    let check = format!("cd {IMAGES} && e2fsck -fn ext4.img && xfs_repair -nf xfs.img");
    (1..=2).try_for_each(|node| cluster.sh(node, &format!("{check} && rm ./*.img")).map(drop))?;
    released::start_over(cluster)
}

fn has_files(cluster: &Cluster, expected: &str) -> Result<()> {
    let list = "clusterctl job exec --cwd /vol writer find ext4 xfs -mindepth 1 | sort | xargs";
    eventually(&format!("the volumes to have {expected}"), SOON, || {
        Ok((cluster.sh(1, list)? == expected).then_some(()))
    })
}

/// Puts earlier states in place of node1's copies, which must then be refilled.
fn restore_snapshots(cluster: &Cluster) -> Result<()> {
    // The log gets a stamp every 3 s, and the counter rises twice a second.
    let count = "debugfs -c -R 'cat <5>' ext4.img 2>&1 | grep -a ^holon | cut -d ' ' -f 4";
    let copy = "for it in ext4 xfs; do cp $it.img $it.old; done";
    let wait = format!("end=$(($({count}) + 30)); until [ $({count}) -gt $end ]; do sleep 1; done");
    let stop = "for it in /run/holon/volumes/*.res; do drbdsetup down $(basename $it .res); done";
    let swap = format!("rm ./*.img && {stop} && mv ext4.old ext4.img && mv xfs.old xfs.img");
    cluster.sh(1, &format!("cd {IMAGES} && {copy} && {wait} && {swap}"))?;
    eventually("both copies to be refilled", 4 * SOON, || {
        let refills: u32 = cluster.sh(1, &format!("{REFILLS}; :"))?.parse()?;
        let volumes = cluster.json(2, "volume list").unwrap_or_default();
        Ok((refills >= 2 && [0, 1].iter().all(|n| volumes["items"][n]["state"] == "ok"))
            .then_some(()))
    })
}
