//! Holon comes to machines that know nothing of it, by its packages alone, and leaves them.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{anyhow, ensure, Context, Result};

use super::cluster::{eventually, Cluster, SOON};
use crate::build;
use crate::instance::control::Boot;
use crate::instance::ready;
use crate::node::console;
use crate::ui::Step;

/// Where an administrator has put the packages, and those of a newer kernel.
const DIR: &str = "/root/packages";
const UPGRADE: &str = "/root/upgrade";
const TOML: &str = "/etc/holon/nodes.toml";
/// Four emulated machines compile the module at once, which can exceed the limit of other commands.
const INSTALL_MAX: Duration = Duration::from_secs(90 * 60);
/// All files of the machine that may be ours, by their names.
const FIND: &str = "find / /run -xdev \\( -name '*holon*' -o -name 'clusterctl*' \\) | sort";

/// As the manual says: three plain machines become a cluster, a fourth is added, one gets a newer
/// kernel, and after the removal nothing of Holon is left.
pub(crate) fn and_remove(cluster: &mut Cluster) -> Result<()> {
    let packages = build::for_users()?;
    let step = Step::start("install the packages; DKMS builds the module on each machine");
    let keys = on_all(cluster, |node| install(cluster, node, &packages))?;
    step.done();
    join(cluster, &keys[..3], &[1, 2, 3])?;
    let job = cluster.run(1, "-- sleep 100000")?;
    let id = cluster.find(1, job, "sleep")?;
    cluster.migrate(&id, 2)?;

    join(cluster, &keys, &[4, 1, 2, 3])?;
    cluster.migrate(&id, 4)?;

    let step = Step::start("upgrade the kernel of node4, and reboot it");
    upgrade_kernel(cluster, 4)?;
    step.done();
    ensure!(cluster.alive(1, &id)?.node != "node4", "{id} is still shown on node4");
    // The cordon from the shutdown is lifted shortly after the boot.
    let said = eventually("node4 to accept work again", SOON, || {
        let said = cluster.sh(1, &format!("! clusterctl migrate {id} --to node4 2>&1"))?;
        Ok(Some(said).filter(|said| !said.contains("(target-cordoned)")))
    })?;
    ensure!(said.contains("(kernel-differs)"), "the refusal does not name the kernel: {said}");
    cluster.sh(3, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    on_all(cluster, |node| remove(cluster, node)).map(drop)
}

fn on_all<T: Send>(cluster: &Cluster, work: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let work = |node| work(node).with_context(|| format!("node{node}"));
    thread::scope(|scope| {
        let all: Vec<_> = (1..=cluster.len()).map(|node| scope.spawn(move || work(node))).collect();
        all.into_iter().map(|one| one.join().map_err(|_| anyhow!("a thread panicked"))?).collect()
    })
}

/// Installs the packages and gives the line with the node's key.
fn install(cluster: &Cluster, node: usize, packages: &[PathBuf]) -> Result<String> {
    cluster.sh(node, &format!("! command -v rustc && ! command -v exportfs && mkdir {DIR}"))?;
    packages.iter().try_for_each(|package| cluster.push(node, package, DIR))?;
    let line = format!("cd {DIR} && apt-get install -y ./*.deb 2>&1 && rm -r {DIR}");
    let output = cluster.capture_within(node, &line, INSTALL_MAX)?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "`{line}` ended with {}: {said}", output.status);
    cluster.sh(node, "usermod -aG holon user")?;
    // Without a list of nodes it does not even try.
    cluster.sh(node, "systemctl start holond && ! systemctl is-active holond")?;
    cluster.sh(node, "holond key")
}

/// Gives the nodes a list with these keys, and starts their daemons in this order.
fn join(cluster: &Cluster, keys: &[String], order: &[usize]) -> Result<()> {
    let toml = nodes_toml(keys);
    for node in order {
        cluster.sh(*node, &format!("cat >{TOML} <<'END' && holond check\n{toml}END"))?;
    }
    for node in order {
        cluster.sh(*node, "systemctl is-enabled holond && systemctl restart holond")?;
    }
    order.iter().try_for_each(|node| is_well(cluster, *node, order.len()))
}

