//! From "QEMU runs" to "a node of the cluster": identity, packages, membership.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{anyhow, bail, Context, Result};

use super::client::Instance;
use super::control::{Balance, Boot, Config, Encryption, NodeState};
use super::{reload, unlike};
use crate::delay;
use crate::image::{self, template, Kernel};
use crate::node::{console, qemu};

/// A warm guest answers in a second; a cold one after its boot, for which the debug kernel needs
/// minutes.
const ANSWER_MAX: Duration = Duration::from_secs(900);
/// How long nodes may take to see each other.
const JOIN_MAX_S: u32 = 120;
/// A new cluster needs all of its nodes until it has its log. An upgraded one waits for a command.
const HAS_LOG: &str = r#".quorum or any(.alarms[]?; contains("upgrade finish"))"#;

/// Makes all nodes of a new cluster ready, in parallel. `boots` says how each was started.
pub(crate) fn all(instance: &Instance, boots: &[Boot]) -> Result<()> {
    let boot_of = |node: usize| boots.get(node - 1).copied().context("not started");
    // All keys must exist before the first node gets the list of its peers.
    on_all(instance, |instance, node| {
        let boot = boot_of(node)?;
        with_retries(instance, node, boot, |instance, _| {
            identify(instance, node, boot)?;
            give_key(instance, node)
        })
    })?;
    on_all(instance, |instance, node| {
        let boot = boot_of(node)?;
        with_retries(instance, node, boot, |instance, is_retry| {
            if is_retry {
                identify(instance, node, boot)?;
                give_key(instance, node)?;
            }
            unlike::apply(instance, node)?;
            configure(instance, node)?;
            begin(instance, node)
        })
    })?;
    await_all_members(instance)
}

/// Makes one node ready after it was started again, or has rebooted.
pub(crate) fn one(instance: &mut Instance, node: usize, boot: Boot) -> Result<()> {
    booted(instance, node, boot)?;
    if !instance.config.has_holond {
        return Ok(());
    }
    let status = instance.status()?;
    let seen = status.nodes.iter().filter(|state| **state == NodeState::Running).count();
    await_members(instance, node, seen, "true")
}

/// Like [`one`], but does not wait for the node to see its peers.
pub(crate) fn booted(instance: &mut Instance, node: usize, boot: Boot) -> Result<()> {
    with_retries(instance, node, boot, |instance, _| {
        identify(instance, node, boot)?;
        if boot == Boot::Warm {
            reload::catch_up(instance, node)?;
            unlike::apply(instance, node)?;
            give_key(instance, node)?;
            configure(instance, node)?;
        }
        begin(instance, node)
    })
}

/// Boots a node that is off from a fresh copy of another disk, and installs Holon there.
pub(crate) fn with_disk(
    instance: &mut Instance,
    node: usize,
    disk: &Path,
    packages: &[PathBuf],
) -> Result<()> {
    qemu::overlay(disk, "raw", &instance.config.file(node, "qcow2"))?;
    instance.start(node, Boot::Cold)?;
    with_retries(instance, node, Boot::Cold, |instance, _| {
        identify(instance, node, Boot::Cold)?;
        template::install(&instance.ssh_unchecked(node)?, packages)?;
        give_key(instance, node)?;
        configure(instance, node)?;
        begin(instance, node)
    })
}

/// Starts the daemon wherever it does not run, and waits until all nodes see each other.
pub(crate) fn start_daemons(instance: &Instance) -> Result<()> {
    on_all(instance, |instance, node| begin(instance, node))?;
    await_all_members(instance)
}

fn await_all_members(instance: &Instance) -> Result<()> {
    if !instance.config.has_holond {
        return Ok(());
    }
    let all = instance.config.nodes;
    on_all(instance, |instance, node| await_members(instance, node, all, HAS_LOG))
}

/// Runs `steps` on a booting node. If the emulator makes its kernel panic, the node is started
/// again and the steps are repeated, with `true` as their second argument.
fn with_retries(
    instance: &mut Instance,
    node: usize,
    boot: Boot,
    steps: impl Fn(&mut Instance, bool) -> Result<()>,
) -> Result<()> {
    let log = instance.config.file(node, "serial.log");
    console::retry_boot(|is_retry| {
        if is_retry {
            instance.start(node, boot)?;
        }
        let mut power = instance.again()?;
        console::watch(&log, move || drop(power.kill(node)), || steps(instance, is_retry))
    })
}

