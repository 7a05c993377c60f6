//! Installs Holon from its packages on plain Debian machines, and removes it again, with the
//! commands that the README and the guide show.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{anyhow, ensure, Context, Result};

use crate::build;
use crate::image::disk::{self, Image};
use crate::instance::control::Boot;
use crate::instance::ready;
use crate::node::console;
use crate::support::cluster::{as_account, eventually, Cluster, SOON};
use crate::support::dkms::{self, Modules};
use crate::support::joining::{self, is_healthy};
use crate::ui::Step;

/// The directory with Holon's packages.
const DIR: &str = "/root/packages";
const TOML: &str = "/etc/holon/nodes.toml";
/// Lists all files whose names suggest that they belong to Holon.
const FIND: &str = "find / /run -xdev \\( -name '*holon*' -o -name 'clusterctl*' \\) | sort";
/// Answers apt's questions, and lets dpkg unpack `/usr/share/doc`, which the image leaves out.
const PREPARE: &str = "echo 'APT::Get::Assume-Yes \"true\";' >/etc/apt/apt.conf.d/90testbed && \
                       echo 'path-include=/usr/share/doc/*' >/etc/dpkg/dpkg.cfg.d/with-docs";
/// The time limit for a shutdown under emulation.
const DOWN: Duration = Duration::from_secs(300);

/// Defines a constant for each command, and a test that its page shows it word for word.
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
    "install": BACKPORTS = "sed -n 's/ trixie main/ trixie-backports main/p' /etc/apt/sources.list \
                            >/etc/apt/sources.list.d/backports.list";
    "install": UPDATE = "apt update";
    "install": KERNEL = "apt install -t trixie-backports linux-image-amd64 linux-headers-amd64";
    "install": REBOOT = "reboot";
    "install": INSTALL = "apt install --no-install-recommends ./*.deb";
    "install": DKMS_STATUS = "dkms status holon";
    "install": CHECK = "holond check --machine";
    "install": CHECK_TOKEN = "holond check --token";
    "install": INIT = "clusterctl init";
    "install": JOIN = "clusterctl join TOKEN";
    "install": ADD_USER = "adduser anna holon";
    "install": STATUS = "clusterctl status";
    "install": SELF_TEST = "clusterctl status --test";
    "install": RUN = "clusterctl run -d -- sleep 1000";
    "install": MIGRATE = "clusterctl migrate 1 --to node2";
    "install": LIST = "clusterctl ps";
    "maintenance": DRAIN = "clusterctl drain $(hostname)";
    "maintenance": STOP = "systemctl stop holond";
    "maintenance": UNLOAD = "rmmod holon";
    "maintenance": REINSTALL = "apt install --reinstall --no-install-recommends ./*.deb";
    "maintenance": START = "systemctl start holond";
    "maintenance": UNCORDON = "clusterctl uncordon $(hostname)";
    "admin": CREATE_TOKEN = "clusterctl token create";
    "admin": DISMISS = "clusterctl node remove node3";
    "admin": REMOVE_NODE = "apt remove holond && apt remove holon-dkms";
    "admin": REMOVE_CLIENT = "apt remove clusterctl";
    "admin": PURGE = "apt purge holond clusterctl";
}

/// For `Scenario::prepared_by`.
pub(crate) fn build_inputs() -> Result<()> {
    let (packages, root) = (build::for_users()?, disk::ensure_plain()?.root);
    Modules::of(&packages, &root.key)?.compile(&disk::ensure_upgraded_plain()?.root)
}

/// Three plain machines become a cluster. One gets a newer kernel, all reboot, one installs the
/// packages again, and after the removal nothing of Holon is left.
pub(crate) fn and_remove(cluster: &mut Cluster) -> Result<()> {
    let (packages, upgraded) = (build::for_users()?, disk::ensure_upgraded_plain()?);
    let root = cluster.instance().config.image.root.clone();
    let modules = Modules::of(&packages, &root.key)?;
    ensure!(cluster.len() == 3, "the guide has three machines");

    step("install the packages", || {
        on_nodes(&[1, 2, 3], |node| prepare(cluster, node, &packages))?;
        let install = |node| with_dkms(cluster, node, &modules, &root.kernel, INSTALL);
        if modules.has(&root.kernel) {
            on_nodes(&[1, 2, 3], install)
        } else {
            on_nodes(&[1], install).and_then(|()| on_nodes(&[2, 3], install))
        }
    })?;
    step("form and test the cluster, and move a job", || {
        form(cluster).and_then(|()| try_it(cluster))
    })?;
    step("upgrade the kernel of node3", || {
        with_dkms(cluster, 3, &modules, &upgraded.root.kernel, KERNEL)
    })?;
    step("reboot all nodes", || reboot_all(cluster, &upgraded))?;
    step("upgrade Holon on node2", || {
        for command in [DRAIN, STOP, UNLOAD, REINSTALL, START, UNCORDON] {
            cluster.sh(2, &format!("cd {DIR} && {command}"))?;
        }
        (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))
    })?;

    let (job, id) = start_job(cluster)?;
    cluster.migrate(&id, 2)?;
    cluster.migrate(&id, 3)?;
    step("remove Holon", || {
        let removal = cluster.capture(1, REMOVE_NODE)?;
        ensure!(!removal.status.success(), "holond was removed from the home of a running job");
        let said = [removal.stdout, removal.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        ensure!(said.contains(&format!("job {job} of anna")), "the removal said: {said}");
        cluster.alive(1, &id)?;
        end_job(cluster, job)?;
        cluster.sh(1, DISMISS)?;
        cluster.sh(1, STATUS)?;
        on_nodes(&[1, 2, 3], |node| remove(cluster, node))
    })
}

