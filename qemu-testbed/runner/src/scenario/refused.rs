//! Moves that the target or the state of the process prevents are refused with a named reason.

pub(super) mod causes;

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::counters::{self, until_changed, OFFERED};
use crate::support::scripts::play_with;

/// Requests a move by ioctl, without the daemon's checks. The arguments are job, PID and slot.
const ASK: &str = r#"
import fcntl, struct, sys
job, pid, slot = map(int, sys.argv[1:])
call = bytearray(struct.pack("<IiI", job, pid, slot).ljust(128, b"\0"))
with open("/dev/holon", "r+b", buffering=0) as device:
    fcntl.ioctl(device, 3 << 30 | len(call) << 16 | 0x4844, call)
assert any(call[24:32]), "refused: " + call.hex()
"#;

/// Prints the flags and the reason of the module's admission state.
const GATE: &str = r#"
import fcntl, struct
gate = bytearray(128)
with open("/dev/holon", "r+b", buffering=0) as device:
    fcntl.ioctl(device, 2 << 30 | len(gate) << 16 | 0x484f, gate)
print(struct.unpack("<I", gate[:4])[0], gate[16:].rstrip(b"\0").decode())
"#;

/// Sets up the state that its argument names, and then creates `/root/holds.NAME`.
const HOLD: &str = r#"
import ctypes, fcntl, os, struct, sys, time
what = sys.argv[1]
name = "/root/held." + what
file = open(name, "w+")
clone = lambda flag: ctypes.CDLL(None).syscall(56, flag | 17, 0, 0, 0, 0)
if what == "directory-lock":
    fcntl.flock(os.open("/root", os.O_RDONLY), fcntl.LOCK_SH)
elif what == "lease":
    file.close()
    file = open(name)
    fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
elif what == "files":
    clone(0x400)
elif what == "fs":
    clone(0x200)
elif what.startswith("landlock"):
    libc = ctypes.CDLL(None)
    ruleset = libc.syscall(444, struct.pack("Q", 1), 8, 0)
    if what == "landlock-rule":
        below = os.open("/usr", os.O_PATH)
        assert libc.syscall(445, ruleset, 1, struct.pack("=Qi", 1, below), 0) == 0
    assert libc.prctl(38, 1, 0, 0, 0) == 0 and libc.syscall(446, ruleset, 0) == 0
    os.close(ruleset)
    if what == "landlock-child" and os.fork() == 0:
        libc.pause()
elif what == "numa":
    assert ctypes.CDLL(None).syscall(238, 2 | 1 << 15, struct.pack("Q", 1), 64) == 0
elif what == "clamp":
    attr = struct.pack("IIQiIQQQII", 56, 0, 0x38, 0, 0, 0, 0, 0, 100, 1024)
    assert ctypes.CDLL(None).syscall(314, 0, attr, 0) == 0
elif what == "write":
    while True:
        with open("/mnt/frozen/file", "w") as out:
            out.write("x")
        time.sleep(0.01)
elif what == "memory":
    memory = bytearray(200 << 20)
    for at in range(0, len(memory), 4096):
        memory[at] = 1
open("/root/holds." + what, "w").close()
time.sleep(3600)
"#;

/// Runs each line that is written to the FIFO `lines`, and then writes to the FIFO `done`.
const OBEY: &str = r#"
import os, tempfile
os.chdir(tempfile.mkdtemp(dir="/var/tmp/obey"))
while True:
    with open("../lines") as lines:
        line = lines.read()
    exec(line)
    with open("../done", "w") as done:
        done.write(".")
"#;

/// Asks the module on the process's node to move it to the next node. Slots count from 0.
fn ask_for_move(cluster: &Cluster, node: usize, id: &str) -> Result<()> {
    cluster.sh(node, &format!("python3 -S /root/ask.py {} {node}", id.replace('.', " "))).map(drop)
}

fn put(cluster: &Cluster, node: usize, name: &str, text: &str) -> Result<()> {
    cluster.sh(node, &format!("cat > /root/{name} <<'END'\n{text}END")).map(drop)
}

/// Starts `HOLD` on node1, and returns the job and its first process.
fn hold(cluster: &Cluster, what: &str) -> Result<(u32, String)> {
    cluster.sh(1, &format!("rm -f /root/holds.{what}"))?;
    let job = cluster.run_as_root(1, &format!("-- python3 -S /root/hold.py {what}"))?;
    let id = cluster.find(1, job, "python3")?;
    Ok((job, id))
}

fn holds(cluster: &Cluster, what: &str) -> Result<()> {
    eventually(&format!("{what} to be held"), SOON, || {
        let output = cluster.capture(1, &format!("test -e /root/holds.{what}"))?;
        Ok(output.status.success().then_some(()))
    })
}

