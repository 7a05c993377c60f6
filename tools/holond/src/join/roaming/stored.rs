//! The addresses that replace those in nodes.toml, which Holon never rewrites.

use crate::cluster::table::store;
use crate::config::{Config, Encryption, NodeConfig};
use crate::host::interfaces::Attachment;
use crate::wireguard;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

const FILE: &str = "addresses.json";

/// It applies only while nodes.toml has the same address and key, so an administrator's edit wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    configured: SocketAddr,
    key: Option<String>,
    current: IpAddr,
}

impl Entry {
    fn of(node: &NodeConfig) -> Self {
        let key = node.key.as_ref().map(ToString::to_string);
        Self { configured: node.outer, key, current: node.outer.ip() }
    }

    fn belongs_to(&self, node: &NodeConfig) -> bool {
        *self == Self { current: self.current, ..Self::of(node) }
    }
}

/// By slot. This node has an entry once it has seen its address on one of its interfaces. Otherwise
/// that is the address of a router which forwards to it, and must never be replaced.
pub(super) struct Addresses {
    dir: PathBuf,
    entries: BTreeMap<u32, Entry>,
}

impl Addresses {
    /// Addresses can be found again, so a damaged file counts as empty.
    pub(super) fn read(dir: &Path) -> Self {
        let bytes = std::fs::read(dir.join(FILE)).unwrap_or_default();
        Self { dir: dir.into(), entries: serde_json::from_slice(&bytes).unwrap_or_default() }
    }

    /// A node's address in nodes.toml, if it has an entry.
    pub(super) fn configured(&self, slot: u32) -> Option<IpAddr> {
        self.entries.get(&slot).map(|entry| entry.configured.ip())
    }

    /// This node's address in nodes.toml, if it uses another one but has that one again. A link
    /// that was briefly down must not leave the cluster's traffic on another network.
    pub(super) fn regained(&self, config: &Config, here: &Attachment) -> Option<IpAddr> {
        let current = config.own_node().outer.ip();
        self.configured(config.own).filter(|ip| *ip != current && here.has(*ip))
    }

    /// The address that a node without peers should change to. Nobody can confirm a `guess`, so a
    /// later one replaces it, even if the node still has that address.
    pub(super) fn when_alone(
        &self,
        config: &Config,
        here: &Attachment,
        guess: impl FnOnce() -> Option<IpAddr>,
    ) -> Option<IpAddr> {
        let configured = self.configured(config.own)?;
        let best = if here.has(configured) { configured } else { guess()? };
        (best != config.own_node().outer.ip()).then_some(best)
    }

    /// Gives this node its entry when that is due.
    pub(super) fn note_own(&mut self, config: &Config, here: &Attachment) {
        let own = config.own_node();
        if here.has(own.outer.ip()) && !self.entries.contains_key(&own.slot) {
            self.entries.insert(own.slot, Entry::of(own));
            self.save();
        }
    }

    /// Changes a node's address in the configuration, and for the next daemon.
    pub(super) fn set(&mut self, config: &Config, slot: u32, ip: IpAddr) {
        let Some(node) = config.node(slot).filter(|node| node.outer.ip() != ip) else { return };
        log::info!("the address of {} has changed from {} to {ip}", node.name, node.outer.ip());
        self.entries.entry(slot).or_insert_with(|| Entry::of(node)).current = ip;
        config.nodes.set_address(slot, ip);
        self.save();
    }

    fn save(&self) {
        let write = || -> Result<()> {
            store::put(&self.dir, FILE, &serde_json::to_vec(&self.entries)?)
                .with_context(|| format!("cannot write {}/{FILE}", self.dir.display()))
        };
        if let Err(error) = write() {
            log::warn!("{error:#}");
        }
    }

    fn apply(&mut self, config: &Config) {
        let count = self.entries.len();
        self.apply_unsaved(config);
        if self.entries.len() != count {
            self.save();
        }
    }

    fn apply_unsaved(&mut self, config: &Config) {
        self.entries.retain(|slot, it| config.node(*slot).is_some_and(|node| it.belongs_to(node)));
        for (slot, entry) in self.entries.iter().filter(|(_, it)| it.current != it.configured.ip())
        {
            config.nodes.set_address(*slot, entry.current);
        }
    }
}

