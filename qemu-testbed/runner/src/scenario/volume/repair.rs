//! The repairs in the manual, each from the broken state that it is for.

use anyhow::{ensure, Result};

use crate::instance::control::Boot;
use crate::instance::ready;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::packages;
use crate::support::reboots::go_down;
use crate::support::sample::HALF;
use crate::support::volumes::{
    finish, has_lines, is_whole, refused, start, succeeds, synced, writes, DOWN, IMAGE,
};

/// The file behind node2's device.
const DISK: &str = "/var/tmp/standby.img";
const BACKUP: &str = "/var/tmp/data.backup";
const OLD: &str = "/var/tmp/data.old";
const MOUNT: &str = "clusterctl volume mount data /mnt";
const OPEN: &str = "device=$(clusterctl volume mount data --device)";
const FORMAT: &str = "mkfs.ext4 -qF -E nodiscard $device";
const SPARED: &str = "clusterctl volume list | grep 'the copy on node1 is not refilled'";
const UNMOUNT: &str = "clusterctl volume unmount data";
const REFILLS: &str = "journalctl -b -u holond | grep -c 'cannot be verified; refilling'";

/// One mirror has a split brain, a standby that is restored during a repair, a damaged inode, a
/// destroyed superblock and a foreign file system. In the end it goes back to its backup.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    let device = cluster.sh(2, &format!("truncate -s 20M {DISK} && losetup -f --show {DISK}"))?;
    let copies = format!("--mirror node1,node2:{device} --size 20M");
    cluster.sh(3, &format!("clusterctl volume create data {copies}"))?;
    let job = start(cluster)?;
    split_brain(cluster, &device)?;

    let saved = synced(cluster, 1, job)?;
    cluster.sh(2, &format!("clusterctl volume backup data {BACKUP}"))?;
    is_whole(cluster)?;
    cluster.sh(1, &format!("cp {IMAGE} {OLD}"))?;
    cluster.sh(2, &format!("cp {DISK} {OLD}"))?;
    cluster
        .sh(1, "clusterctl job exec writer -- sh -c 'cd /vol/data && echo 1 >new && sync new .'")?;
    cluster.sh(1, "clusterctl service stop writer")?;
    restored_standby(cluster, &device)?;
    let damage = "debugfs -w -R 'sif ledger links_count 7' $device";
    let check = "{ e2fsck -fy $device; [ $? = 1 ]; }";
    on_device(cluster, 1, &format!("{damage} && {check}"), "ref count is 7")?;
    has_lines(cluster, 2, DISK, &synced(cluster, 1, job)?)?;
    destroyed_superblock(cluster)?;
    restored_over_damage(cluster, &device)?;
    restored_owner(cluster)?;

    let restore = format!("dd if={BACKUP} of=$device bs=1M conv=fsync");
    on_device(cluster, 2, &restore, "has another file system")?;
    is_whole(cluster)?;
    cluster.sh(1, "clusterctl service start writer")?;
    succeeds(cluster, 1, "clusterctl job exec writer -- test -e /vol/data/ledger")?;
    finish(cluster, job)?;
    cluster.sh(2, &format!("losetup -d {device}"))?;
    [(1, IMAGE), (2, DISK)].into_iter().try_for_each(|(node, file)| {
        has_lines(cluster, node, file, &saved)?;
        cluster.sh(node, &format!("rm -f {file} {OLD} {BACKUP}")).map(drop)
    })
}

/// node2's copy starts a generation of its own, and is replaced on the same device.
fn split_brain(cluster: &Cluster, device: &str) -> Result<()> {
    let disconnect = "drbdsetup disconnect $(jq -r '.own, .peer' /run/holon/volumes/*.link)";
    let split = "dmesg | grep -c 'Split-Brain detected'";
    let before = cluster.sh(2, &format!("{split}; systemctl stop holond && {disconnect}"))?;
    cluster.sh(2, "drbdsetup new-current-uuid 290 && systemctl start holond")?;
    succeeds(cluster, 2, &format!("[ $({split}) -gt {before} ]"))?;
    let replace = format!("clusterctl volume replace data node2 node2:{device}");
    refused(cluster, 3, &replace, "--overwrite")?;
    cluster.sh(3, &format!("{replace} --overwrite"))?;
    is_whole(cluster)
}

