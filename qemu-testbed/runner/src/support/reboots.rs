//! Reboots node2, and reads what it says on its way down.

use super::cluster::{eventually, Cluster};
use crate::instance::control::Boot;
use anyhow::Result;
use std::fs;
use std::time::Duration;

/// The time limit for a shutdown under emulation.
pub(crate) const DOWN: Duration = Duration::from_secs(300);

/// The kernel's last message before a reboot.
pub(crate) const RESTARTS: &str = "reboot: Restarting system";

/// Reboots node2, and returns what its console has shown. The boot is still under way afterwards.
pub(crate) fn go_down(cluster: &mut Cluster) -> Result<String> {
    let before = console(cluster)?.len();
    let said = |cluster: &mut Cluster| -> Result<String> {
        Ok(String::from_utf8_lossy(&console(cluster)?[before..]).into_owned())
    };
    // The connection may close before the status arrives.
    cluster.capture(2, "systemctl reboot")?;
    eventually("node2 to go down", DOWN, || Ok(said(cluster)?.contains(RESTARTS).then_some(())))?;
    let said = said(cluster)?;
    // After a reset QEMU keeps the code that it has translated, and each store to such a page is
    // slow. Unpacking the kernel over them can take a quarter of an hour, so use a new QEMU.
    cluster.kill(2)?;
    cluster.instance().start(2, Boot::Cold)?;
    Ok(said)
}

/// The console log of node2.
pub(crate) fn console(cluster: &mut Cluster) -> Result<Vec<u8>> {
    Ok(fs::read(cluster.instance().config.file(2, "serial.log"))?)
}
