//! Makes node1 unlike the other nodes, as real machines are. It gets the package of `guest/unlike`,
//! which has a program, and adds a group of the test user and a mount.

use std::process::Command;

use anyhow::Result;

use super::client::Instance;
use crate::{environment, place, process};

const NODE: usize = 1;
const PACKAGE: &str = "only-on-node1";

/// Makes the nodes of a running cluster differ or be alike, unless they already do.
pub(crate) fn configure(instance: &mut Instance, are_unlike: bool) -> Result<()> {
    if instance.config.are_unlike == are_unlike {
        return Ok(());
    }
    instance.config.are_unlike = are_unlike;
    match are_unlike {
        true => apply(instance, NODE)?,
        false => drop(instance.ssh(NODE)?.sh(&format!("dpkg --purge {PACKAGE} && sync"))?),
    }
    instance.config.store()
}

/// Gives a node with a fresh disk its differences, if it has any.
pub(super) fn apply(instance: &Instance, node: usize) -> Result<()> {
    if node != NODE || !instance.config.are_unlike {
        return Ok(());
    }
    let (package, ssh) = (instance.config.file(node, "deb"), instance.ssh_unchecked(node)?);
    environment::with_usual_modes(&place::recipe().join("unlike"), |files| {
        let mut build = Command::new("dpkg-deb");
        process::output(build.args(["--root-owner-group", "-Znone", "-b"]).arg(files).arg(&package))
    })?;
    let copy = format!("/run/{PACKAGE}.deb");
    ssh.push(&package, &copy)?;
    ssh.sh(&format!("dpkg --force-unsafe-io -i {copy} && rm {copy} && sync")).map(drop)
}
