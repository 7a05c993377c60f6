//! The disk of a small guest with Debian testing, whose recipe is in `guest/testing`. It boots the
//! kernel of the other guests.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::{disk, root};
use crate::place::{self, Key};
use crate::ui::Step;
use crate::{host, process};

/// Builds it unless it is in the cache.
pub(crate) fn ensure() -> Result<PathBuf> {
    let (image, recipe) = (disk::ensure()?, place::recipe().join("testing"));
    let name = format!("testing-{}", Key::default().add(&image.key).add_tree(&recipe)?.finish());
    let (path, _lock) = (place::cache()?.join(format!("{name}.raw")), place::lock(&name)?);
    if path.exists() {
        return Ok(path);
    }
    host::require_root("making the guest with Debian testing")?;
    let step = Step::start("make a guest with Debian testing (once)");
    let (files, part) = (path.with_extension("root"), path.with_extension("part"));
    root::bootstrap(&recipe, &["testing".into()], &files)?;
    let modules = files.join("usr/lib/modules");
    fs::create_dir_all(&modules)?;
    let own = image.root.path.join("usr/lib/modules").join(&image.root.kernel);
    process::output(Command::new("cp").arg("-a").arg(own).arg(modules))?;
    disk::make_reachable(&files)?;
    disk::mask_unused(&files)?;
    disk::write_disk(&files, "root", &part)?;
    root::remove(&files)?;
    fs::rename(part, &path)?;
    step.done();
    Ok(path)
}
