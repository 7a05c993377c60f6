//! Keeps paths of the machine that builds out of the messages of what it builds, which name source
//! files.

use std::env;
use std::path::{Path, PathBuf};

use anyhow::{ensure, Context, Result};

use crate::module;

/// rustc's options for it.
pub(crate) fn flags(repo: &Path) -> Result<Vec<String>> {
    let cargo = match env::var_os("CARGO_HOME") {
        Some(home) => PathBuf::from(home),
        None => PathBuf::from(env::var_os("HOME").context("HOME is not set")?).join(".cargo"),
    };
    let repo = repo.canonicalize().with_context(|| repo.display().to_string())?;
    let places =
        [(repo, "holon"), (cargo.join("registry/src"), "crates"), (module::rust()?, "rust")];
    places.iter().map(|(path, name)| flag(path, name)).collect()
}

fn flag(path: &Path, name: &str) -> Result<String> {
    let path = path.display().to_string();
    ensure!(
        !path.contains(char::is_whitespace),
        "`{path}` has a blank in it, which the module's Makefile can't take: use a path without one"
    );
    Ok(format!("--remap-path-prefix={path}=/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_a_blank_is_refused_by_name() {
        let error = flag(Path::new("/home/anna/my work"), "holon").expect_err("a blank");
        assert!(error.to_string().contains("`/home/anna/my work`"), "{error}");
    }
}
