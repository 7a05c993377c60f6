//! Copies what this release stores to `target/samples`, from where a release takes its samples.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::place;
use crate::support::cluster::{as_user, Cluster};
use crate::support::ledger::reaches;

const STAGE: &str = "/var/tmp/sample";
/// Keys stay on the guests, and so do stored checkpoints and copies, which contain their `/etc`.
const STATE: &str =
    "log log-stage events.jsonl job-max jobs-whole-since *.json /etc/holon/nodes.toml";
const LISTS: [&str; 6] = ["job list", "mem status", "node list", "ps", "status", "version"];

pub(crate) fn collect(cluster: &mut Cluster) -> Result<()> {
    let out = place::repo().join("target/samples");
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    state(cluster, &out.join("format"))?;
    checkpoint(cluster, &out.join("checkpoint"))?;
    println!("the samples are in {}", out.display());
    Ok(())
}

fn state(cluster: &mut Cluster, out: &Path) -> Result<()> {
    let print = |words: &str| {
        format!("clusterctl {words} -o json >{STAGE}/json/{}.json", words.replace(' ', "-"))
    };
    let lists = LISTS.map(print).join(" && ");
    cluster.sh(1, &format!("mkdir -p {STAGE}/json && {lists}"))?;
    // A node that is copied before a write of which its peers know would look restored from a
    // backup, so all daemons rest at the same time.
    let (nodes, signal) = (1..=cluster.len(), "systemctl kill --kill-whom=main holond -s");
    let copy = format!("mkdir -p {STAGE} && cd /var/lib/holon && cp -r {STATE} {STAGE}");
    for line in [format!("{signal} STOP"), copy, format!("{signal} CONT")] {
        nodes.clone().try_for_each(|node| cluster.sh(node, &line).map(drop))?;
    }
    for node in nodes {
        let to = if node == 1 { out.into() } else { out.join(format!("peers/node{node}")) };
        fs::create_dir_all(to.parent().unwrap_or(out))?;
        cluster.instance().ssh(node)?.pull(STAGE, &to)?;
        cluster.sh(node, &format!("rm -r {STAGE}"))?;
    }
    Ok(())
}

/// Exports the program of the first sample again, with the images of this release.
fn checkpoint(cluster: &mut Cluster, out: &Path) -> Result<()> {
    let source = place::repo().join("tools/holond/tests/released/checkpoint-1/sample.c");
    cluster.push(1, &source, "/var/tmp/sample.c")?;
    let flags = "-Os -static -nostdlib -fno-stack-protector -s";
    cluster.sh(1, &format!("gcc {flags} -o /opt/sample /var/tmp/sample.c"))?;
    cluster.sh(1, &as_user("mkdir sample"))?;
    let job = cluster.run(1, "--portable --name sample --cwd /home/user/sample -- /opt/sample")?;
    reaches(cluster, 1, job, 1)?;
    cluster.sh(1, &as_user(&format!("clusterctl checkpoint {job} --to sample.ckpt --stop")))?;
    fs::create_dir_all(out)?;
    cluster.instance().ssh(1)?.pull("/home/user/sample.ckpt", &out.join("job.ckpt"))?;
    cluster.sh(1, "rm -r /opt/sample /var/tmp/sample.c ~user/sample ~user/sample.ckpt").map(drop)
}
