//! An ordinary user's files stay the same ones, wherever the user's processes are.

use std::collections::BTreeSet;

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::builds::{all_on_node1, compilers, COMPILER, FILL_HOME, REPORT};
use crate::support::cluster::{self, eventually, Cluster, PROGRAMS, SOON};
use crate::support::counters;
use crate::support::resting::Resting;
use crate::support::scenario::{long, quick, Scenario};

/// In the order in which they run.
pub(crate) const ALL: &[Scenario] = &[
    quick("places-replaced", replaced),
    long("places-looked-at", looked_at),
    long("places-given-up", given_up),
    long("places-temporary", temporary),
    long("places-pids", pids),
    long("places-memory", memory),
    long("places-mounted", mounted),
];

/// The user in whose home directory all of it happens.
const USER: &str = "user";
const HOME: &str = "/home/user";

/// Has an empty folder at the user's home, with a pipe for a `keeper`.
fn settle(cluster: &Cluster, folder: &str) -> Result<()> {
    cluster.sh(1, &format!("rm -rf {HOME}/{folder}"))?;
    as_user(cluster, folder, "mkfifo go").map(drop)
}

/// Runs a shell line of the user's in the folder.
fn as_user(cluster: &Cluster, folder: &str, line: &str) -> Result<String> {
    let line = format!("mkdir -p {folder} && cd {folder} && {{ {line}; }}");
    cluster.sh(1, &cluster::as_user(&line))
}

/// A `keeper` in the folder, started with a shell line that ends with `exec`.
struct Keeper<'a> {
    cluster: &'a Cluster,
    folder: &'a str,
    job: u32,
    id: String,
    said: usize,
}

impl<'a> Keeper<'a> {
    fn start(cluster: &'a Cluster, folder: &'a str, file: &str) -> Result<Self> {
        let command = format!("exec {PROGRAMS}/keeper go {file} >said");
        let line = format!("clusterctl run -d -- sh -c \"{command}\"");
        let job = as_user(cluster, folder, &line)?.parse()?;
        Self::find(cluster, folder, job)
    }

    fn find(cluster: &'a Cluster, folder: &'a str, job: u32) -> Result<Self> {
        let id = cluster.find(1, job, "keeper")?;
        Ok(Self { cluster, folder, job, id, said: 0 })
    }

    /// Has it append a word, and gives what it then says of its file: size and first word.
    fn append(&mut self, word: &str) -> Result<String> {
        self.cluster.sh(1, &format!("echo {word} >{HOME}/{}/go", self.folder))?;
        self.said += 1;
        eventually(&format!("the keeper to have appended {word}"), SOON, || {
            let text = self.cluster.sh(1, &format!("cat {HOME}/{}/said", self.folder))?;
            Ok(text.lines().nth(self.said - 1).map(str::to_owned))
        })
    }

    fn end(self) -> Result<()> {
        self.cluster.sh(1, &format!("clusterctl job kill {}", self.job))?;
        self.cluster.ended(1, self.job, SOON)
    }
}

/// While a process is away its file is renamed, and a link to a file that only root may read takes
/// its path. Wherever the process goes, it keeps the file that it has.
fn replaced(cluster: &mut Cluster) -> Result<()> {
    settle(cluster, "replaced")?;
    cluster.sh(
        1,
        "mkdir -p /srv/secret && echo secret >/srv/secret/log && chmod 600 /srv/secret/log",
    )?;
    as_user(cluster, "replaced", "mkdir logs && echo first >logs/log")?;
    let mut keeper = Keeper::start(cluster, "replaced", "logs/log")?;
    cluster.migrate(&keeper.id, 2)?;
    ensure!(keeper.append("second")? == "13 first", "another file on node2");
    as_user(cluster, "replaced", "mv logs old && ln -s /srv/secret logs")?;
    for node in [3, 1, 2] {
        cluster.migrate(&keeper.id, node)?;
        let said = keeper.append("more")?;
        ensure!(said.ends_with(" first"), "on node{node} the file begins otherwise: {said}");
    }
    let kept = cluster.sh(1, &format!("cat {HOME}/replaced/old/log"))?;
    ensure!(kept == "first\nsecond\nmore\nmore\nmore", "the renamed file has {kept:?}");
    ensure!(cluster.sh(1, "cat /srv/secret/log")? == "secret", "root's file was written");
    keeper.end()
}

