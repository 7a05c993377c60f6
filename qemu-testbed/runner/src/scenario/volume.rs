//! A service keeps every synced write when its volume passes to another node.

pub(super) mod repair;

use anyhow::{ensure, Result};

use crate::place;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::packages;
use crate::support::volumes::{
    finish, has_lines, is_whole, isolate, refused, start, start_with, succeeds, synced, verify,
    writes, DOWN, IMAGE,
};

const ISCSI: &str = "/var/tmp/iscsi.sh";

/// The owner of an iSCSI disk is paused amid its writes, and resumes after the takeover.
pub(crate) fn disk(cluster: &mut Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/volume/iscsi.sh");
    (1..=3).try_for_each(|node| cluster.push(node, &script, ISCSI))?;
    cluster.sh(3, &format!("sh {ISCSI} export"))?;
    let mut disk = String::new();
    for node in [1, 2] {
        packages::unpack_on(cluster, node, "open-iscsi")?;
        disk = cluster.sh(node, &format!("sh {ISCSI} login"))?;
    }
    let create = format!("clusterctl volume create data --disk {disk}");
    refused(cluster, 1, &format!("echo precious >{disk}; {create}"), "holds data")?;
    ensure!(cluster.sh(2, &format!("head -c 8 {disk}"))? == "precious", "the disk was changed");
    cluster.sh(1, &format!("{create} --overwrite"))?;
    let twin = format!("clusterctl volume create twin --disk $(realpath {disk}) --overwrite");
    refused(cluster, 2, &twin, "volume data uses the same device")?;
    let job = start(cluster)?;
    let rival = "clusterctl run --name rival --restart always --volume data -- sleep 9";
    refused(cluster, 2, rival, "uses it")?;
    refused(cluster, 2, &as_user(rival), "another user")?;
    refused(cluster, 2, &as_user("clusterctl volume remove data"), "root")?;
    refused(cluster, 2, "clusterctl volume remove data", "uses it")?;

    cluster.instance().pause(1)?;
    let taken_over = writes(cluster, 2, job);
    cluster.instance().resume(1)?;
    taken_over?;
    // A direct write to a block that the stale mount has pinned goes through the page cache.
    let write = format!("dd if=/dev/zero of={disk} seek=131071 count=1 oflag=direct");
    refused(cluster, 1, &write, "Invalid exchange")?;
    cluster.sees_up(1, 3)?;
    finish(cluster, job)?;
    cluster.sh(2, &format!("{create} --keep && head -c 4096 {disk} >/run/superblock"))?;
    for source in ["/dev/zero", "/run/superblock"] {
        let open = "device=$(clusterctl volume mount data --device)";
        let write = format!("dd if={source} of=$device bs=4K count=1 conv=fsync");
        cluster.sh(2, &format!("{open} && {write} && clusterctl volume unmount data"))?;
    }
    cluster.sh(2, "clusterctl volume remove data")?;
    verify(cluster, job, 2, &disk)?;
    for node in [1, 2] {
        cluster.sh(node, &format!("sh {ISCSI} logout"))?;
    }
    cluster.sh(3, &format!("sh {ISCSI} unexport && rm /var/tmp/shared-disk.img")).map(drop)
}

/// A service whose node is cut off continues on the other copy of its mirror, with its address.
pub(crate) fn failover(cluster: &mut Cluster) -> Result<()> {
    const ADDRESS: &str = "10.77.0.122";
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    cluster.sh(3, "clusterctl volume create data --mirror node1,node2 --size 20M")?;
    let job = start_with(cluster, &format!("--addr {ADDRESS}/24"))?;
    let ping = format!("ping -c 1 -W 2 {ADDRESS}");
    succeeds(cluster, 3, &ping)?;
    is_whole(cluster)?;

    isolate(cluster, 1, true)?;
    writes(cluster, 2, job)?;
    succeeds(cluster, 3, &ping)?;
    let (before, after) = (synced(cluster, 1, job)?, synced(cluster, 2, job)?);
    ensure!(!before.is_empty(), "the log on node1 is empty");
    isolate(cluster, 1, false)?;
    (1..=3).try_for_each(|node| cluster.sees_up(node, 3))?;
    is_whole(cluster)?;
    finish(cluster, job)?;
    (1..=2).try_for_each(|node| {
        has_lines(cluster, node, IMAGE, &format!("{before}\n{after}"))?;
        cluster.sh(node, &format!("rm {IMAGE}")).map(drop)
    })
}

