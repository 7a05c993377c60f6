//! A service never runs twice when its node is cut off or paused, even if its daemon is stopped.

use anyhow::{ensure, Context, Result};

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::counters;
use crate::support::kills::kill_job;
use crate::support::network::{between, RESTORE_MAC};
use crate::support::scenario::{long, Scenario};
use crate::switch::Faults;

pub(crate) const ALL: &[Scenario] = &[
    long("job-fence-cut-link", cut_link),
    long("job-fence-stopped-daemon", stopped_daemon),
    long("job-fence-paused", paused),
    long("job-fence-suspended", suspended),
    long("job-fence-ioctls", ioctls),
];

const SERVICE: &str = "sleep 570001";
const OTHER: &str = "sleep 570002";

/// Makes invalid calls on the home of a job, and then names voters that cannot uphold the lease.
const LAPSE: &str = r#"
import errno, fcntl, os, struct, sys
job, device = int(sys.argv[1]), os.open("/dev/holon", os.O_RDWR)
def call(expected, direction, number, data):
    data, result = bytearray(data), "ok"
    try:
        fcntl.ioctl(device, direction << 30 | len(data) << 16 | 0x4800 | number, data)
    except OSError as error:
        result = errno.errorcode[error.errno]
    assert result == expected, result
    return data
def remove(expected, slot):
    call(expected, 1, 8, struct.pack("I", slot))
def lease(expected, slots=2**64 - 1, size=3, reserved=0, count=1):
    data = struct.pack("QII", slots, size, reserved) * 8 + struct.pack("QI20x", 0, count)
    return struct.unpack("<140xIQQ", call(expected, 3, 9, data))
def fence(expected, job, flags, lapses, missed=0):
    call(expected, 1, 10, struct.pack("IIQQ", job, flags, lapses, evictions + missed))
def evict(expected, slot):
    call(expected, 1, 11, struct.pack("IIQ", slot, job, 0))
is_held, lapses, evictions = lease("ok")
assert is_held
remove("ENOENT", 63)
remove("EINVAL", 64)
remove("EINVAL", 257)
lease("EINVAL", count=0)
lease("EINVAL", count=9)
lease("EINVAL", size=0)
lease("EINVAL", size=65)
lease("EINVAL", reserved=1)
fence("ENOENT", job + 1000, 1, lapses)
fence("EINVAL", job, 2, lapses)
fence("ENOLCK", job, 1, lapses + 1)
fence("ENOLCK", job, 1, lapses, missed=1)
evict("ENOENT", 63)
evict("EINVAL", 64)
os.seteuid(65534)
evict("EPERM", 63)
remove("EPERM", 63)
lease("EPERM")
fence("EPERM", job, 0, 0)
os.seteuid(0)
assert lease("ok") == (1, lapses, evictions)
assert lease("ok", slots=0) == (0, lapses + 1, evictions)
"#;

fn down() -> Faults {
    Faults { down: true, ..Faults::default() }
}

/// The host PID of a command. This does not need the node's daemon.
fn pid_of(cluster: &Cluster, node: usize, command: &str) -> Result<Option<String>> {
    let pid = cluster.sh(node, &format!("pgrep -xf '{command}' || [ $? = 1 ]"))?;
    Ok(Some(pid).filter(|pid| !pid.is_empty()))
}

fn signal_daemon(cluster: &Cluster, node: usize, signal: &str) -> Result<()> {
    cluster.sh(node, &format!("systemctl kill --kill-whom=main -s {signal} holond")).map(drop)
}

/// The service, with the node and the PID of its current run.
struct Service {
    job: u32,
    node: usize,
    pid: String,
}

impl Service {
    fn start(cluster: &Cluster, node: usize) -> Result<Self> {
        let options = "--name fenced --restart always --addr 10.77.0.117/24";
        let job = cluster.run_as_root(node, &format!("--on node{node} {options} -- {SERVICE}"))?;
        let pid = eventually("the service to start", SOON, || pid_of(cluster, node, SERVICE))?;
        Ok(Self { job, node, pid })
    }

    fn is_running(&self, cluster: &Cluster) -> Result<bool> {
        Ok(pid_of(cluster, self.node, SERVICE)?.as_ref() == Some(&self.pid))
    }

    /// Waits for a run on another node.
    fn successor(&self, cluster: &Cluster) -> Result<Self> {
        eventually("the service to restart on another node", SOON * 2, || {
            for node in (1..=3).filter(|node| *node != self.node) {
                if let Some(pid) = pid_of(cluster, node, SERVICE)? {
                    return Ok(Some(Self { job: self.job, node, pid }));
                }
            }
            Ok(None)
        })
    }

    /// Checks that the old home's return leaves this run alone, and stops the service.
    fn outlast(self, cluster: &Cluster, old: &Self) -> Result<()> {
        (1..=3).try_for_each(|node| cluster.sees_up(node, 3))?;
        let home = format!("node{}", self.node);
        eventually("the old home to learn of the new run", SOON, || {
            let row = cluster.json(old.node, &format!("job show {}", self.job))?;
            Ok((row["home"] == *home && row["state"] == "running").then_some(()))
        })?;
        ensure!(self.is_running(cluster)?, "the old home's return has ended the new run");
        ensure!(pid_of(cluster, old.node, SERVICE)?.is_none(), "the old home runs it again");
        kill_job(cluster, self.job)
    }
}

