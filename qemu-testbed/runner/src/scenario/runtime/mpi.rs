//! Open MPI and MPICH jobs are spread, drained, saved and restored.
//!
//! Yama is on, as in Ubuntu. The ranks then read each other's memory only by `PR_SET_PTRACER`.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{ensure, Context, Result};

use crate::image::software::Software;
use crate::place;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::ledger::is_protected;
use crate::support::programs::{self, compile_mpi, with_programs, Package};
use crate::support::sample::{Share, HALF, OTHER_HALF};
use crate::support::scenario::{long, Scenario};
use crate::support::scripts;

pub(crate) const ALL: &[Scenario] = &[
    programs::listed(long("runtime-mpi-drain", |it| with_both(it, drain))),
    programs::listed(long("runtime-mpi-power-cut", |it| with_both(it, power_cut))),
    programs::listed(long("runtime-mpi-spread", |it| with_both(it, spread))),
];

const LIBRARIES: [Package; 2] = [Package::OpenMpi, Package::Mpich];
const RANKS: usize = 4;
const HOME: usize = 3;
/// The node from which the jobs are watched.
const WATCHER: usize = 1;
const WORK: &str = "/home/user/mpi";

fn with_both(cluster: &mut Cluster, test: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    let on_all = |cluster: &Cluster, line: &str| {
        (1..=cluster.len()).try_for_each(|node| cluster.sh(node, line).map(drop))
    };
    with_programs(cluster, &LIBRARIES, |cluster| {
        on_all(cluster, "sysctl -q kernel.yama.ptrace_scope=1")?;
        let result = test(cluster).with_context(|| {
            let state = "clusterctl ps; clusterctl balance; clusterctl events | tail -n 40; \
                         dmesg | tail -n 20";
            cluster.sh(WATCHER, state).unwrap_or_default()
        });
        result.and(on_all(cluster, &format!("sysctl -q kernel.yama.ptrace_scope=0; rm -rf {WORK}")))
    })
}

/// The command that starts the ranks with the library's default transports.
fn launcher(library: Package) -> String {
    let extra = if library == Package::OpenMpi { " --oversubscribe" } else { "" };
    format!("{} -n {RANKS}{extra}", library.bin("mpiexec"))
}

struct Ring {
    library: Package,
    job: u32,
}

impl Ring {
    /// Runs `line`, which starts a job, in a directory with the program.
    fn start(cluster: &Cluster, library: Package, line: &str) -> Result<Self> {
        let directory = format!("{WORK}/{}", library.name());
        cluster.sh(HOME, &as_user(&format!("mkdir -p {directory}")))?;
        cluster.push(HOME, &compile_mpi(library, &source()?)?, &format!("{directory}/ring"))?;
        cluster.sh(HOME, &format!("cd {directory} && chown user: ring && chmod 755 ring"))?;
        let job = cluster.sh(HOME, &as_user(&format!("cd {directory} && {line}")))?.parse()?;
        Ok(Self { library, job })
    }

    /// Starts a job with the library that the seed chooses, or with each under `--soak`.
    fn start_share(cluster: &Cluster, share: Share, options: &str) -> Result<Vec<Self>> {
        let line = |it| format!("clusterctl run -d {options} -- {} ./ring rest", launcher(it));
        let start = |it| Self::start(cluster, it, &line(it));
        let all = share.of(cluster.seed(), LIBRARIES).map(start).collect::<Result<Vec<_>>>()?;
        all.iter().try_for_each(|it| it.computes(cluster)).map(|()| all)
    }

    fn log(&self, cluster: &Cluster) -> Result<String> {
        cluster.sh(WATCHER, &format!("clusterctl job logs {}", self.job))
    }

    /// Waits for a round that begins after this call.
    fn computes(&self, cluster: &Cluster) -> Result<()> {
        let before = self.log(cluster)?.lines().count();
        eventually(&format!("a round under {}", self.library.name()), 2 * SOON, || {
            Ok((self.log(cluster)?.lines().count() > before + 1).then_some(()))
        })
        .with_context(|| self.log(cluster).unwrap_or_default())
    }

    /// The nodes on which its ranks run.
    fn nodes(&self, cluster: &Cluster) -> Result<BTreeSet<String>> {
        let mut ranks = cluster.processes(WATCHER)?;
        ranks.retain(|it| it.job == self.job && it.command.starts_with("./ring"));
        Ok(ranks.into_iter().map(|it| it.node).collect())
    }