fn step(what: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let step = Step::start(what);
    work().context(what.to_owned())?;
    step.done();
    Ok(())
}

fn on_nodes(nodes: &[usize], work: impl Fn(usize) -> Result<()> + Sync) -> Result<()> {
    let work = &|node| work(node).with_context(|| format!("node{node}"));
    thread::scope(|scope| {
        let all: Vec<_> = nodes.iter().map(|node| scope.spawn(move || work(*node))).collect();
        all.into_iter().try_for_each(|one| one.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

/// Gives a machine the packages, a user and the backports. It has a suitable kernel already.
fn prepare(cluster: &Cluster, node: usize, packages: &[PathBuf]) -> Result<()> {
    cluster.sh(node, &format!("! command -v rustc && {PREPARE} && mkdir {DIR}"))?;
    packages.iter().try_for_each(|package| cluster.push(node, package, DIR))?;
    cluster.sh(node, &format!("useradd -m anna && {BACKPORTS} && {UPDATE}")).map(drop)
}

/// Runs a command after which DKMS must have installed the module for this kernel.
fn with_dkms(
    cluster: &Cluster,
    node: usize,
    modules: &Modules,
    kernel: &str,
    command: &str,
) -> Result<()> {
    modules.give(cluster, node, kernel)?;
    let log = "tail -n 40 /var/lib/dkms/holon/*/build/make.log";
    let result = cluster.sh(node, &format!("cd {DIR} && {command} || {{ {log}; false; }}"));
    // The build is worth keeping even if another package has failed.
    let kept = modules.keep(cluster, node, kernel);
    let said = result?;
    let status = cluster.sh(node, DKMS_STATUS)?;
    let is_installed = status.lines().any(|it| it.contains(kernel) && it.ends_with("installed"));
    ensure!(is_installed, "DKMS has no module for Linux {kernel}: {status}\n{said}");
    kept
}

/// The only departure from the README is that emulated guests get more time for a shutdown.
fn form(cluster: &Cluster) -> Result<()> {
    on_nodes(&[1, 2, 3], |node| {
        // Without a nodes.toml, systemd skips the unit.
        cluster.sh(node, &format!("{START} && ! systemctl is-active holond"))?;
        // Volumes need these.
        cluster.sh(node, "command -v drbdadm && command -v mkfs.ext4")?;
        cluster.sh(node, CHECK).map(drop)
    })?;
    let output = cluster.sh(1, INIT)?;
    // The other nodes get this setting when they join.
    cluster.sh(1, &format!("sed -i '/^timescale/a shutdown_drain_s = 600' {TOML}"))?;
    let [second, third] = joining::commands(&output)?;
    ensure!(second.starts_with(&JOIN.replace("TOKEN", "")), "`{INIT}` has printed {second:?}");
    cluster.sh(2, second)?;
    let token = cluster.sh(2, CREATE_TOKEN)?;
    cluster.sh(3, &format!("echo {token} | {CHECK_TOKEN}"))?;
    cluster.sh(3, third)?;
    on_nodes(&[1, 2, 3], |node| {
        is_healthy(cluster, node, 3)?;
        cluster.sh(node, &format!("{ADD_USER} && {STATUS} && {CHECK}"))?;
        cluster
            .sh(node, "! command -v wg && apt install --no-install-recommends wireguard-tools")?;
        let peers = cluster.sh(node, "wg show holon0 peers")?;
        ensure!(peers.lines().count() == 2, "WireGuard has these peers: {peers}");
        Ok(())
    })?;
    println!("{}", cluster.sh(1, SELF_TEST)?);
    Ok(())
}

/// Runs and moves the first job of the new cluster.
fn try_it(cluster: &Cluster) -> Result<()> {
    let (job, id) = start_job(cluster)?;
    as_anna(cluster, &MIGRATE.replace(" 1 ", &format!(" {job} ")))?;
    let list = as_anna(cluster, LIST)?;
    let is_shown = list.lines().any(|line| line.contains(&id) && line.contains("node2"));
    ensure!(is_shown, "`{LIST}` does not show {id} on node2: {list}");
    end_job(cluster, job)
}

fn as_anna(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.sh(1, &as_account("anna", line))
}

/// Returns the number of the job and the ID of its process.
fn start_job(cluster: &Cluster) -> Result<(u32, String)> {
    let said = as_anna(cluster, RUN)?;
    let job = said.parse().with_context(|| format!("`{RUN}` printed {said:?}"))?;
    Ok((job, cluster.find(1, job, "sleep")?))
}

fn end_job(cluster: &Cluster, job: u32) -> Result<()> {
    as_anna(cluster, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

/// node3 goes down first, and sends its guest away. When all nodes have been down, the cluster
/// must return without any command, and node3 with the newer kernel.
fn reboot_all(cluster: &mut Cluster, upgraded: &Image) -> Result<()> {
    let (job, id) = start_job(cluster)?;
    cluster.migrate(&id, 3)?;
    go_down(cluster, 3)?;
    ensure!(cluster.alive(1, &id)?.node != "node3", "{id} is still shown on node3");
    end_job(cluster, job)?;
    on_nodes(&[1, 2], |node| go_down(cluster, node))?;

    ready::on_all(cluster.instance(), |instance, node| {
        match node {
            3 => instance.start_kernel(node, upgraded)?,
            _ => instance.start(node, Boot::Cold)?,
        }
        ready::one(instance, node, Boot::Cold)
    })?;
    let release = cluster.sh(3, "uname -r")?;
    ensure!(release == upgraded.root.kernel, "node3 has booted Linux {release}");
    on_nodes(&[1, 2, 3], |node| {
        cluster.sh(node, "systemctl is-system-running --wait; systemctl is-active holond").map(drop)
    })?;
    (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))?;
    // The cordons from the shutdown are lifted shortly after the boot.
    (1..=3).try_for_each(|node| {
        eventually(&format!("node{node} to see no cordon"), SOON, || {
            let list = cluster.json(node, "node list")?;
            let rows = list["items"].as_array().context("no list of nodes")?;
            Ok(rows.iter().all(|row| row["cordoned"] != true).then_some(()))
        })
    })
}

/// Begins a reboot, and stops QEMU at the reset, after which it would be very slow.
fn go_down(cluster: &Cluster, node: usize) -> Result<()> {
    let mut instance = cluster.instance_again()?;
    let log = instance.config.file(node, "serial.log");
    // The connection may close before the exit status arrives.
    cluster.capture(node, REBOOT)?;
    eventually(&format!("node{node} to go down"), DOWN, || {
        Ok(console::read(&log)?.contains("reboot: Restarting system").then_some(()))
    })?;
    instance.kill(node)
}

fn remove(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, REMOVE_NODE)?;
    cluster.sh(node, REMOVE_CLIENT)?;
    cluster.sh(node, "! ip link show holon0 2>/dev/null")?;
    cluster.sh(node, "! test -e /sys/module/holon && ! systemctl cat holond 2>/dev/null")?;
    // The configuration and the node's state are kept until the purge.
    let toml = if node == 3 { "/var/lib/holon/former-*/nodes.toml" } else { TOML };
    cluster.sh(node, &format!("test -s {toml} && test -d /var/lib/holon"))?;
    cluster.sh(node, &format!("{PURGE} && rm -r {DIR}"))?;
    dkms::withdraw(cluster, node)?;
    let left = cluster.sh(node, FIND)?;
    ensure!(left.is_empty(), "these files are left: {left}");
    Ok(())
}

#[test]
fn the_readme_has_the_commands_of_the_installation_in_their_order() {
    let readme = include_str!("../../../../README.md");
    let (_, rest) = readme.split_once("**Install it**").expect("the README has this paragraph");
    let block = rest.split("\n\n").nth(1).expect("commands follow");
    let commands = block.lines().map(|line| line.split('#').next().unwrap_or(line).trim());
    let expected = ["cargo xtask packages", INSTALL, CHECK, INIT, JOIN, ADD_USER, SELF_TEST];
    assert_eq!(Vec::from_iter(commands), expected);
}
