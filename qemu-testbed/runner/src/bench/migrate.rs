//! How long a process stands still when it moves, by shape, beside CRIU's dump, copy and restore.

use anyhow::{ensure, Context, Result};

use super::report::{median, Bar, Report};
use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// MB, threads, processes, open files.
const SHAPES: [[u32; 4]; 7] = [
    [16, 1, 1, 1],
    [16, 8, 1, 1],
    [16, 64, 1, 1],
    [16, 1, 8, 1],
    [16, 1, 32, 1],
    [16, 1, 1, 512],
    [256, 1, 1, 1],
];
/// CRIU's image of this does not fit beside the process.
const LARGEST: &str = "1024";
/// Moves per shape.
const ROUNDS: usize = 3;

/// Milliseconds of each round's move.
struct Moves {
    stopped: Vec<f64>,
    total: Vec<f64>,
}

/// Measures and prints the table.
pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let mut smallest = None;
    println!(
        "{:>28} {:>14} {:>14} {:>14}",
        "MB threads processes files", "Holon stop ms", "in all", "CRIU stop ms"
    );
    for shape in SHAPES.map(|shape| shape.map(|count| count.to_string()).join(" ")) {
        let (Moves { stopped, total }, criu) = (holon(cluster, &shape)?, criu(cluster, &shape)?);
        println!(
            "{shape:>28} {:14.1} {:14.1} {:14.1}",
            median(&stopped),
            median(&total),
            median(&criu)
        );
        report.ratio(
            &format!("stop time of {shape}: Holon to CRIU"),
            &stopped,
            &criu,
            Bar::AtMost(0.1),
        )?;
        smallest.get_or_insert(stopped);
    }
    let Moves { stopped, total } = holon(cluster, LARGEST)?;
    println!("{LARGEST:>28} {:14.1} {:14.1}", median(&stopped), median(&total));
    report.ratio(
        "stop time: 1 GB to 16 MB",
        &stopped,
        &smallest.unwrap_or_default(),
        Bar::AtMost(2.0),
    )
}

/// The downtime with shared memory. Up to 16 MB are copied, and more is fetched after the move.
pub(super) fn shared(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let mut all = Vec::new();
    for mb in ["16", "32", LARGEST] {
        let stopped = holon(cluster, &format!("--shared {mb}"))?.stopped;
        println!("{mb:>4} MB of shared memory: downtime {:.1} ms", median(&stopped));
        all.push(stopped);
    }
    report.ratio("downtime, shared: 1 GB to 16 MB", &all[2], &all[0], Bar::AtMost(1.2))?;
    report.ratio("downtime, shared: 1 GB to 32 MB", &all[2], &all[1], Bar::Shown)
}

fn holon(cluster: &mut Cluster, shape: &str) -> Result<Moves> {
    let (mut stopped, mut total) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let out = "/root/bench.out";
        let command = format!("-- sh -c 'exec {PROGRAMS}/touch --spin {shape} >{out}'");
        let job = cluster.run_as_root(1, &command)?;
        let id = cluster.find(1, job, "touch")?;
        ready(cluster, out)?;
        cluster.migrate(&id, 2)?;
        cluster.fetched(1, &id)?;
        let event = cluster.event(1, "migrate-done", &id)?.context("no event tells of the move")?;
        stopped.push(event.freeze_us.context("no stop time")? as f64 / 1e3);
        total.push(event.total_us.context("no total time")? as f64 / 1e3);
        intact(cluster, out)?;
        cluster.sh(1, &format!("clusterctl job kill {job}"))?;
        cluster.ended(1, job, SOON)?;
    }
    Ok(Moves { stopped, total })
}

fn criu(cluster: &Cluster, shape: &str) -> Result<Vec<f64>> {
    (0..ROUNDS).map(|_| criu_once(cluster, &format!("--spin {shape}"))).collect()
}

/// Moves `touch` with CRIU. Returns the milliseconds from the start of the dump on node1 to the end
/// of the restore on node2.
pub(super) fn criu_once(cluster: &Cluster, arguments: &str) -> Result<f64> {
    let out = "/root/criu.out";
    cluster.sh(2, &format!("touch {out}; mkdir -p /run/criu; rm -rf /run/criu/*"))?;
    cluster.sh(
        1,
        &format!(
            "mkdir -p /run/criu; rm -rf /run/criu/*; mountpoint -q /run/criu || \
             mount -t tmpfs -o size=90% criu /run/criu; : >{out}; \
             echo 900000 >/proc/sys/kernel/ns_last_pid; \
             cd /root; setsid {PROGRAMS}/touch {arguments} </dev/null >{out} 2>&1 & \
             echo $! >/root/criu.pid"
        ),
    )?;
    cluster.sh(2, "mountpoint -q /run/criu || mount -t tmpfs -o size=90% criu /run/criu")?;
    ready(cluster, out)?;
    cluster.sh(1, &format!("cat {out} >/root/criu.copy"))?;
    let copy = cluster.sh(1, &format!("cat {out}"))?;
    cluster.sh(2, &format!("echo '{copy}' >{out}"))?;
    let listening = cluster.begin(
        2,
        "socat -u TCP-LISTEN:7799,reuseaddr - | tar -x -C /run/criu && \
             criu restore -D /run/criu -d --shell-job >/root/criu.log 2>&1; \
             echo $? $(cut -d' ' -f1 /proc/uptime)",
    )?;
    eventually("the listener", SOON, || {
        Ok(cluster.sh(2, "ss -ltn")?.contains(":7799").then_some(()))
    })?;
    let began = std::time::Instant::now();
    cluster.sh(
        1,
        "criu dump -t $(cat /root/criu.pid) -D /run/criu --shell-job >/root/criu.log 2>&1 && \
             tar -c -C /run/criu . | socat -u - TCP:node2:7799",
    )?;
    let restored = listening.finish()?;
    let stopped = began.elapsed().as_secs_f64() * 1e3;
    let said = String::from_utf8_lossy(&restored.stdout).into_owned();
    ensure!(said.starts_with("0 "), "CRIU could not restore: {said}");
    cluster.sh(2, "pkill -KILL -x touch; rm -rf /run/criu/*")?;
    cluster.sh(1, "rm -rf /run/criu/*")?;
    Ok(stopped)
}

fn ready(cluster: &Cluster, out: &str) -> Result<()> {
    eventually("the memory to be touched", SOON, || {
        Ok(cluster.sh(1, &format!("cat {out}"))?.contains("ready").then_some(()))
    })
}

/// The moved program itself says that its memory is right.
fn intact(cluster: &Cluster, out: &str) -> Result<()> {
    cluster.sh(1, "pkill -USR1 -x touch")?;
    // Shared memory is fetched only when it is used, so the check may have to transfer 1 GB.
    let said = eventually("the program's own check", 5 * SOON, || {
        let said = cluster.sh(1, &format!("cat {out}"))?;
        Ok((said.contains("intact") || said.contains("bad")).then_some(said))
    })?;
    ensure!(said.contains("intact"), "after the move the program found: {said}");
    Ok(())
}
