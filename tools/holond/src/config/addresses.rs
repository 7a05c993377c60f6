//! The keys that say how the addresses of jobs get onto this node's network.

use super::table::{Lined, Source, Table};
use std::path::PathBuf;

/// The kind of interface that carries a job's addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum JobInterface {
    /// It has a MAC address of its own.
    #[default]
    Macvlan,
    /// It shares the node's MAC address.
    Ipvlan,
}

pub(super) fn interface(source: &mut Source<'_>, holon: &mut Table<'_>) -> JobInterface {
    let words = [("macvlan", JobInterface::Macvlan), ("ipvlan", JobInterface::Ipvlan)];
    holon.word(source, "job_interface", &words).unwrap_or_default()
}

pub(super) fn hook(source: &mut Source<'_>, holon: &mut Table<'_>) -> Option<PathBuf> {
    let Lined { line, value } = holon.text(source, "address_hook")?;
    if !value.starts_with('/') {
        let wanted = "the absolute path of a program";
        source.faults.push(line, format!("address_hook is \"{value}\", but must be {wanted}"));
    }
    Some(value.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn the_default_is_macvlan_without_a_hook() {
        let parse = |line: &str| {
            let node = "[[node]]\nslot=0\nname=\"a\"\naddr=\"10.0.0.1\"";
            let config =
                Config::parse(&format!("[holon]\nencryption=\"plain\"\n{line}\n{node}"), "a");
            config.map(|it| (it.job_interface, it.address_hook)).map_err(|it| it.to_string())
        };
        assert_eq!(parse(""), Ok((JobInterface::Macvlan, None)));
        let both = parse("job_interface=\"ipvlan\"\naddress_hook=\"/opt/claim\"");
        assert_eq!(both, Ok((JobInterface::Ipvlan, Some("/opt/claim".into()))));
        assert!(parse("job_interface=\"veth\"").expect_err("unknown").contains("\"ipvlan\""));
        assert!(parse("address_hook=\"claim\"").expect_err("relative").contains("absolute"));
    }
}