/// The primary of a mirror is cut off and returns. Then its copy is replaced by one on node3.
pub(crate) fn mirror(cluster: &mut Cluster) -> Result<()> {
    (1..=3).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    let create = "clusterctl volume create data --mirror node1,node2 --size 32M";
    cluster.sh(3, create)?;
    let job = start(cluster)?;

    isolate(cluster, 1, true)?;
    let taken_over = writes(cluster, 2, job).and_then(|()| {
        // The suspended mirror must not keep the old daemon from exiting.
        let pid = cluster.sh(1, "systemctl show -P MainPID holond")?;
        cluster.sh(1, &format!("systemctl restart holond && [ ! -e /proc/{pid} ]"))?;
        refused(cluster, 3, "clusterctl status", "volume data is degraded")?;
        refused(cluster, 3, "clusterctl volume replace data node2 node3", "no other current copy")
    });
    let reconnected = isolate(cluster, 1, false);
    taken_over.and(reconnected)?;
    is_whole(cluster)?;
    cluster.sh(1, "clusterctl volume replace data node1 node3")?;
    is_whole(cluster)?;
    finish(cluster, job)?;
    refused(cluster, 3, create, "holds data")?;
    [2, 3].into_iter().try_for_each(|node| verify(cluster, job, node, IMAGE))?;
    let clean = format!("! grep cs: /proc/drbd && ! losetup -j {IMAGE} | grep . && rm {IMAGE}");
    (1..=3).try_for_each(|node| cluster.sh(node, &clean).map(drop))
}

/// The secondary's disk fails while the owner cannot log that. The owner then loses power, and the
/// disk works again.
pub(crate) fn disk_error(cluster: &mut Cluster) -> Result<()> {
    const FILE: &str = "/var/tmp/failing.img";
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    let device = cluster.sh(2, &format!("truncate -s 32M {FILE} && losetup -f --show {FILE}"))?;
    create_after_refusals(cluster, &device)?;
    let job = start(cluster)?;

    cluster.sh(1, "sync && systemctl kill --kill-whom=main -s STOP holond")?;
    cluster.sh(2, &format!("chattr +i {FILE}"))?;
    succeeds(cluster, 1, "grep UpToDate/Diskless /proc/drbd")?;
    let before = synced(cluster, 1, job)?.lines().count();
    let lines = eventually("writes to one copy", SOON, || {
        Ok(Some(synced(cluster, 1, job)?).filter(|it| it.lines().count() > before + 2))
    })?;
    cluster.kill(1)?;
    succeeds(cluster, 2, "grep Diskless/DUnknown /proc/drbd")?;
    // The daemon starts the copy again, as it would after a reboot.
    let label = "$(basename /run/holon/volumes/*.res .res)";
    cluster.sh(2, &format!("chattr -i {FILE} && drbdsetup down {label}"))?;
    succeeds(cluster, 2, "clusterctl status 2>&1 | grep 'the copy on node1 may be newer'")?;
    ensure!(synced(cluster, 2, job)?.is_empty(), "the service has run on the stale copy");
    // The waiting service is no obstacle to replacing its owner's copy. Only the target is refused.
    let replace = "clusterctl volume replace data node1 node3:/dev/null";
    refused(cluster, 2, replace, "not a block device")?;

    cluster.boot(1)?;
    let epoch = |lines: &str| lines.lines().last()?.split(' ').next()?.parse::<u32>().ok();
    eventually("the service to write again", 2 * SOON, || {
        let latest = epoch(&synced(cluster, 1, job)?).max(epoch(&synced(cluster, 2, job)?));
        Ok((latest > epoch(&lines)).then_some(()))
    })?;
    is_whole(cluster)?;
    finish(cluster, job)?;
    cluster.sh(2, &format!("losetup -d {device}"))?;
    [(1, IMAGE), (2, FILE)].into_iter().try_for_each(|(node, file)| {
        has_lines(cluster, node, file, &lines)?;
        cluster.sh(node, &format!("rm {file}")).map(drop)
    })
}

