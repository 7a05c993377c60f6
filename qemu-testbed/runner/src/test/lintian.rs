//! Checks the packages for users against Debian's policy.

use std::process::Command;

use anyhow::Result;

use crate::{build, process};

/// Builds the packages, and fails if lintian finds an error. It also prints the warnings.
pub(super) fn check() -> Result<()> {
    let packages = build::for_users()?;
    // The configuration of the host's user could hide errors.
    let options = ["--no-cfg", "--allow-root", "--fail-on", "error"];
    process::run(Command::new("lintian").args(options).args(packages))
}
