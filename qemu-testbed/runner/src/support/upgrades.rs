//! Gives a node other versions of its libraries, its kernel and Holon.

use std::path::Path;
use std::process::Command;

use anyhow::{ensure, Result};

use super::cluster::Cluster;
use crate::image::disk::Image;
use crate::instance::control::Boot;
use crate::instance::ready;
use crate::{build, process};

pub(crate) const LIBC: &str = "/usr/lib/x86_64-linux-gnu/libc.so.6";

/// Replaces files as dpkg does, with versions that are longer by `change` bytes.
pub(crate) fn replace(cluster: &Cluster, node: usize, paths: &str, change: i32) -> Result<()> {
    let line = format!(
        "for f in $(realpath {paths}); do \
         cp -a $f $f.new && truncate -s {change:+} $f.new && mv $f.new $f || exit; done; sync"
    );
    cluster.sh(node, &line).map(drop)
}

/// Builds what [`boot_other_release`] needs. For `Scenario::prepared_by`.
pub(crate) fn build_other_release() -> Result<()> {
    build::for_previous_kernel().map(drop)
}

/// Reboots a node into the previous kernel, with a module that claims the next cluster version.
pub(crate) fn boot_other_release(cluster: &mut Cluster, node: usize) -> Result<()> {
    let (image, module) = build::for_previous_kernel()?;
    boot_kernel(cluster, node, &image, &module)
}

/// Reboots a node into the kernel of another image, with a module that was built for it.
pub(crate) fn boot_kernel(
    cluster: &mut Cluster,
    node: usize,
    image: &Image,
    module: &Path,
) -> Result<()> {
    let release = &image.root.kernel;
    ensure!(cluster.sh(node, "uname -r")? != *release, "this scenario needs another --kernel");
    let modules = format!("usr/lib/modules/{release}");
    // There can be a thousand files, and scp needs several round trips for each.
    let archive = cluster.instance().config.file(node, "modules.tar");
    let mut pack = Command::new("tar");
    process::output(pack.arg("-cf").arg(&archive).arg("-C").arg(&image.root.path).arg(&modules))?;
    cluster.push(node, &archive, "/var/tmp/modules.tar")?;
    let unpack = "tar --no-same-owner -xf /var/tmp/modules.tar -C / && rm /var/tmp/modules.tar";
    cluster.sh(node, &format!("{unpack} && mkdir -p /{modules}/updates"))?;
    cluster.push(node, module, &format!("/{modules}/updates/holon.ko"))?;
    cluster.sh(node, "sync")?;
    cluster.kill(node)?;
    cluster.instance().start_kernel(node, image)?;
    ready::one(cluster.instance(), node, Boot::Cold)?;
    ensure!(cluster.sh(node, "uname -r")? == *release, "node{node} has not booted {release}");
    println!("node{node} runs Linux {release}");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}