fn restored_standby(cluster: &Cluster, device: &str) -> Result<()> {
    cluster.sh(1, &format!("{MOUNT} && echo 2 >/mnt/note && sync /mnt/note /mnt"))?;
    restart(cluster, &[(2, &format!("dd if={OLD} of={device} bs=1M conv=fsync"))])?;
    succeeds(cluster, 2, REFILLS)?;
    cluster.sh(1, UNMOUNT)?;
    is_whole(cluster)?;
    let read = format!("for it in new note; do debugfs -R \"cat $it\" {DISK}; done");
    ensure!(cluster.sh(2, &read)? == "1\n2", "the restored standby lacks synced files");
    Ok(())
}

/// Leaves the mirror with the file system of no volume.
fn destroyed_superblock(cluster: &Cluster) -> Result<()> {
    let destroy = "dd if=/dev/zero of=$device bs=4K count=1 conv=fsync";
    on_device(cluster, 1, destroy, "the repair may be incomplete")?;
    restart(cluster, &[(1, ":"), (2, ":")])?;
    is_whole(cluster)?;
    refused(cluster, 1, MOUNT, "--device")?;
    on_device(cluster, 1, FORMAT, "has no ext4 or XFS file system")
}

/// Root restores node1's copy to undo the damage, which node2's running copy still has.
fn restored_over_damage(cluster: &Cluster, device: &str) -> Result<()> {
    restart(cluster, &[(1, &format!("cp {OLD} {IMAGE}"))])?;
    succeeds(cluster, 3, SPARED)?;
    cluster.sh(1, &format!("cmp {OLD} {IMAGE}"))?;
    refused(cluster, 3, "clusterctl volume accept data node1", "--older")?;
    cluster.sh(3, "clusterctl volume accept data node1 --older")?;
    cluster.sh(3, &format!("clusterctl volume replace data node2 node2:{device} --overwrite"))?;
    is_whole(cluster)
}

/// Both copies stop while they have no stamps, and one is restored. Only root knows which.
fn restored_owner(cluster: &Cluster) -> Result<()> {
    cluster.sh(1, &format!("{OPEN} && {FORMAT}"))?;
    restart(cluster, &[(1, &format!("cp {OLD} {IMAGE}")), (2, ":")])?;
    succeeds(
        cluster,
        3,
        "clusterctl volume list | grep 'choose the good copy.*accept data node2'",
    )?;
    (1..=2).try_for_each(|node| cluster.sh(node, "! grep ds: /proc/drbd").map(drop))?;
    cluster.sh(3, "clusterctl volume accept data node2")?;
    succeeds(cluster, 3, SPARED)?;
    let row = cluster.json(3, "volume list")?["items"][0].take();
    ensure!(row["state"] == "repair", "the choice has ended the repair: {row}");
    Ok(())
}

/// Runs a command in a repair, with the volume's device in `$device`, and expects a warning.
fn on_device(cluster: &Cluster, node: usize, line: &str, warning: &str) -> Result<()> {
    let said = cluster.sh(node, &format!("exec 2>&1; {OPEN} && {line} && {UNMOUNT}"))?;
    ensure!(said.contains(warning), "`{line}` has not caused {warning:?}: {said}");
    Ok(())
}

/// Stops and forgets the copies on some nodes as a reboot does, and runs a command on each.
fn restart(cluster: &Cluster, nodes: &[(usize, &str)]) -> Result<()> {
    // udev opens a device after a write, and DRBD cannot stop while it does.
    let stop =
        format!("udevadm settle; systemctl stop holond && {DOWN} && rm -r /run/holon/volumes");
    for (node, line) in nodes {
        cluster.sh(*node, &format!("{stop} && {line}"))?;
    }
    nodes.iter().try_for_each(|(node, _)| cluster.sh(*node, "systemctl start holond").map(drop))?;
    nodes.iter().try_for_each(|(node, _)| cluster.sees_up(*node, 3))
}