/// One voter upholds the lease. When that one stops hearing the home too, only the service dies.
fn cut_link(cluster: &mut Cluster) -> Result<()> {
    let old = Service::start(cluster, 3)?;
    let ordinary = cluster.run(3, &format!("--on node3 -- {OTHER}"))?;
    between(cluster, 1, 3, down())?;
    cluster.sees_up(3, 2)?;
    ensure!(old.is_running(cluster)?, "the loss of one link has fenced the service");
    cluster.instance().link(3, 2, down())?;
    let new = old.successor(cluster)?;
    ensure!(!old.is_running(cluster)?, "the service runs on node3 and node{}", new.node);
    pid_of(cluster, 3, OTHER)?.context("a job that is not restartable was killed")?;
    cluster.instance().link_clear()?;
    new.outlast(cluster, &old)?;
    kill_job(cluster, ordinary)
}

/// Moves a restartable job's process from node2 to node1. Returns the job and its init's PID there.
fn start_guest(cluster: &Cluster) -> Result<(u32, String)> {
    let job = cluster.run(2, &format!("--on node2 --no-balance --restart exec -- {OTHER}"))?;
    cluster.migrate(&cluster.find(2, job, OTHER)?, 1)?;
    let init = cluster.sh(1, &format!("cat /run/holon/jobs/{job}.0.pid"))?;
    cluster.sh(1, &format!("test -e /proc/{init}/root"))?;
    Ok((job, init))
}

fn await_guest_end(cluster: &Cluster, init: &str) -> Result<()> {
    let is_gone = format!("! test -e /proc/{init}/root");
    eventually("node1 to end its part of node2's job", SOON, || {
        Ok(cluster.capture(1, &is_gone)?.status.success().then_some(()))
    })
}

fn without_daemons<T>(cluster: &Cluster, act: impl FnOnce() -> Result<T>) -> Result<T> {
    (1..=3).try_for_each(|node| signal_daemon(cluster, node, "STOP"))?;
    let result = act();
    (1..=3).try_for_each(|node| signal_daemon(cluster, node, "CONT"))?;
    result
}

/// Invalid calls leave the fence intact, and a lapse reaches a node that is still connected.
fn ioctls(cluster: &mut Cluster) -> Result<()> {
    let (job, init) = start_guest(cluster)?;
    let ended_sessions = || counters::read(cluster, 1, "stats/peer_down");
    let before = ended_sessions()?;
    without_daemons(cluster, || {
        cluster.sh(2, &format!("python3 -c '{LAPSE}' {job}"))?;
        await_guest_end(cluster, &init)
    })?;
    ensure!(ended_sessions()? == before, "a session of node1 has ended");
    eventually("the job to restart", SOON, || {
        let row = cluster.json(2, &format!("job show {job}"))?;
        Ok((row["restarts"] == 1 && row["state"] == "running").then_some(()))
    })?;
    kill_job(cluster, job)
}

/// At a time scale of 4, a node sends a ping and a pong to each of its two peers every 8 s. The
/// limit allows for two more rounds. A ping at every heartbeat would make it 120 datagrams.
fn check_idle_traffic(cluster: &Cluster) -> Result<()> {
    const SENT: &str = "$(cat /proc/sys/holon/stats/tx_datagrams)";
    let count = format!("before={SENT}; sleep 24; echo $(({SENT} - before))");
    let sent: u32 = without_daemons(cluster, || cluster.sh(1, &count))?.parse()?;
    println!("the idle module of node1 has sent {sent} datagrams in 24 s");
    ensure!(sent <= 20, "it should have sent about 12, not {sent}");
    Ok(())
}

/// The module alone ends the service, its address, and its part of another home's job.
fn stopped_daemon(cluster: &mut Cluster) -> Result<()> {
    const SEND: &str = "nsenter -n -t $(systemctl show -P MainPID fence-probe) \
                        bash -c 'echo >/dev/udp/10.77.0.2/9'";
    let old = Service::start(cluster, 1)?;
    let (guest, init) = start_guest(cluster)?;
    let namespace = format!("NetworkNamespacePath=/proc/{}/ns/net", old.pid);
    cluster.sh(1, &format!("systemd-run -u fence-probe -p Type=exec -p {namespace} sleep 1d"))?;
    cluster.sh(1, SEND)?;

    signal_daemon(cluster, 1, "STOP")?;
    [2, 3].into_iter().try_for_each(|peer| between(cluster, 1, peer, down()))?;
    let new = old.successor(cluster)?;
    ensure!(!old.is_running(cluster)?, "the service runs on node1 and node{}", new.node);
    await_guest_end(cluster, &init)?;
    cluster.instance().link_clear()?;
    ensure!(!cluster.capture(1, SEND)?.status.success(), "node1 still uses the address");
    cluster.sh(1, "systemctl stop fence-probe")?;
    signal_daemon(cluster, 1, "CONT")?;
    new.outlast(cluster, &old)?;
    kill_job(cluster, guest)
}

