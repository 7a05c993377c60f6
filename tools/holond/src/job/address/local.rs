//! Lets the programs of a node reach a service that runs on it.
//!
//! Neither macvlan nor ipvlan passes packets between an interface and its parent. A veth pair does,
//! with a route to the other side at each end. It has no IP address and does not use ARP, so it
//! changes nothing that the node tells its network, and the kernel removes the routes with it.

use super::{inside, ip, run, set_sysctl};
use crate::host::cgroup::{self, Instance};
use anyhow::Result;
use ipnet::IpNet;
use std::net::IpAddr;

/// The name of the end in the service.
const INNER: &str = "node0";
/// Without ARP, an interface sends to its own MAC address, so both ends need the same one.
const MAC: &str = "02:00:00:00:00:01";

/// An address of the service, and the node's address in the same network.
pub(super) type Pair = (IpAddr, IpAddr);

pub(super) fn pairs(own: &[(String, IpNet)], addresses: &[IpNet]) -> Vec<Pair> {
    let pair = |ip: IpAddr| {
        let (_, net) = own.iter().find(|(name, net)| name != "lo" && net.contains(&ip))?;
        Some((ip, net.addr()))
    };
    addresses.iter().map(IpNet::addr).filter_map(pair).collect()
}

/// The name of the end on the node. The pair of an earlier run may not be gone yet.
fn outer(init_pid: i32) -> String {
    format!("holon-{init_pid}")
}

/// Whether the node routes to the service. A route disappears with the node's address, even if that
/// comes back at once.
pub(super) fn is_routed(init_pid: i32, pairs: &[Pair]) -> bool {
    let table = if pairs.iter().any(|it| it.0.is_ipv4()) { "route" } else { "ipv6_route" };
    let (routes, name) = (std::fs::read_to_string(format!("/proc/net/{table}")), outer(init_pid));
    routes.is_ok_and(|it| it.split_whitespace().any(|word| word == name))
}

pub(super) fn disconnect(init_pid: i32) {
    // This fails if there is none.
    let _ = ip(&["link", "delete", "dev", &outer(init_pid)]);
}

/// Replaces the veth pair of a service.
pub(super) fn connect(init_pid: i32, pairs: &[Pair]) -> Result<()> {
    disconnect(init_pid);
    if pairs.is_empty() {
        return Ok(());
    }
    let (outer, pid) = (outer(init_pid), init_pid.to_string());
    let end = |name| ["name", name, "address", MAC, "arp", "off"];
    let (add, peer) = (["link", "add"], ["type", "veth", "peer"]);
    ip(&[add.as_slice(), &end(&outer), &peer, &end(INNER), &["netns", &pid]].concat())?;
    inside(init_pid, || raise(INNER, pairs.iter().map(|(service, node)| (node, service))))?;
    raise(&outer, pairs.iter().map(|(service, node)| (service, node)))
}

/// Brings one end up, with routes that are given as destination and source.
fn raise<'a>(name: &str, routes: impl Iterator<Item = (&'a IpAddr, &'a IpAddr)>) -> Result<()> {
    set_sysctl(&format!("ipv6/conf/{name}/addr_gen_mode"), "1")?;
    set_sysctl(&format!("ipv6/conf/{name}/accept_ra"), "0")?;
    ip(&["link", "set", "dev", name, "up"])?;
    for (to, from) in routes {
        ip(&["route", "replace", &to.to_string(), "dev", name, "src", &from.to_string()])?;
    }
    Ok(())
}

/// Has systemd delete the pair when the service's processes are gone. The module can fence them
/// while no daemon runs, and keeps their namespace until one returns. The route would hide the
/// service's next home from this node for as long.
pub(super) fn bind_to_scope(instance: Instance, init_pid: i32) -> Result<()> {
    let outer = outer(init_pid);
    let args: &[&str] = &[
        &format!("--unit=holon-link-{init_pid}"),
        &format!("--description=Route to Holon job {}", instance.job),
        &format!("--property=BindsTo={}", cgroup::scope(instance)),
        &format!("--property=ExecStop=-ip link delete dev {outer}"),
        "--property=DefaultDependencies=no",
        "--property=StandardError=null",
        "--remain-after-exit",
        "--collect",
        "--no-block",
        "true",
    ];
    run("systemd-run", args).map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::tests::nets;
    use super::*;

    #[test]
    fn each_address_is_reached_from_the_nodes_first_one_in_its_network() {
        let all = nets(&["10.0.0.1/8", "192.0.2.1/24", "192.0.2.2/24"]);
        let own: Vec<_> = all.into_iter().map(|it| ("eth0".to_owned(), it)).collect();
        let ip = |text: &str| text.parse::<IpAddr>().expect("an IP");
        let found = pairs(&own, &nets(&["2001:db8::7/64", "192.0.2.7/24"]));
        assert_eq!(found, [(ip("192.0.2.7"), ip("192.0.2.1"))]);
    }
}
