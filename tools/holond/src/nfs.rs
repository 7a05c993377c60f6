//! Exporting this node's tree to the others, for jobs whose home it is.
//!
//! The list of exports is in `/run`, and where the server looks for it there is a link: a machine
//! that has lost its power exports nothing until the daemon says so again.
//!
//! Root of a peer is root here (`no_root_squash`). Who can send as a peer could claim to be any
//! user anyway, for the protocol believes what the peer's kernel says: so that is what is guarded,
//! by the tunnel, into which only root and the kernel of a node can send.
//!
//! The export is asynchronous: the server answers from memory. A home's death ends its jobs anyway,
//! so nothing that survives it can have relied on more.

use crate::config::{Config, Files};
use crate::node::Node;
use crate::places::{Numbered, Places};
use crate::{leave, text, wire};
use anyhow::{ensure, Context, Result};
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

const SERVER: &str = "nfs-server.service";
const LIST: &str = "/run/holon/exports";
const DIR: &str = "/etc/exports.d";
const LINK: &str = "/etc/exports.d/holon.exports";
const SETTINGS: &str = "/etc/nfs.conf.d/holon.conf";
/// What else is exported: lists, and what the server was told.
const OTHERS: &str = "/etc/exports";
const TOLD: &str = "/var/lib/nfs/etab";
/// What the server knows of its clients.
const CLIENTS: &str = "/proc/fs/nfsd/clients";
/// After a restart the server keeps clients waiting for so long, lest others take their locks. Jobs
/// of a home that restarted have ended, so it can be short.
const GRACE: &str = "[nfsd]\ngrace-time=10\nlease-time=10\n";
/// Servers of one scope that give a client the same number are one server to it, by several ways
/// (RFC 8881 section 2.10.5). Machines that were copied while a server ran are just that: a client
/// then saw one node's tree in place of another's. So the scope bears the node's name.
const SCOPE: &str = "scope=holon-";
const OPTIONS: &str = "rw,async,no_root_squash,no_subtree_check,crossmnt";

/// One change at a time.
static TURN: Mutex<()> = Mutex::new(());

/// Exports what `nodes.toml` and the mounts of now say; nothing without a way to the peers.
///
/// A module that this daemon can't use, such as that of an earlier release, still serves what jobs
/// of this home have elsewhere: they keep the files that an earlier daemon exported.
pub(crate) fn export(node: &Node) -> Result<()> {
    if node.config.files == Files::Nfs && node.device.is_some() && node.wire.stands() {
        return bring_about(&exports(&node.config, &Places::now()?.numbered), node.name());
    }
    if !(wire::still_talks() && leave::has_own_jobs(node.own())) {
        withdraw();
    }
    Ok(())
}

/// Exports what a list says, and nothing that an earlier one had beside it. The server is set up
/// for that, unless this machine exports things of its own.
fn bring_about(list: &str, name: &str) -> Result<()> {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let before = published();
    let (old, new) = (clients(&before), clients(list));
    publish(list)?;
    if is_shared(&(&old | &new)) {
        leave_as_it_is()?;
    } else {
        set_up(&settings(name))?;
    }
    let told = told();
    let mut failed = Vec::new();
    for line in list.lines().filter(|line| line.starts_with('/')) {
        let Some((options, to)) = arguments(line) else { continue };
        let is_known = before.lines().any(|old| old == line);
        let is_done = is_known && to.iter().all(|client| told.contains(client));
        if !is_done && !exportfs(&["-i", "-o", options], to) {
            failed.push(line.split(' ').next().unwrap_or_default());
        }
    }
    take_back(&(&old - &new));
    ensure!(failed.is_empty(), "exportfs failed for {}", failed.join(", "));
    Ok(())
}

/// Whether there is anything to withdraw.
pub(crate) fn is_exported() -> bool {
    Path::new(LINK).exists()
}

/// Exports nothing more; the addresses to which something was exported.
pub(crate) fn withdraw() -> BTreeSet<IpAddr> {
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let before = clients(&published());
    // The list goes last: who is stopped before the server was told is followed by somebody who
    // finds it and goes on.
    remove(LINK);
    take_back(&before);
    remove(LIST);
    before.iter().filter_map(|client| client.split(['/', ':']).next()?.parse().ok()).collect()
}

fn remove(path: &str) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => log::error!("{path}: {error}"),
        _ => {}
    }
}

fn take_back(gone: &BTreeSet<String>) {
    // The server may have been told otherwise meanwhile, or may not be there any more.
    let gone = &told() & gone;
    if !gone.is_empty() && !exportfs(&["-u"], gone) {
        log::error!("exportfs failed: see `exportfs -v` for what other nodes may still mount");
    }
}