/// The node with the only current copy is lost. The service continues on the older copy, and the
/// node gets a new one when it has returned with an empty disk.
pub(crate) fn lost(cluster: &mut Cluster) -> Result<()> {
    const ACCEPT: &str = "clusterctl volume accept data node2";
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    cluster.sh(3, "clusterctl volume create data --mirror node1,node2 --size 20M")?;
    let job = start(cluster)?;
    is_whole(cluster)?;
    let shared = synced(cluster, 1, job)?;
    cluster.sh(2, &format!("systemctl stop holond && {DOWN}"))?;
    succeeds(cluster, 3, "clusterctl volume list -o json | grep '\"stale\": *\"node2'")?;
    cluster.kill(1)?;
    cluster.sh(2, "systemctl start holond")?;

    // Until a quorum has confirmed the loss, the refusal has another reason.
    succeeds(cluster, 2, &format!("{ACCEPT} 2>&1 | grep 'add --older'"))?;
    ensure!(synced(cluster, 2, job)?.is_empty(), "the service has run on the stale copy");
    cluster.sh(2, &format!("{ACCEPT} --older"))?;
    writes(cluster, 2, job)?;

    cluster.start(1)?;
    packages::unpack_on(cluster, 1, "drbd-utils")?;
    cluster.sh(2, "clusterctl volume replace data node1 node1")?;
    is_whole(cluster)?;
    let lines = format!("{shared}\n{}", synced(cluster, 2, job)?);
    finish(cluster, job)?;
    (1..=2).try_for_each(|node| {
        has_lines(cluster, node, IMAGE, &lines)?;
        cluster.sh(node, &format!("rm {IMAGE}")).map(drop)
    })
}

/// node2 reboots amid a repair, with writes that it has not synced. From the second time, a process
/// keeps the mount busy until the network has gone. The seed chooses whether the daemon still runs.
pub(crate) fn reboot(cluster: &mut Cluster) -> Result<()> {
    let hold = "systemd-run -p DefaultDependencies=no -p Type=exec env -C /mnt sleep infinity";
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    cluster.sh(3, "clusterctl volume create data --mirror node1,node2 --size 20M")?;
    cluster.sh(2, MOUNT)?;
    let stop = format!("{hold} && systemctl stop holond");
    let mut rounds = vec![":"];
    rounds.extend(HALF.of(cluster.seed(), [hold, stop.as_str()]));
    let written = Vec::from_iter((0..rounds.len()).map(|round| round.to_string())).join("\n");
    for (round, then) in rounds.into_iter().enumerate() {
        cluster.sh(2, &format!("{then} && echo {round} >>/mnt/note"))?;
        let said = go_down(cluster)?;
        let is_busy = round > 0;
        ensure!(said.contains("is still in use") == is_busy, "the console says: {said}");
        ensure!(then != stop || said.contains("failing its I/O"), "the console says: {said}");
        ready::one(cluster.instance(), 2, Boot::Cold)?;
        (1..=3).try_for_each(|node| cluster.sees_up(node, 3))?;
        eventually("both copies to be current, and still in repair", 2 * SOON, || {
            // node2's log may lag after its boot.
            let row = cluster.json(3, "volume list")?["items"][0].take();
            ensure!(row["state"] == "repair", "the repair has ended: {row}");
            Ok((!row["problem"].to_string().contains("the copy on")).then_some(()))
        })?;
        // Only a copy that was cut off is refilled.
        let refills = cluster.sh(2, &format!("{REFILLS}; :"))?;
        ensure!((refills != "0") == is_busy, "{refills} refills after reboot {round}");
        cluster.sh(2, MOUNT)?;
    }
    cluster.sh(3, &format!("{UNMOUNT} && clusterctl volume remove data"))?;
    (1..=2).try_for_each(|node| {
        let read = format!("e2fsck -fn {IMAGE} >&2 && debugfs -R 'cat note' {IMAGE} && rm {IMAGE}");
        let note = cluster.sh(node, &read)?;
        ensure!(note == written, "the copy on node{node} has {note:?}");
        Ok(())
    })
}
