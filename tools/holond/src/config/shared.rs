//! The settings that must be identical on all nodes, and their comparison.
//!
//! Nodes exchange the values instead of a checksum, so that `clusterctl status` can name the
//! setting that differs.

use super::{Config, Encryption};
use std::collections::{BTreeMap, BTreeSet};

/// Settings by name, as text.
pub(crate) type Shared = BTreeMap<String, String>;
/// A membership: the slot and the identity of each node. The identity is its public key, or its
/// name without WireGuard.
///
/// This is not a map, because serde cannot read integer keys inside a tagged enum.
pub(crate) type Members = BTreeSet<(u32, String)>;

impl Config {
    /// The settings that must be equal on all nodes.
    pub(crate) fn shared(&self) -> Shared {
        let mut shared = Shared::new();
        let mut put = |name: &str, text: String| shared.insert(name.into(), text);
        put("timescale", self.timescale.to_string());
        put("encryption", self.encryption.word().into());
        if self.encryption == Encryption::Wireguard {
            put("network", self.network.to_string());
        }
        if self.joined {
            put("joined", true.to_string());
            return shared;
        }
        for node in &self.nodes {
            let (name, port) = (node.name.to_ascii_lowercase(), node.outer.port());
            let key = node.key.as_ref().filter(|_| self.encryption == Encryption::Wireguard);
            let key = key.map(|key| format!(" with key {key}")).unwrap_or_default();
            let text = format!("{name} at {} port {port}{key}", node.host);
            put(&format!("slot {}", node.slot), text);
        }
        shared
    }

    /// The membership that the file describes.
    pub(crate) fn members(&self) -> Members {
        let id = |node: &super::NodeConfig| match (&node.key, self.encryption) {
            (Some(key), Encryption::Wireguard) => key.to_string(),
            _ => node.name.to_ascii_lowercase(),
        };
        self.nodes.iter().map(|node| (node.slot, id(node))).collect()
    }
}

/// Describes for the user how another node's settings differ from ours.
pub(crate) fn differences(theirs: &Shared, ours: &Shared) -> Vec<String> {
    let names: BTreeSet<&String> = theirs.keys().chain(ours.keys()).collect();
    let differ = names.into_iter().filter_map(|name| match (theirs.get(name), ours.get(name)) {
        (Some(theirs), Some(ours)) if theirs == ours => None,
        (Some(theirs), Some(ours)) => Some(format!("{name} is {theirs} there, {ours} here")),
        (Some(theirs), None) => Some(format!("{name} is {theirs} there, missing here")),
        (None, Some(ours)) => Some(format!("{name} is missing there, {ours} here")),
        (None, None) => None,
    });
    differ.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(lines: &str) -> Config {
        let text = format!(
            "[holon]\n{lines}\nencryption = \"plain\"\n\
             [[node]]\nslot = 0\nname = \"node1\"\naddr = \"192.0.2.1\"\n\
             [[node]]\nslot = 1\nname = \"node2\"\naddr = \"192.0.2.2\"\n"
        );
        Config::parse(&text, "node1").expect("good")
    }

    #[test]
    fn what_may_differ_is_not_told() {
        let ours = config("").shared();
        assert_eq!(config("place = [\"cc1\"]\nmtu = 1400").shared(), ours);
        let theirs = config("timescale = 4").shared();
        assert_eq!(differences(&theirs, &ours), ["timescale is 4 there, 1 here"]);
        let by = |files: &str| config(&format!("files = \"{files}\"")).shared();
        assert_eq!([by("nfs"), by("holonfs")], [by("tree"), by("tree")], "all select holonfs");
        assert_eq!(differences(&ours, &ours), [""; 0]);
    }

    #[test]
    fn builds_spread_without_a_word() {
        assert_eq!(config("").shared(), config("files = \"tree\"").shared());
        assert_eq!(config("").place, ["@compilers"]);
        assert_eq!(config("place = [\"cc1\"]").place, ["cc1"]);
        assert!(config("place = []").place.is_empty());
    }

    #[test]
    fn a_node_that_one_file_lacks_is_named() {
        let ours = config("").shared();
        let mut theirs = ours.clone();
        theirs.remove("slot 1");
        let node2 = "node2 at 192.0.2.2 port 288";
        let there = format!("slot 1 is missing there, {node2} here");
        assert_eq!(differences(&theirs, &ours), [there]);
        let here = format!("slot 1 is {node2} there, missing here");
        assert_eq!(differences(&ours, &theirs), [here]);
    }
}
