//! Reads how AppArmor, SELinux or Smack confines a process, and what a machine's policy confines.
//!
//! A job gets the daemon's label, and a confined process cannot move. A confined caller is
//! therefore refused, instead of passing its label on.

use super::{sys, text};
use anyhow::{Context, Result};
use nix::errno::Errno;
use std::collections::BTreeSet;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

const SELINUX_ENFORCE: &str = "sys/fs/selinux/enforce";
const APPARMOR_PROFILES: &str = "sys/kernel/security/apparmor/policy/profiles";

/// A security module that labels processes. At most one of them is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Module {
    AppArmor,
    SeLinux,
    Smack,
}

impl Module {
    /// The one that enforces its policy on the machine with this root directory.
    fn enforcing(root: &Path) -> Option<Self> {
        if text::read(root.join(SELINUX_ENFORCE)).is_ok_and(|it| it.trim() == "1") {
            return Some(Self::SeLinux);
        }
        [Self::AppArmor, Self::Smack].into_iter().find(|it| it.label(root, "self").is_ok())
    }

    fn label(self, root: &Path, pid: &str) -> Result<String> {
        let name = match self {
            Self::AppArmor => "apparmor/current",
            Self::SeLinux => "current",
            Self::Smack => "smack/current",
        };
        let path = root.join("proc").join(pid).join("attr").join(name);
        Ok(trimmed(&fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?))
    }

    /// Whether a process with this label would gain from getting the daemon's.
    fn confines(self, label: &str, of_daemon: &str) -> bool {
        let is_free = match self {
            // A process in complain mode, as in a classic snap, may drop its profile itself.
            Self::AppArmor => {
                label == "unconfined"
                    || [" (unconfined)", " (complain)"].iter().any(|it| label.ends_with(it))
            }
            // SELinux has no mark for these domains, but its policies name them alike.
            Self::SeLinux => label.split(':').nth(2).is_some_and(|it| {
                it.starts_with("unconfined_") || ["initrc_t", "system_cronjob_t"].contains(&it)
            }),
            Self::Smack => false,
        };
        !is_free && label != of_daemon
    }

    fn describe(self, label: &str) -> String {
        match self {
            Self::AppArmor => format!("the AppArmor profile {label}"),
            Self::SeLinux => format!("the SELinux context {label}"),
            Self::Smack => format!("the Smack label {label}"),
        }
    }
}

fn trimmed(label: &[u8]) -> String {
    String::from_utf8_lossy(label).trim_end_matches(['\0', '\n']).to_owned()
}

/// Names what confines the process `pid`, which is the peer of `socket`, beyond the daemon.
pub(crate) fn of_caller(pid: i32, socket: &UnixStream) -> Result<Option<String>> {
    // It may since have executed a program that is not confined, while a child uses the socket.
    let connected = match sys::peer_label(socket.as_fd()) {
        Err(Errno::ENOPROTOOPT) => None,
        label => Some(trimmed(&label.context("cannot read the caller's security label")?)),
    };
    of_process(Path::new("/"), pid, connected)
}

fn of_process(root: &Path, pid: i32, connected: Option<String>) -> Result<Option<String>> {
    let Some(module) = Module::enforcing(root) else { return Ok(None) };
    let (own, present) = (module.label(root, "self")?, module.label(root, &pid.to_string())?);
    let confining = [present].into_iter().chain(connected).find(|it| module.confines(it, &own));
    Ok(confining.map(|label| module.describe(&label)))
}