/// Runs `work` for every node in parallel, each with its own connection to the supervisor.
pub(crate) fn on_all(
    instance: &Instance,
    work: impl Fn(&mut Instance, usize) -> Result<()> + Sync,
) -> Result<()> {
    let results: Vec<Result<()>> = thread::scope(|scope| {
        let threads: Vec<_> = (1..=instance.config.nodes)
            .map(|node| {
                let work = &work;
                scope.spawn(move || {
                    let mut own = instance.again()?;
                    work(&mut own, node).with_context(|| format!("node{node}"))
                })
            })
            .collect();
        let join = |thread: thread::ScopedJoinHandle<'_, Result<()>>| {
            thread.join().unwrap_or_else(|_| Err(anyhow!("a thread panicked")))
        };
        threads.into_iter().map(join).collect()
    });
    results.into_iter().collect()
}

/// Waits until the guest answers. One that was not booted is told who it is.
fn identify(instance: &mut Instance, node: usize, boot: Boot) -> Result<()> {
    let ssh = instance.ssh_unchecked(node)?;
    let mut watch = instance.again()?;
    ssh.await_banner(ANSWER_MAX, || {
        let status = watch.status();
        status.is_ok_and(|status| status.nodes[node - 1] != NodeState::Off)
    })?;
    ssh.open_shared()?;
    if boot == Boot::Warm {
        let now = (SystemTime::now() + delay::per_step()).duration_since(UNIX_EPOCH)?.as_secs_f64();
        let id = fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().replace('-', "");
        ssh.sh(&format!("/usr/local/lib/testbed/identity {node} {now:.3} {id} && sync"))?;
    }
    if !delay::per_step().is_zero() {
        ssh.sh(delay::STOP_WRITEBACK)?;
    }
    Ok(())
}

/// A node's keys, in the instance's folder.
pub(super) const PRIVATE_KEY: &str = "key";
pub(super) const PUBLIC_KEY: &str = "pub";

/// The node makes its key; a fresh disk later on gets the same one again, for the others know it.
fn give_key(instance: &Instance, node: usize) -> Result<()> {
    let config = &instance.config;
    if !config.has_holond || config.encryption == Encryption::Plain {
        return Ok(());
    }
    let ssh = instance.ssh_unchecked(node)?;
    let (private, public) = (config.file(node, PRIVATE_KEY), config.file(node, PUBLIC_KEY));
    if let Ok(key) = fs::read(&private) {
        let line = format!(
            "install -d -m 700 $(dirname {KEY}) && install -m 600 /dev/stdin {KEY} && sync -f {KEY}"
        );
        let written = ssh.feed(&line, &key)?;
        if !written.success() {
            bail!("cannot write {KEY}: {written}");
        }
        return Ok(());
    }
    let line = ssh.sh("holond key")?;
    let key = ssh.sh(&format!("cat {KEY}"))?;
    let mut options = File::options();
    let mut file = options.write(true).create_new(true).mode(0o600).open(&private)?;
    file.write_all(key.as_bytes())?;
    fs::write(&public, line)?;
    Ok(())
}

/// Where a node keeps its private key.
pub(crate) const KEY: &str = "/var/lib/holon/wireguard.key";

/// Rewrites `nodes.toml` on all nodes and restarts their daemons, unless they have this setting.
pub(crate) fn reconfigure(instance: &mut Instance, balance: Balance) -> Result<()> {
    if instance.config.balance == balance {
        return Ok(());
    }
    instance.config.balance = balance;
    instance.config.store()?;
    on_all(instance, |instance, node| {
        configure(instance, node)?;
        let restart = "systemctl reset-failed holond.service; systemctl restart holond.service";
        instance.ssh_unchecked(node)?.sh(restart).map(drop)
    })?;
    await_all_members(instance)
}

