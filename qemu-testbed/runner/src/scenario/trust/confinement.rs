//! What a security module of the home confines stays confined.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, refused, Cluster, SOON};
use crate::support::packages;
use crate::support::sample::HALF;

const DIR: &str = "/home/user/confined";

/// `jail` and `free` are copies of `env`, whose commands inherit the profile.
const POLICY: &str = "\
abi <abi/4.0>,
profile reader /home/user/confined/{reader,script,jail} {
  all,
  deny /home/user/confined/secret r,
}
profile free /home/user/confined/free flags=(unconfined) {
}
";
/// It confines no program by itself, like the profile of a container.
const NAMED: &str = "abi <abi/4.0>,\nprofile named {\n}\n";

/// After a signal, runs a command in the way that its first argument names.
const STARTER: &str = "\
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print('ready', flush=True)
signal.sigwait([signal.SIGUSR1])
how, *command = sys.argv[1:]
if how == 'vfork':
    os.posix_spawn(command[0], command, os.environ)
elif how == 'exec' or os.fork() == 0:
    os.execv(command[0], command)
os.wait()
";

/// Runs a command in a Landlock sandbox that forbids the creation of block devices.
const SANDBOX: &str = "\
import ctypes, os, sys
libc, handled = ctypes.CDLL(None), ctypes.c_uint64(1 << 11)
assert libc.prctl(38, 1, 0, 0, 0) == 0
assert libc.syscall(446, libc.syscall(444, ctypes.byref(handled), 8, 0), 0) == 0
os.execvp(sys.argv[1], sys.argv[1:])
";

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    packages::unpack(cluster, "apparmor")?;
    let files = [
        ("policy", POLICY),
        ("named", NAMED),
        ("starter.py", STARTER),
        ("sandbox.py", SANDBOX),
        ("script", "#!/bin/sh\nhead \"$1\"\n"),
        ("secret", "swordfish\n"),
    ];
    let files = files.map(|(name, text)| format!("cat >{name} <<'END'\n{text}END\n")).concat();
    let programs = "cp /bin/head reader; cp /bin/head plain; cp /bin/env jail; cp /bin/env free";
    let owner = "chmod +x script; chown -R user: .";
    cluster.sh(1, &format!("set -e; mkdir -p {DIR}; cd {DIR}\n{files}{programs}; {owner}"))?;
    // The policy is loaded after another node has executed the program.
    let said = output_away(cluster, "", "exec ./reader secret")?;
    ensure!(said.contains("swordfish"), "without a profile, the program said: {said}");
    cluster.sh(1, &format!("apparmor_parser -Kr {DIR}/named"))?;
    let job = cluster.run(1, &format!("--portable --cwd {DIR} -- sleep 1000"))?;
    user(cluster, &format!("clusterctl job move {job} --to node2 --dry-run"))?;
    cluster.sh(1, &format!("apparmor_parser -Kr {DIR}/policy"))?;
    let results = [programs_away(cluster), callers(cluster, job), moves(cluster, job)];
    cluster.sh(1, &format!("clusterctl job kill {job} -s KILL"))?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, &format!("apparmor_parser -KR {DIR}/policy {DIR}/named && rm -r {DIR}"))?;
    results.into_iter().collect()
}

fn in_directory(line: &str) -> String {
    as_user(&format!("cd {DIR} && {line}"))
}

fn user(cluster: &Cluster, line: &str) -> Result<String> {
    cluster.sh(1, &in_directory(line))
}

/// Starts the starter with these words, and lets it go on when it has moved to node2.
fn start_away(cluster: &Cluster, options: &str, words: &str) -> Result<u32> {
    let job = cluster.run(1, &format!("--cwd {DIR} {options} -- python3 -S starter.py {words}"))?;
    eventually("the starter to be ready", SOON, || {
        Ok(cluster.sh(1, &format!("clusterctl job logs {job}"))?.contains("ready").then_some(()))
    })?;
    cluster.migrate(&cluster.find(1, job, "python3")?, 2)?;
    cluster.sh(1, &format!("clusterctl job kill {job} -s USR1")).map(|_| job)
}

fn output_away(cluster: &Cluster, options: &str, words: &str) -> Result<String> {
    let job = start_away(cluster, options, words)?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, &format!("clusterctl job logs {job} 2>&1"))
}

fn programs_away(cluster: &Cluster) -> Result<()> {
    // Each half has a balanced job and an unbalanced one.
    let cases = [
        ("--balance", "exec ./reader secret"),
        ("--balance", "vfork ./script secret"),
        ("--no-balance", "fork ./script secret"),
        ("--no-balance", "vfork ./reader secret"),
    ];
    for (options, words) in HALF.of(cluster.seed(), cases) {
        let said = output_away(cluster, options, words).context(words)?;
        let is_denied = said.contains("cannot open 'secret' for reading: Permission denied");
        ensure!(is_denied && !said.contains("swordfish"), "{options} {words}: {said}");
    }
    // A program without a profile stays where it is.
    let job = start_away(cluster, "", "exec /bin/sleep 1000")?;
    cluster.sees_on(1, &cluster.find(1, job, "sleep")?, 2)?;
    cluster.sh(1, &format!("clusterctl job kill {job} -s KILL"))?;
    cluster.ended(1, job, SOON)
}

/// A confined caller starts nothing, unless its profile has no restrictions.
fn callers(cluster: &Cluster, job: u32) -> Result<()> {
    let exec = format!("job exec {job} -- ./plain secret");
    for (prefix, why) in [
        ("./jail", "the AppArmor profile reader (enforce), which the job would escape"),
        ("python3 -S sandbox.py", "a Landlock sandbox, which the job would escape"),
        ("./free python3 -S sandbox.py", "a Landlock sandbox"),
    ] {
        for words in ["run -- ./plain secret", &exec, "service apply confined -- sleep 1000"] {
            refused(cluster, 1, &in_directory(&format!("{prefix} clusterctl {words}")), why)?;
        }
        user(cluster, &format!("{prefix} clusterctl job list"))?;
    }
    let label = user(cluster, "./free cat /proc/self/attr/apparmor/current")?;
    ensure!(label == "free (unconfined)", "the caller has the label {label}");
    let said = user(cluster, "./free clusterctl run -- ./plain secret")?;
    ensure!(said == "swordfish", "the job of an unrestricted caller said: {said}");
    Ok(())
}

/// A confined process is neither moved nor saved, and no job gets a home without the profile.
fn moves(cluster: &Cluster, portable: u32) -> Result<()> {
    let job = cluster.run(1, &format!("--cwd / -- {DIR}/jail sleep 1000"))?;
    let id = cluster.find(1, job, "sleep")?;
    let (confined, lacks) = ("confined by a security module", "lacks the AppArmor profile reader");
    for (words, why) in [
        (format!("migrate {id} --to node2"), confined),
        (format!("job move {job} --to node2"), confined),
        (format!("checkpoint {job} --to saved --stop"), confined),
        (format!("job move {portable} --to node2 --dry-run"), lacks),
        (format!("job move {portable} --to node2"), lacks),
    ] {
        refused(cluster, 1, &in_directory(&format!("clusterctl {words}")), why)?;
    }
    let plan = cluster.sh(1, "clusterctl drain node1 --carry --allow-wait --dry-run 2>&1; true")?;
    ensure!(plan.contains(confined) && plan.contains(lacks), "the plan is:\n{plan}");
    cluster.sees_on(1, &id, 1)?;
    cluster.sh(1, &format!("clusterctl job kill {job} -s KILL"))?;
    cluster.ended(1, job, SOON)
}
