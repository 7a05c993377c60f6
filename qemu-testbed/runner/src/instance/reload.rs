//! Installs a new build on a running cluster, and restarts the module and the daemon.
//!
//! Only the packages that changed are installed. The cluster's template still has the old ones, so
//! copies of the new ones stay in the instance's directory, and a node that later starts with a
//! fresh disk installs them before it joins.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure, Context, Result};

use super::client::Instance;
use super::control::{Config, NodeState};
use super::ready;
use crate::image::disk::Image;
use crate::image::template;
use crate::place::Key;
use crate::ui::Step;

/// Kills all jobs, and waits up to a minute for their processes to exit.
const END_JOBS: &str = "systemctl is-active -q holond || exit 0; \
    clusterctl job list -o json | jq -r '.items[].job' | \
      xargs -r -n 1 clusterctl job kill -s KILL; \
    for try in $(seq 120); do \
      [ \"$(clusterctl ps -o json | jq '.items | length')\" = 0 ] && break; sleep 0.5; \
    done";

/// Stops the daemon and unloads the module, which exiting jobs may hold for a moment longer.
const UNLOAD: &str = "systemctl stop holond; \
    for try in $(seq 60); do \
      { ! test -e /sys/module/holon || rmmod holon 2>/dev/null; } && exit 0; sleep 0.5; \
    done; cat /proc/sys/holon/held; exit 1";

/// The digest of each package file, by the name of the package.
pub(super) fn digests(packages: &[PathBuf]) -> Result<BTreeMap<String, String>> {
    let digest = |path: &PathBuf| Ok((name(path), Key::default().add_tree(path)?.finish()));
    packages.iter().map(digest).collect()
}

fn name(package: &Path) -> String {
    let file = package.file_name().unwrap_or_default().to_string_lossy();
    file.split('_').next().unwrap_or_default().to_owned()
}

/// The packages that differ from the installed ones.
pub(crate) fn changed(
    installed: &BTreeMap<String, String>,
    packages: &[PathBuf],
) -> Result<Vec<PathBuf>> {
    let built = digests(packages)?;
    let differs = |path: &&PathBuf| installed.get(&name(path)) != built.get(&name(path));
    Ok(packages.iter().filter(differs).cloned().collect())
}

/// Kills all jobs, installs `packages`, and starts module and daemon again on every node.
pub(crate) fn run(instance: &mut Instance, image: &Image, packages: &[PathBuf]) -> Result<()> {
    check(instance, image)?;
    let changed = changed(&instance.config.packages, packages)?;
    let step = Step::start(format!("reload Holon ({} packages changed)", changed.len()));
    ready::on_all(instance, |instance, node| instance.ssh(node)?.capture(END_JOBS).map(drop))?;
    ready::on_all(instance, |instance, node| {
        let output = instance.ssh(node)?.capture(UNLOAD)?;
        ensure!(
            output.status.success(),
            "cannot unload the module; start a new cluster with `down` and `up`. It is held by: {}",
            String::from_utf8_lossy(&output.stdout)
        );
        Ok(())
    })?;
    if !changed.is_empty() {
        let copies = copies(&instance.config);
        fs::create_dir_all(&copies)?;
        // If the installation fails half-way, the next reload must not take them for installed.
        for package in &changed {
            instance.config.packages.remove(&name(package));
            fs::copy(package, copies.join(format!("{}.deb", name(package))))?;
        }
        instance.config.store()?;
        ready::on_all(instance, |instance, node| install(instance, node, &changed))?;
        instance.config.packages = digests(packages)?;
        instance.config.store()?;
    }
    ready::start_daemons(instance)?;
    step.done();
    Ok(())
}

fn check(instance: &mut Instance, image: &Image) -> Result<()> {
    ensure!(instance.config.has_holond, "this cluster was started without Holon (`up --bare`)");
    ensure!(
        instance.config.image.key == image.key,
        "this cluster runs another guest image (Linux {}); give the same --kernel as for `up`",
        instance.config.image.root.kernel
    );
    for (node, state) in (1..).zip(instance.status()?.nodes) {
        match state {
            NodeState::Running => {}
            NodeState::Paused => bail!("node{node} is paused; run `cargo testbed resume {node}`"),
            NodeState::Off => bail!("node{node} is off; run `cargo testbed start {node}`"),
        }
    }
    Ok(())
}

/// Brings a node that has just started from the template up to date with earlier reloads.
pub(super) fn catch_up(instance: &Instance, node: usize) -> Result<()> {
    let Ok(entries) = fs::read_dir(copies(&instance.config)) else {
        return Ok(());
    };
    let packages = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    install(instance, node, &packages)
}

fn install(instance: &Instance, node: usize, packages: &[PathBuf]) -> Result<()> {
    let ssh = instance.ssh_unchecked(node)?;
    template::install(&ssh, packages).context("install the new packages")?;
    // They must survive `kill` and `start`.
    ssh.sh("sync").map(drop)
}

/// The directory with the packages that are newer than the template's.
pub(super) fn copies(config: &Config) -> PathBuf {
    config.dir.join("reloaded-packages")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_packages_with_new_content_or_a_new_name_have_changed() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |file: &str, content: &str| {
            let path = dir.path().join(file);
            fs::write(&path, content).expect("written");
            path
        };
        let old = [write("holond_1_amd64.deb", "a"), write("clusterctl_1_amd64.deb", "b")];
        let installed = digests(&old).expect("read");
        assert!(changed(&installed, &old).expect("read").is_empty());
        let new = [write("holond_1_amd64.deb", "c"), old[1].clone(), write("more_1_all.deb", "d")];
        assert_eq!(changed(&installed, &new).expect("read"), [new[0].clone(), new[2].clone()]);
    }
}
