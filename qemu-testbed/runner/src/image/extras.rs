//! Packages that one benchmark or scenario alone needs: fetched then, to keep the image small.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::root;
use crate::place::{self, Key};
use crate::ui::Step;
use crate::{host, process};

/// A folder with these packages and what the guests lack for them, and a source unpacked in `src`.
pub(crate) fn ensure(packages: &str, source: Option<&str>) -> Result<PathBuf> {
    let root = root::ensure()?;
    let name = format!(
        "extras-{}",
        Key::default().add(&root.key).add(packages).add(source.unwrap_or_default()).finish()
    );
    let (path, _lock) = (place::cache()?.join(&name), place::lock(&name)?);
    if path.exists() {
        return Ok(path);
    }
    host::require_root("fetching packages for the guests")?;
    let step = Step::start(format!("fetch {packages} (once)"));
    let part = path.with_extension("part");
    fs::create_dir_all(&part)?;
    let apt = "apt-get -qy -o Dir::State::lists=/mnt/lists -o Dir::Cache=/mnt/cache";
    // Its makers' archive alone: mirrors drop Debian's own part with each new revision.
    let source = source.map_or(":".into(), |name| {
        format!("{apt} source -d {name} || :; mkdir src; tar -xf *.orig.tar.?z --strip 1 -C src")
    });
    let fetch = format!(
        "cd /mnt; rm -rf ./*; mkdir -p lists/partial cache/archives/partial; {apt} update; \
         {apt} install -d --no-install-recommends {packages}; {source}; \
         mv cache/archives/*.deb .; rm -r lists cache"
    );
    run_in(&root.path, &part, &fetch)?;
    fs::rename(&part, &path)?;
    step.done();
    Ok(path)
}

/// Like [`ensure`], but compressed with zstd. An emulated guest needs minutes for Debian's xz.
pub(crate) fn quick_to_unpack(packages: &str) -> Result<PathBuf> {
    const REPACK: &str = r#"rm -rf "$0"; mkdir "$0"; for deb in *.deb; do
        dpkg-deb -R "$deb" "$0/files"; dpkg-deb --nocheck -Zzstd -b "$0/files" "$0/$deb"
        rm -r "$0/files"; done"#;
    let fetched = ensure(packages, None)?;
    let (path, _lock) = (fetched.with_extension("zstd"), place::lock("extras-zstd")?);
    if !path.exists() {
        let part = fetched.with_extension("zstd-part");
        process::output(Command::new("sh").args(["-ec", REPACK]).arg(&part).current_dir(&fetched))?;
        fs::rename(&part, &path)?;
    }
    Ok(path)
}

/// A tar archive with the bytecode of some of a package's Python modules, to unpack in `directory`,
/// where they are installed. Unpacking a package compiles nothing, and a guest is slow to do it.
pub(crate) fn bytecode(package: &str, directory: &str, modules: &str) -> Result<PathBuf> {
    let (root, fetched) = (root::ensure()?, quick_to_unpack(package)?);
    let key = Key::default().add(directory).add(modules).finish();
    let path = fetched.with_extension(format!("{key}.tar"));
    let _lock = place::lock("extras-bytecode")?;
    if !path.exists() {
        let part = path.with_extension("part");
        let extract = format!(r#"dpkg-deb -x {package}_*.deb "$0""#);
        process::output(Command::new("sh").args(["-c", &extract]).arg(&part).current_dir(fetched))?;
        // Bytecode is specific to the version of the guests' interpreter.
        let compile = format!(
            "cd /mnt{directory}; python3 -B -m py_compile $(printf '%s.py ' {modules}); \
             tar -cf /mnt/bytecode.tar __pycache__"
        );
        run_in(&root.path, &part, &compile)?;
        fs::rename(part.join("bytecode.tar"), &path)?;
        fs::remove_dir_all(part)?;
    }
    Ok(path)
}

/// Runs a shell script on the host, in a guest root that has `directory` mounted on `/mnt`.
fn run_in(root: &Path, directory: &Path, script: &str) -> Result<()> {
    let enter = r#"mount --bind "$1" "$0/mnt"; chroot "$0" sh -ec "$2""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-ec", enter]);
    process::output(command.arg(root).arg(directory).arg(script)).map(drop)
}
