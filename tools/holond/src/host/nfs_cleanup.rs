//! Removes what the NFS mode of release 0.1.0 left on this machine.
//!
//! With `files = "nfs"`, that release exported `/` to the other nodes without root squashing,
//! mounted their roots below `/run/holon/home`, and changed settings of the NFS server and client.
//! None of this disappears when the package is upgraded. Exports that the administrator created
//! are left alone: only those in Holon's own list are withdrawn.

use super::text;
use nix::mount::{umount2, MntFlags};
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};

/// Holon's list of exports, in the format of exports(5).
const LIST: &str = "/run/holon/exports";
/// A link to the list, or the list itself.
const LINK: &str = "/etc/exports.d/holon.exports";
const SERVER_SETTINGS: &str = "/etc/nfs.conf.d/holon.conf";
/// The server's table of active exports.
const ACTIVE: &str = "/var/lib/nfs/etab";
const SERVER_CLIENTS: &str = "/proc/fs/nfsd/clients";
/// Contains one mount point for each other node.
const MOUNTS: &str = "/run/holon/home";
const UNEXPORTED_MOUNTS: &str = "/run/holon/unserved";
const DELEGATIONS: &str = "/sys/module/nfsv4/parameters/directory_delegations";
/// Exists if it was Holon that turned directory delegations off.
const DELEGATIONS_MARKER: &str = "/run/holon/directory-delegations";

/// Whether Holon's list still has an export.
pub(crate) fn has_exports() -> bool {
    !listed().is_empty()
}

/// Removes the exports, mounts and settings. Does nothing on a machine that has none.
pub(crate) fn run() {
    withdraw_exports();
    remove_mounts();
    remove(SERVER_SETTINGS);
    remove(UNEXPORTED_MOUNTS);
    if fs::remove_file(DELEGATIONS_MARKER).is_ok() && Path::new(DELEGATIONS).exists() {
        if let Err(error) = fs::write(DELEGATIONS, "Y") {
            log::warn!("cannot turn NFS directory delegations back on: {DELEGATIONS}: {error}");
        }
    }
}

fn withdraw_exports() {
    let ours = &listed() & &exports(&text::read(ACTIVE).unwrap_or_default());
    if !ours.is_empty() {
        let names = ours.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
        if !unexport(&ours) {
            // The list is kept, so that the next start tries again.
            return log::error!("cannot remove Holon's old NFS exports: run `exportfs -u {names}`");
        }
        log::info!("removed Holon's old NFS exports: {names}");
        let address = |export: &String| export.split(['/', ':']).next()?.parse().ok();
        expire_clients(&ours.iter().filter_map(address).collect());
    }
    remove(LINK);
    remove(LIST);
}

fn listed() -> BTreeSet<String> {
    [LIST, LINK].iter().flat_map(|path| exports(&text::read(path).unwrap_or_default())).collect()
}

/// The entries of an export table, as the `CLIENT:PATH` arguments of `exportfs`.
fn exports(table: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in table.lines().filter(|line| line.starts_with('/')) {
        let mut words = line.split_ascii_whitespace();
        let path = words.next().unwrap_or_default();
        let clients = words.filter_map(|word| word.split_once('('));
        found.extend(clients.map(|(client, _)| format!("{client}:{path}")));
    }
    found
}

fn unexport(exports: &BTreeSet<String>) -> bool {
    let mut command = Command::new("exportfs");
    // exportfs resolves client addresses, which takes ten seconds each if DNS does not answer.
    command.arg("-u").args(exports).env("RES_OPTIONS", "timeout:1 attempts:1");
    command.stdin(Stdio::null()).stdout(Stdio::null()).status().is_ok_and(|it| it.success())
}

/// Drops the opens, locks and delegations of these clients, which could block local programs.
fn expire_clients(addresses: &BTreeSet<IpAddr>) {
    for client in fs::read_dir(SERVER_CLIENTS).into_iter().flatten().flatten() {
        let info = text::read(client.path().join("info")).unwrap_or_default();
        let Some(address) = client_address(&info).filter(|it| addresses.contains(it)) else {
            continue;
        };
        if let Err(error) = fs::write(client.path().join("ctl"), "expire\n") {
            log::warn!(
                "cannot expire NFS client {address}: {error}; its locks last until its lease ends"
            );
        }
    }
}

fn client_address(info: &str) -> Option<IpAddr> {
    let quoted = info.lines().find_map(|line| line.strip_prefix("address: "))?;
    let address: SocketAddr = quoted.trim().trim_matches('"').parse().ok()?;
    Some(address.ip())
}

/// The mounts were made in the old daemon's mount namespace, and jobs may hold copies of them.
/// Removing a mount point detaches its mounts in all other namespaces. This must never recurse:
/// below a mount point is another node's root file system.
fn remove_mounts() {
    for entry in fs::read_dir(MOUNTS).into_iter().flatten().flatten() {
        let path = entry.path();
        // Fails with EINVAL if nothing is mounted there in this namespace.
        let _ = umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
        if let Err(error) = fs::remove_dir(&path) {
            log::warn!("cannot remove the old NFS mount point {}: {error}", path.display());
        }
    }
    let _ = fs::remove_dir(MOUNTS);
}

fn remove(path: &str) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            log::error!("cannot remove {path}: {error}; remove it by hand");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exports_in_holons_list_are_withdrawn() {
        let list = "# Written by holond.\n/ 10.0.0.2/32(rw,fsid=0) 10.0.0.3/32(rw,fsid=0)\n";
        let active = "/srv\t10.0.0.0/8(ro)\n/\t10.0.0.3/32(rw,async)\n";
        assert_eq!(&exports(list) & &exports(active), ["10.0.0.3/32:/".to_owned()].into());
    }

    #[test]
    fn a_client_is_identified_by_its_address() {
        let info = "clientid: 0xe5210af86b011dab\naddress: \"10.0.0.2:916\"\nstatus: confirmed\n";
        assert_eq!(client_address(info), "10.0.0.2".parse().ok());
        assert_eq!(client_address("status: confirmed\n"), None);
    }
}
