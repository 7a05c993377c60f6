//! `test --changed`: selects tests by the files that differ from a Git revision.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{ensure, Result};

use super::{checks, guests};
use crate::{place, process};

const MOVES: &[&str] = &["move-", "hand-off-", "kill-", "failed-", "tree-", "source-"];
const STATE: &[&str] = &["move-", "suite-", "same-", "rights-", "refused-"];
const SWAP: &[&str] = &["swap-", "memory-", "threads-", "far-memory"];
const FILES: &[&str] = &["files-", "places-"];
const TRANSPORT: &[&str] = &["hand-off-", "impostor", "attacker", "bad-input", "busy-node"];
const REMOTE_FILES: &[&str] = &["remote-files", "terminal-", "move-pipeline", "sockets-move"];
const BALANCE: &[&str] = &["balance-", "place-"];
const JOBS: &[&str] = &["job-", "limits-", "trust-", "same-as-plain"];
const CPUS: &[&str] = &["move-cpus", "build-cpus", "runtime-cpus-"];
const REGISTERS: &[&str] = &["move-", "same-", "runtime-cpus-"];
/// Almost any change can affect these, but they take too long for CI.
const GENERAL: &[&str] = &["same-as-plain", "upgrade-answers"];

/// Path prefixes, and the name prefixes of the scenarios that test them. The longest match applies,
/// and a file that matches nothing selects the quick set and [`GENERAL`].
const AREAS: &[(&str, &[&str])] = &[
    ("ckpt/src/", STATE),
    ("ckpt/src/cpu", CPUS),
    ("ckpt/src/xsave", REGISTERS),
    ("kernel-mod/kapi/src/task/cpu", CPUS),
    ("kernel-mod/kapi/src/task/xsave", REGISTERS),
    ("kernel-mod/shim/linux/fd/proxy_", REMOTE_FILES),
    ("kernel-mod/shim/linux/fd/file_info", REMOTE_FILES),
    ("kernel-mod/shim/linux/fd/remote", REMOTE_FILES),
    ("kernel-mod/shim/linux/fd/serve_", REMOTE_FILES),
    ("kernel-mod/shim/linux/fs/", FILES),
    ("kernel-mod/shim/linux/mm/", SWAP),
    ("kernel-mod/shim/linux/mm/restore_layout", STATE),
    ("kernel-mod/shim/linux/mm/shared_memory", &["suite-", "files-shared-memory"]),
    ("kernel-mod/shim/linux/net/address_plug", &["checkpoint-tandem"]),
    ("tools/holond/src/job/logs/held", &["checkpoint-hold-output", "checkpoint-tandem"]),
    ("kernel-mod/shim/linux/mm/snapshot", &["checkpoint-"]),
    ("kernel-mod/shim/linux/mm/vdso", STATE),
    ("kernel-mod/shim/linux/mm/vma", STATE),
    ("kernel-mod/shim/linux/net/", TRANSPORT),
    ("kernel-mod/shim/linux/net/address", &["address-"]),
    ("kernel-mod/shim/linux/net/inet_", &["address-"]),
    ("kernel-mod/shim/linux/net/socket", &["sockets-"]),
    ("kernel-mod/shim/linux/task/cpu", CPUS),
    ("kernel-mod/shim/linux/task/fence", &["job-fence-", "suspend"]),
    (
        "kernel-mod/shim/linux/task/syscall_guard",
        &["balance-guard", "sockets-move", "sockets-cases"],
    ),
    ("kernel-mod/shim/linux/task/xsave", REGISTERS),
    ("kernel-mod/src/fs/", FILES),
    ("kernel-mod/src/job/fence", &["job-fence-", "suspend"]),
    ("kernel-mod/src/net/", TRANSPORT),
    ("kernel-mod/src/pager/", SWAP),
    ("kernel-mod/src/postcopy/", &["move-", "far-memory", "source-", "speed-stream", "speed-hot"]),
    ("kernel-mod/src/proc/", STATE),
    ("kernel-mod/src/proc/exec", &["build", "place-", "balance-learned"]),
    ("kernel-mod/src/proc/guard/cpu", CPUS),
    ("kernel-mod/src/proc/guard/frames", REGISTERS),
    ("kernel-mod/src/proc/migrate", MOVES),
    ("kernel-mod/src/proc/object/address", &["address-"]),
    ("kernel-mod/src/proc/object/cpu", CPUS),
    ("kernel-mod/src/proc/object/xsave", REGISTERS),
    ("kernel-mod/src/proc/terminal", &["terminal-"]),
    ("kernel-mod/src/remote_fd/", REMOTE_FILES),
    ("kernel-mod/src/remote_fd/socket", &["sockets-"]),
    ("kernel-mod/src/remote_fd/stream", &["sockets-", "speed-proxy"]),
    ("kernel-mod/src/rswap/", SWAP),
    ("kernel-mod/tests/memory/", &["far-memory", "swap-memory"]),
    ("netproto/src/cpu", CPUS),
    ("netproto/src/lease", &["job-fence-"]),
    ("netproto/src/link/", TRANSPORT),
    ("qemu-testbed/guest/conda/", &["software-"]),
    ("qemu-testbed/guest/programs/", &["runtime-"]),
    ("qemu-testbed/guest/software/", &["runtime-"]),
    ("qemu-testbed/guest/testing/", &["software-distributions"]),
    ("qemu-testbed/runner/src/support/environments", &["software-"]),
    ("qemu-testbed/scenario/software/", &["software-"]),
    ("qemu-testbed/runner/src/support/cpus", CPUS),
    ("qemu-testbed/runner/src/support/reboots", &["reboot", "volume-reboot"]),
    ("qemu-testbed/runner/src/support/volumes", &["volume-"]),
    ("qemu-testbed/runner/src/support/runtimes", &["runtime-"]),
    ("qemu-testbed/runner/src/support/soak/", &["soak"]),
    ("qemu-testbed/scenario/soak/", &["soak"]),
    ("qemu-testbed/scenario/database/", &["service-fault-", "upgrade-service"]),
    ("qemu-testbed/scenario/runtime/", &["runtime-"]),
    ("qemu-testbed/scenario/files/twins", &["files-twins", "files-long-twins", "balance-files"]),
    ("qemu-testbed/scenario/home/", &["home-"]),
    ("qemu-testbed/scenario/job/", &["job-"]),
    ("qemu-testbed/scenario/programs/pattern", &["move-pattern", "hand-off-bad-link"]),
    ("qemu-testbed/scenario/programs/registers", &["move-cpus"]),
    ("qemu-testbed/scenario/programs/restored", &["same-", "move-"]),
    ("qemu-testbed/scenario/support/login", &["balance-login-", "job-logout"]),
    ("qemu-testbed/scenario/support/servers", &["sockets-", "address-", "home-address"]),
    ("qemu-testbed/scenario/support/shell", &["terminal-", "home-terminal"]),
    ("sched-migrate/src/", MOVES),
    ("sched-migrate/src/eligible", &["refused-", "suite-"]),
    ("sched-migrate/src/guard", &["balance-", "sockets-move", "sockets-cases"]),
    ("sched-migrate/src/policy/", BALANCE),
    ("sched-migrate/src/policy/services", &["service-placement"]),
    ("tools/clusterctl/pkg/", &["queue-snakemake"]),
    ("tools/clusterctl/src/", &["job-", "drain", "same-as-plain", "upgrade-answers"]),
    ("tools/clusterctl/src/ssh/key", &["via-keys"]),
    ("tools/clusterctl/src/ssh/lend", &["lend-"]),
    ("tools/clusterctl/src/ssh/store", &["store-"]),
    ("tools/clusterctl/src/login", &["balance-login-"]),
    ("tools/holond/src/attach/", JOBS),
    ("tools/holond/src/check/", &["join-grow", "trust-"]),
    ("tools/holond/src/cluster/failover/lease", &["job-fence-"]),
    ("tools/holond/src/cluster/failover/siting", &["service-placement"]),
    ("tools/holond/src/cpu/", CPUS),
    ("tools/holond/src/job/", JOBS),
    ("tools/holond/src/job/lifecycle/fence", &["job-fence-"]),
    ("tools/holond/src/service/", &["service-"]),
    ("tools/holond/src/join/", &["join-"]),
    ("tools/holond/src/lifecycle/", &["drain", "reboot", "suspend", "node-killed", "limits-"]),
    ("tools/holond/src/lifecycle/suspend", &["suspend"]),
    ("tools/holond/src/metrics/", &["job-metrics"]),
    ("tools/holond/src/migrate/", MOVES),
    ("tools/holond/src/drain/", &["drain"]),
    ("tools/holond/src/drain/cpus", &["drain", "move-cpus", "runtime-cpus-"]),
    ("tools/holond/src/home_move/", &["home-"]),
    ("tools/holond/src/job_files/", &["home-", "carry-"]),
    ("tools/holond/src/job_files/software", &["software-", "home-libraries"]),
    ("tools/holond/src/lending/", &["lend-"]),
    ("tools/holond/src/transfer/", &["home-", "checkpoint-"]),
    ("tools/holond/src/checkpoint/", &["checkpoint-"]),
    ("tools/checkpoint-file/src/", &["checkpoint-"]),
    ("tools/holond/src/job_files/ordinary/", &["drain-", "reboot-carried"]),
    ("tools/holond/src/job_files/disk_node/", &["home-displaced", "drain-", "reboot"]),
    ("tools/holond/src/job_files/libraries", &["home-", "checkpoint-"]),
    ("tools/holond/src/balance", BALANCE),
    ("tools/holond/src/balance/cpus", CPUS),
    ("tools/holond/src/balance/services", &["service-placement"]),
    ("tools/holond/src/swap/", &["swap-"]),
    ("tools/holond/src/trace/", &["build-trace"]),
    ("tools/holond/src/volume/", &["volume-", "service-handover"]),
    ("tools/holond/src/wireguard/", &["wireguard", "impostor-sealed"]),
    ("tools/x86/src/", CPUS),
    ("tools/dev/sim/", &[]),
    ("tools/dev/xtask/", &[]),
    ("vm-remote/src/", SWAP),
    ("vm-remote/src/fs/", FILES),
];