/// What the server exports.
fn told() -> BTreeSet<String> {
    clients(&text::read(TOLD).unwrap_or_default())
}

fn exportfs(options: &[&str], to: impl IntoIterator<Item = String>) -> bool {
    let to: Vec<String> = to.into_iter().collect();
    let args: Vec<&str> = options.iter().copied().chain(to.iter().map(String::as_str)).collect();
    // An earlier release's clients are single addresses: see `exports`.
    run(Command::new("exportfs").args(args).env("RES_OPTIONS", "timeout:1 attempts:1"))
}

/// The list that the server was told last. The link goes first, so it may be missing; earlier
/// releases had the list itself there.
fn published() -> String {
    text::read(LIST).or_else(|_| text::read(LINK)).unwrap_or_default()
}

/// Writes the list, and the link to it.
fn publish(list: &str) -> Result<()> {
    put(Path::new(LIST), list)?;
    if fs::read_link(LINK).is_ok_and(|to| to == Path::new(LIST)) {
        return Ok(());
    }
    fs::create_dir_all(DIR).with_context(|| format!("can't make {DIR}"))?;
    // Earlier releases had the list itself there.
    let _ = fs::remove_file(LINK);
    symlink(LIST, LINK).with_context(|| format!("can't make {LINK}"))
}

/// Clients of a list, as `ADDRESS:PATH`.
fn clients(list: &str) -> BTreeSet<String> {
    list.lines().filter_map(arguments).flat_map(|(_, to)| to).collect()
}

/// What `exportfs` is told of a line: options, and each client. All clients have the same options.
fn arguments(line: &str) -> Option<(&str, Vec<String>)> {
    let (path, to) = line.split_once([' ', '\t']).filter(|(path, _)| path.starts_with('/'))?;
    let clients = to.split_ascii_whitespace().filter_map(|word| word.strip_suffix(')'));
    let clients: Vec<_> = clients.filter_map(|word| word.split_once('(')).collect();
    let options = clients.first()?.1;
    Some((options, clients.iter().map(|(client, _)| format!("{client}:{path}")).collect()))
}

/// Whether this machine exports anything beside `ours`.
fn is_shared(ours: &BTreeSet<String>) -> bool {
    let lists = fs::read_dir(DIR).into_iter().flatten().flatten().map(|entry| entry.path());
    let lists = lists.filter(|path| path != Path::new(LINK)).chain([OTHERS.into()]);
    let is_used = |path| exports_something(&text::read(path).unwrap_or_default());
    lists.into_iter().any(is_used) || !told().is_subset(ours)
}

fn exports_something(list: &str) -> bool {
    list.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The server has other clients: how it runs is not ours to say.
fn leave_as_it_is() -> Result<()> {
    // Ours from a time when it had none; it goes on with them until somebody starts it anew.
    let _ = fs::remove_file(SETTINGS);
    ensure!(
        is_active(),
        "{SERVER} does not run, and this machine exports things of its own: see to it, start it, \
         and then holond again"
    );
    Ok(())
}

/// The server is there for us alone.
fn set_up(settings: &str) -> Result<()> {
    if (put(Path::new(SETTINGS), settings)? || !is_active())
        && !command("systemctl", &["restart", SERVER])
    {
        anyhow::bail!("{SERVER} does not start (package nfs-kernel-server)");
    }
    // Nobody but jobs that have ended has a lock to reclaim.
    let _ = fs::write("/proc/fs/nfsd/v4_end_grace", "Y");
    Ok(())
}

fn is_active() -> bool {
    command("systemctl", &["--quiet", "is-active", SERVER])
}

/// Has the server forget a node that is down: what it had open, locked or delegated no longer makes
/// anybody here wait, and what it still sends is refused until it has mounted anew.
pub(crate) fn expire(address: IpAddr) {
    let clients = match fs::read_dir(CLIENTS) {
        Ok(clients) => clients,
        // No server runs: nothing is held.
        Err(error) if error.kind() == ErrorKind::NotFound => return,
        Err(error) => return log::warn!("{CLIENTS}: {error}"),
    };
    for dir in clients.flatten().map(|entry| entry.path()) {
        let Ok(info) = text::read(dir.join("info")) else {
            continue;
        };
        if client_address(&info) != Some(address) {
            continue;
        }
        if let Err(error) = fs::write(dir.join("ctl"), "expire\n") {
            log::warn!("{}: {error}: files that {address} had open may be blocked", dir.display());
        }
    }
}

/// The address in the server's description of a client.
fn client_address(info: &str) -> Option<IpAddr> {
    let quoted = info.lines().find_map(|line| line.strip_prefix("address: "))?;
    let address: SocketAddr = quoted.trim().trim_matches('"').parse().ok()?;
    Some(address.ip())
}

/// The server's settings on a node.
fn settings(name: &str) -> String {
    format!("{GRACE}{SCOPE}{name}\n")
}

fn put(path: &Path, text: &str) -> Result<bool> {
    if text::read(path).is_ok_and(|old| old == text) {
        return Ok(false);
    }
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir).with_context(|| format!("can't make {}", dir.display()))?;
    }
    fs::write(path, text).with_context(|| format!("can't write {}", path.display()))?;
    Ok(true)
}

