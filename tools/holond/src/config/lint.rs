//! Finds settings that are valid TOML but cannot do what the administrator meant.
//!
//! `holond check` reports them as errors. The daemon only logs them and starts anyway, because a
//! node that ran with such a file must still start after an upgrade.

use super::{Encryption, NodeConfig};
use sched_migrate::policy::names::COMPILERS;
use std::net::IpAddr;

/// Why an entry of `place` can never match the file name of a program.
pub(super) fn place_entry(entry: &str) -> Option<String> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let names: Vec<&str> = entry.split(is_separator).filter(|name| !name.is_empty()).collect();
    let base_names: Vec<&str> = names.iter().filter_map(|name| name.rsplit('/').next()).collect();
    if names.is_empty() || base_names.contains(&"") {
        return Some(format!("place has the entry {entry:?}, which names no program: remove it"));
    }
    if base_names == [entry] && entry.starts_with('@') && entry != COMPILERS {
        return Some(format!("place has the unknown group {entry:?}: write {COMPILERS:?}"));
    }
    (base_names != [entry]).then(|| {
        format!(
            "place has the entry {entry:?}, but each entry must be the file name of one program: \
             write {base_names:?}"
        )
    })
}

/// Why the other nodes of a cluster cannot reach a node at its configured address.
pub(super) fn address(node: &NodeConfig, encryption: Encryption) -> Option<String> {
    let (name, host, ip) = (&node.name, &node.host, node.outer.ip());
    let kind = match ip {
        _ if ip.to_canonical().is_loopback() => "a loopback address",
        _ if ip.is_unspecified() => "the wildcard address",
        _ if ip.is_multicast() => "a multicast address",
        IpAddr::V4(ip) if ip.is_broadcast() => "the broadcast address",
        IpAddr::V6(_) if encryption == Encryption::Plain => {
            "an IPv6 address, which requires encryption = \"wireguard\""
        }
        IpAddr::V4(_) | IpAddr::V6(_) => return None,
    };
    let remedy = format!("use the IP address at which the other nodes reach {name}");
    Some(match host.parse::<IpAddr>() {
        Ok(_) => format!("addr of {name} is {ip}, {kind}: {remedy}"),
        Err(_) => format!(
            "addr of {name} is \"{host}\", which resolves here to {ip}, {kind}: correct \
             /etc/hosts, or {remedy}"
        ),
    })
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn mistakes(setting: &str, addresses: &[&str]) -> String {
        let node = |(slot, addr)| {
            format!("[[node]]\nslot = {slot}\nname = \"node{slot}\"\naddr = \"{addr}\"\n")
        };
        let nodes: String = addresses.iter().enumerate().map(node).collect();
        let text = format!("[holon]\n{setting}\nencryption = \"plain\"\n{nodes}");
        Config::parse(&text, "node0").expect("the daemon still starts").mistakes.to_string()
    }

    #[test]
    fn an_address_that_peers_cannot_reach_is_reported() {
        for addr in ["127.0.1.1", "0.0.0.0", "224.0.0.1", "255.255.255.255", "2001:db8::1"] {
            let said = mistakes("", &[addr, "192.0.2.2"]);
            assert!(said.starts_with(&format!("line 4: addr of node0 is {addr}, ")), "{said}");
        }
        let said = mistakes("", &["localhost", "192.0.2.2"]);
        assert!(said.contains("a loopback address: correct /etc/hosts"), "{said}");
        assert_eq!(mistakes("", &["192.0.2.1", "192.0.2.2"]), "");
        assert_eq!(mistakes("", &["127.0.0.1"]), "", "a single node has no peers");
    }

    #[test]
    fn a_place_entry_that_matches_no_program_is_reported() {
        let of = |list: &str| mistakes(&format!("place = {list}"), &["192.0.2.1"]);
        for (list, remedy) in [
            (r#"["cc1, cc1plus"]"#, r#"write ["cc1", "cc1plus"]"#),
            (r#"["cc1 "]"#, r#"write ["cc1"]"#),
            (r#"["/usr/bin/as"]"#, r#"write ["as"]"#),
            (r#"["@compiler"]"#, r#"write "@compilers""#),
            (r#"[""]"#, "remove it"),
        ] {
            assert!(of(list).starts_with("line 2: ") && of(list).ends_with(remedy), "{}", of(list));
        }
        assert_eq!(of(r#"["cc1", "clang++-19", "@compilers"]"#), "");
    }
}
