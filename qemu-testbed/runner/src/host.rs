//! What the host must have, and its installation from the host's own distribution.

use std::io::{self, BufRead, Write};
use std::path::Path;
use std::process::Command;

use anyhow::{bail, ensure, Context, Result};

use crate::process;

/// The programs that the testbed runs, and their Debian packages. QEMU is not among them: if the
/// host has no suitable one, `node::emulator` unpacks it in the cache.
const PROGRAMS: &[(&str, &str)] = &[
    ("qemu-img", "qemu-utils"),
    ("mmdebstrap", "mmdebstrap"),
    ("mke2fs", "e2fsprogs"),
    ("ssh", "openssh-client"),
    ("xz", "xz-utils"),
    ("gcc", "gcc"),
    ("unshare", "util-linux"),
    ("mount", "mount"),
];

/// Files that are needed besides, and their packages.
const FILES: &[(&str, &str)] =
    &[("/usr/share/keyrings/debian-archive-keyring.gpg", "debian-archive-keyring")];

/// Whether the person at the terminal has to be asked before packages are installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consent {
    /// Ask first.
    Ask,
    /// `--yes` was given.
    Given,
}

/// The options with which apt only adds packages: it fails instead of removing one, and `-y` alone
/// permits no downgrade.
const INSTALL: &[&str] = &["install", "-q", "-y", "--no-install-recommends", "--no-remove"];
/// The Debian releases that can host the testbed. The guests run programs that the host has linked,
/// so the host's C library must not be newer than theirs.
const DEBIAN_RELEASES: [&str; 2] = ["12", "13"];
/// Set to any value to try another distribution.
const ANY_HOST: &str = "HOLON_TESTBED_ANY_HOST";

/// Fails at once if this host cannot build the guests, instead of minutes into the build.
fn check() -> Result<()> {
    require_root("building the guests and the module")?;
    if std::env::var_os(ANY_HOST).is_some() {
        return Ok(());
    }
    check_distribution(&std::fs::read_to_string("/etc/os-release").unwrap_or_default())
}

fn check_distribution(os_release: &str) -> Result<()> {
    let field = |name: &str| {
        let mut fields = os_release.lines().filter_map(|line| line.split_once('='));
        fields.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
    };
    let is_known = field("VERSION_ID").is_some_and(|version| DEBIAN_RELEASES.contains(&version));
    ensure!(
        field("ID") == Some("debian") && is_known,
        "the testbed needs Debian {}, but this host runs {}. Use a Debian virtual machine or \
         privileged container, or set {ANY_HOST}=1 to try it here",
        DEBIAN_RELEASES.join(" or "),
        field("PRETTY_NAME").unwrap_or("an unknown distribution")
    );
    Ok(())
}

/// Checks the host, and installs the packages that it lacks.
pub(crate) fn prepare(consent: Consent) -> Result<()> {
    check()?;
    provide(missing, consent)
}

/// Installs a package that only one check needs, unless `is_present` finds it.
pub(crate) fn require(
    package: &'static str,
    is_present: impl Fn() -> bool,
    consent: Consent,
) -> Result<()> {
    provide(|| if is_present() { Vec::new() } else { vec![package] }, consent)
}

fn provide(missing: impl Fn() -> Vec<&'static str>, consent: Consent) -> Result<()> {
    let needed = missing();
    if needed.is_empty() {
        return Ok(());
    }
    install(&needed, consent)?;
    let missing = missing();
    ensure!(missing.is_empty(), "still missing after apt-get install: {}", missing.join(" "));
    Ok(())
}

fn install(missing: &[&str], consent: Consent) -> Result<()> {
    let names = missing.join(" ");
    if !Path::new("/usr/bin/apt-get").exists() {
        bail!("install these first (this host has no apt-get): {names}");
    }
    println!("The testbed needs these packages: {names}");
    if consent == Consent::Ask && !ask("Install them with apt-get?")? {
        bail!("the packages were not installed; pass --yes, or install them yourself");
    }
    apt_get(&["update", "-q"])?;
    apt_get(&[INSTALL, missing].concat()).with_context(|| {
        format!(
            "cannot install {names}. The testbed never removes or downgrades a package; if apt \
             reports a conflict above, resolve it and install them yourself"
        )
    })
}

fn missing() -> Vec<&'static str> {
    let programs = PROGRAMS.iter().filter(|(program, _)| !has_program(program));
    let files = FILES.iter().chain(holon_packages::source::HOST);
    let files = files.filter(|(file, _)| !Path::new(file).exists());
    programs.chain(files).map(|(_, package)| *package).collect()
}

/// Whether a program is on the path.
pub(crate) fn has_program(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .any(|dir| dir.join(name).is_file())
}

/// Whether the dynamic linker knows a library whose name is `prefix` followed by a version number.
pub(crate) fn has_library(prefix: &str) -> bool {
    let known = process::output(Command::new("/sbin/ldconfig").arg("-p")).unwrap_or_default();
    let mut rests = known.lines().filter_map(|line| line.trim_start().strip_prefix(prefix));
    rests.any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
}

/// Fails unless we are root, which the chroot and file ownership in the image need.
pub(crate) fn require_root(what: &str) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        bail!(
            "{what} needs root, because it happens in a chroot. Run the command in a root shell \
             that finds your Rust toolchain: sudo -E env \"PATH=$PATH\" bash"
        );
    }
    Ok(())
}

fn apt_get(args: &[&str]) -> Result<()> {
    let mut command = if rustix::process::geteuid().is_root() {
        Command::new("apt-get")
    } else {
        let mut sudo = Command::new("sudo");
        sudo.arg("apt-get");
        sudo
    };
    process::run(command.args(args).env("DEBIAN_FRONTEND", "noninteractive"))
}

fn ask(question: &str) -> Result<bool> {
    print!("{question} [y/N] ");
    io::stdout().flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn other_distributions_are_refused_by_name() {
        assert!(check_distribution("ID=debian\nVERSION_ID=\"13\"\n").is_ok());
        assert!(check_distribution("ID=debian\nVERSION_ID=\"11\"\n").is_err());
        assert!(check_distribution("").is_err());
        let error = check_distribution("ID=fedora\nVERSION_ID=13\nPRETTY_NAME=\"Fedora 13\"\n");
        assert!(error.expect_err("refused").to_string().contains("runs Fedora 13"));
    }

    /// Simulates installations against a package database in a temporary directory.
    #[test]
    fn apt_adds_packages_but_never_removes_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let stanza = |name: &str, more: &str| {
            format!("Package: {name}\nVersion: 1\nArchitecture: all\n{more}\n\n")
        };
        let (status, index) = (dir.path().join("status"), dir.path().join("Packages"));
        fs::write(&status, stanza("present", "Status: install ok installed")).expect("written");
        let available = stanza("harmless", "Filename: a.deb\nSize: 1")
            + &stanza("conflicting", "Conflicts: present\nFilename: b.deb\nSize: 1");
        fs::write(&index, available).expect("written");
        let installs = |package: &str| {
            let mut apt = Command::new("apt-get");
            apt.args(INSTALL).args(["--simulate", package, "--with-source"]).arg(&index);
            apt.arg(format!("-oDir={}", dir.path().display()));
            apt.arg(format!("-oDir::State::status={}", status.display()));
            apt.output().expect("apt-get runs").status.success()
        };
        assert!(installs("harmless"));
        assert!(!installs("conflicting"));
    }
}
