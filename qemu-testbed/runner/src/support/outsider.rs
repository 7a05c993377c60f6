//! Turns node3 into a machine outside the cluster. The other two nodes keep their quorum.

use anyhow::Result;

use super::cluster::{as_account, as_user, eventually, Cluster, SOON};
use super::joining::INIT;
use crate::instance::control::NodeState;
use crate::process::quote;

pub(crate) const OUTSIDER: usize = 3;

/// Leaves the outsider with the package `clusterctl`, and without a daemon or a loaded module.
pub(crate) fn laptop(cluster: &Cluster) -> Result<()> {
    leave(cluster, "dpkg --purge holond && ! test -e /sys/module/holon")
}

/// Makes the outsider the only node of another cluster.
pub(crate) fn own_cluster(cluster: &Cluster) -> Result<()> {
    leave(cluster, &format!("holond reset && {INIT} && sync"))
}

fn leave(cluster: &Cluster, line: &str) -> Result<()> {
    cluster.sh(OUTSIDER, line)?;
    cluster.sees_up(1, cluster.len() - 1)
}

/// Gives an account on one machine a new key, with which the ssh destination `alias` is the
/// ordinary user on node `to`. `flags` are those of `clusterctl key add`; the key is named `alias`.
pub(crate) fn authorize(
    cluster: &Cluster,
    (node, account): (usize, &str),
    to: usize,
    alias: &str,
    flags: &str,
) -> Result<()> {
    // Otherwise each login starts and stops a user manager, which is slow under emulation.
    let linger = "loginctl enable-linger user";
    let host_key = cluster.sh(to, &format!("{linger} && cat /etc/ssh/ssh_host_ed25519_key.pub"))?;
    let known = quote(&format!("node{to} {host_key}"));
    // So is the default key exchange.
    let config = quote(&format!(
        "Host {alias}\nHostName node{to}\nUser user\nIdentityFile ~/.ssh/key-{alias}\n\
         IdentitiesOnly yes\nKexAlgorithms curve25519-sha256\nGSSAPIAuthentication no"
    ));
    let create = format!(
        "umask 077 && mkdir -p .ssh && cd .ssh && rm -f key-{alias} && \
         ssh-keygen -q -t ed25519 -N '' -C {alias} -f key-{alias} && \
         echo {known} >>known_hosts && echo {config} >>config && sync && cat key-{alias}.pub"
    );
    let key = quote(&cluster.sh(node, &as_account(account, &create))?);
    cluster.sh(to, &as_user(&format!("echo {key} | clusterctl key add {flags} -"))).map(drop)
}

/// Undoes [`authorize`] on one machine.
pub(crate) fn revoke(cluster: &Cluster, node: usize) -> Result<()> {
    let files = "~user/.ssh ~/.ssh/key-* ~/.ssh/config ~/.ssh/known_hosts";
    cluster.sh(node, &format!("rm -rf {files} && loginctl disable-linger user"))?;
    // logind deletes the user's IPC objects at the logout, which must not hit a later scenario.
    // These commands fail if the user has no session.
    cluster.capture(node, "systemctl stop holon-session@1000; loginctl terminate-user user")?;
    let is_over = "! test -e /run/user/1000 -o -e /run/systemd/users/1000";
    eventually("the user's logout", 2 * SOON, || Ok(cluster.sh(node, is_over).ok().map(drop)))
}

/// Removes all keys, and makes the outsider a member again, with a fresh disk. It may be off.
pub(crate) fn rejoin(cluster: &mut Cluster) -> Result<()> {
    if cluster.instance().status()?.nodes[OUTSIDER - 1] != NodeState::Off {
        cluster.kill(OUTSIDER)?;
    }
    (1..OUTSIDER).try_for_each(|node| revoke(cluster, node))?;
    cluster.start(OUTSIDER)
}
