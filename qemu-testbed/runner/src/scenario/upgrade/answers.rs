//! Compares what this release answers with what earlier ones have answered in the same situations.
//!
//! `answers.sh` asks the questions, and [`Record`] turns its output into facts. The records of the
//! releases are kept with their samples, so the comparison needs no build of them.

use std::fs;
use std::path::PathBuf;

use anyhow::{ensure, Context, Result};

use crate::build::released::Release;
use crate::place;
use crate::support::answers::{self, Record};
use crate::support::cluster::Cluster;
use crate::support::outsider::{self, OUTSIDER};
use crate::support::released::{self, has_log, NO_STATE};
use crate::support::{network, packages};
use crate::switch::Faults;
use crate::ui::Step;

/// The releases that have a record.
const RELEASES: [&str; 3] = ["0.2.0", "0.3.0", "0.4.0"];
const SOURCE: &str = "qemu-testbed/scenario/upgrade";
const SCRIPT: &str = "/var/tmp/answers.sh";

fn kept_path(release: &str) -> PathBuf {
    place::repo().join(format!("tools/holond/tests/released/answers/{release}.txt"))
}

fn kept(release: &str) -> Result<Record> {
    let path = kept_path(release);
    Ok(Record::parse(&fs::read_to_string(&path).with_context(|| path.display().to_string())?))
}

fn corrections() -> Result<Vec<String>> {
    answers::corrections(&fs::read_to_string(place::repo().join(SOURCE).join("corrections.txt"))?)
}

/// Only new fields and events may differ from each release, and the listed corrections.
pub(crate) fn compare(cluster: &mut Cluster) -> Result<()> {
    let now = ask(cluster, "new")?;
    outsider::rejoin(cluster)?;
    let mut found = Vec::new();
    for release in RELEASES {
        let differences = kept(release)?.differences(&now);
        found.extend(differences.iter().map(|it| format!("{release} {it}")));
    }
    let accepted = corrections()?;
    let only_in = |one: &[String], other: &[String]| {
        one.iter().filter(|it| !other.contains(it)).map(|it| format!("\n{it}")).collect::<String>()
    };
    let (breaks, unused) = (only_in(&found, &accepted), only_in(&accepted, &found));
    ensure!(breaks.is_empty(), "these differences are not in {SOURCE}/corrections.txt:{breaks}");
    ensure!(unused.is_empty(), "{SOURCE}/corrections.txt lists what does not differ:{unused}");
    Ok(())
}

/// Makes the record of a release with its own packages. One that is kept must not have changed.
pub(crate) fn make_record(cluster: &mut Cluster, release: Release) -> Result<()> {
    released::install(cluster, release, NO_STATE)?;
    has_log(cluster)?;
    let made = ask(cluster, release.name)?;
    (1..OUTSIDER).try_for_each(|node| outsider::revoke(cluster, node))?;
    released::start_over(cluster)?;
    if kept_path(release.name).exists() {
        let differences = kept(release.name)?.differences(&made).join("\n");
        ensure!(differences.is_empty(), "the release has answered differently:\n{differences}");
    }
    Ok(())
}

/// Runs the script, and leaves its output and the record in `target/answers`. Afterwards node3 is
/// outside the cluster.
fn ask(cluster: &mut Cluster, name: &str) -> Result<Record> {
    let mut output = String::new();
    let asked = run_parts(cluster, &mut output);
    let directory = place::repo().join("target/answers");
    fs::create_dir_all(&directory)?;
    fs::write(directory.join(format!("{name}.out")), &output)?;
    asked?;
    let record = Record::of_output(&output)?;
    fs::write(directory.join(format!("{name}.txt")), record.text())?;
    println!("the answers are in {}/{name}.txt", directory.display());
    Ok(record)
}

/// The lost node is also the lender, so the loan takes place while the others wait to give it up.
fn run_parts(cluster: &mut Cluster, output: &mut String) -> Result<()> {
    let script = place::repo().join(SOURCE).join("answers.sh");
    [1, OUTSIDER].into_iter().try_for_each(|node| cluster.push(node, &script, SCRIPT))?;
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    let mut part = |cluster: &Cluster, node, name: &str| {
        let step = Step::start(format!("ask about {name}"));
        *output += &(cluster.sh(node, &format!("bash {SCRIPT} {name}; :"))? + "\n");
        step.done();
        anyhow::Ok(())
    };
    let first = ["begin", "cluster", "job", "service", "doomed"];
    first.into_iter().try_for_each(|name| part(cluster, 1, name))?;
    (1..=2)
        .try_for_each(|node| cluster.sh(node, "rm -f /var/lib/holon-volumes/data.img").map(drop))?;

    cut_off(cluster, true)?;
    let left = part(cluster, OUTSIDER, "outsider");
    cut_off(cluster, false).and(left)?;
    part(cluster, 1, "offer")?;
    outsider::authorize(cluster, (OUTSIDER, "root"), 1, "lab", "--lend --name lab")?;
    let unit = "--collect -u lend -p KillMode=mixed -p TimeoutStopSec=3min";
    let lend = "clusterctl lend --to user@lab --any-software --cpus 1 --disk 128M --store 50M";
    cluster.sh(OUTSIDER, &format!("systemd-run {unit} {lend}"))?;
    part(cluster, 1, "loan")?;
    cluster.sh(OUTSIDER, "systemctl stop lend")?;
    part(cluster, 1, "end")
}

fn cut_off(cluster: &mut Cluster, down: bool) -> Result<()> {
    let faults = Faults { down, ..Faults::default() };
    (1..OUTSIDER).try_for_each(|node| network::between(cluster, node, OUTSIDER, faults))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_release_has_a_record_and_each_correction_a_release() -> Result<()> {
        for release in RELEASES {
            assert!(kept(release)?.questions().count() > 100, "{release}");
        }
        for line in corrections()? {
            assert!(RELEASES.iter().any(|it| line.starts_with(it)), "{line}");
        }
        Ok(())
    }
}
