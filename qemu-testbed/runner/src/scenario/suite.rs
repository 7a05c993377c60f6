//! One small program for each kind of kernel object or process relation, run as an ordinary user.
//! `expected.rs` lists the results, and generates the table in the manual from them.

mod expected;

use anyhow::{ensure, Result};

use super::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use super::refusals::causes;
use super::{long, quick, Scenario};
use crate::process::quote;
pub(super) use expected::check as as_documented;

pub(super) const ALL: &[Scenario] = &[
    quick("suite-samples", |cluster| {
        ["objects timers", "threaded selves", "forked shared"]
            .iter()
            .try_for_each(|case| play(cluster, case, "2 1"))
    }),
    long("suite-objects", |cluster| all(cluster, "objects")),
    long("suite-threads", |cluster| all(cluster, "threaded")),
    long("suite-trees", |cluster| all(cluster, "forked")),
    long("suite-adopted", adopted),
    long("suite-parent-dies", parent_dies),
    long("suite-two-users", two_users),
    long("suite-most-threads", most_threads),
    long("suite-late-node", late_node),
    long("refused-causes", causes::each),
    long("refused-privileged", causes::privileged),
    long("refused-namespaces", causes::namespaces),
    long("refused-job-control", causes::job_control),
    long("refused-forked-size", causes::forked_size),
    long("move-device-node", causes::device_node),
    long("places-home-first", causes::at_home_first),
];

const CASES: &[(&str, &str)] = &[
    ("objects clocks", "monotonic, boot and CPU-time clocks"),
    ("objects timers", "POSIX timers, with numbers and overruns"),
    ("objects spans", "timers on the time of day, on CPU time, and without a signal"),
    ("objects alarms", "interval timers and alarms"),
    ("objects queued", "queued signals with their values"),
    ("objects locked", "locked memory"),
    ("objects guards", "guard regions"),
    ("objects barrier", "`membarrier`"),
    ("threaded selves", "threads: id, name, TLS, mask, stack, rseq, nice, affinity, I/O class"),
    ("threaded waits", "threads in `read`, `poll`, `select`, sleeps and timed waits"),
    ("threaded mutexes", "robust and priority-inheriting mutexes"),
    ("threaded counts", "threads that compute"),
    ("threaded many", "64 threads"),
    ("threaded ticks", "timers that start threads"),
    ("threaded sandbox", "a Landlock sandbox without rules"),
    ("threaded exec", "an exec by a thread other than the main one"),
    ("forked children", "waits and exit statuses"),
    ("forked crowd", "32 processes"),
    ("forked zombies", "zombies, and children's CPU times"),
    ("forked orphans", "orphans, subreapers, parent-death signals"),
    ("forked strays", "orphans in the root's process group"),
    ("forked daemons", "orphans in a session of their own"),
    ("forked groups", "process groups, sessions, `kill 0`"),
    ("forked positions", "shared file positions"),
    ("forked pipes", "pipes within the tree, with their content"),
    ("forked shared", "shared memory with semaphores"),
    ("forked spawns", "`vfork` and short commands"),
];

/// Not moved, moved once, there and back three times, and moved while it changes.
const RUNS: [(&str, &str); 4] = [("", ""), ("", "2"), ("", "2 1 3 1 2 1"), (" busy", "2 3 1")];

fn all(cluster: &Cluster, program: &str) -> Result<()> {
    let cases = CASES.iter().filter(|(case, _)| case.starts_with(program));
    as_documented(cases.map(|(case, what)| {
        let run = |(mode, way): &(&str, &str)| play(cluster, &format!("{case}{mode}"), way);
        (*what, RUNS.iter().try_for_each(run).map(|()| "moves".into()))
    }))
}

/// A job in a folder of its own, which says "ready" and ends once there is a file `go`.
pub(super) struct Resting<'a> {
    cluster: &'a Cluster,
    folder: String,
    pub(super) job: u32,
}

impl<'a> Resting<'a> {
    pub(super) fn start(cluster: &'a Cluster, script: &str) -> Result<Self> {
        Self::start_with(cluster, "", script)
    }

    /// The same, with options for `clusterctl run`.
    pub(super) fn start_with(cluster: &'a Cluster, options: &str, script: &str) -> Result<Self> {
        let script = quote(&format!("exec >>out 2>&1; {script}"));
        let run = format!("clusterctl run -d {options} -- sh -c {script}");
        let line = format!("cd $(mktemp -dp .) && :>out && pwd && {run}");
        let said = cluster.sh(1, &as_user(&line))?;
        let (folder, job) = said.split_once('\n').unwrap_or_default();
        let this = Self { cluster, folder: folder.into(), job: job.parse()? };
        this.says(":", "ready").map(|_| this)
    }

    /// Runs `first` in the job's directory, and returns the job's output once a line of it starts
    /// with `word`. `first` is repeated only if it fails.
    pub(super) fn says(&self, first: &str, word: &str) -> Result<String> {
        const FIRST_FAILED: i32 = 77;
        let wait = format!("timeout 10 tail -n +1 -f out | grep -q -e ^{word} -e ^failed");
        let (mut first, mut said) = (first, String::new());
        let waited = eventually(word, SOON * 2, || {
            let prepare = format!("cd {} && {{ {first}; }} || exit {FIRST_FAILED}", self.folder);
            let output = self.cluster.capture(1, &format!("{prepare}; {wait}; cat out"))?;
            if output.status.code() == Some(FIRST_FAILED) {
                said = format!("`{first}` failed: {}", String::from_utf8_lossy(&output.stderr));
                return Ok(None);
            }
            first = ":";
            said = String::from_utf8_lossy(&output.stdout).trim_end().into();
            let is_last = |line: &str| line.starts_with(word) || line.starts_with("failed");
            Ok(said.lines().any(is_last).then_some(()))
        });
        ensure!(waited.is_ok() && !said.contains("failed"), "instead of {word} it says: {said}");
        Ok(said)
    }