/// Writes a node's `nodes.toml`. Its power may be cut at any time afterwards.
fn configure(instance: &Instance, node: usize) -> Result<()> {
    let config = &instance.config;
    if config.has_holond {
        let toml = nodes_toml(config)?;
        let ssh = instance.ssh_unchecked(node)?;
        let line = "mkdir -p /etc/holon && cat >/etc/holon/nodes.toml && sync -f /etc/holon";
        let written = ssh.feed(line, toml.as_bytes())?;
        if !written.success() {
            bail!("cannot write /etc/holon/nodes.toml: {written}");
        }
    }
    Ok(())
}

fn begin(instance: &Instance, node: usize) -> Result<()> {
    if !instance.config.has_holond {
        return Ok(());
    }
    let ssh = instance.ssh_unchecked(node)?;
    if image::kernel().has_lockdep() {
        // Each mount is news to it, which costs seconds there; all devices are known by now.
        ssh.sh("systemctl stop 'systemd-udevd*.socket' systemd-udevd.service")?;
    }
    // Restarts in quick succession must not run into systemd's rate limit.
    ssh.sh("systemctl reset-failed holond.service 2>/dev/null; systemctl start holond.service")
        .map(drop)
}

/// A shutdown waits for emulated guests.
const SETTINGS: &str = "shutdown_drain_s = 600\njob_addresses = [\"10.77.0.64/26\", \"fd77::/64\"]";

/// The `[balance]` table of the example that a new installation copies, without its comments.
fn packaged_balance() -> String {
    const EXAMPLE: &str = include_str!("../../../../tools/holond/pkg/nodes.toml.example");
    let lines = EXAMPLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let rest = lines.skip_while(|line| *line != "[balance]").skip(1);
    let keys: Vec<_> = rest.take_while(|line| !line.starts_with('[')).collect();
    format!("[balance]\n{}\n", keys.join("\n"))
}

fn nodes_toml(config: &Config) -> Result<String> {
    let word = config.encryption.word();
    // Emulated guests are slow.
    let timescale = match image::kernel() {
        Kernel::Stock | Kernel::Previous => 4,
        Kernel::Lockdep | Kernel::Linux6_18 | Kernel::Linux7_0 | Kernel::Hardware => 8,
        Kernel::Debug => 16,
    };
    let mut toml =
        format!("[holon]\ntimescale = {timescale}\n{SETTINGS}\nencryption = \"{word}\"\n");
    if config.balance == Balance::All {
        toml += "drain_carries = true\n";
        toml += &packaged_balance();
    }
    for n in 1..=config.nodes {
        let slot = n - 1;
        toml += &format!("[[node]]\nslot = {slot}\nname = \"node{n}\"\naddr = \"10.77.0.{n}\"\n");
        if config.encryption == Encryption::Wireguard {
            toml += &format!("{}\n", fs::read_to_string(config.file(n, PUBLIC_KEY))?);
        }
    }
    Ok(toml)
}

/// Waits until a node's own `clusterctl status` counts `seen` members that are up, and meets the
/// condition `also` for `jq`.
fn await_members(instance: &mut Instance, node: usize, seen: usize, also: &str) -> Result<()> {
    let ssh = instance.ssh_unchecked(node)?;
    // One connection asks again and again: a session for each try would cost more than the answer.
    let line = format!(
        "for try in $(seq {JOIN_MAX_S}); do \
           up=$(clusterctl status -o json 2>/run/testbed.err | \
                jq 'select({also}) | [.nodes[] | select(.state == \"up\")] | length'); \
           [ \"${{up:-0}}\" -ge {seen} ] && exit 0; sleep 1; \
         done; clusterctl status; cat /run/testbed.err; \
         journalctl -b --no-pager -n 30 -u holond; dmesg | tail -n 30; exit 1"
    );
    let output = ssh.capture(&line)?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        bail!("does not see {seen} nodes up, or has no quorum, after {JOIN_MAX_S} s:\n{said}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_packaged_table_balances_all_jobs_and_ends_before_the_nodes() {
        let table = super::packaged_balance();
        assert!(table.contains("\njobs = \"all\"\n") && !table.contains("slot"), "{table}");
    }
}
