//! Packages that one benchmark or scenario alone needs: fetched then, to keep the image small.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::root;
use crate::place::{self, Key};
use crate::ui::Step;
use crate::{host, process};

/// The packages that `--preload` puts on the guests' disk.
pub(super) const PRELOADED: &str = "nginx caddy nodejs curl git rsync postgresql-17 \
    default-jre-headless zstd sqlite3 vim tmux screen parallel cmake python3-joblib python3-pytest \
    python3-pytest-xdist";
/// A guest has an empty file in this directory for each extra package that it has.
pub(crate) const UNPACKED: &str = "/var/lib/testbed/unpacked";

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

/// One package with the files of these packages and of what the guests lack for them.
///
/// The host does the work for which an emulated guest needs minutes: it replaces xz with zstd,
/// drops the documentation and compiles the Python modules.
pub(crate) fn bundle(packages: &str) -> Result<PathBuf> {
    const REPACK: &str = r"cd /mnt; umask 22; rm -rf files; mkdir -p files/DEBIAN
        for deb in *.deb; do dpkg-deb -x $deb files; done
        (cd files; rm -rf usr/share/doc usr/share/info usr/share/locale usr/share/man)
        [ ! -d files/usr/lib/python3 ] ||
            python3 -B -m compileall -q -x '/tests?/' -s files -p / files/usr/lib/python3
        echo 'Package: extras' >files/DEBIAN/control
        dpkg-deb --nocheck -Zzstd -z1 -b files bundle; rm -r files";
    let fetched = ensure(packages, None)?;
    let (path, _lock) = (fetched.with_extension("deb"), place::lock("extras-bundle")?);
    if !path.exists() {
        run_in(&root::ensure()?.path, &fetched, REPACK)?;
        fs::rename(fetched.join("bundle"), &path)?;
    }
    Ok(path)
}

/// Creates `copy` with the files of a guest root and those of the [`PRELOADED`] packages.
pub(super) fn preload(root: &Path, copy: &Path) -> Result<()> {
    // tar replaces a file instead of writing to it, so the copy can consist of hard links. The boot
    // must not act on packages that were never configured.
    let script = format!(
        r#"cp -al "$0" "$1"; cd "$1"; dpkg-deb --fsys-tarfile "$2" |
           tar -x --keep-directory-symlink --exclude ./usr/lib/systemd --exclude ./etc/init.d \
               --exclude ./usr/lib/tmpfiles.d --exclude ./usr/lib/sysusers.d
           mkdir -p .{UNPACKED}; cd .{UNPACKED}; touch {PRELOADED}"#
    );
    let mut command = Command::new("sh");
    command.args(["-ec", &script]).arg(root).arg(copy).arg(bundle(PRELOADED)?);
    process::output(&mut command).map(drop)
}

/// A tar archive with the bytecode of some of a package's Python modules, to unpack in `directory`,
/// where they are installed. Unpacking a package compiles nothing, and a guest is slow to do it.
pub(crate) fn bytecode(package: &str, directory: &str, modules: &str) -> Result<PathBuf> {
    let (root, fetched) = (root::ensure()?, ensure(package, None)?);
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

/// The file `/mnt/result` of a shell script that is too slow for a guest. It runs once, on the
/// host, in a guest root that has the files of the packages in `/mnt`.
pub(crate) fn result_of(packages: &str, script: &str) -> Result<PathBuf> {
    let (root, bundle) = (root::ensure()?, bundle(packages)?);
    let path = bundle.with_extension(format!("{}.result", Key::default().add(script).finish()));
    let _lock = place::lock("extras-result")?;
    if !path.exists() {
        let part = path.with_extension("part");
        process::output(Command::new("dpkg-deb").arg("-x").arg(&bundle).arg(&part))?;
        run_in(&root.path, &part, script)?;
        fs::rename(part.join("result"), &path)?;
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