    /// Moves the whole job to these nodes, one after the other.
    pub(super) fn travel(&self, way: &str) -> Result<()> {
        if way.is_empty() {
            return Ok(());
        }
        let (job, folder) = (self.job, &self.folder);
        let step = format!(
            "clusterctl migrate {job} --to node$to || {{ tail -n 3 {folder}/out; exit 1; }}"
        );
        let said = self.cluster.sh(1, &format!("for to in {way}; do {step}; done"))?;
        ensure!(said.matches(" moved from ").count() >= way.split_whitespace().count(), "{said}");
        Ok(())
    }

    pub(super) fn finish(self) -> Result<String> {
        self.says(":>go", "ok")
    }
}

impl Drop for Resting<'_> {
    fn drop(&mut self) {
        // It has ended, unless it failed; the guests' last check finds what is left.
        let _ = self
            .cluster
            .capture(1, &format!("clusterctl job kill {}; rm -r {}", self.job, self.folder));
    }
}

fn play(cluster: &Cluster, case: &str, way: &str) -> Result<()> {
    let job = Resting::start(cluster, &format!("exec {PROGRAMS}/{case}"))?;
    let played = job.travel(way).and_then(|()| job.finish());
    played.map(drop).map_err(|error| error.context(format!("{case}, by way of \"{way}\"")))
}

/// A daemon that was started away from home does not keep that node from being drained.
fn adopted(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "echo ready; until [ -e begin ]; do sleep 0.5; done; \
         :>out; setsid -f {PROGRAMS}/threaded selves >>out 2>&1; exec sleep 9999"
    );
    let job = Resting::start(cluster, &script)?;
    job.travel("2")?;
    job.says(":>out; :>begin", "ready")?;
    // A drain succeeds only if the node can be powered off.
    let drained = cluster.sh(1, "clusterctl drain node2");
    cluster.sh(1, "clusterctl undrain node2")?;
    drained?;
    job.travel("3 1")?;
    job.finish().map(drop)
}

/// A process that has moved away from its parent hears of that one's death.
fn parent_dies(cluster: &mut Cluster) -> Result<()> {
    let child = "trap \"echo ok; exit\" USR1; echo ready; while :; do sleep 0.5; done";
    let job = Resting::start(cluster, &format!("setpriv --pdeathsig USR1 bash -c '{child}'; :"))?;
    cluster.migrate(&cluster.find(1, job.job, "bash")?, 2)?;
    job.says("pkill -KILL -ou user -f 'pdeathsig USR1'", "ok").map(drop)
}

/// Root's child writes into a pipe that its parent reads as the user. A signal to their group
/// reaches whom its sender may signal.
fn two_users(cluster: &mut Cluster) -> Result<()> {
    let script = "exec setpriv --reuid user --regid user --clear-groups sleep 9998 < <(exec yes)";
    let job = cluster.run_as_root(1, &format!("--cwd / -- bash -c {}", quote(script)))?;
    let (head, child) = (cluster.find(1, job, "sleep")?, cluster.find(1, job, "yes")?);
    cluster.migrate(&head, 2)?;
    let group = cluster.sh(1, "pgrep -xf 'sleep 9998'")?;
    cluster.sh(1, &as_user(&format!("kill -s STOP -- -{group}")))?;
    eventually("the user's process to stop", SOON, || {
        Ok((cluster.alive(1, &head)?.state == "stopped").then_some(()))
    })?;
    let state = cluster.alive(1, &child)?.state;
    ensure!(state != "stopped", "a user has stopped a process of root's");
    cluster.sh(2, "pkill -STOP -x yes")?;
    cluster.sh(1, &format!("kill -s KILL -- -{group}"))?;
    cluster.ended(1, job, SOON)
}

/// Clocks and deadlines on a node that has been up for less long than the home.
fn late_node(cluster: &mut Cluster) -> Result<()> {
    let uptime = |cluster: &Cluster, node| -> Result<u32> {
        Ok(cluster.sh(node, "cut -d . -f 1 /proc/uptime")?.parse()?)
    };
    eventually("node3 to be younger than node1", SOON * 5, || {
        cluster.kill(3)?;
        cluster.start(3)?;
        Ok((uptime(cluster, 1)? > uptime(cluster, 3)? + 30).then_some(()))
    })?;
    let cases =
        ["objects clocks", "objects timers", "objects spans", "objects alarms", "threaded waits"];
    cases.iter().try_for_each(|case| play(cluster, case, "3 2 3"))
}

/// The largest number of threads that can move, which is above the limits of guests of this size.
/// The first trip creates the job's cgroup on node2, so that its limit can be lifted.
fn most_threads(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "echo ready; until [ -e begin ]; do sleep 1; done; exec {PROGRAMS}/threaded most >out 2>&1"
    );
    let job = Resting::start(cluster, &script)?;
    job.travel("2 1")?;
    let lift = "sysctl kernel.threads-max=20000 && \
                echo max | tee $(find /sys/fs/cgroup/user.slice -name pids.max)";
    [1, 2].into_iter().try_for_each(|node| cluster.sh(node, lift).map(drop))?;
    let begin = "prlimit --nproc=9000 -p $(pgrep -ou user -f 'threaded most') && :>out >begin";
    cluster.sh(1, &format!("cd {} && {begin}", job.folder))?;
    job.says(":", "ready")?;
    job.travel("2 1")?;
    job.finish().map(drop)
}
