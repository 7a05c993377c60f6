//! Debian packages of Holon.
//!
//! `debian/` says what is in each package, as for any Debian package, and debhelper makes them.
//!
//! - [`programs`]: builds the tools.
//! - [`module`]: builds the module's Rust part, which the DKMS package has ready.
//! - [`contents`]: lays out what `debian/` packs.
//! - `copyright`: lists the third-party crates in each package.
//! - [`pages`]: makes manual pages and completions.
//! - [`settings`]: reads what nodes.toml may have from its example.
//! - [`source`]: runs debhelper.
//! - `remap`: keeps paths of the machine that builds out of the messages of what it builds.
//!
//! `cargo xtask packages` makes all of them for users; the testbed takes those of the tools, and
//! packs a module for its own kernel.

pub mod contents;
mod copyright;
pub mod module;
pub mod pages;
pub mod programs;
mod remap;
mod run;
pub mod settings;
pub mod source;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

/// Where packages for users go if nothing else is said.
const OUT: &str = "target/packages";

/// Builds everything, and writes the packages for users into `out`, or else into `target/packages`,
/// where nothing else is then. Gives their paths.
pub fn make(repo: &Path, out: Option<&Path>) -> Result<Vec<PathBuf>> {
    source::check_host()?;
    let flags = remap::flags(repo)?;
    let objects = module::objects(repo, &flags)?;
    let flags = format!("build.rustflags={flags:?}");
    let programs = programs::build(repo, programs::TOOLS, &["--release", "--config", &flags])?;
    let source = contents::for_users(repo, &programs, &objects)?;
    let Some(out) = out else {
        let out = repo.join(OUT);
        if out.exists() {
            fs::remove_dir_all(&out)?;
        }
        return source.pack(&out);
    };
    source.pack(out)
}