/// `clusterctl migrate` must fail with code 5 and name `reason`; the process stays on node1.
fn stays(cluster: &Cluster, id: &str, to: usize, reason: &str) -> Result<()> {
    let output = cluster.capture(1, &format!("clusterctl migrate {id} --to node{to}"))?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.code() == Some(5), "{id}: status {:?}: {said}", output.status);
    ensure!(said.contains(reason), "{id}: the refusal does not name {reason}: {said}");
    let process = cluster.alive(1, id)?;
    ensure!(process.node == "node1", "{id} is on {}", process.node);
    Ok(())
}

/// Has the module of node1 offer a process to node2, which must count one more refusal.
fn refused_by_kernel(cluster: &Cluster, id: &str) -> Result<()> {
    let before = counters::read(cluster, 2, "moves/refused_cordoned")?;
    let line =
        format!("clusterctl events | grep -c 'migrate-failed *{id} .*(target-cordoned)'; true");
    let told = || -> Result<u64> { Ok(cluster.sh(1, &line)?.parse()?) };
    let told_before = told()?;
    ask_for_move(cluster, 1, id)?;
    eventually("the target's kernel to refuse", SOON, || {
        Ok((counters::read(cluster, 2, "moves/refused_cordoned")? == before + 1).then_some(()))
    })?;
    eventually("the refusal to be told by name", SOON, || {
        Ok((told()? == told_before + 1).then_some(()))
    })
}

/// The target's module enforces a cordon, which outlives its daemon. A target without enough memory
/// refuses too. A directory that is lost while the target prepares is refused by name.
pub(crate) fn by_target(cluster: &mut Cluster) -> Result<()> {
    put(cluster, 1, "ask.py", ASK)?;
    put(cluster, 1, "hold.py", HOLD)?;
    put(cluster, 2, "gate.py", GATE)?;
    let (job, id) = hold(cluster, "nothing")?;
    holds(cluster, "nothing")?;
    cluster.sh(1, "clusterctl drain node2 --reason 'a loose fan'")?;
    stays(cluster, &id, 2, "target-cordoned")?;
    refused_by_kernel(cluster, &id)?;
    cluster.sh(2, "systemctl stop holond")?;
    let gate = cluster.sh(2, "python3 /root/gate.py")?;
    // The flags mean that the node is cordoned and gives up the pages that it holds.
    ensure!(gate == "3 a loose fan", "without its daemon, node2's gate is: {gate}");
    cluster.sh(2, "systemctl start holond")?;
    cluster.sees_up(2, cluster.len())?;
    refused_by_kernel(cluster, &id)?;
    cluster.sh(1, "clusterctl undrain node2")?;
    let gate = cluster.sh(2, "python3 /root/gate.py")?;
    ensure!(gate == "0", "after the undrain node2's gate is: {gate}");
    cluster.migrate(&id, 2)?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    lost_directories(cluster)?;
    full(cluster)
}

fn obey(cluster: &Cluster, line: &str) -> Result<()> {
    let line = format!("echo '{line}' >/var/tmp/obey/lines && cat /var/tmp/obey/done");
    cluster.sh(1, &counters::in_time(&line)).map(drop)
}

/// Runs `change` in the process after the manifest of a move has been taken, and returns why that
/// move has failed. The target cannot prepare while its daemon is stopped.
fn fails_after(cluster: &Cluster, id: &str, change: &str) -> Result<String> {
    let failures = || -> Result<Vec<String>> {
        let all = cluster.events(1)?.into_iter();
        let own = all.filter(|it| it.kind == "migrate-failed" && it.process.as_deref() == Some(id));
        Ok(own.filter_map(|it| it.reason).collect())
    };
    let before = failures()?.len();
    let offered = until_changed(OFFERED, counters::read(cluster, 2, OFFERED)?);
    cluster.sh(2, "systemctl kill --kill-whom=main -s STOP holond")?;
    let changed = ask_for_move(cluster, 1, id)
        .and_then(|()| cluster.sh(2, &offered))
        .and_then(|_| obey(cluster, change));
    cluster.sh(2, "systemctl kill --kill-whom=main -s CONT holond")?;
    changed?;
    eventually("the move to fail", SOON, || Ok(failures()?.into_iter().nth(before)))
}

