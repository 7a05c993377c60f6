//! Each refusal names its own cause and object, and ends when the cause does.

use anyhow::{ensure, Context, Result};

use crate::process::quote;
use crate::support::builds::{all_on_node1, COMPILER, FILL_HOME, REPORT};
use crate::support::cluster::{as_user, Cluster};
use crate::support::resting::{python, Resting};
use crate::support::sample::HALF;
use crate::support::scenario::{long, quick, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    long("refused-causes", each),
    long("refused-privileged", privileged),
    quick("refused-namespaces", namespaces),
    quick("refused-job-control", job_control),
    long("refused-forked-size", forked_size),
];

/// Checks that a command is refused with all of these words, and returns the message.
fn refused(cluster: &Cluster, line: &str, words: &[&str]) -> Result<String> {
    let output = cluster.capture(1, line)?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    println!("{}", said.trim_end());
    ensure!(output.status.code() == Some(5), "`{line}` ended with {}: {said}", output.status);
    ensure!(words.iter().all(|word| said.contains(word)), "expected {words:?}: {said}");
    Ok(said)
}

fn migrate(process: impl std::fmt::Display, node: usize) -> String {
    format!("clusterctl migrate {process} --to node{node}")
}

/// What a program sets up, how it undoes that, and what the refusal must say meanwhile.
const CAUSES: &[(&str, &str, &[&str])] = &[
    ("s = socket.socket(16, 3, 15)", "s.close()", &["R08 socket", "Descriptor 3 (socket:["]),
    (
        "os.close(libc.mq_open(b'/q', os.O_CREAT, 0o600, None))",
        "libc.mq_unlink(b'/q')",
        &["R35 sysv-ipc", "POSIX message queues"],
    ),
    (
        "d = os.open('/usr', 0); fcntl.fcntl(d, fcntl.F_NOTIFY, fcntl.DN_CREATE)",
        "os.close(d)",
        &["R10 file-watch", "Descriptor 3 (/usr)"],
    ),
    (
        "r, w = os.pipe(); fcntl.fcntl(w, fcntl.F_SETOWN, -os.getpgrp())",
        "fcntl.fcntl(w, fcntl.F_SETOWN, 0)",
        &["R32 async-io", "Descriptor 4 (pipe:["],
    ),
    (
        "f = os.memfd_create('m'); os.write(f, b'.'); m = mmap.mmap(f, 1)\n\
         g = open(f'/proc/self/fd/{f}')",
        "g.close()",
        &["R07 shared-mapping", "opened again"],
    ),
];

fn each(cluster: &mut Cluster) -> Result<()> {
    for (setup, undo, words) in CAUSES {
        let job = Resting::start(cluster, &python(setup, undo))?;
        let said = refused(cluster, &as_user(&migrate(job.job, 2)), words).context(*setup)?;
        ensure!(said.matches(" (R").count() == 1, "more than one reason is given: {said}");
        job.says(":>undo", "undone")?;
        cluster.sh(1, &as_user(&migrate(job.job, 2))).context(*undo)?;
        job.finish()?;
    }
    Ok(())
}