fn command(program: &str, args: &[&str]) -> bool {
    run(Command::new(program).args(args))
}

fn run(command: &mut Command) -> bool {
    let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// The exports file: the root, and mounted tmpfs that programs keep data in. Each peer is a network
/// of one address, as the file server asks a name server for those that are not networks: where
/// that is silent, it takes ten seconds for each.
fn exports(config: &Config, places: &[Numbered]) -> String {
    let peers: Vec<String> = config
        .nodes
        .iter()
        .filter(|node| node.slot != config.own)
        .map(|node| node.addr.ip().to_string())
        .collect();
    let mut text = String::from("# Written by holond.\n");
    let mut line = |path: &str, fsid: u32| {
        let clients: Vec<String> =
            peers.iter().map(|ip| format!("{ip}/32({OPTIONS},fsid={fsid})")).collect();
        if !clients.is_empty() {
            text += &format!("{path} {}\n", clients.join(" "));
        }
    };
    line("/", 0);
    for one in places {
        line(&one.path, one.number);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_nodes_are_one_server() {
        assert!(settings("node1").contains("\nscope=holon-node1\n"));
        assert_ne!(settings("node1"), settings("node2"));
    }

    const NODES: &str =
        "[holon]\nencryption=\"plain\"\n[[node]]\nslot=0\nname=\"a\"\naddr=\"10.0.0.1\"\n\
        [[node]]\nslot=1\nname=\"b\"\naddr=\"10.0.0.2\"\n";

    #[test]
    fn root_and_memory_go_to_the_peers_alone() {
        let config = Config::parse(NODES, "a").expect("good");
        let text = exports(&config, &[Numbered { path: "/tmp".into(), number: 7701 }]);
        let lines: Vec<&str> = text.lines().skip(1).collect();
        assert_eq!(
            lines,
            [
                "/ 10.0.0.2/32(rw,async,no_root_squash,no_subtree_check,crossmnt,fsid=0)",
                "/tmp 10.0.0.2/32(rw,async,no_root_squash,no_subtree_check,crossmnt,fsid=7701)",
            ]
        );
    }

    #[test]
    fn exportfs_is_told_what_the_list_says() {
        let list = "# x\n/ 10.0.0.2(rw,fsid=0) 10.0.0.3(rw,fsid=0)\n/tmp 10.0.0.2(rw,fsid=7700)\n";
        let told: Vec<_> = list.lines().filter_map(arguments).collect();
        assert_eq!(told[0], ("rw,fsid=0", vec!["10.0.0.2:/".into(), "10.0.0.3:/".into()]));
        assert_eq!(told[1], ("rw,fsid=7700", vec!["10.0.0.2:/tmp".into()]));
        // The server's own table has tabs.
        let table = "/srv\t10.0.0.0/8(ro)\n/\t10.0.0.3(rw,async)\n";
        let others: Vec<_> = (&clients(table) - &clients(list)).into_iter().collect();
        assert_eq!(others, ["10.0.0.0/8:/srv"]);
    }

    #[test]
    fn comments_export_nothing() {
        assert!(!exports_something("# /srv\thost(ro)\n\n  #\n"));
        assert!(exports_something("#\n/srv *(ro)\n"));
    }

    #[test]
    fn a_client_is_known_by_its_address() {
        let info = "clientid: 0xe5210af86b011dab\naddress: \"10.0.0.2:916\"\nstatus: confirmed\n";
        assert_eq!(client_address(info), "10.0.0.2".parse().ok());
        assert_eq!(client_address("status: confirmed\n"), None);
    }

    #[test]
    fn a_lone_node_exports_nothing() {
        let config = Config::parse(&NODES[..NODES.rfind("[[").expect("two")], "a").expect("good");
        assert_eq!(exports(&config, &[]).lines().count(), 1);
    }
}