/// A process maps a file while its move from node2 to node3 stalls, and until after that has
/// failed. The target cannot prepare while its daemon is stopped, and refuses when its time is up.
pub(crate) fn while_mapping(cluster: &mut Cluster) -> Result<()> {
    const REQUEST: &str = "/var/tmp/failed-move-request";
    const STAYED: &str = "moves/stayed";
    put(cluster, 2, "ask.py", ASK)?;
    play_with(cluster, "files/failed_move.py", REQUEST, |cluster| {
        let id = cluster.sh(1, &format!("cat {REQUEST}"))?;
        let offered = until_changed(OFFERED, counters::read(cluster, 3, OFFERED)?);
        let stayed = counters::read(cluster, 2, STAYED)?;
        cluster.sh(3, "systemctl kill --kill-whom=main -s STOP holond")?;
        let failed = ask_for_move(cluster, 2, &id)
            .and_then(|()| cluster.sh(3, &offered))
            .and_then(|_| cluster.sh(1, &format!("rm {REQUEST}")))
            .and_then(|_| {
                eventually("the move to fail", SOON * 3, || {
                    Ok((counters::read(cluster, 2, STAYED)? > stayed).then_some(()))
                })
            });
        cluster.sh(3, "systemctl kill --kill-whom=main -s CONT holond")?;
        failed
    })?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

fn lost_directories(cluster: &Cluster) -> Result<()> {
    const OPEN: &str = "d = tempfile.mkdtemp(dir=os.getcwd()); fd = os.open(d, os.O_RDONLY)";
    const DENIED: &str = "cannot be reopened with the process's current credentials";
    cluster.sh(
        1,
        "mkdir -m 777 /var/tmp/obey && mkfifo -m 666 /var/tmp/obey/lines /var/tmp/obey/done",
    )?;
    cluster.sh(1, &format!("cat >/var/tmp/obey/obey.py <<'END'\n{OBEY}END"))?;
    let job = cluster.run(1, "-- python3 -S /var/tmp/obey/obey.py")?;
    let id = cluster.find(1, job, "python3")?;
    obey(cluster, "pass")?;
    let cases = [
        // The freeze finds the first, and the target fails to open the second.
        ("pass", format!("{OPEN}; os.chmod(d, 0)"), DENIED),
        (OPEN, "os.chmod(d, 0)".to_owned(), DENIED),
        ("pass", format!("{OPEN}; os.rmdir(d)"), "was deleted"),
    ];
    for (before, change, why) in cases {
        obey(cluster, before)?;
        let said = fails_after(cluster, &id, &change)?;
        let is_true = said.contains(why) && said.ends_with("no-path)") && !said.contains("R30");
        ensure!(is_true, "after `{change}`, the move has failed with: {said}");
        obey(cluster, "os.close(fd)")?;
    }
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, "rm -r /var/tmp/obey").map(drop)
}

fn full(cluster: &mut Cluster) -> Result<()> {
    let (job, id) = hold(cluster, "memory")?;
    holds(cluster, "memory")?;
    let fill = "awk '/MemAvailable/ { print int($2 / 1024) - 150 }' /proc/meminfo";
    cluster.sh(3, &format!("head -c $({fill})M /dev/zero > /dev/shm/fill"))?;
    let refused = stays(cluster, &id, 3, "target-full");
    cluster.sh(3, "rm /dev/shm/fill")?;
    refused?;
    cluster.migrate(&id, 3)?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    Ok(())
}

/// Locks, shared tables, Landlock, NUMA policies, utilization clamps and an uninterruptible sleep
/// each prevent a move.
pub(crate) fn by_state(cluster: &mut Cluster) -> Result<()> {
    put(cluster, 1, "hold.py", HOLD)?;
    let cases = [
        ("directory-lock", "file-lock"),
        ("lease", "file-lock"),
        ("files", "files-shared"),
        ("fs", "files-shared"),
        ("landlock-rule", "confined"),
        ("landlock-child", "confined"),
        ("numa", "bound"),
        ("clamp", "controls"),
    ];
    for (what, reason) in cases {
        let (job, id) = hold(cluster, what)?;
        holds(cluster, what)?;
        stays(cluster, &id, 2, reason)?;
        cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    }
    uninterruptible(cluster)
}

fn uninterruptible(cluster: &mut Cluster) -> Result<()> {
    let image = "/root/frozen.img";
    cluster.sh(1, &format!("truncate -s 16M {image} && mkfs.ext4 -q {image}"))?;
    cluster.sh(1, &format!("mkdir -p /mnt/frozen && mount -o loop {image} /mnt/frozen"))?;
    let (job, id) = hold(cluster, "write")?;
    eventually("the file to be written", SOON, || {
        Ok(cluster.capture(1, "test -s /mnt/frozen/file")?.status.success().then_some(()))
    })?;
    cluster.sh(1, "fsfreeze -f /mnt/frozen")?;
    let refused = eventually("the writer to wait", SOON, || {
        let process = cluster.alive(1, &id)?;
        Ok((process.state == "waiting").then_some(()))
    })
    .and_then(|()| stays(cluster, &id, 2, "uninterruptible"));
    cluster.sh(1, "fsfreeze -u /mnt/frozen")?;
    refused?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, &format!("umount /mnt/frozen && rm {image}"))?;
    Ok(())
}