/// Applies the stored addresses to a configuration that has just been read.
pub(crate) fn restore(config: &Config, dir: &Path) {
    let mut addresses = Addresses::read(dir);
    addresses.apply(config);
    let is_gone = || Attachment::read().is_ok_and(|here| !here.has(config.own_node().outer.ip()));
    let will_bind = config.encryption == Encryption::Plain && !wireguard::still_talks();
    // The module needs a local address, and no peer has confirmed another one yet.
    if will_bind && addresses.configured(config.own).is_some() && is_gone() {
        addresses.set(config, config.own, Ipv4Addr::LOCALHOST.into());
    }
}

/// Like [`restore`], for a command that must not write anything.
pub(crate) fn recall(config: &Config, dir: &Path) {
    Addresses::read(dir).apply_unsaved(config);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(second: &str) -> Config {
        let node = |slot, ip| format!("[[node]]\nslot={slot}\nname=\"n{slot}\"\naddr=\"{ip}\"\n");
        let nodes = node(0, "192.0.2.1") + &node(1, second);
        Config::parse(&format!("[holon]\nencryption=\"plain\"\n{nodes}"), "n0").expect("valid")
    }

    #[test]
    fn an_address_is_kept_until_the_administrator_changes_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let after_restart = |second| {
            let config = config(second);
            Addresses::read(dir.path()).apply(&config);
            config.nodes[1].addr.to_string()
        };
        Addresses::read(dir.path()).set(&config("192.0.2.2"), 1, [192, 0, 2, 9].into());
        assert_eq!(after_restart("192.0.2.2"), "192.0.2.9:288");
        assert_eq!(after_restart("192.0.2.3"), "192.0.2.3:288");
        assert_eq!(after_restart("192.0.2.2"), "192.0.2.2:288");
    }

    #[test]
    fn a_node_with_two_addresses_returns_to_the_configured_one() {
        let (dir, config) = (tempfile::tempdir().expect("a directory"), config("192.0.2.2"));
        let (wired, wireless) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([10, 0, 0, 1]));
        let with = |all: &[IpAddr]| Attachment {
            addresses: all.iter().copied().collect(),
            ..Attachment::default()
        };
        let mut addresses = Addresses::read(dir.path());
        addresses.set(&config, 0, wireless);
        assert_eq!(addresses.regained(&config, &with(&[wireless])), None);
        assert_eq!(addresses.regained(&config, &with(&[wired, wireless])), Some(wired));
        addresses.set(&config, 0, wired);
        assert_eq!(addresses.regained(&config, &with(&[wired, wireless])), None);
    }

    #[test]
    fn the_address_of_a_router_is_not_ours_to_replace() {
        let (dir, config) = (tempfile::tempdir().expect("a directory"), config("192.0.2.2"));
        let is_noted = |ip: [u8; 4]| {
            let here = Attachment { addresses: [ip.into()].into(), ..Attachment::default() };
            Addresses::read(dir.path()).note_own(&config, &here);
            Addresses::read(dir.path()).configured(0).is_some()
        };
        assert_eq!([[10, 0, 0, 1], [192, 0, 2, 1]].map(is_noted), [false, true]);
    }

    #[test]
    fn a_single_node_does_not_stay_with_its_first_guess() {
        let (dir, config) = (tempfile::tempdir().expect("a directory"), config("192.0.2.2"));
        let [first, bridge, leased] =
            [[192, 0, 2, 1], [172, 17, 0, 1], [192, 0, 2, 7]].map(IpAddr::from);
        let mut addresses = Addresses::read(dir.path());
        let mut after = |all: &[IpAddr], guess: Option<IpAddr>| {
            let here =
                Attachment { addresses: all.iter().copied().collect(), ..Attachment::default() };
            addresses.note_own(&config, &here);
            if let Some(ip) = addresses.when_alone(&config, &here, || guess) {
                addresses.set(&config, 0, ip);
            }
            config.own_node().outer.ip()
        };
        assert_eq!(after(&[bridge], Some(bridge)), first, "it may be a router's address");
        assert_eq!(after(&[bridge, first], Some(bridge)), first);
        assert_eq!(after(&[bridge], Some(bridge)), bridge);
        assert_eq!(after(&[bridge, leased], Some(leased)), leased);
        assert_eq!(after(&[bridge], None), leased);
        assert_eq!(after(&[bridge, first], Some(bridge)), first);
    }

    #[test]
    fn the_released_addresses_are_read() {
        let write = |dir: &Path| {
            Addresses::read(dir).set(&config("192.0.2.2"), 1, [192, 0, 2, 9].into());
        };
        holon_simkit::samples::check("addresses", write, |dir| {
            let config = config("192.0.2.2");
            recall(&config, dir);
            assert_eq!(config.nodes[1].addr.to_string(), "192.0.2.9:288");
        });
    }
}