/// A mirror grows and is backed up under its service, and is repaired without it. Its files are
/// restored from an earlier state: first only the owner's, then both.
pub(crate) fn care(cluster: &mut Cluster) -> Result<()> {
    const BACKUP: &str = "/var/tmp/data.backup";
    const OLD: &str = "/var/tmp/data.old";
    let since = cluster.sh(2, "date +%s")?;
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    cluster.sh(3, "clusterctl volume create data --mirror node1,node2 --size 20M")?;
    let job = start(cluster)?;
    refused(cluster, 3, "clusterctl volume grow data --size 16M", "cannot shrink")?;
    cluster.sh(3, "clusterctl volume grow data --size 40M")?;
    cluster.sh(1, "clusterctl job exec writer -- fallocate -l 20M /vol/data/large")?;

    let (backup, lines) =
        (format!("clusterctl volume backup data {BACKUP}"), synced(cluster, 1, job)?);
    refused(cluster, 1, &backup, "run this on node2")?;
    cluster.sh(2, &format!("{backup} && e2fsck -p -E journal_only {BACKUP}; [ -s {BACKUP} ]"))?;
    let ledger = cluster.sh(2, &format!("debugfs -R 'cat ledger' {BACKUP}"))?;
    ensure!(ledger.starts_with(&lines), "the backup has {ledger:?} instead of {lines:?}");
    is_whole(cluster)?;
    stuck_backup(cluster)?;
    restart_standby(cluster, &since)?;

    let mount = "clusterctl volume mount data /mnt";
    refused(cluster, 1, mount, "service stop")?;
    cluster.sh(1, "clusterctl service stop writer")?;
    (1..=2).try_for_each(|node| cluster.sh(node, &format!("cp {IMAGE} {OLD}")).map(drop))?;
    cluster.sh(1, &format!("{mount} && echo repaired >/mnt/note"))?;
    refused(cluster, 2, mount, "volume unmount data")?;
    cluster.sh(3, "clusterctl volume unmount data")?;

    // Without its file, the daemon cannot start the copy again too early.
    let restore = |node| {
        let swap = format!("cp {OLD} {OLD}.2 && rm {IMAGE} && {DOWN} && mv {OLD}.2 {IMAGE}");
        cluster.sh(node, &swap)
    };
    restore(1)?;
    succeeds(cluster, 1, "journalctl -u holond | grep 'restored from an older state; refilling'")?;
    is_whole(cluster)?;
    let open = "exec 3<>$(clusterctl volume mount data --device)";
    let before = stamp(cluster)?;
    refused(cluster, 1, &format!("{open}; clusterctl volume unmount data"), "has the device open")?;
    ensure!(stamp(cluster)? == before, "the device was mounted while a program had it open");
    let check = "e2fsck -fn $device >&2 && debugfs -R 'cat note' $device";
    let read = format!("device=$(clusterctl volume mount data --device) && {check}");
    let read = format!("{read} && clusterctl volume unmount data >&2");
    ensure!(cluster.sh(1, &read)? == "repaired", "the restored copy was not refilled");

    cluster.sh(2, &format!("rm {IMAGE} && {DOWN}"))?;
    restore(1)?;
    cluster.sh(2, &format!("mv {OLD} {IMAGE}"))?;
    succeeds(cluster, 3, "clusterctl volume list | grep 'on node1 was restored'")?;
    refused(cluster, 1, mount, "restored")?;
    refused(cluster, 3, "clusterctl volume accept data node1", "--older")?;
    stamps_anew(cluster, "accept data node1 --older")?;
    refused(cluster, 3, "clusterctl status", "volume replace data node2 node2 --overwrite")?;
    cluster.sh(3, "clusterctl volume replace data node2 node2 --overwrite")?;
    is_whole(cluster)?;
    stamps_anew(cluster, "grow data --size 44M")?;
    cluster.sh(1, "clusterctl service start writer")?;
    finish(cluster, job)?;
    (1..=2).try_for_each(|node| {
        has_lines(cluster, node, IMAGE, &lines)?;
        cluster.sh(node, &format!("rm -f {IMAGE} {OLD} {BACKUP}")).map(drop)
    })
}