/// The node's clock stands still, so its lease seems valid when it resumes and reaches one voter.
fn paused(cluster: &mut Cluster) -> Result<()> {
    const UPTIME: &str = "cut -d' ' -f1 /proc/uptime";
    const ENDED_AT: &str = "/run/fence-ended-at";
    check_idle_traffic(cluster)?;
    let old = Service::start(cluster, 3)?;
    // The node notes the time itself, because it can be slow to answer after the pause.
    let watch = format!("tail -s 0.2 --pid {} -f /dev/null; {UPTIME} >{ENDED_AT}", old.pid);
    cluster
        .sh(3, &format!("rm -f {ENDED_AT}; systemd-run -p Type=exec sh -c {}", quote(&watch)))?;
    // Otherwise the daemon would end the old run when it learns of the new one.
    signal_daemon(cluster, 3, "STOP")?;
    let paused_at: f64 = cluster.sh(3, UPTIME)?.parse()?;
    cluster.instance().pause(3)?;
    between(cluster, 1, 3, down())?;
    let new = old.successor(cluster);
    cluster.instance().resume(3)?;
    let new = new?;
    let ended_at: f64 = eventually("node3's module to kill the old run", SOON, || {
        Ok(cluster.sh(3, &format!("cat {ENDED_AT} 2>/dev/null; :"))?.parse().ok())
    })?;
    ensure!(!old.is_running(cluster)?, "the service runs on node3 and node{}", new.node);
    let survived = ended_at - paused_at;
    println!("the old run has survived for at most {survived:.1} s");
    // At a time scale of 4, the lease had at least 14 s left.
    ensure!(survived < 12.0, "the old run has lasted until the lease expired");
    cluster.instance().link_clear()?;
    cluster.sh(3, &format!("date -s @{}", cluster.sh(1, "date +%s.%N")?))?;
    signal_daemon(cluster, 3, "CONT")?;
    new.outlast(cluster, &old)
}

/// Notes each jump of the boot clock that it lives to see.
const WATCH: &str = "while read now _ </proc/uptime; do now=${now%.*}; \
                     [ $((now - ${last:-$now})) -lt 15 ] || echo $now >>jumps; \
                     last=$now; :>watching; sleep 1; done";

/// A node wakes up after its lease has ended, and reaches no voter. None of its restartable jobs
/// runs again, and its other jobs continue.
fn suspended(cluster: &mut Cluster) -> Result<()> {
    let top = cluster.sh(3, &as_user("mktemp -dp $PWD"))?;
    let start = |name: &str, options: &str| {
        let script = quote(&format!("mkdir -p {top}/{name}; cd {top}/{name}; {WATCH}"));
        let job =
            cluster.run(3, &format!("--on node3 --no-balance {options} -- sh -c {script}"))?;
        eventually(name, SOON, || Ok(cluster.sh(3, &format!("ls {top}/{name}/watching")).ok()))?;
        anyhow::Ok(job)
    };
    let restartable = "--restart exec";
    let jobs = [start("first", restartable)?, start("second", restartable)?, start("other", "")?];
    let running = format!("readlink /proc/[0-9]*/cwd | grep ^{top}/ | sort -u");
    // Without the daemons, no later run can be mistaken for the first.
    let survivors = without_daemons(cluster, || {
        let mut instance = cluster.instance_again()?;
        [1, 2].into_iter().try_for_each(|peer| instance.link(peer, 3, down()))?;
        // At a time scale of 4, a lease lasts for 16 s.
        cluster.sh(3, &format!("[ $({running} | wc -l) = 3 ] && rtcwake -m mem -s 20"))?;
        cluster.sh(3, RESTORE_MAC)?;
        eventually("the job without a lease to continue", SOON, || {
            Ok(cluster.sh(3, &format!("ls {top}/other/jumps")).ok())
        })?;
        let survivors = cluster.sh(3, &format!("cd {top}; ls */jumps; {running}"))?;
        instance.link_clear().map(|()| survivors)
    })?;
    ensure!(survivors == format!("other/jumps\n{top}/other"), "these have run: {survivors}");
    cluster.sh(3, &format!("date -s @{}", cluster.sh(1, "date +%s.%N")?))?;
    (1..=3).try_for_each(|node| cluster.sees_up(node, 3))?;
    for job in &jobs[..2] {
        eventually("the job to restart", SOON * 2, || {
            let row = cluster.json(2, &format!("job show {job}"))?;
            Ok((row["restarts"] != 0 && row["state"] == "running").then_some(()))
        })?;
    }
    jobs.into_iter().try_for_each(|job| kill_job(cluster, job))?;
    (1..=2).try_for_each(|node| cluster.sh(node, &format!("rm -rf {top}")).map(drop))?;
    // A guest's second sleep ends within seconds, and a later scenario needs a long one.
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    cluster.start(3)
}
