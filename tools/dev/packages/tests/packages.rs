//! What is in the packages, seen as dpkg sees it. Stand-ins take the place of built programs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use holon_packages::contents;
use holon_packages::programs::Program;
use tempfile::TempDir;

const VERSION: &str = env!("CARGO_PKG_VERSION");

struct Made {
    _dir: TempDir,
    packages: BTreeMap<String, PathBuf>,
}

fn repo() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

fn programs() -> Vec<Program> {
    let program = |name: &str| (name.to_owned(), PathBuf::from("/bin/true"));
    ["holond", "holon-restore", "clusterctl"].map(program).into()
}

fn by_name(dir: TempDir, paths: Vec<PathBuf>) -> Made {
    let name = |path: &PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        name.split('_').next().expect("a package").to_owned()
    };
    Made { _dir: dir, packages: paths.into_iter().map(|path| (name(&path), path)).collect() }
}

/// The packages for users, made once.
fn made() -> &'static Made {
    static MADE: OnceLock<Made> = OnceLock::new();
    MADE.get_or_init(|| {
        let dir = TempDir::new().expect("a folder");
        let objects = dir.path().join("objects");
        std::fs::create_dir(&objects).expect("a folder");
        std::fs::write(objects.join("holon_rust-16.o"), "").expect("written");
        let source = contents::for_users(&repo(), &programs(), &objects).expect("laid out");
        let paths = source.pack(&dir.path().join("out")).expect("packed");
        by_name(dir, paths)
    })
}

