//! Running other programs.

use std::process::{Command, Stdio};

use anyhow::{ensure, Context, Result};

/// Runs a command silently and gives what it printed; on failure what it said is in the error.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("run {command:?}"))?;
    let said = || {
        let both = [&output.stdout[..], &output.stderr[..]].concat();
        String::from_utf8_lossy(&both).trim_end().to_owned()
    };
    ensure!(output.status.success(), "{command:?}: {}\n{}", output.status, said());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
