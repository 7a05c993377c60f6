//! Encrypted checkpoints in the space of another cluster, and of a lender.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::ledger::{reaches, Ledger};
use crate::support::outsider::{self, OUTSIDER};

const DATA: &str = "/home/user/.local/share/holon";
const NOT_FOUND: i32 = 3;
const REFUSED: i32 = 5;

/// A job ends in an encrypted copy on another machine, and continues from it.
pub(super) fn round_trip(cluster: &mut Cluster) -> Result<()> {
    outsider::authorize(cluster, (1, "user"), OUTSIDER, "vault", "--store 200M")?;
    let (ledger, job) = start(cluster)?;
    store(cluster, &format!("save {job} vault --as sim --stop"))?;
    cluster.ended(1, job, SOON)?;
    let copy = format!("{DATA}/store/vault/sim.age");
    cluster.sh(OUTSIDER, &format!("test -s {copy} && ! grep -qF ledger.py {copy}"))?;
    restore(cluster, &ledger)?;
    [1, OUTSIDER].into_iter().try_for_each(|node| {
        remove_files(cluster, node)?;
        outsider::revoke(cluster, node)
    })
}

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    outsider::own_cluster(cluster)?;
    outsider::authorize(cluster, (1, "user"), OUTSIDER, "vault", "--store 200M")?;
    outsider::authorize(cluster, (OUTSIDER, "user"), 1, "lab", "--lend --borrow")?;
    let (ledger, job) = start(cluster)?;
    at_lender(cluster, job).with_context(|| {
        format!("the lender printed {:?}", cluster.sh(OUTSIDER, "cat ~user/lend.log"))
    })?;
    at_cluster(cluster, job, &ledger)?;
    bad_copies(cluster)?;
    remove_files(cluster, 1)?;
    outsider::rejoin(cluster)
}

fn start(cluster: &Cluster) -> Result<(Ledger, u32)> {
    let ledger = Ledger::new(cluster, 1, "stored", 6)?;
    let start = format!("cd stored && clusterctl run -d --portable -- {}", ledger.command());
    let job = cluster.sh(1, &as_user(&start))?.parse()?;
    reaches(cluster, 1, job, 2)?;
    Ok((ledger, job))
}

fn remove_files(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, &as_user(&format!("rm -rf {DATA} .config/holon stored stored.*"))).map(drop)
}

fn store(cluster: &Cluster, words: &str) -> Result<Value> {
    let text = cluster.sh(1, &as_user(&format!("clusterctl store {words} -o json")))?;
    serde_json::from_str(&text).with_context(|| format!("store {words} printed {text}"))
}

fn fails(cluster: &Cluster, words: &str, status: i32) -> Result<()> {
    let output = cluster.capture(1, &as_user(&format!("clusterctl store {words}")))?;
    ensure!(output.status.code() == Some(status), "store {words}: {output:?}");
    Ok(())
}

fn at_lender(cluster: &Cluster, job: u32) -> Result<()> {
    let lend = "clusterctl lend --to lab --store 200M </dev/null >lend.log 2>&1 & echo $!";
    let pid = cluster.sh(OUTSIDER, &as_user(lend))?;
    let is_connected = |wanted: bool| {
        eventually(&format!("the lender to have connected={wanted}"), SOON, || {
            Ok((store(cluster, "list")?["items"][0]["connected"] == wanted).then_some(()))
        })
    };
    is_connected(true)?;
    let saved = store(cluster, &format!("save {job} lender:lab"))?;
    let name = saved["name"].as_str().context("the copy has no name")?;
    let copy = format!("{DATA}/lent/lab/{name}.age");
    cluster.sh(OUTSIDER, &format!("test -s {copy} && ! grep -qF ledger.py {copy}"))?;
    let listed = cluster.sh(OUTSIDER, &as_user("clusterctl --via lab store list lender:lab"))?;
    ensure!(listed.contains(name), "--via lists {listed}");
    store(cluster, &format!("get {name} lender:lab stored.ckpt"))?;
    let check = "grep -qF ledger.py stored.ckpt && clusterctl restore --check stored.ckpt";
    cluster.sh(1, &as_user(check))?;
    cluster.sh(OUTSIDER, &format!("kill {pid}"))?;
    is_connected(false)?;
    // The job must survive this.
    fails(cluster, &format!("save {job} lender:lab --stop"), NOT_FOUND)
}

fn at_cluster(cluster: &Cluster, job: u32, ledger: &Ledger) -> Result<()> {
    // The space is full, so the checkpoint of the stopped job has to remain on its node.
    let fill = format!("mkdir -p {DATA}/store/vault; truncate -s 199M {DATA}/store/vault/old.age");
    cluster.sh(OUTSIDER, &as_user(&fill))?;
    fails(cluster, &format!("save {job} vault --as sim --stop"), REFUSED)?;
    cluster.ended(1, job, SOON)?;
    store(cluster, "remove old vault")?;
    store(cluster, &format!("put {DATA}/spool/* vault"))?;
    let items = store(cluster, "list vault")?["items"].take();
    ensure!(items[0]["name"] == "sim" && items[1].is_null(), "the space has {items}");
    restore(cluster, ledger)
}

/// Continues the copy `sim`, which has to give the results of an undisturbed run.
fn restore(cluster: &Cluster, ledger: &Ledger) -> Result<()> {
    let job = serde_json::from_value(store(cluster, "restore sim vault")?["job"].take())?;
    let output = Ledger::finish(cluster, 1, job)?;
    ensure!(output == ledger.output, "the restored job printed\n{output}");
    ledger.has_results(cluster, 1, &ledger.directory)
}

fn bad_copies(cluster: &Cluster) -> Result<()> {
    let alter = format!(
        "cd {DATA}/store/vault && cp sim.age swapped.age && \
         echo altered | dd of=sim.age bs=1 seek=200000 conv=notrunc"
    );
    cluster.sh(OUTSIDER, &as_user(&alter))?;
    fails(cluster, "restore swapped vault", REFUSED)?;
    let before = cluster.sh(1, "cksum ~user/stored.ckpt*")?;
    fails(cluster, "get sim vault stored.ckpt", REFUSED)?;
    let after = cluster.sh(1, "cksum ~user/stored.ckpt*")?;
    ensure!(before == after, "a failed fetch has left {after}");
    Ok(())
}
