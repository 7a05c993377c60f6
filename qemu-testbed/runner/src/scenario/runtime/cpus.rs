//! numpy, xz and OpenSSL are balanced, drained and restored among three models of CPU.

use std::fs;
use std::path::Path;

use anyhow::{ensure, Context, Result};

use crate::image::software::Software;
use crate::support::cluster::{as_user, eventually, Cluster, Process, SOON};
use crate::support::cpus::{AMD, INTEL, OLD};
use crate::support::runtimes::{drain_and_return, program, run_at, Job, Program, WORK};
use crate::support::sample::{Share, HALF, OTHER_HALF};

/// The programs start on the oldest CPU, and must not learn of the others' features.
pub(crate) fn towards_newer(cluster: &mut Cluster) -> Result<()> {
    run(cluster, OLD, HALF)
}

/// They start on a CPU that has features which all others lack.
pub(crate) fn towards_other(cluster: &mut Cluster) -> Result<()> {
    run(cluster, INTEL, OTHER_HALF)
}

fn run(cluster: &mut Cluster, home: usize, share: Share) -> Result<()> {
    let chosen = Vec::from_iter(share.of(cluster.seed(), PROGRAMS).copied());
    run_at(cluster, home, &chosen, disturb)
}

const PROGRAMS: &[Program] = &[
    program("numpy", "$python matrices.py"),
    program("xz", "sh stream.sh 200000 xz -T1 -1"),
    program(
        "openssl",
        "sh stream.sh 4000000 openssl enc -aes-128-ctr \
         -K $(seq -s '' 10 25) -iv $(seq -s '' 30 45)",
    ),
];

/// The command line of the process that does each program's work.
const WORKERS: [&str; 3] = ["python3 matrices.py", "xz -T1", "openssl dgst"];

fn disturb(cluster: &Cluster, jobs: &mut [Job], software: &Software, dir: &Path) -> Result<()> {
    let home = jobs[0].home;
    let hogs = "for cpu in $(seq $(nproc)); do yes >/dev/null & done; wait";
    cluster.sh(home, &format!("systemd-run --collect --unit hogs sh -c '{hogs}'"))?;
    for job in &mut *jobs {
        job.step("balance", |job| balance(cluster, job));
    }
    cluster.sh(home, "systemctl stop hogs")?;

    let drain = drain_and_return(cluster, jobs)?;
    for job in &mut *jobs {
        job.step("restore", |job| restore_on_amd(cluster, job, dir));
        job.step("output", |job| job.finish(cluster, software, dir));
    }
    ensure!(drain.success(), "the drain has ended with {drain}");
    Ok(())
}

/// Lets the job work without pauses until the balancer has taken it off its overloaded home.
fn balance(cluster: &Cluster, job: &Job) -> Result<()> {
    let index = PROGRAMS.iter().position(|it| it.name == job.program.name);
    let worker = WORKERS[index.context("an unknown program")?];
    let root = cluster.find(job.home, job.number, "python3 -S pace.py")?;
    // The command lines of its ancestors contain the same words, behind these.
    let is_worker = |it: &Process| {
        let is_ancestor = it.command.contains("pace.py") || it.command.contains("stream.sh");
        it.job == job.number && it.command.contains(worker) && !is_ancestor
    };
    let worker =
        cluster.processes(job.home)?.into_iter().find(is_worker).context(worker.to_owned())?.id;
    cluster.sh(job.home, &as_user(&format!("clusterctl unpin {root}")))?;
    job.control(cluster, "job kill -s WINCH")?;
    let moved = eventually("the balancer to move it", 2 * SOON, || {
        let is_away = cluster.alive(job.home, &worker)?.node != format!("node{}", job.home);
        Ok(is_away.then_some(()))
    });
    job.pin(cluster)?;
    moved.and(job.computes(cluster))
}

fn restore_on_amd(cluster: &Cluster, job: &mut Job, on_host: &Path) -> Result<()> {
    let (file, copy) = (format!("{WORK}/{}.ckpt", job.program.name), on_host.join("checkpoint"));
    job.control(cluster, "job kill -s WINCH")?;
    job.control(cluster, &format!("checkpoint --stop --to {file}"))?;
    fs::write(&copy, cluster.capture(job.home, &format!("cat {file}"))?.stdout)?;
    cluster.push(AMD, &copy, "/var/tmp/runtime.ckpt")?;
    let restore = as_user("clusterctl restore /var/tmp/runtime.ckpt");
    let restore =
        format!("chown user: /var/tmp/runtime.ckpt && {restore} && rm /var/tmp/runtime.ckpt");
    job.number = cluster.sh(AMD, &restore)?.parse()?;
    job.home = AMD;
    job.computes(cluster)
}
