//! The IP addresses of a job that has its own: who may have which, and the interface that carries
//! them on each node.
//!
//! Each node's interface has its own MAC address. With a common one, the idle interface would take
//! the frames of clients on the same node, and would move the address in the switches' tables.

use super::Jobs;
use crate::cluster::record::{JobRecord, JobState};
use anyhow::{bail, ensure, Context, Result};
use holon_api::request::RunSpec;
use holon_api::{ApiError, Code};
use ipnet::IpNet;
use nix::sched::{setns, CloneFlags};
use std::fs::{self, File};
use std::net::IpAddr;
use std::process::Command;

/// The name of the interface in the job.
const INTERFACE: &str = "job0";
const ADDRESSES_MAX: usize = 8;

/// Checks that a user may start a job with the addresses that it asks for.
pub(super) fn check(jobs: &Jobs, spec: &RunSpec, uid: u32) -> Result<(), ApiError> {
    let refused = |why: String| ApiError::new(Code::RunFailed, "cannot start the job", why);
    if spec.addresses.is_empty() {
        return Ok(());
    }
    if spec.balance == Some(true) || spec.addresses.len() > ADDRESSES_MAX {
        return Err(refused(format!(
            "a job with its own address cannot be balanced, or have more than {ADDRESSES_MAX} \
             addresses"
        )));
    }
    let config = &jobs.node.config;
    let uid = spec.service.as_ref().map_or(uid, |it| it.started_by);
    let own: Vec<_> = interfaces().map_err(|error| refused(format!("{error:#}")))?;
    for address in &spec.addresses {
        let ip = address.addr();
        if !is_allowed(&config.job_addresses, ip, uid) {
            return Err(refused(format!("{ip} is not among the addresses for jobs"))
                .fix("have an administrator add it to job_addresses in nodes.toml"));
        }
        let is_nodes = config.nodes.iter().any(|it| [it.addr.ip(), it.outer.ip()].contains(&ip));
        if is_nodes || own.iter().any(|(_, it)| it.addr() == ip) {
            return Err(refused(format!("{ip} belongs to a node")).fix("choose an unused address"));
        }
    }
    parent(&own, &spec.addresses).map(drop).map_err(|error| refused(format!("{error:#}")))
}

/// An address lets its user take over the traffic of any machine on the network, so only root may
/// choose one freely.
fn is_allowed(ranges: &[IpNet], ip: IpAddr, uid: u32) -> bool {
    uid == 0 || ranges.iter().any(|range| range.contains(&ip))
}

/// Fails if another job has one of the addresses of `job`. Its record must exist already, so that
/// two jobs that start on one node at once see each other.
pub(super) fn check_unused(jobs: &Jobs, job: u32, addresses: &[IpNet]) -> Result<(), ApiError> {
    let state = jobs.cluster.state();
    let is_live = |it: &JobRecord| !it.state.is_over() || it.state == JobState::Fenced;
    for other in state.jobs.all().filter(|it| it.job != job && is_live(it)) {
        let is_taken = |ip: &IpAddr| other.addresses.iter().any(|it| it.addr() == *ip);
        if let Some(ip) = addresses.iter().map(IpNet::addr).find(is_taken) {
            let why = format!("job {} has the address {ip}", other.job);
            return Err(ApiError::new(Code::RunFailed, "cannot start the job", why)
                .fix("end that job, or choose another address"));
        }
    }
    Ok(())
}

/// This node's addresses, with the names of their interfaces.
fn interfaces() -> Result<Vec<(String, IpNet)>> {
    let ip = |it: nix::sys::socket::SockaddrStorage| {
        let four = it.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
        four.or(it.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
    };
    let all = nix::ifaddrs::getifaddrs().context("cannot list this node's interfaces")?;
    let with_address = all.filter_map(|it| {
        let net = IpNet::with_netmask(ip(it.address?)?, ip(it.netmask?)?).ok()?;
        // An address with a label is listed as "eth0:label".
        Some((it.interface_name.split(':').next()?.to_owned(), net))
    });
    Ok(with_address.collect())
}

/// The interface of this node that is in the network of one of the addresses.
fn parent<'a>(own: &'a [(String, IpNet)], addresses: &[IpNet]) -> Result<&'a str> {
    let mut found = own.iter().filter(|(name, net)| {
        name != "lo" && addresses.iter().any(|address| net.contains(&address.addr()))
    });
    let Some((name, _)) = found.next() else {
        let listed: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        bail!("this node has no interface in the network of {}", listed.join(" or "));
    };
    ensure!(found.all(|(other, _)| other == name), "the addresses are on different interfaces");
    Ok(name)
}