    /// Ends it, and compares its log with as many rounds on the host.
    fn finish(&self, cluster: &Cluster, ranks: usize) -> Result<()> {
        let Self { library, job } = *self;
        let end =
            format!("clusterctl job kill -s URG {job}; clusterctl job wait --timeout 2m {job}");
        let (ended, log) = (cluster.sh(WATCHER, &end), self.log(cluster)?);
        ended.with_context(|| log.clone())?;
        let directory = cluster.instance_again()?.config.dir.join("mpi");
        fs::create_dir_all(&directory)?;
        fs::copy(compile_mpi(library, &source()?)?, directory.join("ring"))?;
        let line = format!(
            "chmod +x ring; OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 {} ./ring {}",
            launcher(library).replace(&format!("-n {RANKS}"), &format!("-n {ranks}")),
            log.lines().count()
        );
        let plain = Software::ensure_programs()?.run(&directory, &line)?;
        ensure!(log == plain.trim_end(), "{} has printed\n{log}\nand not\n{plain}", library.name());
        println!("{}: {} rounds, as on the host", library.name(), log.lines().count());
        Ok(())
    }
}

fn source() -> Result<String> {
    Ok(fs::read_to_string(place::repo().join("qemu-testbed/scenario/runtime/ring.c"))?)
}

/// Ordinary jobs are saved to a file and restored, and then leave their home.
fn drain(cluster: &mut Cluster) -> Result<()> {
    let mut rings = Ring::start_share(cluster, HALF, "")?;
    for ring in &mut rings {
        let (job, file) = (ring.job, format!("{WORK}/saved"));
        let line = format!(
            "clusterctl checkpoint {job} --stop --to {file} >&2 && clusterctl restore {file} && \
             rm {file}"
        );
        ring.job = cluster.sh(HOME, &as_user(&line))?.parse()?;
        ring.computes(cluster)?;
    }
    let drained = cluster.sh(WATCHER, &format!("clusterctl drain node{HOME} --timeout 4m 2>&1"));
    let result = drained.and_then(|_| {
        rings.iter().try_for_each(|ring| {
            ring.computes(cluster)?;
            ensure!(!ring.nodes(cluster)?.contains(&format!("node{HOME}")), "a rank has stayed");
            ring.finish(cluster, RANKS)
        })
    });
    result.and(cluster.sh(WATCHER, &format!("clusterctl uncordon node{HOME}")).map(drop))
}

fn power_cut(cluster: &mut Cluster) -> Result<()> {
    let rings = Ring::start_share(cluster, OTHER_HALF, "--checkpoint-every 15s")?;
    let number = |row: &serde_json::Value| row["checkpoint"]["number"].as_u64().unwrap_or(0);
    let show = |it: &Ring| cluster.json(WATCHER, &format!("job show {}", it.job));
    let before = rings.iter().map(|it| Ok(number(&show(it)?))).collect::<Result<Vec<_>>>()?;
    for (ring, before) in rings.iter().zip(before) {
        is_protected(cluster, WATCHER, ring.job, |row| number(row) > before)?;
        // That one may have been begun before the ranks were connected.
        is_protected(cluster, WATCHER, ring.job, |row| number(row) > before + 1)?;
    }
    cluster.kill(HOME)?;
    let result = rings.iter().try_for_each(|ring| {
        eventually("its restore", 3 * SOON, || {
            let row = cluster.json(WATCHER, &format!("job show {}", ring.job))?;
            Ok((row["restarts"] == 1 && row["state"] == "running").then_some(()))
        })?;
        ring.computes(cluster)?;
        ring.finish(cluster, RANKS)
    });
    result.and(cluster.boot(HOME))
}

/// The commands of the guide put the ranks on several nodes. Then only Yama's rules are tested.
fn spread(cluster: &mut Cluster) -> Result<()> {
    let guide = fs::read_to_string(place::repo().join("docs/guide/balancing.md"))?;
    let guide = guide.replace("\\\n", "");
    for (library, program) in LIBRARIES.into_iter().zip(["mpirun", "mpiexec"]) {
        let documented = guide.lines().find(|it| it.contains(&format!(" {program} -n 6 ")));
        let line = documented
            .with_context(|| format!("the guide has no command with {program}"))?
            .replace("clusterctl run", "clusterctl run -d")
            .replace(program, &library.bin(program))
            .replace("./simulate", "./ring compute");
        let ring = Ring::start(cluster, library, &line)?;
        let is_spread = || Ok((ring.nodes(cluster)?.len() == cluster.len()).then_some(()));
        // A rank that moves during `MPI_Init` returns home when the library probes network devices.
        let result = ring.computes(cluster).and_then(|()| {
            eventually("ranks on all nodes", 2 * SOON, is_spread)?;
            ring.computes(cluster)?;
            ensure!(ring.nodes(cluster)?.len() > 1, "the ranks have returned");
            Ok(())
        });
        result.and(ring.finish(cluster, 6))?;
    }
    scripts::play(cluster, "runtime/ptracer.py")
}
