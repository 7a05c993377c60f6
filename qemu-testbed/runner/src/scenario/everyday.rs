//! Everyday programs, each moved with its shell in the middle of its work, beside the same at home.

mod away;
mod moments;

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::everyday::{not_on, Form, PRELUDE};
use crate::support::expected;
use crate::support::module::skips;
use crate::support::packages::unpack;
use crate::support::resting::Resting;
use crate::support::sample::HALF;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    long("everyday", |cluster| all(cluster, &Form::Paused.programs(cluster))),
    long("everyday-away", away::all),
    long("everyday-extras", with_extras),
    long("everyday-moments-1", |cluster| moments::part(cluster, 0)),
    long("everyday-moments-2", |cluster| moments::part(cluster, 1)),
];

const PACKAGES: &str = "rsync zstd default-jre-headless";
const FETCHED: &[(&str, &str)] = &[
    ("`zstd -T2`", "seq 500000 | must zstd -1 -T2 -B512KiB | sip"),
    (
        "`rsync` between two folders",
        "must rsync -r --out-format=%900n /usr/include/linux/netfilter* copy | sip",
    ),
    (
        "a JVM",
        "must /usr/lib/jvm/default-java/bin/keytool -printcert -rfc \
      -file /etc/ssl/certs/ca-certificates.crt 2>&1 | sip",
    ),
];

fn with_extras(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    all(cluster, &Vec::from_iter(HALF.of(cluster.seed(), FETCHED).copied()))
}

fn all(cluster: &Cluster, programs: &[(&str, &str)]) -> Result<()> {
    // xz makes a Landlock sandbox. Its output is compared even if it stays.
    let is_xz = |what: &str| what.starts_with("`xz ");
    let xz_stays = programs.iter().any(|(what, _)| is_xz(what))
        && skips(cluster, &[1], "landlock", "that xz moves")?;
    let results = programs.iter().map(|(what, line)| (*what, one(cluster, line)));
    expected::check(results.filter(|(what, result)| {
        !(xz_stays && is_xz(what) && result.as_ref().is_ok_and(|it| it.contains("confined")))
    }))
}

/// "moves", or the names of the reasons why not.
fn one(cluster: &Cluster, line: &str) -> Result<String> {
    let script =
        |seconds: u32| format!("seconds={seconds}; {PRELUDE}; {line} | cksum; cat bad; echo ok");
    let at_home = Resting::start(cluster, &script(1))?.finish()?;
    ensure!(at_home.lines().count() == 3, "at home it says: {at_home}");
    let job = Resting::start(cluster, &script(30))?;
    let refusal = job.travel("2 1 3").err().map(|error| error.to_string());
    if refusal.is_none() {
        are_on_node3(cluster, job.job, line)?;
    }
    let moved = job.finish()?;
    ensure!(moved == at_home, "it says {moved}, and at home {at_home}");
    let Some(refusal) = refusal else { return Ok("moves".into()) };
    let named = refusal.split("(R").skip(1).filter_map(|rest| rest.split([' ', ')']).nth(1));
    let names: Vec<_> = named.collect();
    ensure!(!names.is_empty(), "{refusal}");
    Ok(format!("stays: {}", names.join(", ")))
}

fn are_on_node3(cluster: &Cluster, job: u32, line: &str) -> Result<()> {
    let missing = not_on(cluster, job, line, 3)?;
    ensure!(missing.is_empty(), "{missing:?} do not run on node3: {:?}", cluster.processes(1)?);
    Ok(())
}
