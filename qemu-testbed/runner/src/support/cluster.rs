//! Runs commands on the nodes of a cluster, queries its state and controls its power.

use std::path::Path;
use std::process::{Child, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure, Context, Result};
use serde::Deserialize;
use serde_json::Value;

use crate::environment;
use crate::given::Stopwatch;
use crate::image::{self, Kernel};
use crate::instance::client::Instance;
use crate::instance::control::{Balance, Boot, Encryption};
use crate::instance::ready;
use crate::instance::up::{self, Payload, Size, Spec};
use crate::node::ssh::{Ssh, Terminal};
use crate::process::quote;

/// The bounds of the pause between two polls. Within them, a pause is as long as the last poll
/// took, plus a share of the time waited so far, so that polling leaves CPU time to the guests.
const LOOK: Duration = Duration::from_millis(300);
const LOOK_MOST: Duration = Duration::from_secs(4);
const WAITED_DIVISOR: u32 = 8;
/// The time limit under emulation for an operation that takes a second on real hardware.
pub(crate) const SOON: Duration = Duration::from_secs(60);
/// The time limit for fetching all pages of a busy process.
const FETCHED: Duration = Duration::from_secs(300);
/// Where the guests have the programs of `qemu-testbed/scenario/programs`.
pub(crate) const PROGRAMS: &str = "/usr/lib/holon-testbed";

/// Exit statuses of `clusterctl`.
pub(crate) mod exit {
    pub(crate) const REFUSED: i32 = 5;
    pub(crate) const DENIED: i32 = 9;
    pub(crate) const RUN_FAILED: i32 = 125;
    pub(crate) const NODE_LOST: i32 = 245;
}

/// A row of `clusterctl ps -o json`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Process {
    /// JOB.PID.
    pub id: String,
    pub job: u32,
    /// Name of the node where it runs.
    pub node: String,
    /// As `ps` prints it.
    pub state: String,
    /// Memory that is on other nodes.
    pub remote_bytes: u64,
    /// Command line.
    pub command: String,
}

/// The fields that scenarios need from a row of `clusterctl events -o json`.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub(crate) struct Event {
    /// When it happened, in RFC 3339 format.
    pub time: String,
    #[serde(rename = "type")]
    pub kind: String,
    /// JOB.PID.
    pub process: Option<String>,
    pub job: Option<u32>,
    /// The name of the target node.
    pub to: Option<String>,
    pub reason: Option<String>,
    /// The command and the file of a system call.
    pub object: Option<String>,
    /// How long the process was frozen.
    pub freeze_us: Option<u64>,
    /// The duration of the whole move.
    pub total_us: Option<u64>,
}

/// The fields that scenarios need from a row of `clusterctl mem status -o json`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Memory {
    /// Name of the node.
    pub node: String,
    /// Memory that the node holds for other nodes.
    pub held_bytes: u64,
    /// Memory that the node has evicted to other nodes.
    pub swapped_bytes: u64,
    /// Evicted memory that has too few copies.
    pub to_repair_bytes: u64,
    /// Whether the node is short of memory.
    pub short: bool,
}

#[derive(Deserialize)]
struct List<T> {
    kind: String,
    items: Vec<T>,
    /// The nodes that did not reply, and whose items are therefore missing.
    #[serde(default)]
    missing: Vec<String>,
}

/// A command that runs on a node.
#[derive(Debug)]
pub(crate) struct Running(Child);

impl Running {
    pub(crate) fn has_ended(&mut self) -> Result<bool> {
        Ok(self.0.try_wait()?.is_some())
    }

    /// Waits for the command to exit.
    pub(crate) fn finish(self) -> Result<Output> {
        Ok(self.0.wait_with_output()?)
    }
}

/// A running cluster, with ssh access to its nodes. They are numbered from 1.
#[derive(Debug)]
pub(crate) struct Cluster {
    instance: Instance,
    ssh: Vec<Ssh>,
}

impl Cluster {
    /// Starts an unencrypted cluster of equal nodes that balances only the jobs which ask for it.
    pub(crate) fn up(dir: &Path, size: Size, seed: u64) -> Result<Self> {
        let (payload, encryption, balance) = (Payload::Holon, Encryption::Plain, Balance::Asked);
        Self::up_with(dir, Spec { size, seed, payload, encryption, balance, are_unlike: false })
    }

