//! The IP addresses of a job that has its own: who may have which, and the interface that carries
//! them on each node.
//!
//! The interface has a different MAC address on each node. With a common one, the idle interface
//! would take the frames of clients on the same node, and would move the address in the switches'
//! tables.

pub(super) mod holds;
mod hook;
mod local;
pub(crate) mod recovery;
mod watch;

use super::Jobs;
use crate::cluster::record::{JobRecord, JobState};
use crate::config::JobInterface;
use crate::node::Node;
use anyhow::{bail, ensure, Context, Result};
use holon_api::request::RunSpec;
use holon_api::{ApiError, Code};
use ipnet::IpNet;
use nix::net::if_::InterfaceFlags;
use nix::sched::{setns, CloneFlags};
use std::fs::{self, File};
use std::net::IpAddr;
use std::process::Command;
use std::time::{Duration, Instant};
pub(crate) use watch::watch;

/// The name of the interface in the job.
const INTERFACE: &str = "job0";
const ADDRESSES_MAX: usize = 8;
/// The ipvlan interfaces of one parent cannot share an address, and that of a job's previous stay
/// on this node lasts until the module has relayed its packets, for up to 15 s.
const RELEASE_TIME: Duration = Duration::from_secs(20);
const RELEASE_POLL_TIME: Duration = Duration::from_millis(100);

/// Checks that a user may start a job with the addresses that it asks for.
pub(crate) fn check(jobs: &Jobs, spec: &RunSpec, uid: u32) -> Result<(), ApiError> {
    let refused = |why: String| ApiError::new(Code::RunFailed, "cannot start the job", why);
    if spec.addresses.is_empty() {
        return Ok(());
    }
    if spec.addresses.len() > ADDRESSES_MAX {
        return Err(refused(format!("a job can have at most {ADDRESSES_MAX} addresses")));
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
pub(crate) fn check_unused(jobs: &Jobs, job: u32, addresses: &[IpNet]) -> Result<(), ApiError> {
    let state = jobs.cluster.state();
    let is_live = |it: &JobRecord| !it.state().is_over() || it.state() == JobState::Fenced;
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

/// The flags of an interface in this thread's network namespace, if it exists.
fn flags_of(name: &str) -> Result<Option<InterfaceFlags>> {
    let mut all = nix::ifaddrs::getifaddrs().context("cannot list the interfaces")?;
    Ok(all.find(|it| it.interface_name == name).map(|it| it.flags))
}

fn check_carrier(name: &str) -> Result<()> {
    let flags = flags_of(name)?.unwrap_or(InterfaceFlags::empty());
    ensure!(flags.contains(InterfaceFlags::IFF_UP), "{name} is down; run `ip link set {name} up`");
    let is_running = flags.contains(InterfaceFlags::IFF_RUNNING);
    ensure!(is_running, "{name} has no carrier; see `ip link show {name}`");
    Ok(())
}

fn ip(args: &[&str]) -> Result<String> {
    run("ip", args)
}

fn run(program: &str, args: &[&str]) -> Result<String> {
    let line = || format!("`{program} {}`", args.join(" "));
    let output = Command::new(program).args(args).env("LC_ALL", "C").output();
    let output = output.with_context(|| format!("cannot run {}", line()))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{} failed: {}", line(), said.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Fails if this node cannot give a job these addresses, or their link does not work.
pub(crate) fn check_reachable(addresses: &[IpNet]) -> Result<()> {
    if !addresses.is_empty() {
        check_carrier(parent(&interfaces()?, addresses)?)?;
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
pub(super) fn connect(node: &Node, init_pid: i32, addresses: &[IpNet]) -> Result<()> {
    let own = interfaces()?;
    let parent = parent(&own, addresses)?;
    let (gateways, pid) = (gateways(parent, addresses)?, init_pid.to_string());
    let (kind, mode, patience) = match node.config.job_interface {
        JobInterface::Macvlan => ("macvlan", "bridge", Duration::ZERO),
        JobInterface::Ipvlan => ("ipvlan", "l2", node.time(RELEASE_TIME)),
    };
    let add = ["link", "add", "link", parent, "name", INTERFACE, "netns", &pid];
    ip(&[add.as_slice(), &["type", kind, "mode", mode]].concat())?;
    inside(init_pid, || configure(addresses, &gateways, Instant::now() + patience))
}

/// Calls `act` in the network namespace of a job's init.
fn inside<T: Send>(init_pid: i32, act: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let path = format!("/proc/{init_pid}/ns/net");
    let namespace = File::open(path).context("the job's init has gone")?;
    // Only this thread, and the commands that it runs, enter the namespace.
    let enter = || {
        setns(&namespace, CloneFlags::CLONE_NEWNET).context("cannot enter the job's network")?;
        act()
    };
    std::thread::scope(|scope| scope.spawn(enter).join()).ok().context("a thread has panicked")?
}

fn set_sysctl(name: &str, value: &str) -> Result<()> {
    let path = format!("/proc/sys/net/{name}");
    match fs::write(&path, value) {
        // The kernel may lack IPv6 or Multipath TCP.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.with_context(|| format!("cannot write {path}")),
    }
}

/// Sets up the job's interface. An address that is refused is tried again until `limit`.
fn configure(addresses: &[IpNet], gateways: &[IpAddr], limit: Instant) -> Result<()> {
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
    settings.iter().try_for_each(|(name, value)| set_sysctl(name, value))?;
    for address in addresses {
        let flag = if address.addr().is_ipv6() { ["nodad"].as_slice() } else { &["brd", "+"] };
        let text = address.to_string();
        let add = [&["address", "add", &text, "dev", INTERFACE], flag].concat();
        while let Err(error) = ip(&add) {
            ensure!(Instant::now() < limit, error);
            std::thread::sleep(RELEASE_POLL_TIME);
        }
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

    pub(super) fn nets(all: &[&str]) -> Vec<IpNet> {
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
    fn an_interface_that_is_not_up_is_named_with_a_remedy() {
        let error = check_carrier("no-such-link").expect_err("missing").to_string();
        assert!(error.contains("`ip link set no-such-link up`"), "{error}");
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