/// A user cannot move a tree that contains a privileged process, in either direction. Root can.
fn privileged(cluster: &mut Cluster) -> Result<()> {
    let dir = "/srv/privileged";
    let prepare = format!(
        "mkdir {dir} && cd {dir} && install -m 4755 /bin/sleep setuid && \
         install -m 2755 /bin/sleep setgid && install -m 4755 /usr/bin/setpriv ."
    );
    cluster.sh(1, &prepare)?;
    let as_root = "setpriv --reuid 0 --regid 0 --clear-groups sleep";
    let cases = [
        (as_root, "sleep", "another user"),
        ("setuid", "setuid", "another user"),
        ("setgid", "setgid", "set-group-ID"),
        ("setpriv --reuid 1000 --regid 6 --keep-groups sleep", "sleep", "another group"),
    ];
    let also_away = Vec::from_iter(HALF.of(cluster.seed(), cases.map(|it| it.0)));
    for (command, name, cause) in cases {
        let job = cluster.run(1, &format!("-- sh -c '{dir}/{command} 9999; :'"))?;
        let (head, child) = (cluster.find(1, job, "sh")?, cluster.find(1, job, name)?);
        for process in [&head, &child] {
            refused(cluster, &as_user(&migrate(process, 2)), &["R49 privileged", cause])?;
        }
        let said = cluster.sh(1, &as_user(&format!("clusterctl explain {head}; :")))?;
        ensure!(said.contains("R49 privileged") && said.contains(name), "explain says: {said}");
        if also_away.contains(&command) {
            cluster.migrate(&child, 2)?;
            cluster.fetched(1, &child)?;
            // Moving the parent would first bring the child back.
            for process in [&head, &child] {
                refused(cluster, &as_user(&migrate(process, 3)), &["R49 privileged"])?;
            }
            cluster.sees_on(1, &child, 2)?;
        }
        cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    }
    // A set-ID program goes home even if the job has IPC objects where it is started.
    // The job's own `msgget` would take it home first, so root creates the queue.
    let undo = format!("os.system('{dir}/setuid 0 || echo failed')");
    let job = Resting::start_with(cluster, "--no-balance", &python("", &undo))?;
    let id = cluster.find(1, job.job, "python3")?;
    job.travel("2")?;
    cluster.sh(2, "nsenter -t $(pgrep -nu user -x python3) -i ipcmk -Q")?;
    job.says(":>undo", "undone")?;
    cluster.sees_on(1, &id, 2)?;
    job.finish()?;
    // The last program would be placed if it ran as the job's user.
    let script = format!("{COMPILER}; {FILL_HOME}; {dir}/setpriv --reuid 0 ./cc1 -c '{REPORT}'");
    let job = Resting::start(cluster, &script)?;
    all_on_node1(cluster, job.job)?;
    job.finish()?;
    cluster.sh(1, &format!("rm -r {dir}")).map(drop)
}

/// A command that calls a function of libc in a process's mount namespace, and exits with its
/// errno. In a user's job root may only look up names, which is not enough for mount(8).
fn in_mount_namespace(pid: &str, call: &str) -> String {
    let program = format!(
        "import ctypes, os\nlibc = ctypes.CDLL(None, use_errno=True)\n\
         os.setns(os.open('/proc/{pid}/ns/mnt', os.O_RDONLY))\n\
         os._exit(libc.{call} and ctypes.get_errno())"
    );
    format!("python3 -IS -c {}", quote(&program))
}

/// What root changes around a process on one node keeps it there, until the change is undone.
fn namespaces(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, "-- sleep 9997")?;
    let id = cluster.find(1, job, "sleep")?;
    cluster.migrate(&id, 2)?;
    cluster.fetched(1, &id)?;
    let pid = cluster.sh(2, "pgrep -xf 'sleep 9997'")?;
    let group = cluster.sh(2, &format!("echo /sys/fs/cgroup$(cut -d: -f3 /proc/{pid}/cgroup)"))?;
    let inside = |line: &str| format!("nsenter -t {pid} -u {line}");
    let (name, own) = (cluster.sh(2, &inside("hostname"))?, "/sys/fs/cgroup/runaway");
    let cases = [
        (inside("hostname other"), inside(&format!("hostname {name}")), ["R24", "host name"]),
        (
            format!("nsenter -t {pid} -i sysctl kernel.shm_rmid_forced=1"),
            format!("nsenter -t {pid} -i sysctl kernel.shm_rmid_forced=0"),
            ["R24", "sysctl"],
        ),
        (
            in_mount_namespace(&pid, "mount(b'none', b'/mnt', b'tmpfs', 0, None)"),
            in_mount_namespace(&pid, "umount(b'/mnt')"),
            ["R24", "only on this node (/mnt)"],
        ),
        (
            format!("mkdir {own} && echo {pid} >{own}/cgroup.procs"),
            format!("echo {pid} >{group}/cgroup.procs && rmdir {own}"),
            ["R50 cgroup", "job's cgroup"],
        ),
    ];
    for (change, undo, words) in cases {
        cluster.sh(2, &change)?;
        let refusal = refused(cluster, &as_user(&migrate(&id, 3)), &words);
        cluster.sh(2, &undo)?;
        refusal.context(change)?;
    }
    cluster.migrate(&id, 3)?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    // The second has the namespaces of `bwrap --unshare-all`, where processes have other IDs.
    ["-r", "-rpfmnuiC --mount-proc"].iter().try_for_each(|options| sandbox(cluster, options))
}