    /// Starts a cluster in a directory, replacing any that runs there.
    pub(crate) fn up_with(dir: &Path, spec: Spec) -> Result<Self> {
        up::down(dir)?;
        Self::of(up::up(dir, spec)?)
    }

    /// Wraps an instance that is running.
    pub(crate) fn of(instance: Instance) -> Result<Self> {
        let nodes = 1..=instance.config.nodes;
        let ssh = nodes.map(|node| instance.ssh_unchecked(node)).collect::<Result<_>>()?;
        Ok(Self { instance, ssh })
    }

    /// The seed from which a scenario derives all of its random choices (`test --seed`).
    pub(crate) fn seed(&self) -> u64 {
        self.instance.config.seed
    }

    /// What protects the traffic between the nodes.
    pub(crate) fn encryption(&self) -> Encryption {
        self.instance.config.encryption
    }

    /// Stops all nodes.
    pub(crate) fn down(self) -> Result<()> {
        up::down(&self.instance.config.dir)
    }

    /// The connection to the supervisor.
    pub(crate) fn instance(&mut self) -> &mut Instance {
        &mut self.instance
    }

    /// A second connection to the supervisor.
    pub(crate) fn instance_again(&self) -> Result<Instance> {
        self.instance.again()
    }

    /// The number of nodes.
    pub(crate) fn len(&self) -> usize {
        self.ssh.len()
    }