const SCENARIOS: &str = "qemu-testbed/runner/src/scenario/";
const GUEST_FILES: &str = "qemu-testbed/scenario/";

/// The host checks, and the scenarios for the files that differ from `revision` or are untracked.
pub(super) fn tests_since(revision: &str) -> Result<Vec<&'static str>> {
    let git =
        |args: &[&str]| process::output(Command::new("git").current_dir(place::repo()).args(args));
    let files = git(&["diff", "-z", "--name-only", "--no-renames", revision, "--"])?
        + &git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    ensure!(
        !files.is_empty(),
        "no file differs from {revision}; name an earlier commit, as in --changed=HEAD~1"
    );
    let scenarios: BTreeSet<_> = files.split_terminator('\0').flat_map(scenarios_for).collect();
    Ok(checks::NAMES.iter().copied().chain(scenarios).collect())
}

fn scenarios_for(path: &str) -> Vec<&'static str> {
    let is_host_test = path.ends_with("tests.rs")
        || (path.contains("/tests/") && !path.starts_with("kernel-mod/tests/"));
    if is_host_test || path.starts_with("docs/") || path.ends_with(".md") {
        return Vec::new();
    }
    let areas = AREAS.iter().filter(|(prefix, _)| path.starts_with(prefix));
    if let Some((_, prefixes)) = areas.max_by_key(|(prefix, _)| prefix.len()) {
        let matches = |name: &&str| prefixes.iter().any(|prefix| name.starts_with(prefix));
        return guests::names().filter(matches).collect();
    }
    let own = match path.starts_with(GUEST_FILES) {
        true => users_of(path).iter().flat_map(|source| defined_in(source)).collect(),
        false => defined_in(path),
    };
    if own.is_empty() {
        return guests::quick().chain(GENERAL.iter().copied()).collect();
    }
    own
}

