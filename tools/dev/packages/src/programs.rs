//! Builds programs with cargo.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::run;

/// Crates whose programs are in packages for users.
pub const TOOLS: &[&str] = &["holond", "clusterctl"];

/// A program's name, and where it is.
pub type Program = (String, PathBuf);

/// Builds all programs of some crates, with further arguments for cargo.
pub fn build(repo: &Path, crates: &[&str], args: &[&str]) -> Result<Vec<Program>> {
    let mut command = Command::new("cargo");
    command.current_dir(repo).args(["build", "--quiet"]).args(args);
    command.arg("--message-format=json-render-diagnostics");
    for name in crates {
        command.args(["--package", name]);
    }
    Ok(run::output(&mut command)?.lines().filter_map(program).collect())
}

fn program(line: &str) -> Option<Program> {
    let message: Value = serde_json::from_str(line).ok()?;
    let path = PathBuf::from(message.get("executable")?.as_str()?);
    let name = path.file_name().context("a program has a name").ok()?;
    Some((name.to_string_lossy().into_owned(), path))
}