/// Somebody asks all the time whether it can move: its files still go with it.
fn looked_at(cluster: &mut Cluster) -> Result<()> {
    settle(cluster, "looked-at")?;
    as_user(cluster, "looked-at", "echo first >log")?;
    let keeper = Keeper::start(cluster, "looked-at", "log")?;
    let left_behind = || {
        cluster.migrate(&keeper.id, 2)?;
        let files = counters::read(cluster, 1, "files/served")?;
        cluster.migrate(&keeper.id, 1).map(|()| files)
    };
    let unseen = left_behind()?;
    let ask = format!("while :; do clusterctl explain {}; done", keeper.id);
    cluster.sh(1, &format!("systemd-run -q --collect --unit asker sh -c '{ask}'"))?;
    for _ in 0..5 {
        let seen = left_behind()?;
        ensure!(seen == unseen, "{seen} files stay behind, and {unseen} when nobody looks");
    }
    cluster.sh(1, "systemctl stop asker")?;
    keeper.end()
}

/// A file that its process could not open again, for it gave up root's rights: it stays at home.
fn given_up(cluster: &mut Cluster) -> Result<()> {
    settle(cluster, "given-up")?;
    cluster
        .sh(1, "mkdir -p /srv/private && chmod 700 /srv/private && echo root >/srv/private/log")?;
    let script = format!(
        "cd {HOME}/given-up; exec setpriv --reuid {USER} --regid {USER} --init-groups \
         {PROGRAMS}/keeper go stdin <>/srv/private/log >said"
    );
    let job = cluster.run_as_root(1, &format!("-- sh -c '{script}'"))?;
    let mut keeper = Keeper::find(cluster, "given-up", job)?;
    for node in [2, 3, 1] {
        cluster.migrate(&keeper.id, node)?;
        let said = keeper.append("more")?;
        ensure!(said.ends_with(" more") || said.ends_with(" root"), "on node{node}: {said}");
    }
    let kept = cluster.sh(1, "tr -d '\\n' </srv/private/log")?;
    ensure!(kept == "moremoremore", "root's file has {kept:?}");
    keeper.end()
}

/// A file without a name that was made away from home.
fn temporary(cluster: &mut Cluster) -> Result<()> {
    settle(cluster, "temporary")?;
    let mut keeper = Keeper::start(cluster, "temporary", "temporary")?;
    cluster.migrate(&keeper.id, 2)?;
    let mut size = "temporary\n".len();
    for node in [2, 3, 1, 2] {
        if node != 2 || size > "temporary\n".len() {
            cluster.migrate(&keeper.id, node)?;
        }
        size += "more\n".len();
        let said = keeper.append("more")?;
        ensure!(said == format!("{size} temporary"), "on node{node}: {said}");
        let served = counters::read(cluster, 2, "files/served")?;
        ensure!(served == 0, "node2, where it was made, still serves it to node{node}");
    }
    keeper.end()
}

/// Two jobs that name a temporary file by their PID do not meet.
fn pids(cluster: &mut Cluster) -> Result<()> {
    settle(cluster, "pids")?;
    let job = |own: &str, other: &str| {
        let script = format!(
            "t=/tmp/places.$$; echo {own} >$t; : >{own}; \
             until test -e {other}; do sleep 0.1; done; cat $t >{own}.kept; rm $t"
        );
        let line = format!("clusterctl run -d -- sh -c \"{}\"", script.replace('$', "\\$"));
        as_user(cluster, "pids", &line)
    };
    for job in [job("one", "two")?, job("two", "one")?] {
        cluster.ended(1, job.parse()?, SOON)?;
    }
    let kept = cluster.sh(1, &format!("cd {HOME}/pids && cat one.kept two.kept"))?;
    ensure!(kept == "one\ntwo", "the jobs share a file: {kept:?}");
    Ok(())
}

/// The objects have all their files on tmpfs. The other two targets cross to and from the disk.
const MAKEFILE: &str = "all: a.o b.o c.o d.o disk/a.s e.s\n\
    %.o: %.c\n\tgcc -O1 -MMD -c -o $@ $<\n\
    disk/a.s: a.c\n\tgcc -O1 -S -o $@ $<\n\
    e.s: disk/e.c\n\tgcc -O1 -S -o $@ $<\n";

/// Placed compilers and moved processes see the home's tmpfs mounts.
fn memory(cluster: &mut Cluster) -> Result<()> {
    const DIR: &str = "/dev/shm/places-build";
    settle(cluster, "memory")?;
    let sources = "for n in a b c d e; do echo \"int $n(int x) { return x * 7; }\" >$n.c; done";
    as_user(cluster, DIR, &format!("{sources}; ln -s {HOME}/memory disk && mv e.c disk/"))?;
    cluster.sh(1, &format!("cat >{DIR}/Makefile <<'END'\n{MAKEFILE}END"))?;
    let build = |make: &str| {
        let made = "[a-d].o [a-d].d disk/a.s e.s";
        let line = format!("rm -f {made}; export TMPDIR=$PWD; {make} >&2 && sha256sum {made}");
        as_user(cluster, DIR, &line)
    };
    let (wanted, before) = (build("make -j4")?, placed(cluster)?);
    let script = format!("{FILL_HOME}; make -j4; status=$?; :>go; wait; exit $status");
    let got = build(&format!("clusterctl run -- sh -c '{script}'"))?;
    ensure!(got == wanted, "with TMPDIR in memory a job builds {got}, and make alone {wanted}");
    ensure!(!placed(cluster)?.is_subset(&before), "no compiler was placed");
    cluster.sh(1, &format!("rm -r {DIR}"))?;
    mounts(cluster)
}

