//! Builds the packages of an earlier release from its commit, for tests of an upgrade.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use holon_packages::{contents, programs};

use super::{module, packages};
use crate::image::disk;
use crate::ui::Step;
use crate::{place, process};

/// A release whose packages can be built.
#[derive(Clone, Copy)]
pub(crate) struct Release {
    pub name: &'static str,
    commit: &'static str,
    /// What `node list` shows for its module.
    pub cluster_version: &'static str,
}

pub(crate) const V0_2_0: Release =
    Release { name: "0.2.0", commit: "1d2af4f2", cluster_version: "9" };
/// The release with which this one has to form a cluster.
pub(crate) const PREVIOUS: Release =
    Release { name: "0.3.0", commit: "cd5460e2", cluster_version: "10" };

const CARGO_ARGS: &[&str] = &["--locked", "--target-dir=target"];

/// The tools, and the module for the guests' kernel. The cache keeps them.
pub(crate) fn packages(Release { commit, .. }: Release) -> Result<Vec<PathBuf>> {
    let root = disk::ensure()?.root;
    let name = format!("released-{commit}-{}", root.kernel);
    let _lock = place::lock(&name)?;
    let kept = place::cache()?.join(&name);
    if !kept.exists() {
        let work = work_directory(commit)?;
        let repo = check_out(commit, &work)?;
        let step = Step::start(format!("build the tools of {commit}"));
        let tools = programs::build(&repo, programs::TOOLS, CARGO_ARGS)?;
        step.done();
        let module = module::build_from(&repo, &root)?;
        let guest = packages::of_guest_in(&repo, &module, &root.kernel, &[]);
        let mut all = packages::pack(&guest, &work.join("guest"))?;
        // The guests keep the test programs of this checkout.
        all.retain(|path| path.to_string_lossy().contains("/holon-modules-"));
        all.extend(packages::pack(&contents::for_guests(&repo, &tools), &work.join("tools"))?);
        let part = place::cache()?.join(format!("{name}.part"));
        fs::create_dir_all(&part)?;
        for package in all {
            fs::copy(&package, part.join(package.file_name().unwrap_or_default()))?;
        }
        fs::rename(part, &kept)?;
        fs::remove_dir_all(work)?;
    }
    packages::in_folder(&kept)
}

/// This is outside the repository, because cargo merges the configurations of all directories above
/// a source, and fails if they disagree on the type of a key.
fn work_directory(commit: &str) -> Result<PathBuf> {
    Ok(place::cache()?.join(format!("building-{commit}")))
}

fn check_out(commit: &str, work: &Path) -> Result<PathBuf> {
    let (repo, archive) = (work.join("source"), work.join("source.tar"));
    fs::create_dir_all(&repo)?;
    let mut git = Command::new("git");
    git.current_dir(place::repo()).args(["archive", "-o"]).arg(&archive).arg(commit);
    process::output(&mut git).context("a shallow clone needs `git fetch --unshallow` first")?;
    process::output(Command::new("tar").arg("-xf").arg(&archive).arg("-C").arg(&repo))?;
    link_packaging(&repo)?;
    Ok(repo)
}

/// Release 0.2.0 has its packaging in another place than the one in which [`contents`] looks, and
/// neither that nor 0.3.0 has files for the client's package.
fn link_packaging(repo: &Path) -> Result<()> {
    fs::create_dir_all(repo.join("tools/clusterctl/pkg/root"))?;
    if !contents::debian(repo).exists() {
        let dev = repo.join("tools/dev");
        fs::create_dir_all(&dev)?;
        std::os::unix::fs::symlink("../packages", dev.join("packages"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_packaging_of_the_release_is_found_also_in_a_second_attempt() -> Result<()> {
        let repo = tempfile::tempdir()?;
        fs::create_dir_all(repo.path().join("tools").join("packages/debian"))?;
        for _ in 0..2 {
            link_packaging(repo.path())?;
            assert!(contents::debian(repo.path()).is_dir());
        }
        Ok(())
    }

    #[test]
    fn a_release_is_built_without_the_configuration_of_this_checkout() -> Result<()> {
        assert!(!work_directory(PREVIOUS.commit)?.starts_with(place::repo()));
        Ok(())
    }

    /// CI has no time to build a release, so nothing else notices that its packages need more.
    #[test]
    fn each_release_has_the_files_that_are_packed() -> Result<()> {
        for Release { commit, .. } in [V0_2_0, PREVIOUS] {
            let mut git = Command::new("git");
            if process::output(git.current_dir(place::repo()).args(["cat-file", "-e", commit]))
                .is_err()
            {
                holon_simkit::privileges::skip("this checkout lacks the history");
                return Ok(());
            }
            let work = tempfile::tempdir()?;
            let source = contents::for_guests(&check_out(commit, work.path())?, &[]);
            for (from, _) in source.files() {
                assert!(from.exists(), "{}", from.display());
            }
        }
        Ok(())
    }
}
