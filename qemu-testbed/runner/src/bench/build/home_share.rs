//! What a placed compiler costs its home, which limits the CPUs that one build can keep busy.

use anyhow::{ensure, Context, Result};

use super::runs::Project;
use crate::bench::guests::{self, SCRIPTS};
use crate::bench::report::{Bar, Report};
use crate::support::cluster::Cluster;

/// The objects of zlib.
const COMPILERS: usize = 15;

/// Builds zlib in a job whose home seems busy, so that every compiler leaves. The same job with
/// nothing to build gives what does not depend on the compilers.
pub(super) fn of_compilers(
    cluster: &Cluster,
    report: &mut Report,
    project: &Project<'_>,
) -> Result<()> {
    let build = |prefix: &str| -> Result<f64> {
        let line = format!("cd {} && {prefix} make -s -j{} libz.a", project.dir, cluster.len() - 1);
        let work = guests::timed(cluster, &line)?.work;
        println!("  {prefix}{work}");
        Ok(work.0.first().context("the instructions were not counted")?.instructions() as f64)
    };
    let job = format!("clusterctl run -- sh {SCRIPTS}/crowded.sh");
    project.run("rm -f *.o libz.a")?;
    let (alone, idle) = (build("")? - build("")?, build(&job)?);
    project.run("rm -f *.o libz.a")?;
    let since = cluster.events(1)?.into_iter().map(|it| it.time).max().unwrap_or_default();
    let home = build(&job)? - idle;
    let events = cluster.events(1)?;
    let count = events.iter().filter(|it| it.kind == "placed" && it.time > since).count();
    ensure!(count >= COMPILERS, "only {count} of {COMPILERS} compilers were placed");
    report.value("home: M instructions per compiler", home / COMPILERS as f64 / 1e6, Bar::Shown);
    report.value("home: CPUs that one of its own keeps busy", alone / home, Bar::Shown);
    Ok(())
}
