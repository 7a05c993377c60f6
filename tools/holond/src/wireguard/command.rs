//! Runs the `ip` command.

use super::problem::Problem;
use std::io::ErrorKind;
use std::process::{Command, Stdio};

/// Runs it with arguments that are separated by spaces, and returns its output.
pub(super) fn ip(args: &str) -> Result<String, Problem> {
    let failed = |why: String| Problem::Failed(format!("ip {args}"), why);
    let mut command = Command::new("ip");
    // Its errors become part of English messages.
    command.args(args.split(' ')).env("LC_ALL", "C").stdin(Stdio::null());
    let output = command.output().map_err(|error| match error.kind() {
        ErrorKind::NotFound => Problem::NoTool("ip", "iproute2"),
        _ => failed(error.to_string()),
    })?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
