//! A conda environment for the guests' user, whose recipe is in `guest/conda`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{ensure, Result};

use super::root;
use crate::place::{self, Key};
use crate::ui::Step;
use crate::{host, process};

/// Where guests have to unpack it, because its files contain that path.
pub(crate) const PREFIX: &str = "/home/user/conda";

/// A package for `dpkg-deb -x`, which is built unless it is in the cache.
pub(crate) fn ensure() -> Result<PathBuf> {
    let recipe = place::recipe().join("conda");
    let name = format!("conda-{}", Key::default().add(PREFIX).add_tree(&recipe)?.finish());
    let (dir, _lock) = (place::cache()?.join(&name), place::lock(&name)?);
    if !dir.exists() {
        require_micromamba()?;
        let step = Step::start("make a conda environment (once)");
        let part = dir.with_extension("part");
        root::remove(&part)?;
        fs::create_dir(&part)?;
        process::output(Command::new(recipe.join("build.sh")).arg(&part).arg(PREFIX))?;
        fs::rename(&part, &dir)?;
        step.done();
    }
    Ok(dir.join("conda.deb"))
}

pub(super) fn require_micromamba() -> Result<()> {
    ensure!(
        host::has_program("micromamba"),
        "this scenario needs a conda environment, which micromamba creates; install that \
             program in a directory of PATH"
    );
    Ok(())
}