    /// Runs a shell command as root and returns its output. A nonzero exit status is an error.
    pub(crate) fn sh(&self, node: usize, line: &str) -> Result<String> {
        let output = self.capture(node, line)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned());
        }
        bail!(
            "node{node}: `{line}` ended with {}: {}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        )
    }

    /// Runs a shell command as root, and returns its status and output even if it fails.
    pub(crate) fn capture(&self, node: usize, line: &str) -> Result<Output> {
        self.ssh[node - 1].capture(line)
    }

    /// Runs a shell command as root that must exit with `status`, and give `why` on stderr. Any
    /// other failure, such as a mistyped option, is an error.
    pub(crate) fn fails(&self, node: usize, line: &str, status: i32, why: &str) -> Result<()> {
        let output = self.capture(node, line)?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(status) && said.contains(why),
            "node{node}: `{line}` should exit with {status} and say {why:?}, but gave {output:?}"
        );
        Ok(())
    }

    /// Like [`Self::capture`], but gives up after `limit` with exit status 124.
    pub(crate) fn capture_within(
        &self,
        node: usize,
        line: &str,
        limit: Duration,
    ) -> Result<Output> {
        self.ssh[node - 1].capture_within(line, limit)
    }

    /// Starts a shell command without waiting for it.
    pub(crate) fn begin(&self, node: usize, line: &str) -> Result<Running> {
        let mut command = self.ssh[node - 1].exec(&[line.to_owned()], Terminal::No);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Ok(Running(command.spawn().context("run ssh")?))
    }

    /// Copies a file or a directory to a node, where every user can read it.
    pub(crate) fn push(&self, node: usize, from: &Path, to: &str) -> Result<()> {
        environment::with_usual_modes(from, |from| self.ssh[node - 1].push(from, to))
    }

    /// A list that `clusterctl` prints on a node.
    fn list<T: for<'a> Deserialize<'a>>(
        &self,
        node: usize,
        words: &str,
        kind: &str,
    ) -> Result<List<T>> {
        let text = self.sh(node, &format!("clusterctl {words} -o json"))?;
        let list: List<T> =
            serde_json::from_str(&text).with_context(|| format!("clusterctl {words}: {text}"))?;
        ensure!(list.kind == kind, "clusterctl {words} printed a {}", list.kind);
        Ok(list)
    }

    /// Lists the cluster's processes from `node`, and retries until no node's reply is missing.
    pub(crate) fn processes(&self, node: usize) -> Result<Vec<Process>> {
        eventually(&format!("all nodes to answer node{node}'s ps"), SOON, || self.complete(node))
    }

    /// Lists the processes once. Returns `None` if a node did not reply.
    fn complete(&self, node: usize) -> Result<Option<Vec<Process>>> {
        let list = self.list(node, "ps", "ProcessList")?;
        Ok(list.missing.is_empty().then_some(list.items))
    }

    /// Looks up a process by its ID.
    pub(crate) fn process(&self, node: usize, id: &str) -> Result<Option<Process>> {
        Ok(self.processes(node)?.into_iter().find(|process| process.id == id))
    }

    /// Looks up a process that must exist. The error lists the processes and recent events.
    pub(crate) fn alive(&self, node: usize, id: &str) -> Result<Process> {
        if let Some(process) = self.process(node, id)? {
            return Ok(process);
        }
        let known = self.sh(node, "clusterctl ps; clusterctl events | tail -n 12")?;
        bail!("node{node} does not see {id}. Its processes and last events:\n{known}")
    }

    /// The remote memory of node `of`, as node `by` reports it.
    pub(crate) fn memory(&self, by: usize, of: usize) -> Result<Memory> {
        let name = format!("node{of}");
        eventually(&format!("a row of {name} in node{by}'s mem status"), SOON, || {
            let rows: Vec<Memory> = self.list(by, "mem status", "MemoryList")?.items;
            Ok(rows.into_iter().find(|row| row.node == name))
        })
    }

    /// All events that a node knows.
    pub(crate) fn events(&self, node: usize) -> Result<Vec<Event>> {
        Ok(self.list(node, "events", "EventList")?.items)
    }

    /// The newest event of a kind about a process.
    pub(crate) fn event(&self, node: usize, kind: &str, process: &str) -> Result<Option<Event>> {
        let about = |event: &Event| event.kind == kind && event.process.as_deref() == Some(process);
        Ok(self.events(node)?.into_iter().rev().find(about))
    }

    /// Starts a job of an ordinary user in the background, in the user's home directory, and gives
    /// its number.
    pub(crate) fn run(&self, node: usize, words: &str) -> Result<u32> {
        self.started(node, &as_user(&format!("clusterctl run -d {words}")))
    }

    /// Like [`Self::run`], for a job of root.
    pub(crate) fn run_as_root(&self, node: usize, words: &str) -> Result<u32> {
        self.started(node, &format!("clusterctl run -d {words}"))
    }

    fn started(&self, node: usize, line: &str) -> Result<u32> {
        let text = self.sh(node, line)?;
        text.parse().with_context(|| format!("`{line}` printed {text:?}"))
    }

    /// Waits for a process of the job whose command line contains `words`, and returns its ID. The
    /// first word must be its program, so that an enclosing `sh -c` does not match.
    pub(crate) fn find(&self, node: usize, job: u32, words: &str) -> Result<String> {
        let program = words.split(' ').next().unwrap_or(words);
        let wanted = |p: &Process| {
            let first = p.command.split(' ').next().unwrap_or_default();
            let runs = first.rsplit('/').next() == Some(program);
            p.job == job && runs && p.command.contains(words)
        };
        eventually(&format!("{words} in job {job}"), SOON, || {
            let mut all = self.processes(node)?.into_iter();
            Ok(all.find(wanted).map(|process| process.id))
        })
    }

    /// Moves a process, and checks that a node other than the target sees it there.
    pub(crate) fn migrate(&self, id: &str, to: usize) -> Result<()> {
        let from = if to == 1 { 2 } else { 1 };
        self.sh(from, &format!("clusterctl migrate {id} --to node{to}"))?;
        self.sees_on(from, id, to)
    }

    /// Checks that `ps` on `node` shows the process on node `on`.
    pub(crate) fn sees_on(&self, node: usize, id: &str, on: usize) -> Result<()> {
        let (seen, wanted) = (self.alive(node, id)?, format!("node{on}"));
        ensure!(seen.node == wanted, "node{node} sees {id} on {}, not {wanted}", seen.node);
        Ok(())
    }

    /// Waits until a process has all its memory where it runs.
    pub(crate) fn fetched(&self, node: usize, id: &str) -> Result<()> {
        eventually(&format!("all memory of {id}"), FETCHED, || {
            let process = self.alive(node, id)?;
            Ok((process.remote_bytes == 0).then_some(()))
        })
    }

    /// Waits until a job has no process left.
    pub(crate) fn ended(&self, node: usize, job: u32, limit: Duration) -> Result<()> {
        eventually(&format!("the end of job {job}"), limit, || {
            let all = self.complete(node)?;
            Ok(all.filter(|all| !all.iter().any(|p| p.job == job)).map(drop))
        })
    }

    /// Cuts a node's power.
    pub(crate) fn kill(&mut self, node: usize) -> Result<()> {
        self.instance.kill(node)
    }

    /// Starts a node with a fresh disk, and waits until every node sees all nodes as up.
    pub(crate) fn start(&mut self, node: usize) -> Result<()> {
        self.rejoin(node, Boot::Warm)
    }

    /// Like [`Self::start`], but the node keeps its disk.
    pub(crate) fn boot(&mut self, node: usize) -> Result<()> {
        self.rejoin(node, Boot::Cold)
    }

    fn rejoin(&mut self, node: usize, boot: Boot) -> Result<()> {
        self.instance.start(node, boot)?;
        ready::one(&mut self.instance, node, boot)?;
        let all = self.len();
        for other in 1..=all {
            self.sees_up(other, all)?;
        }
        Ok(())
    }

    /// Waits until a node's `status` shows this many members as up. If that is all of them, one
    /// with a fresh disk must also have its vote, or the loss of another disk ends the quorum.
    pub(crate) fn sees_up(&self, node: usize, count: usize) -> Result<()> {
        eventually(&format!("{count} nodes up, seen by node{node}"), SOON, || {
            // The command fails if a node is down, and prints nothing while the daemon starts.
            let output = self.capture(node, "clusterctl status -o json")?;
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let nodes = status["nodes"].as_array().into_iter().flatten();
            let up = nodes.filter(|row| row["state"] == "up").count();
            let lacks_vote = status["alarms"].to_string().contains("cannot vote yet");
            Ok((up == count && !(lacks_vote && up == self.len())).then_some(()))
        })
    }

    /// The result of a `clusterctl` command. Parsing it on the host is much faster than starting
    /// `jq` under emulation.
    pub(crate) fn json(&self, node: usize, words: &str) -> Result<Value> {
        let text = self.sh(node, &format!("clusterctl {words} -o json"))?;
        serde_json::from_str(&text).with_context(|| format!("clusterctl {words}: {text}"))
    }
}