fn ip(args: &[&str]) -> Result<String> {
    let line = || format!("`ip {}`", args.join(" "));
    let output = Command::new("ip").args(args).env("LC_ALL", "C").output();
    let output = output.with_context(|| format!("cannot run {}; install iproute2", line()))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{} failed: {}", line(), said.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Fails if this node cannot give a job these addresses.
pub(crate) fn check_reachable(addresses: &[IpNet]) -> Result<()> {
    if !addresses.is_empty() {
        parent(&interfaces()?, addresses)?;
    }
    Ok(())
}

/// The default gateways of the parent interface that the job can reach.
fn gateways(parent: &str, addresses: &[IpNet]) -> Result<Vec<IpAddr>> {
    #[derive(serde::Deserialize)]
    struct Route {
        gateway: Option<IpAddr>,
    }
    let is_reachable = |gateway: &IpAddr| {
        addresses.iter().any(|address| match (address, gateway) {
            (IpNet::V6(_), IpAddr::V6(it)) if it.is_unicast_link_local() => true,
            _ => address.contains(gateway),
        })
    };
    let mut found = Vec::new();
    for family in ["-4", "-6"] {
        let routes = ip(&[family, "-json", "route", "show", "default", "dev", parent])?;
        let routes: Vec<Route> = serde_json::from_str(&routes).unwrap_or_default();
        found.extend(routes.into_iter().filter_map(|it| it.gateway).find(is_reachable));
    }
    Ok(found)
}

/// Gives the network namespace of a job's init its interface. The job must be registered with the
/// module, which keeps the interface silent on all nodes but one.
pub(super) fn connect(init_pid: i32, addresses: &[IpNet]) -> Result<()> {
    let own = interfaces()?;
    let parent = parent(&own, addresses)?;
    let (gateways, pid) = (gateways(parent, addresses)?, init_pid.to_string());
    let macvlan = ["type", "macvlan", "mode", "bridge"];
    ip(&[["link", "add", "link", parent, "name", INTERFACE, "netns", &pid].as_slice(), &macvlan]
        .concat())?;
    let namespace = File::open(format!("/proc/{pid}/ns/net")).context("the job's init has gone")?;
    // Only this thread, and the commands that it runs, enter the namespace.
    let inside = || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).context("cannot enter the job's network")?;
        configure(addresses, &gateways)
    };
    std::thread::scope(|scope| scope.spawn(inside).join()).ok().context("a thread has panicked")?
}

fn configure(addresses: &[IpNet], gateways: &[IpAddr]) -> Result<()> {
    // The interface announces itself when it comes up. It takes no address from its MAC address or
    // from a router, because those would not move. Nor would Multipath TCP, which Go programs use
    // if it is available.
    let settings = [
        (format!("ipv4/conf/{INTERFACE}/arp_notify"), "1"),
        (format!("ipv6/conf/{INTERFACE}/ndisc_notify"), "1"),
        (format!("ipv6/conf/{INTERFACE}/accept_ra"), "0"),
        (format!("ipv6/conf/{INTERFACE}/addr_gen_mode"), "1"),
        ("mptcp/enabled".into(), "0"),
    ];
    for (name, value) in settings {
        let path = format!("/proc/sys/net/{name}");
        match fs::write(&path, value) {
            // The kernel may lack IPv6 or Multipath TCP.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            other => other.with_context(|| format!("cannot write {path}"))?,
        }
    }
    for address in addresses {
        let flag = if address.addr().is_ipv6() { ["nodad"].as_slice() } else { &["brd", "+"] };
        ip(&[&["address", "add", &address.to_string(), "dev", INTERFACE], flag].concat())?;
    }
    ip(&["link", "set", "lo", "up"])?;
    ip(&["link", "set", INTERFACE, "up"])?;
    gateways.iter().try_for_each(|gateway| {
        ip(&["route", "add", "default", "via", &gateway.to_string(), "dev", INTERFACE]).map(drop)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nets(all: &[&str]) -> Vec<IpNet> {
        all.iter().map(|it| it.parse().expect("a network")).collect()
    }

    #[test]
    fn only_root_may_take_an_address_outside_the_ranges() {
        let (ranges, ip) = (nets(&["192.0.2.128/25"]), |text: &str| text.parse().expect("an IP"));
        assert!(is_allowed(&ranges, ip("192.0.2.200"), 1000));
        assert!(!is_allowed(&ranges, ip("192.0.2.1"), 1000));
        assert!(is_allowed(&[], ip("192.0.2.1"), 0));
    }

    #[test]
    fn the_parent_is_the_one_interface_in_the_network() {
        let names = ["lo", "eth0", "eth1"].map(String::from);
        let own: Vec<_> =
            names.into_iter().zip(nets(&["127.0.0.1/8", "192.0.2.1/24", "10.0.0.1/8"])).collect();
        let of = |addresses| parent(&own, &nets(addresses)).ok();
        assert_eq!(of(&["2001:db8::7/64", "192.0.2.7/24"]), Some("eth0"));
        assert_eq!(of(&["192.0.2.7/24", "10.0.0.7/8"]), None);
        assert_eq!(of(&["127.0.0.7/8"]), None);
    }
}
