//! The guests' packages: those of the tools as users get them, and the testbed's own.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use holon_packages::contents;
use holon_packages::source::{Flavour, Source};

use crate::place::{self, Key};
use crate::ui::Step;

/// holond and clusterctl.
pub(super) fn of_tools(tools: &[(String, PathBuf)]) -> Source {
    contents::for_guests(&place::repo(), tools)
}

/// The module for the guests' kernel, and the programs that scenarios run.
pub(super) fn of_guest(module: &Path, kernel: &str, programs: &[(String, PathBuf)]) -> Source {
    of_guest_in(&place::repo(), module, kernel, programs)
}

/// Like [`of_guest`], with the version of another checkout.
pub(super) fn of_guest_in(
    repo: &Path,
    module: &Path,
    kernel: &str,
    programs: &[(String, PathBuf)],
) -> Source {
    let mut source = Source::new(place::recipe().join("debian"), Flavour::Testbed);
    // The version is that of the other packages, which depend on it.
    for name in ["changelog", "copyright"] {
        let from = contents::debian(repo).join(name);
        source.add(from, format!("debian/{name}"));
    }
    source.replace("KERNEL", kernel);
    source.add(module, "module/holon.ko");
    source.add(place::recipe().join("project"), "programs/project");
    for (name, path) in programs {
        source.add(path, format!("programs/{name}"));
    }
    source
}

/// Makes the packages in a folder of their own, unless it has them from the same files, packed in
/// the same manner.
pub(super) fn pack(source: &Source, out: &Path) -> Result<Vec<PathBuf>> {
    let mut key = Key::default();
    key.add(source.manner()?);
    for (from, to) in source.files() {
        key.add(to).add_tree(from)?;
    }
    let (key, stamp) = (key.finish(), out.join("key"));
    if fs::read_to_string(&stamp).is_ok_and(|last| last == key) {
        return in_folder(out);
    }
    if out.exists() {
        fs::remove_dir_all(out)?;
    }
    let name = out.file_name().unwrap_or_default().to_string_lossy();
    let step = Step::start(format!("make the packages ({name})"));
    let packages = source.pack(out)?;
    step.done();
    fs::write(stamp, key)?;
    Ok(packages)
}

/// All packages in a folder.
pub(super) fn in_folder(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut packages = fs::read_dir(dir)?
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<Vec<_>, _>>()?;
    packages.retain(|path| path.extension().is_some_and(|extension| extension == "deb"));
    packages.sort();
    Ok(packages)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::process;

    const KERNEL: &str = "7.3.4+deb13-cloud-amd64";

    #[test]
    fn the_module_is_for_its_kernel_and_is_what_holond_needs() {
        let dir = tempfile::tempdir().expect("a folder");
        let module = dir.path().join("holon.ko");
        fs::write(&module, "a module").expect("written");
        let out = dir.path().join("out");
        let programs = [("counter".to_owned(), PathBuf::from("/bin/true"))];
        let source = of_guest(&module, KERNEL, &programs);
        let packages = pack(&source, &out).expect("packed");
        let [modules, testbed] = &packages[..] else { panic!("{packages:?}") };

        let name = modules.file_name().expect("a name").to_string_lossy();
        assert!(name.starts_with(&format!("holon-modules-{KERNEL}_")), "{name}");
        let list = |path: &Path| process::output(Command::new("dpkg-deb").arg("-c").arg(path));
        let place = format!("./usr/lib/modules/{KERNEL}/updates/holon.ko");
        assert!(list(modules).expect("listed").contains(&place));
        let programs = list(testbed).expect("listed");
        for name in ["counter", "project"] {
            assert!(programs.contains(&format!("./usr/lib/holon-testbed/{name}\n")), "{programs}");
        }
        let mut provides = Command::new("dpkg-deb");
        let provides = process::output(provides.arg("-f").arg(modules).arg("Provides"));
        let version = env!("CARGO_PKG_VERSION");
        assert_eq!(provides.expect("shown").trim(), format!("holon-module (= {version})"));
    }

    #[test]
    fn only_what_has_changed_is_packed_again() {
        let dir = tempfile::tempdir().expect("a folder");
        let module = dir.path().join("holon.ko");
        let out = dir.path().join("out");
        let source = of_guest(&module, KERNEL, &[]);
        let made = |content: &str| {
            fs::write(&module, content).expect("written");
            let packages = pack(&source, &out).expect("packed");
            fs::metadata(&packages[0]).and_then(|meta| meta.modified()).expect("a time")
        };
        let first = made("one");
        assert_eq!(made("one"), first);
        assert_ne!(made("another"), first);
    }

    #[test]
    fn another_kernel_has_packages_of_its_own() {
        let dir = tempfile::tempdir().expect("a folder");
        let module = dir.path().join("holon.ko");
        fs::write(&module, "a module").expect("written");
        for kernel in [KERNEL, "7.3.5-amd64"] {
            let source = of_guest(&module, kernel, &[]);
            let packages = pack(&source, &dir.path().join("out")).expect("packed");
            let name = packages[0].file_name().expect("a name").to_string_lossy();
            assert!(name.starts_with(&format!("holon-modules-{kernel}_")), "{name}");
        }
    }
}