/// The line must fail, and say why.
pub(crate) fn refused(cluster: &Cluster, node: usize, line: &str, why: &str) -> Result<()> {
    let output = cluster.capture(node, line)?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success(), "`{line}` was not refused");
    ensure!(said.contains(why), "`{line}` was refused otherwise: {said}");
    Ok(())
}

/// Wraps a command so that it runs in a login shell of the ordinary user, in `/home/user`.
pub(crate) fn as_user(line: &str) -> String {
    as_account("user", line)
}

/// Like [`as_user`], for any account. It opens no PAM session, for which logind would spend seconds
/// on starting a user manager; scenarios that need one log in with ssh.
pub(crate) fn as_account(name: &str, line: &str) -> String {
    format!(
        "setpriv --reuid {name} --regid {name} --init-groups --reset-env bash -lc {}",
        quote(&format!("cd; {line}"))
    )
}

/// How much longer things take with lockdep or CPU mitigations, and on the debug kernel.
const LOCKDEP_TIMES: u32 = 3;
const DEBUG_TIMES: u32 = 8;

/// Polls `look` until it returns a value. The limit is longer on slow kernels, and is measured with
/// a [`Stopwatch`] to allow for a busy host.
pub(crate) fn eventually<T>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let mut watch = Stopwatch::start();
    let limit = match image::kernel() {
        Kernel::Stock | Kernel::Previous => limit,
        Kernel::Lockdep | Kernel::Linux6_18 | Kernel::Linux7_0 | Kernel::Hardware => {
            limit * LOCKDEP_TIMES
        }
        Kernel::Debug => limit * DEBUG_TIMES,
    };
    loop {
        let began = Instant::now();
        if let Some(found) = look()? {
            return Ok(found);
        }
        if watch.elapsed() > limit {
            bail!("timed out after {} s waiting for {what}", limit.as_secs());
        }
        thread::sleep((began.elapsed() + watch.elapsed() / WAITED_DIVISOR).clamp(LOOK, LOOK_MOST));
    }
}
