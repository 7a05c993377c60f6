//! NUMA memory policies are set away from home, and survive moves and a checkpoint.

use anyhow::{ensure, Result};

use crate::support::away::forced_returns;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::scripts;

/// What `get_mempolicy` reports, as mode and mask, for two further threads and for the mappings.
const KEPT: &str = "4/0 0/0 | 4/0 0/0 4/0 3/1 2/1 1/1 5/1 4/0 4/0";
const FOLDER: &str = "/home/user/memory-policies";
const REPORT: &str = "USR1";
const CHANGE: &str = "USR2";
/// A real-time signal, which `job kill` has to deliver once wherever the process is.
const COUNTED: u32 = 40;
const HOST_PID: &str = "$(pgrep -f '^python3 .*policy_user')";

/// A job that runs `policy_user.py`.
struct Program<'a> {
    cluster: &'a Cluster,
    job: u32,
    home: usize,
    reports: u32,
}

impl<'a> Program<'a> {
    fn start(cluster: &'a Cluster) -> Result<Self> {
        let command = scripts::installed(cluster, "balance/policy_user.py")?;
        let start = format!(
            "mkdir -p {FOLDER}/job && cd {FOLDER}/job && clusterctl run -d -- env {command}"
        );
        let job = cluster.sh(1, &as_user(&start))?.parse()?;
        let mut program = Self { cluster, job, home: 1, reports: 0 };
        program.next_report()?;
        Ok(program)
    }

    fn sh(&self, line: &str) -> Result<String> {
        self.cluster.sh(1, &as_user(line))
    }

    fn next_report(&mut self) -> Result<String> {
        let prefix = format!("report {}: ", self.reports);
        self.reports += 1;
        eventually(&prefix, SOON, || {
            let log = self.sh(&format!("clusterctl job logs {}", self.job))?;
            ensure!(!log.contains("Error"), "the program has failed: {log}");
            Ok(log.lines().find_map(|line| line.strip_prefix(&prefix)).map(String::from))
        })
    }

    /// This takes the path through the surrogate, and so follows any duplicate of [`COUNTED`].
    fn signal(&mut self, name: &str) -> Result<String> {
        self.cluster.sh(self.home, &as_user(&format!("kill -s {name} {HOST_PID}")))?;
        self.next_report()
    }

    fn expect(&mut self, signal: &str, main_thread: &str) -> Result<()> {
        self.sh(&format!("clusterctl job kill -s {COUNTED} {}", self.job))?;
        let (found, number) = (self.signal(signal)?, self.reports - 1);
        ensure!(found == format!("{main_thread} {KEPT} | 1"), "report {number} is: {found}");
        Ok(())
    }

    fn migrate(&self, node: usize) -> Result<()> {
        self.sh(&format!("clusterctl migrate {} --to node{node}", self.job)).map(drop)
    }
}

impl Drop for Program<'_> {
    fn drop(&mut self) {
        let job = self.job;
        let _ = self
            .sh(&format!("clusterctl job kill {job} && clusterctl job wait {job}; rm -r {FOLDER}"));
    }
}

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    moved_and_restored(cluster)?;
    changed_away_from_home(cluster)
}

fn moved_and_restored(cluster: &Cluster) -> Result<()> {
    let mut program = Program::start(cluster)?;
    program.migrate(2)?;
    program.expect(CHANGE, "3/1")?;
    let returns = forced_returns(cluster, program.job)?;
    ensure!(returns.is_empty(), "it needed its home: {returns:?}");
    for node in [3, 1] {
        program.migrate(node)?;
        program.expect(REPORT, "3/1")?;
    }

    program.sh(&format!("clusterctl checkpoint {} --stop --to {FOLDER}/saved", program.job))?;
    program.job = program.sh(&format!("clusterctl restore {FOLDER}/saved"))?.parse()?;
    program.expect(REPORT, "3/1")?;

    // The restored job has stubs, so its process moves only together with its home.
    let pid = program.sh(&format!("awk '/^NSpid/ {{ print $NF }}' /proc/{HOST_PID}/status"))?;
    let job = program.job;
    let said = program.sh(&format!("! clusterctl migrate {job}.{pid} --to node2 2>&1"))?;
    let advice = format!("clusterctl job move {job} --to node2");
    ensure!(said.contains("files-left-behind") && said.contains(&advice), "it said: {said}");
    for node in [2, 1] {
        program.migrate(node)?;
        program.home = node;
        program.expect(REPORT, "3/1")?;
    }
    Ok(())
}

fn changed_away_from_home(cluster: &Cluster) -> Result<()> {
    let mut program = Program::start(cluster)?;
    program.expect(CHANGE, "3/1")?;

    // The surrogate keeps the policy of the main thread, which must not come back with it.
    program.migrate(2)?;
    program.expect(CHANGE, "0/0")?;
    program.migrate(1)?;
    program.expect(REPORT, "0/0")?;

    // A policy that cannot move is set at home, and keeps the process there.
    program.migrate(2)?;
    program.signal(CHANGE)?;
    let returns = forced_returns(cluster, program.job)?;
    ensure!(matches!(&returns[..], [it] if it.contains("mbind")), "its returns were: {returns:?}");
    let refusal = format!("{:?}", program.migrate(3));
    ensure!(refusal.contains("R44"), "the last move gave: {refusal}");
    Ok(())
}