/// Names the parts of a machine's policy that can confine a program below one of these directories.
/// Their rules are not described, because those differ between versions, as packages may.
pub(crate) fn policy(root: &Path, tops: &[PathBuf]) -> BTreeSet<String> {
    let may_match = |attachment: &str| {
        // The kernel shows `<unknown>` if it has only the compiled pattern.
        let fixed =
            attachment.split(['*', '?', '[', '{', '@', '\\', '<']).next().unwrap_or_default();
        let has_inside = |top: &PathBuf| {
            Path::new(fixed).starts_with(top) || top.to_string_lossy().starts_with(fixed)
        };
        tops.iter().any(has_inside)
    };
    let profile = |directory: &Path| {
        let read = |name| fs::read(directory.join(name)).ok().map(|it| trimmed(&it));
        let (name, attachment, mode) = (read("name")?, read("attach")?, read("mode")?);
        // The profiles of containers and virtual machines have their name there, which is no path.
        (may_match(&attachment) && mode != "unconfined").then(|| Module::AppArmor.describe(&name))
    };
    match Module::enforcing(root) {
        None => BTreeSet::new(),
        Some(Module::SeLinux) => ["SELinux in enforcing mode".to_owned()].into(),
        Some(Module::Smack) => ["Smack".to_owned()].into(),
        Some(Module::AppArmor) => {
            let all = fs::read_dir(root.join(APPARMOR_PROFILES)).into_iter().flatten().flatten();
            all.filter_map(|it| profile(&it.path())).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.with_file_name("")).expect("created");
            fs::write(path, text).expect("written");
        }
        root
    }

    fn verdict(name: &str, enforce: &str, [own, caller]: [&str; 2]) -> Option<String> {
        let paths = ["self", "7"].map(|pid| format!("proc/{pid}/attr/{name}"));
        let root = machine(&[(&paths[0], own), (&paths[1], caller), (SELINUX_ENFORCE, enforce)]);
        of_process(root.path(), 7, None).expect("readable")
    }

    #[test]
    fn only_a_profile_that_restricts_something_confines() {
        let of = |label| verdict("apparmor/current", "0", ["unconfined\n", label]);
        for free in [
            "unconfined\n",
            "code (unconfined)\n",
            "snap.code.code (complain)\n",
            "crun//&unconfined (unconfined)\n",
        ] {
            assert_eq!(of(free), None);
        }
        for label in ["p (kill)", "a//&b (mixed)", "p (unconfined) (enforce)"] {
            assert_eq!(of(label), Some(format!("the AppArmor profile {label}")));
        }
        assert_eq!(verdict("apparmor/current", "0", ["p (enforce)\n"; 2]), None);
    }

    #[test]
    fn the_usual_users_of_selinux_and_smack_are_not_confined() {
        const DAEMON: &str = "system_u:system_r:unconfined_service_t:s0\0";
        let of = |enforce, label| verdict("current", enforce, [DAEMON, label]);
        assert_eq!(of("1", "unconfined_u:unconfined_r:unconfined_t:s0-s0:c0.c1023\0"), None);
        assert_eq!(of("1", "system_u:system_r:system_cronjob_t:s0"), None);
        let sandbox = "unconfined_u:unconfined_r:sandbox_t:s0";
        assert_eq!(of("1", sandbox), Some(format!("the SELinux context {sandbox}")));
        assert_eq!(of("0", sandbox), None);
        let smack = |label| verdict("smack/current", "0", ["_", label]);
        assert_eq!([smack("_"), smack("web")], [None, Some("the Smack label web".into())]);
    }

    #[test]
    fn the_label_at_the_connection_counts_and_an_unknown_one_is_an_error() {
        let paths = ["proc/self/attr/apparmor/current", "proc/7/attr/apparmor/current"];
        let root = machine(&paths.map(|path| (path, "unconfined\n")));
        let found = of_process(root.path(), 7, Some("p (enforce)".into())).expect("readable");
        assert_eq!(found.as_deref(), Some("the AppArmor profile p (enforce)"));
        assert!(of_process(root.path(), 8, None).is_err());
        assert_eq!(of_process(machine(&[]).path(), 8, None).expect("no module"), None);
    }

    #[test]
    fn a_process_like_the_daemon_is_not_confined() {
        let (socket, _other) = UnixStream::pair().expect("a socket pair");
        assert_eq!(of_caller(nix::unistd::getpid().as_raw(), &socket).expect("ourselves"), None);
    }

    #[test]
    fn a_policy_consists_of_the_profiles_that_attach_to_programs() {
        let mut files = vec![("proc/self/attr/apparmor/current".to_owned(), "unconfined")];
        for (index, values) in [
            ["/usr/bin/man\n", "/usr/bin/man\n", "enforce\n"],
            ["reader\n", "<unknown>\n", "complain\n"],
            ["snapd\n", "/snap/snapd/7/snap-confine\n", "enforce\n"],
            ["wide\n", "/{usr/,}bin/wide\n", "enforce\n"],
            ["docker-default\n", "docker-default\n", "enforce\n"],
            ["code\n", "/usr/bin/code\n", "unconfined\n"],
        ]
        .into_iter()
        .enumerate()
        {
            let path = |name| format!("{APPARMOR_PROFILES}/p.{index}/{name}");
            files.extend(["name", "attach", "mode"].map(path).into_iter().zip(values));
        }
        let root = machine(&Vec::from_iter(files.iter().map(|it| (&*it.0, it.1))));
        let of = |root: &tempfile::TempDir, top: &str| policy(root.path(), &[top.into()]);
        let names = ["/usr/bin/man", "reader", "wide"];
        assert_eq!(of(&root, "/usr"), names.map(|it| Module::AppArmor.describe(it)).into());
        assert_eq!(of(&root, "/").len(), names.len() + 1);
        assert_eq!(of(&machine(&[(SELINUX_ENFORCE, "1")]), "/").len(), 1);
        assert!(of(&machine(&[(SELINUX_ENFORCE, "0")]), "/").is_empty());
    }
}
