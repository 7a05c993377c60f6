//! The file tree: what programs do with files away from home, beside the same at home.

use anyhow::{ensure, Result};

use super::cluster::{as_user, Cluster};
use super::{long, quick, Scenario};
use crate::instance::control::Files::Tree;
use crate::place;

pub(super) const ALL: &[Scenario] = &[
    quick("files-twins", |cluster| play(cluster, "twins.py 300 1 2")).by(Tree),
    quick("files-cases", |cluster| play(cluster, "cases.py")).by(Tree),
    long("files-long-twins", |cluster| play(cluster, "twins.py 1000 3 4 5 6 7 8")).by(Tree),
    long("files-compilers", compilers).by(Tree),
];

/// Where node1 gets the scripts of `qemu-testbed/scenario/files`.
const SCRIPTS: &str = "/var/tmp/files";

fn play(cluster: &Cluster, words: &str) -> Result<()> {
    cluster.sh(1, &format!("mkdir -p {SCRIPTS}"))?;
    for script in std::fs::read_dir(place::repo().join("qemu-testbed/scenario/files"))? {
        cluster.push(1, &script?.path(), SCRIPTS)?;
    }
    cluster.sh(1, &format!("chmod -R a+rX {SCRIPTS} && python3 -S {SCRIPTS}/{words}")).map(drop)
}

/// Compilers whose files are all in `/dev/shm` run elsewhere, and nothing is exported for that.
fn compilers(cluster: &mut Cluster) -> Result<()> {
    let placed =
        || Ok::<_, anyhow::Error>(cluster.events(1)?.iter().filter(|e| e.kind == "placed").count());
    let before = placed()?;
    let line = "mkdir /dev/shm/c && cd /dev/shm/c && export TMPDIR=$PWD && \
                echo 'int f(void) { return 1; }' >a.c && gcc -c a.c && \
                clusterctl run -- sh -ec 'for n in 1 2 3 4; do gcc -c a.c -o $n.o; done' && \
                for n in 1 2 3 4; do cmp a.o $n.o || exit; done && rm -r /dev/shm/c";
    cluster.sh(1, &as_user(line))?;
    ensure!(placed()? > before, "no compiler was placed");
    let exports = cluster.sh(1, "exportfs")?;
    ensure!(exports.is_empty(), "it exports {exports}");
    Ok(())
}