/// A move, `explain` and the plan of a drain give each process of a sandbox the same reason.
fn sandbox(cluster: &Cluster, options: &str) -> Result<()> {
    let job = cluster.run(1, &format!("-- unshare {options} sh -c 'sleep 9995; :'"))?;
    let inside = [cluster.find(1, job, "sleep")?, cluster.find(1, job, "sh")?];
    let plan = cluster.sh(1, "clusterctl drain --dry-run --no-carry node1 2>&1; :")?;
    for id in inside {
        refused(cluster, &as_user(&migrate(&id, 2)), &["R24 namespaces"])?;
        let said = cluster.sh(1, &as_user(&format!("clusterctl explain {id} 2>&1; :")))?;
        ensure!(said.contains("R24 namespaces"), "explain says: {said}");
        let line = plan.lines().find(|line| line.trim_start().starts_with(&format!("{id} ")));
        let is_refused = |line: &str| line.contains("cannot move") && line.contains("R24");
        ensure!(line.is_some_and(is_refused), "the plan for {id} is wrong:\n{plan}");
    }
    cluster.sh(1, &format!("clusterctl job kill -s KILL {job}")).map(drop)
}

/// Runs an interactive shell that shares its process group with `cat`. Prints the result of moving
/// it, then that of moving its foreground command, and checks that Ctrl-C still interrupts that.
const TERMINAL: &str = r#"
import json, os, pty, subprocess, sys, time
pipeline = sys.argv[1] + " -i | cat"
pid, master = pty.fork()
if pid == 0:
    os.execvp("clusterctl", ["clusterctl", "run", "--balance", "--", "sh", "-mc", pipeline])
def expect(word):
    seen = b""
    while word not in seen:
        seen += os.read(master, 1000)
def move(command):
    ids = []
    while not ids:
        rows = json.loads(subprocess.check_output(["clusterctl", "ps", "-o", "json"]))["items"]
        ids = [row["id"] for row in rows if row["command"] == command]
    subprocess.run(["clusterctl", "migrate", ids[0], "--to", "node2"], stderr=1)
expect(b"$ ")
move(sys.argv[1] + " -i")
os.write(master, b"sleep 9996\n")
move("sleep 9996")
os.write(master, b"\x03")
expect(b"$ ")
os.write(master, b"echo status $?; exit\n")
expect(b"status 130")
os.waitpid(pid, 0)
"#;

fn job_control(cluster: &mut Cluster) -> Result<()> {
    for shell in ["bash", "dash"] {
        let line = format!("timeout 180 python3 -c {} {shell}", quote(TERMINAL));
        let said = cluster.sh(1, &as_user(&line))?;
        println!("{said}");
        ensure!(said.contains("R48 job-control"), "{shell} is not refused by name: {said}");
        ensure!(said.matches(" moved from ").count() == 1, "only its command should move: {said}");
    }
    Ok(())
}

/// Memory that is shared copy-on-write arrives as one copy per process, and admission knows it.
fn forked_size(cluster: &mut Cluster) -> Result<()> {
    let setup = "m = b'x' * (40 << 20)\nfor _ in range(5):\n \
                 if not os.fork(): libc.prctl(1, 9); libc.pause()";
    let undo = "for _ in open(f'/proc/self/task/{os.getpid()}/children').read().split():\n \
                os.kill(int(_), 9); os.wait()";
    let job = Resting::start(cluster, &python(setup, undo))?;
    let fill = "awk '/MemAvailable/ { print int($2 / 1024) - 170 }' /proc/meminfo";
    cluster.sh(3, &format!("head -c $({fill})M /dev/zero > /dev/shm/fill"))?;
    let result = refused(cluster, &migrate(job.job, 3), &["target-full"])
        .and_then(|_| job.says(":>undo", "undone"))
        .and_then(|_| job.travel("3"));
    cluster.sh(3, "rm /dev/shm/fill")?;
    result.and_then(|()| job.finish().map(drop))
}