/// Compiles many files of the directory at once.
const COMPILE: &str = "for n in 1 2 3 4 5 6 7 8 9 10 11 12; do \
                       echo \"int f$n;\" >$n.c; gcc -c $n.c & done; wait; ls *.o | wc -l";

/// What a job mounts for itself is only here, so its compilers stay; those of a login in a job go.
fn mounted(cluster: &mut Cluster) -> Result<()> {
    let run = |script: &str| cluster.sh(1, &format!("clusterctl run -- sh -c {}", quote(script)));
    let made = run(&format!("mount -t tmpfs own /mnt && cd /mnt && {{ {COMPILE}; }}"))?;
    ensure!(made == "12", "of 12 objects on a job's own mount there are {made}");
    settle(cluster, "mounted")?;
    let before = placed(cluster)?;
    let line = format!("cd mounted && {{ {COMPILE}; }}");
    // With logind, `su` moves to a new session's cgroup, where the job's processes cannot move.
    let in_session = format!("grep -q /session- /proc/self/cgroup && {line} && rm *.o");
    let made = run(&format!("su - {USER} -c {}", quote(&in_session)))?;
    ensure!(made == "12", "of a session's 12 objects there are {made}");
    ensure!(placed(cluster)?.is_subset(&before), "compilers outside the job's cgroup have left");
    let no_logind = "DBUS_SYSTEM_BUS_ADDRESS=unix:path=/nonexistent";
    let made = run(&format!("{no_logind} su - {USER} -c {}", quote(&line)))?;
    ensure!(made == "12", "of a login's 12 objects there are {made}");
    ensure!(!placed(cluster)?.is_subset(&before), "a login's compilers stay at home");
    Ok(())
}

/// Which processes were placed elsewhere, as far as it is remembered.
fn placed(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let events = cluster.events(1)?.into_iter().filter(|event| event.kind == "placed");
    Ok(events.filter_map(|event| event.process).collect())
}

/// A moved process writes to the home's `/run` and `/dev/shm`, and to a mount made after boot.
fn mounts(cluster: &Cluster) -> Result<()> {
    cluster.sh(1, "mkdir -p /srv/later && mount -t tmpfs later /srv/later")?;
    cluster.sh(1, "rm -f /srv/places.go; mkfifo /srv/places.go")?;
    let script = "exec 3<>/srv/places.go; while read -r line <&3; do eval \"$line\"; done";
    let job = cluster.run_as_root(1, &format!("-- sh -c '{script}'"))?;
    let id = cluster.find(1, job, "sh")?;
    cluster.migrate(&id, 2)?;
    let lines = "mkdir /run/lock/places; echo there >/srv/later/file; \
                 touch /dev/shm/places && echo done >>/srv/later/file";
    cluster.sh(1, &format!("echo '{lines}' >/srv/places.go"))?;
    eventually("the moved shell to write its files", SOON, || {
        let said = cluster.sh(1, "cat /srv/later/file 2>/dev/null || true")?;
        Ok((said == "there\ndone").then_some(()))
    })?;
    cluster.sees_on(1, &id, 2)?;
    cluster.sh(1, "rmdir /run/lock/places && rm /dev/shm/places")?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, "umount -l /srv/later").map(drop)
}

/// Programs run at home until that is full. The next is placed, unless the job has IPC objects.
pub(crate) fn at_home_first(cluster: &mut Cluster) -> Result<()> {
    // That one is executed by a process that has moved before, and is listed where it runs.
    let script = format!(
        "(until [ -e busy ]; do sleep 1; done; exec ./cc1 -c 'echo placed; {REPORT}') & \
         echo ready; until [ -e back ]; do sleep 1; done; {COMPILER}; {FILL_HOME}; :>busy; wait"
    );
    // In a balanced job, the moves would pin the shell to its home.
    let job = Resting::start_with(cluster, "--no-balance", &script)?;
    job.travel("2 1")?;
    job.says(":>back", "placed")?;
    let nodes = compilers(cluster, job.job)?;
    ensure!(nodes.len() == 2 && nodes[0] == "node1", "the programs run on {nodes:?}");
    job.says(":>go", "ok")?;
    cluster.ended(1, job.job, SOON)?;
    let job = Resting::start_with(
        cluster,
        "--no-balance",
        &format!("ipcmk -Q; {COMPILER}; {FILL_HOME}; ./cc1 -c '{REPORT}'"),
    )?;
    all_on_node1(cluster, job.job)?;
    job.finish().map(drop)
}
