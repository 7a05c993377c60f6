//! Installs Holon from its packages on plain Debian machines, and removes it again, with the
//! commands that the guides show.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{anyhow, ensure, Context, Result};

use crate::build;
use crate::instance::control::Boot;
use crate::instance::ready;
use crate::node::console;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::joining::{self, is_healthy};
use crate::ui::Step;

/// The directories that hold Holon's packages, and those of a newer kernel.
const DIR: &str = "/root/packages";
const UPGRADE: &str = "/root/upgrade";
const TOML: &str = "/etc/holon/nodes.toml";
/// Four emulated machines compile the module at once, which can exceed the limit of other commands.
const INSTALL_MAX: Duration = Duration::from_secs(90 * 60);
/// Lists all files whose names suggest that they belong to Holon.
const FIND: &str = "find / /run -xdev \\( -name '*holon*' -o -name 'clusterctl*' \\) | sort";
/// Answers apt's questions, and lets dpkg unpack `/usr/share/doc`, which the image leaves out.
const PREPARE: &str = "echo 'APT::Get::Assume-Yes \"true\";' >/etc/apt/apt.conf.d/90testbed && \
                       echo 'path-include=/usr/share/doc/*' >/etc/dpkg/dpkg.cfg.d/with-docs";

/// Defines a constant for each command, and a test that its guide shows it word for word.
macro_rules! guide_commands {
    ($($page:literal: $name:ident = $command:literal;)*) => {
        $(const $name: &str = $command;)*

        #[test]
        fn the_guides_show_these_commands() {
            for (page, command) in [$(($page, $name)),*] {
                let path = crate::place::repo().join(format!("docs/guide/{page}.md"));
                let text = std::fs::read_to_string(path).expect("the guide is readable");
                assert!(text.contains(command), "{page}.md does not show `{command}`");
            }
        }
    };
}

guide_commands! {
    "install": INSTALL = "apt install ./*.deb";
    "install": DKMS_STATUS = "dkms status holon";
    "install": INIT = "clusterctl init";
    "install": JOIN = "clusterctl join TOKEN";
    "install": ADD_USER = "adduser anna holon";
    "install": STATUS = "clusterctl status";
    "install": RUN = "clusterctl run -d -- sleep 1000";
    "install": MIGRATE = "clusterctl migrate 1 --to node2";
    "install": LIST = "clusterctl ps";
    "admin": CREATE_TOKEN = "clusterctl token create";
    "admin": DISMISS = "clusterctl node remove node3";
    "admin": REMOVE_NODE = "apt remove holond && apt remove holon-dkms";
    "admin": REMOVE_CLIENT = "apt remove clusterctl";
    "admin": PURGE = "apt purge holond clusterctl";
}

/// Three plain machines become a cluster, a fourth is added and gets a newer kernel, and after the
/// removal nothing of Holon is left.
pub(crate) fn and_remove(cluster: &mut Cluster) -> Result<()> {
    let packages = build::for_users()?;
    let step = Step::start("install the packages; DKMS builds the module on each machine");
    on_all(cluster, |node| install(cluster, node, &packages))?;
    step.done();
    form(cluster)?;
    try_it(cluster)?;

    // The guide's `sleep 1000` could end before the module has been built for the new kernel.
    let job = cluster.run(1, "-- sleep 100000")?;
    let id = cluster.find(1, job, "sleep")?;
    cluster.migrate(&id, 2)?;
    add_node4(cluster)?;
    cluster.migrate(&id, 4)?;

    let step = Step::start("upgrade the kernel of node4, and reboot it");
    upgrade_kernel(cluster, 4)?;
    step.done();
    ensure!(cluster.alive(1, &id)?.node != "node4", "{id} is still shown on node4");
    // The cordon from the shutdown is lifted shortly after the boot.
    eventually("node4 to accept work again", SOON, || {
        let said = cluster.sh(1, &format!("clusterctl migrate {id} --to node4 2>&1; :"))?;
        Ok((!said.contains("(target-cordoned)")).then_some(()))
    })?;
    cluster.sees_on(1, &id, 4)?;

    let removal = cluster.capture(1, REMOVE_NODE)?;
    ensure!(!removal.status.success(), "holond was removed from the home of a running job");
    cluster.alive(1, &id)?;
    cluster.sh(3, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, DISMISS)?;
    cluster.sh(1, STATUS)?;
    on_all(cluster, |node| remove(cluster, node)).map(drop)
}