/// A backup is named and is no failure. When its client stops reading, it is ended.
fn stuck_backup(cluster: &Cluster) -> Result<()> {
    const FILE: &str = "/var/tmp/data.stuck";
    const HOOK: &str = "/etc/holon/notify";
    let script = "printf '#!/bin/sh\\necho $HOLON_EVENT >>/run/heard\\n'";
    cluster.sh(3, &format!(":>/run/heard && {script} | install -m 755 /dev/stdin {HOOK}"))?;
    let failures = || {
        let count = |node| cluster.sh(node, "clusterctl events | grep -c volume-degraded; :");
        anyhow::Ok([count(1)?, count(2)?])
    };
    let before = failures()?;
    // The daemon waits until the client has sent its request and has been stopped.
    let backup = cluster.begin(
        2,
        &format!(
            "daemon=$(systemctl show -P MainPID holond); kill -STOP $daemon
            clusterctl volume backup data {FILE} & echo $! >/run/backup.pid
            while [ -e /proc/$! ] && ! grep -q unix_stream /proc/$!/wchan; do sleep 0.1; done
            kill -STOP $!; kill -CONT $daemon; wait $!"
        ),
    )?;
    succeeds(cluster, 3, "grep volume-backup /run/heard")?;
    let said = cluster.sh(3, "clusterctl status")?;
    ensure!(said.contains("node2 is being read by `clusterctl volume backup`"), "status: {said}");
    is_whole(cluster)?;
    cluster.sh(2, "kill -CONT $(cat /run/backup.pid)")?;
    ensure!(!backup.finish()?.status.success(), "the backup that was ended has succeeded");
    cluster.sh(2, &format!("[ ! -e {FILE} ]"))?;
    succeeds(cluster, 3, "tail -n 1 /run/heard | grep volume-synced")?;
    let heard = cluster.sh(3, &format!("rm {HOOK} && cat /run/heard"))?;
    ensure!(!heard.contains("volume-degraded"), "the hook has heard of a failure: {heard}");
    ensure!(failures()? == before, "a node has logged the backup as a failure");
    Ok(())
}

/// A copy that has merely been stopped is not taken for a restored one. Its file is enlarged, as by
/// a growth that was interrupted before the metadata moved.
fn restart_standby(cluster: &Cluster, since: &str) -> Result<()> {
    succeeds(cluster, 2, &format!("grep -x $(stat -c %s {IMAGE}) /var/lib/holon/volume-*.size"))?;
    cluster.sh(2, &format!("systemctl stop holond && {DOWN} && truncate -s +1M {IMAGE}"))?;
    succeeds(cluster, 1, "clusterctl volume list -o json | grep '\"stale\": *\"node2'")?;
    cluster.sh(2, "systemctl start holond")?;
    is_whole(cluster)?;
    let trouble = "grep -e refilling -e 'drbdsetup resize.*failed'";
    cluster.sh(2, &format!("! journalctl -u holond --since @{since} | {trouble}")).map(drop)
}

/// The stamp in node1's copy, which is in the boot loader's inode.
fn stamp(cluster: &Cluster) -> Result<String> {
    cluster.sh(1, &format!("debugfs -c -R 'cat <5>' {IMAGE} | grep -a ^holon"))
}

/// Runs a subcommand of `volume`, after which no earlier snapshot may pass for node1's copy.
fn stamps_anew(cluster: &Cluster, command: &str) -> Result<()> {
    let before = stamp(cluster)?;
    cluster.sh(3, &format!("clusterctl volume {command}"))?;
    ensure!(stamp(cluster)? != before, "`volume {command}` has left the stamp at {before}");
    Ok(())
}

/// One byte amid a device is data, and a creation that fails leaves nothing behind.
fn create_after_refusals(cluster: &Cluster, device: &str) -> Result<()> {
    let create = format!("clusterctl volume create data --mirror node1,node2:{device}");
    let poke = format!("dd of={device} bs=1 seek=17000000 count=1 conv=fsync");
    refused(cluster, 2, &format!("echo | {poke}; {create}"), "holds data")?;
    // The device is too small for XFS.
    refused(cluster, 2, &format!("{poke} </dev/zero; {create} --format xfs"), "mkfs.xfs")?;
    cluster.sh(1, &format!("! ls {IMAGE} && ! grep cs: /proc/drbd"))?;
    cluster.sh(2, &format!("{create} --overwrite")).map(drop)
}