fn is_well(cluster: &Cluster, node: usize, members: usize) -> Result<()> {
    eventually(&format!("node{node}'s status to name nothing wrong"), 5 * SOON, || {
        Ok(cluster.capture(node, "clusterctl status")?.status.success().then_some(()))
    })
    .or_else(|_| cluster.sh(node, "clusterctl status").map(drop))?;
    cluster.sees_up(node, members)
}

/// The node comes back by itself, with a module that nobody asked for.
fn upgrade_kernel(cluster: &mut Cluster, node: usize) -> Result<()> {
    let new = cluster.sh(node, &format!("cat {UPGRADE}/release"))?;
    ensure!(cluster.sh(node, "uname -r")? != new, "node{node} runs {new} already");
    cluster.sh(node, &format!("apt-get install -y --no-install-recommends {UPGRADE}/*.deb"))?;
    // If the emulator makes the new kernel panic, the node comes back with the old one.
    for _ in 0..console::BOOT_ATTEMPTS {
        kexec(cluster, node, &new)?;
        if cluster.sh(node, "uname -r")? == new {
            break;
        }
    }
    ensure!(cluster.sh(node, "uname -r")? == new, "node{node} does not boot Linux {new}");
    cluster.sh(node, "systemctl is-system-running --wait; test -e /sys/module/holon")?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// Reboots into an installed kernel. Guests have no boot loader, so after an ordinary reboot QEMU
/// would load the kernel that it was started with.
fn kexec(cluster: &mut Cluster, node: usize, release: &str) -> Result<()> {
    let load = format!(
        "systemctl is-system-running --wait; \
         kexec -l /boot/vmlinuz-{release} --initrd=/boot/initrd.img-{release} \
         --append=\"$(cat /proc/cmdline) testbed.node={node}\""
    );
    cluster.sh(node, &load)?;
    let log = cluster.instance().config.file(node, "serial.log");
    let banner = format!("Linux version {release}");
    let boots = || console::read(&log).map(|text| text.matches(&banner).count());
    let before = boots()?;
    // The connection may close before the exit status arrives.
    cluster.capture(node, "systemctl kexec")?;
    let what = format!("Linux {release} to boot");
    eventually(&what, 10 * SOON, || Ok((boots()? > before).then_some(())))?;
    ready::one(cluster.instance(), node, Boot::Cold)
}

fn nodes_toml(keys: &[String]) -> String {
    // Emulated guests are slow.
    let mut toml = "[holon]\ntimescale = 4\nshutdown_drain_s = 600\n".to_owned();
    for (slot, key) in keys.iter().enumerate() {
        let n = slot + 1;
        toml += &format!("\n[[node]]\nslot = {slot}\nname = \"node{n}\"\n");
        toml += &format!("addr = \"10.77.0.{n}\"\n{key}\n");
    }
    toml
}

fn remove(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, "apt-get remove -y holond clusterctl")?;
    cluster.sh(node, "! ip link show holon0 2>/dev/null")?;
    cluster.sh(node, "! test -e /sys/module/holon && ! systemctl cat holond 2>/dev/null")?;
    // What an administrator wrote, and what jobs did, outlives a removal.
    cluster.sh(node, &format!("test -s {TOML} && test -d /var/lib/holon"))?;
    cluster.sh(node, "apt-get purge -y holond clusterctl holon-dkms")?;
    let left = cluster.sh(node, FIND)?;
    ensure!(left.is_empty(), "these files are left: {left}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_has_its_key() {
        let toml = nodes_toml(&["key = \"a\"".into(), "key = \"b\"".into()]);
        let second = toml.split("[[node]]").nth(2).expect("two nodes");
        assert_eq!(second, "\nslot = 1\nname = \"node2\"\naddr = \"10.77.0.2\"\nkey = \"b\"\n");
    }
}