fn on_all<T: Send>(cluster: &Cluster, work: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
    let work = |node| work(node).with_context(|| format!("node{node}"));
    thread::scope(|scope| {
        let all: Vec<_> = (1..=cluster.len()).map(|node| scope.spawn(move || work(node))).collect();
        all.into_iter().map(|one| one.join().map_err(|_| anyhow!("a thread panicked"))?).collect()
    })
}

fn install(cluster: &Cluster, node: usize, packages: &[PathBuf]) -> Result<()> {
    cluster.sh(node, &format!("! command -v rustc && {PREPARE} && mkdir {DIR}"))?;
    packages.iter().try_for_each(|package| cluster.push(node, package, DIR))?;
    let line = format!("cd {DIR} && {INSTALL} 2>&1 && rm -r {DIR}");
    let output = cluster.capture_within(node, &line, INSTALL_MAX)?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "`{line}` ended with {}: {said}", output.status);
    // Without a nodes.toml, systemd skips the unit.
    cluster.sh(node, "systemctl start holond && ! systemctl is-active holond")?;
    add_user(cluster, node)
}

/// Forms a cluster of the first three nodes, with longer timeouts for emulated guests.
fn form(cluster: &Cluster) -> Result<()> {
    let output = cluster.sh(1, &format!("{INIT} --timescale 4"))?;
    // The other nodes get this setting when they join.
    cluster.sh(1, &format!("sed -i '/^timescale/a shutdown_drain_s = 600' {TOML}"))?;
    for (node, command) in (2..).zip(joining::commands(&output)?) {
        cluster.sh(node, &format!("{command} && systemctl is-enabled holond"))?;
    }
    (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))
}

fn add_user(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, &ADD_USER.replace("anna", "user")).map(drop)
}

/// Runs and moves the first job of the new cluster, as an ordinary user.
fn try_it(cluster: &Cluster) -> Result<()> {
    let said = cluster.sh(1, &as_user(RUN))?;
    let job: u32 = said.parse().with_context(|| format!("`{RUN}` printed {said:?}"))?;
    let id = cluster.find(1, job, "sleep")?;
    cluster.sh(1, &as_user(&MIGRATE.replace(" 1 ", &format!(" {job} "))))?;
    let list = cluster.sh(1, &as_user(LIST))?;
    ensure!(list.contains(&id), "`{LIST}` does not show {id}: {list}");
    cluster.sees_on(1, &id, 2)?;
    cluster.sh(1, &as_user(&format!("clusterctl job kill {job}")))?;
    cluster.ended(1, job, SOON)
}

fn add_node4(cluster: &Cluster) -> Result<()> {
    cluster.sh(4, &JOIN.replace("TOKEN", &cluster.sh(2, CREATE_TOKEN)?))?;
    (1..=4).try_for_each(|node| is_healthy(cluster, node, 4))
}

/// Installs and boots a newer kernel. DKMS must build the module for it, and the node must rejoin,
/// without any further command.
fn upgrade_kernel(cluster: &mut Cluster, node: usize) -> Result<()> {
    let new = cluster.sh(node, &format!("cat {UPGRADE}/release"))?;
    ensure!(cluster.sh(node, "uname -r")? != new, "node{node} runs {new} already");
    cluster.sh(node, &format!("apt-get install -y --no-install-recommends {UPGRADE}/*.deb"))?;
    let built = cluster.sh(node, DKMS_STATUS)?;
    ensure!(built.contains(&new), "DKMS has no module for Linux {new}: {built}");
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

fn remove(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, REMOVE_NODE)?;
    cluster.sh(node, REMOVE_CLIENT)?;
    cluster.sh(node, "! ip link show holon0 2>/dev/null")?;
    cluster.sh(node, "! test -e /sys/module/holon && ! systemctl cat holond 2>/dev/null")?;
    // The configuration and the node's state are kept until the purge.
    let toml = if node == 3 { "/var/lib/holon/former-*/nodes.toml" } else { TOML };
    cluster.sh(node, &format!("test -s {toml} && test -d /var/lib/holon"))?;
    cluster.sh(node, PURGE)?;
    let left = cluster.sh(node, FIND)?;
    ensure!(left.is_empty(), "these files are left: {left}");
    Ok(())
}
