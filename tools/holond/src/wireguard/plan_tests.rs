//! Checks which commands are planned for each state of the interfaces.

use super::super::tests::config;
use super::*;

/// As iproute2 prints it.
const LINKS: &str = r#"[
    {"ifindex":1,"ifname":"lo","flags":["LOOPBACK"],"mtu":65536,
     "addr_info":[{"family":"inet","local":"127.0.0.1","prefixlen":8,"scope":"host"},
                  {"family":"inet6","local":"::1","prefixlen":128}]},
    {"ifindex":3,"ifname":"eth1","mtu":1500,"linkinfo":{},
     "addr_info":[{"family":"inet","local":"10.77.0.1","prefixlen":24}]},
    {}]"#;

fn links(more: &str) -> Vec<Link> {
    let mut all: Vec<Link> = serde_json::from_str(LINKS).expect("a list");
    if !more.is_empty() {
        all.push(serde_json::from_str(more).expect("a link"));
    }
    all
}

fn ours_with(addresses: &str, kind: &str) -> Vec<Link> {
    links(&format!(
        r#"{{"ifindex":7,"ifname":"holon0","mtu":1420,"linkinfo":{{"info_kind":"{kind}"}},
            "addr_info":[{addresses}]}}"#
    ))
}

fn planned(links: &[Link], index: Option<u32>) -> Result<Vec<String>, Problem> {
    commands(&config(), links, 1420, index)
}

const WALL: &str = "route replace blackhole 10.213.77.0/24 metric 65535 proto 177";
const REST: [&str; 1] = ["link set dev holon0 mtu 1420"];

#[test]
fn an_interface_is_made_from_nothing() {
    let calls = planned(&links(""), None).expect("a plan");
    let first =
        ["link add name holon0 type wireguard", WALL, "address add 10.213.77.1/24 dev holon0"];
    assert_eq!(calls, [&first[..], &REST].concat());
    let again = planned(&links(""), Some(7)).expect("a plan");
    assert_eq!(again[0], "link add name holon0 index 7 type wireguard");
}

#[test]
fn what_is_there_stays() {
    let right = r#"{"family":"inet","local":"10.213.77.1","prefixlen":24}"#;
    let calls = planned(&ours_with(right, "wireguard"), Some(7)).expect("a plan");
    assert_eq!(calls, [&[WALL][..], &REST].concat());
    let old = r#"{"family":"inet","local":"10.9.9.1","prefixlen":24}"#;
    let calls = planned(&ours_with(old, "wireguard"), None).expect("a plan");
    let first =
        [WALL, "address del 10.9.9.1/24 dev holon0", "address add 10.213.77.1/24 dev holon0"];
    assert_eq!(calls, [&first[..], &REST].concat());
}

#[test]
fn what_belongs_to_others_is_refused_by_name() {
    assert_eq!(planned(&ours_with("", "dummy"), None), Err(Problem::NotOurs));
    let taken = links(
        r#"{"ifindex":9,"ifname":"docker0","mtu":1500,
            "addr_info":[{"family":"inet","local":"10.213.0.1","prefixlen":16}]}"#,
    );
    let problem = planned(&taken, None).expect_err("taken");
    assert_eq!(problem, Problem::AddressTaken("docker0".into(), Network::default()));
    assert!(problem.to_string().contains("docker0 has an address in 10.213.77.0/24"), "{problem}");
}

#[test]
fn the_tunnel_fits_the_narrowest_way() {
    let all = links(r#"{"ifindex":4,"ifname":"eth2","mtu":9000}"#);
    let of = |text: &str| mtu(&all, &serde_json::from_str::<Vec<Route>>(text).expect("routes"));
    assert_eq!(of("[]"), 1420);
    assert_eq!(of(r#"[{"dst":"10.77.0.2","dev":"eth1"}]"#), 1420);
    assert_eq!(of(r#"[{"dev":"eth2","metrics":[]}]"#), 8920);
    assert_eq!(of(r#"[{"dev":"eth2"},{"dev":"eth1"}]"#), 1420);
    assert_eq!(of(r#"[{"dev":"eth2","metrics":[{"mtu":1400}]}]"#), 1320);
    assert_eq!(of(r#"[{"dev":"lo"}]"#), 8980);
    assert_eq!(of(r#"[{"dev":"eth1","metrics":[{"mtu":576}]}]"#), 576);
    assert_eq!((payload(1420), payload(576), payload(8980)), (1392, 1232, 8952));
}

#[test]
fn the_own_address_is_never_debians_loopback_alias() {
    let links = ["127.0.1.1", "192.0.2.1", "198.51.100.1"].map(|ip| Link {
        ifname: ip.into(),
        addr_info: vec![Address { local: ip.into(), prefixlen: 24 }],
        ..Link::default()
    });
    let [alias, first, second] =
        [0, 1, 2].map(|i| links[i].ifname.parse::<IpAddr>().expect("an IP"));
    let default = [Route::through(&links[2])];
    assert_eq!(own_address(&links, &[first], &default), Some(first));
    assert_eq!(own_address(&links, &[alias], &default), Some(second));
    assert_eq!(own_address(&links[..2], &[alias], &[]), Some(first));
    assert_eq!(own_address(&links, &[], &[]), None);
}