/// The scenarios of a source file, listed there or in `order.rs`, and of a parent that uses it.
fn defined_in(path: &str) -> Vec<&'static str> {
    let file = path.strip_prefix(SCENARIOS).and_then(|rest| rest.strip_suffix(".rs"));
    let Some(file) = file.filter(|file| *file != "order") else { return Vec::new() };
    let read = |name: &str| {
        fs::read_to_string(place::repo().join(format!("{SCENARIOS}{name}.rs"))).unwrap_or_default()
    };
    let (mut own, order, module) = (read(file), read("order"), file.replace('/', "::"));
    if let Some((parent, child)) = file.rsplit_once('/') {
        own.extend(Some(read(parent)).filter(|text| text.contains(&format!(" {child}::"))));
    }
    let is_defined = |name: &&str| {
        own.contains(&format!("(\"{name}\","))
            || order.contains(&format!("(\"{name}\", {module}::"))
    };
    guests::names().filter(is_defined).collect()
}

/// The scenario sources that name a script or a program of the guests.
fn users_of(path: &str) -> Vec<String> {
    let file = path.trim_start_matches(GUEST_FILES);
    let program = file.strip_prefix("programs/").and_then(|name| name.strip_suffix(".c"));
    let name = program.map_or(file.to_owned(), |program| format!("}}/{program}"));
    let mut grep = Command::new("grep");
    grep.current_dir(place::repo()).args(["-rlF", "-e", &name, SCENARIOS]);
    process::output(&mut grep).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_area_still_has_files_and_scenarios() {
        for (path, prefixes) in AREAS {
            let (dir, start) = path.rsplit_once('/').expect("a directory");
            let mut files = fs::read_dir(place::repo().join(dir)).expect(path).flatten();
            assert!(files.any(|it| it.file_name().to_string_lossy().starts_with(start)), "{path}");
            for prefix in *prefixes {
                assert!(guests::names().any(|name| name.starts_with(prefix)), "{prefix}");
            }
        }
    }

    #[test]
    fn every_scenario_file_has_scenarios_and_imports_no_other() -> Result<()> {
        let mut find = Command::new("find");
        find.current_dir(place::repo()).args([SCENARIOS, "-name", "*.rs"]);
        for path in process::output(&mut find)?.lines() {
            if ["/mod.rs", "/order.rs", "/kinds.rs"].iter().any(|name| path.ends_with(name)) {
                continue;
            }
            assert!(!defined_in(path).is_empty(), "{path} has no scenario; move it to support/");
            let text = fs::read_to_string(place::repo().join(path))?;
            let code = text.split("#[cfg(test)]").next().unwrap_or_default();
            let imports = code.contains("super::") || code.contains("crate::scenario");
            assert!(!imports, "{path} uses another scenario file; move that code to support/");
        }
        Ok(())
    }

    #[test]
    fn the_most_specific_area_decides() {
        let selected = scenarios_for("vm-remote/src/fs/lease.rs");
        assert!(selected.contains(&"files-cases") && !selected.contains(&"swap-moved"));
    }

    #[test]
    fn docs_and_host_tests_need_no_guest_and_unknown_files_get_the_quick_set() {
        for path in ["README.md", "docs/drain.svg", "ckpt/tests/a.rs", "ckpt/src/tests.rs"] {
            assert!(scenarios_for(path).is_empty(), "{path}");
        }
        let selected = scenarios_for("Cargo.lock");
        assert!(guests::quick().all(|name| selected.contains(&name)));
        for name in GENERAL {
            assert!(selected.contains(name) && guests::names().any(|it| it == *name), "{name}");
        }
    }

    #[test]
    fn a_changed_scenario_or_script_selects_its_scenarios() {
        assert_eq!(scenarios_for(&format!("{SCENARIOS}load_killed.rs")), ["load-killed"]);
        assert!(scenarios_for(&format!("{SCENARIOS}home/files.rs")).contains(&"home-files"));
        assert!(scenarios_for(&format!("{GUEST_FILES}files/quota.py")).contains(&"files-quota"));
        assert!(scenarios_for(&format!("{GUEST_FILES}programs/vector.c")).contains(&"move-vector"));
    }
}