fn dpkg_deb(args: &[&str], path: &Path) -> String {
    let output = Command::new("dpkg-deb").args(args).arg(path).output().expect("dpkg-deb runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

/// Paths that a package installs, from `/`; folders end with a slash.
fn files(package: &str) -> Vec<String> {
    let list = dpkg_deb(&["-c"], &made().packages[package]);
    list.lines()
        .map(|line| line.split_whitespace().nth(5).expect("a path"))
        .map(|path| path.trim_start_matches('.').to_owned())
        .collect()
}

fn field(package: &str, field: &str) -> String {
    let path = &made().packages[package];
    let output = Command::new("dpkg-deb").arg("-f").arg(path).arg(field).output();
    String::from_utf8(output.expect("dpkg-deb runs").stdout).expect("text").trim().to_owned()
}

fn assert_has(package: &str, wanted: &[&str]) {
    let files = files(package);
    for path in wanted {
        assert!(files.iter().any(|file| file == path), "{package} lacks {path}: {files:#?}");
    }
}

#[test]
fn each_package_has_its_files() {
    let made: Vec<_> = made().packages.keys().map(String::as_str).collect();
    assert_eq!(made, ["clusterctl", "holon-dkms", "holond"]);
    assert_has(
        "clusterctl",
        &[
            "/usr/bin/clusterctl",
            "/usr/lib/holon/cpus/nproc/nproc",
            "/usr/share/bash-completion/completions/clusterctl",
            "/usr/share/fish/vendor_completions.d/clusterctl.fish",
            "/usr/share/man/man1/clusterctl.1.gz",
            "/usr/share/man/man1/clusterctl-job-kill.1.gz",
            "/usr/share/zsh/vendor-completions/_clusterctl",
        ],
    );
    assert_has(
        "holond",
        &[
            "/etc/holon/",
            "/etc/profile.d/holon.sh",
            "/usr/sbin/holond",
            "/usr/libexec/holon/holon-restore",
            "/usr/lib/systemd/system/holond.service",
            "/usr/lib/systemd/system/holond-shutdown.service",
            "/usr/lib/systemd/system/holond-suspend.service",
            "/usr/lib/systemd/system/sleep.target.d/holon.conf",
            "/usr/lib/NetworkManager/dispatcher.d/pre-down.d/10-holon",
            "/usr/lib/systemd/system/holon-session@.service",
            "/usr/lib/systemd/system/user-runtime-dir@.service.d/holon.conf",
            "/usr/lib/pam.d/holon-session",
            "/usr/lib/udev/rules.d/60-holon.rules",
            "/usr/share/doc/holond/examples/nodes.toml",
            "/usr/share/man/man5/nodes.toml.5.gz",
            "/usr/share/man/man8/holond.8.gz",
        ],
    );
    let source = format!("/usr/src/holon-{VERSION}");
    let wanted =
        ["dkms.conf", "Makefile", "Kbuild", "rust/holon_rust-16.o", "shim/linux/mm/page_fault.c"];
    let wanted = wanted.map(|name| format!("{source}/{name}"));
    assert_has("holon-dkms", &wanted.each_ref().map(String::as_str));
}

#[test]
fn each_command_of_the_snakemake_profile_is_installed() {
    let (dir, package) = (TempDir::new().expect("a directory"), &made().packages["clusterctl"]);
    let unpacked = Command::new("dpkg-deb").arg("-x").arg(package).arg(dir.path()).status();
    assert!(unpacked.expect("dpkg-deb runs").success());
    let programs = find(dir.path(), &["-type", "f", "-perm", "755", "-printf", "/%P\\n"]);
    for name in ["config.yaml", "config.v8+.yaml"] {
        let path = dir.path().join("etc/xdg/snakemake/holon").join(name);
        let profile = std::fs::read_to_string(path).expect("read");
        let commands = Vec::from_iter(profile.split_whitespace().filter(|it| it.starts_with('/')));
        assert_eq!(commands.len(), 3, "{name}");
        assert!(commands.iter().all(|it| programs.iter().any(|path| path == it)), "{programs:?}");
    }
}

#[test]
fn no_mode_depends_on_the_umask() {
    for path in made().packages.values() {
        for line in dpkg_deb(&["-c"], path).lines() {
            let usual = ["drwxr-xr-x", "-rwxr-xr-x", "-rw-r--r--", "lrwxrwxrwx"];
            assert!(usual.iter().any(|mode| line.starts_with(mode)), "{line}");
        }
    }
}

#[test]
fn no_file_is_in_two_packages() {
    let mut all: Vec<_> = made().packages.keys().flat_map(|package| files(package)).collect();
    all.retain(|path| !path.ends_with('/'));
    all.sort();
    let twice: Vec<_> = all.windows(2).filter(|pair| pair[0] == pair[1]).collect();
    assert!(twice.is_empty(), "{twice:?}");
}

/// An upgrade keeps what an administrator changed there, and a purge removes it.
#[test]
fn what_is_in_etc_is_a_conffile() {
    for (package, path) in &made().packages {
        let in_etc = files(package).into_iter().filter(|path| path.starts_with("/etc/"));
        let mut in_etc: Vec<_> = in_etc.filter(|path| !path.ends_with('/')).collect();
        let output = Command::new("dpkg-deb").arg("-I").arg(path).arg("conffiles").output();
        let output = output.expect("dpkg-deb runs");
        // It fails where there is no such list.
        let list = String::from_utf8(output.stdout).expect("text");
        let mut conffiles: Vec<_> = list.lines().map(str::to_owned).collect();
        conffiles.sort();
        in_etc.sort();
        assert_eq!(in_etc, conffiles, "{package}");
    }
}

/// A node without its daemon moves no process when it is rebooted after the upgrade.
#[test]
fn an_upgrade_stops_nothing() {
    let dir = TempDir::new().expect("a folder");
    let package = &made().packages["holond"];
    let unpacked = Command::new("dpkg-deb").arg("-e").arg(package).arg(dir.path()).status();
    assert!(unpacked.expect("dpkg-deb runs").success());
    assert!(dir.path().join("postinst").exists(), "no scripts were unpacked");
    let before = std::fs::read_to_string(dir.path().join("preinst")).unwrap_or_default();
    assert!(!before.contains("stop"), "{before}");
}

#[test]
fn packages_of_one_version_belong_together() {
    for package in made().packages.keys() {
        assert_eq!(field(package, "Version"), VERSION, "{package}: debian/changelog has another");
    }
    assert_eq!(field("holon-dkms", "Provides"), format!("holon-module (= {VERSION})"));
    // Else `updates` may have two modules of that name.
    for relation in ["Conflicts", "Replaces"] {
        assert_eq!(field("holon-dkms", relation), "holon-module");
    }
    let depends = field("holond", "Depends");
    let module = format!("holon-dkms (= {VERSION}) | holon-module (= {VERSION})");
    for wanted in [module.as_str(), "drbd-utils", "e2fsprogs", "libc6 (>="] {
        assert!(depends.contains(wanted), "{depends}");
    }
    assert!(field("holon-dkms", "Depends").contains("dkms"));
    let alone = field("clusterctl", "Depends");
    assert!(!alone.contains("holon"), "{alone}");
    assert_eq!(field("clusterctl", "Recommends"), "openssh-client");
}

#[test]
fn guests_get_the_same_tools_lightly_compressed() {
    let dir = TempDir::new().expect("a folder");
    let paths = contents::for_guests(&repo(), &programs()).pack(dir.path()).expect("packed");
    let guests = by_name(dir, paths);
    let names: Vec<_> = guests.packages.keys().map(String::as_str).collect();
    assert_eq!(names, ["clusterctl", "holond"]);
    for (name, path) in &guests.packages {
        let bytes = std::fs::read(path).expect("a package");
        assert!(bytes.windows(12).any(|part| part == b"data.tar.zst"), "{name} is slow to unpack");
        assert_eq!(without_licences(path), without_licences(&made().packages[name]));
        // Guests install it with dpkg, which fetches nothing.
        assert!(!dpkg_deb(&["-f"], path).contains("drbd-utils"), "{name}");
    }
}

/// The guests' packages are not distributed, so they do without the list of crates.
fn without_licences(package: &Path) -> Vec<String> {
    let is_licence = |it: &str| it.ends_with("/copyright") || it.contains("third-party-licenses");
    dpkg_deb(&["-c"], package).lines().filter(|it| !is_licence(it)).map(str::to_owned).collect()
}

#[test]
fn each_package_lists_the_crates_that_are_linked_into_it() {
    for (package, linked, other) in [
        ("holond", "openraft", "ratatui-core"),
        ("clusterctl", "ratatui-core", "openraft"),
        ("holon-dkms", "spin", "bindgen"),
    ] {
        let dir = TempDir::new().expect("a directory");
        let mut unpack = Command::new("dpkg-deb");
        unpack.arg("-x").arg(&made().packages[package]).arg(dir.path());
        assert!(unpack.status().expect("dpkg-deb runs").success());
        let doc = dir.path().join("usr/share/doc").join(package);
        let copyright = std::fs::read_to_string(doc.join("copyright")).expect("read");
        let lists = |name: &str| copyright.contains(&format!("\nFiles: crates/{name}-"));
        assert!(lists(linked) && !lists(other) && !lists("thiserror-impl"), "{copyright}");

        let texts = Command::new("zcat").arg(doc.join("third-party-licenses.gz")).output();
        let texts = String::from_utf8(texts.expect("zcat runs").stdout).expect("text");
        for stanza in copyright.split("\nFiles: ").filter(|it| it.contains("licenses.gz")) {
            let (directory, _) = stanza.split_once('*').expect("a pattern");
            assert!(texts.contains(directory), "{package} has no licence of {directory}");
        }
    }
}

const SHELLS: &str = include_str!("../debian/clusterctl.shells");

#[test]
fn each_listed_login_shell_is_installed() {
    assert_has("clusterctl", &["/usr/share/debianutils/shells.d/clusterctl"]);
    assert_has("clusterctl", &SHELLS.lines().collect::<Vec<_>>());
}

/// Runs the script that follows the removal of clusterctl, in a root with one account whose login
/// shell was in the package.
fn after_removal(sources: &str) -> TempDir {
    let root = TempDir::new().expect("a folder");
    for (path, text) in [
        ("bin/bash", ""),
        ("etc/passwd", "one:x:1000:1000::/home/one:/usr/lib/holon/bash\n"),
        ("etc/nsswitch.conf", &format!("passwd: {sources} # ldap\nhosts: files dns\n")),
    ] {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        std::fs::write(path, text).expect("written");
    }
    let mut script = Command::new("sh");
    script.arg(contents::debian(&repo()).join("clusterctl.postrm")).arg("remove");
    script.env("DPKG_ROOT", root.path()).env("PATH", "/usr/sbin:/usr/bin");
    assert!(script.output().expect("sh runs").status.success());
    root
}

#[test]
fn a_removal_locks_nobody_out() {
    let local = after_removal("files systemd");
    let passwd = std::fs::read_to_string(local.path().join("etc/passwd")).expect("read");
    assert!(passwd.ends_with(":/bin/bash\n"), "{passwd}");
    assert!(!local.path().join("usr/lib/holon").exists());

    let with_directory = after_removal("files sss");
    for shell in SHELLS.lines() {
        let target = std::fs::read_link(with_directory.path().join(&shell[1..])).expect("a link");
        let expected = if shell.ends_with("/bash") { "/bin/bash" } else { "/bin/sh" };
        assert_eq!(target, Path::new(expected));
    }
}

/// Files that may be a user's only copy, below `var`.
const USERS_DATA: [&str; 9] = [
    "lib/holon-replaced/1000/1798826564120/files/notes.txt",
    "lib/holon-volumes/redis",
    "lib/holon/carried/45-20270101000000000/cd5538f9/result",
    "lib/holon/checkpoints/7.0.1.42",
    "lib/holon/former-1/carried/3-20270101000000000/cd5538f9/result",
    "lib/holon/queue/46.waiting",
    "lib/holon/temporary/1000/tmp.tar",
    "log/holon/former-1/job-3.out",
    "log/holon/job-45.out",
];

/// Files that only Holon needs, below `var/lib/holon`.
const OWN_STATE: [&str; 6] = [
    "former-1/wireguard.key",
    "former-2/jobs.json",
    "history/1000",
    "log/journal",
    "queue/sweeps-1000.json",
    "wireguard.key",
];

/// Runs the script that follows a removal of holond, in a root with Holon's own files and these.
/// Returns the root and what the script has printed.
fn after_postrm(action: &str, data: &[&str]) -> (TempDir, String) {
    let root = TempDir::new().expect("a directory");
    let write = |path: &str, text: &str| {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().expect("a directory")).expect("created");
        std::fs::write(path, text).expect("written");
    };
    write("etc/holon/nodes.toml", "own");
    for name in OWN_STATE {
        write(&format!("var/lib/holon/{name}"), "own");
    }
    write("var/log/holon/job-1.out", "");
    for path in data {
        write(&format!("var/{path}"), path);
    }
    let mut script = Command::new("sh");
    script.arg(contents::debian(&repo()).join("holond.postrm")).arg(action);
    let output = script.env("DPKG_ROOT", root.path()).output().expect("sh runs");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    (root, String::from_utf8(output.stdout).expect("text"))
}

/// The sorted lines that `find` prints in a directory.
fn find(dir: &Path, args: &[&str]) -> Vec<String> {
    let output = Command::new("find").current_dir(dir).args(args).output().expect("find runs");
    let text = String::from_utf8(output.stdout).expect("text");
    let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn a_purge_keeps_only_the_data_of_users() {
    let (root, said) = after_postrm("purge", &USERS_DATA);
    let contents = find(root.path(), &["-type", "f", "-exec", "awk", "1", "{}", "+"]);
    assert_eq!(contents, USERS_DATA);
    assert_eq!(said.matches("holond: kept ").count(), 4, "{said}");
    // `clusterctl init` accepts nothing else there.
    for dir in ["var/lib/holon", "var/log/holon"] {
        let names = find(&root.path().join(dir), &["-mindepth", "1", "-maxdepth", "1"]);
        assert!(names.iter().all(|name| name.starts_with("./former-")), "{names:?}");
    }

    let (root, said) = after_postrm("purge", &[]);
    assert_eq!((find(root.path(), &["-name", "*holon*"]), said), (Vec::new(), String::new()));
}

#[test]
fn a_removal_or_an_upgrade_keeps_everything() {
    for action in ["remove", "upgrade"] {
        let (root, _) = after_postrm(action, &USERS_DATA);
        assert_eq!(
            find(root.path(), &["-type", "f"]).len(),
            USERS_DATA.len() + OWN_STATE.len() + 2,
            "{action}"
        );
        assert!(USERS_DATA.iter().all(|path| root.path().join("var").join(path).exists()));
    }
}
