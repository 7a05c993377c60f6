//! Batches lose some of their tasks in a power cut.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, exit, Cluster, Running, SOON};

const TOP: &str = "/home/user/batch";

/// Writes half of its file, and the rest when `go` exists. With a second argument it first waits
/// for `fork`, and leaves the work to a child, for which it waits or which becomes an orphan.
const TASK: &str = r#"
my ($name, $how) = @ARGV;
sub await { sleep 1 until -e $_[0] }
sub add { open my $f, ">>", $name or die; print $f $_[0]; close $f or die }
if ($how) {
    await "fork";
    if (fork) { wait if $how eq "wait"; exit 0 }
    exec "perl", $0, "$name.child";
}
unlink $name;
add "half,";
await "go";
add "whole\n";
"#;
const MAKEFILE: &str = "all: 1.csv 2.csv 3.csv 4.csv 5.csv 6.csv\n%.csv: ; perl ../task $@\n";
const LOOP: &str = "sh -c 'for i in 1 2; do perl ../task $i.csv & done; wait'";

/// A job in a directory of its own, with the processes that it is going to lose.
struct Batch {
    name: &'static str,
    job: u32,
    client: Option<Running>,
    victims: Vec<String>,
}

impl Batch {
    fn start(cluster: &Cluster, name: &'static str, words: &str) -> Result<Self> {
        let line = format!("mkdir {TOP}/{name}; cd {TOP}/{name}; clusterctl run --name {name}");
        let client = cluster.begin(1, &as_user(&format!("{line} {words}")))?;
        let job = eventually(&format!("the job {name}"), SOON, || {
            let list = cluster.json(1, &format!("job list --name {name}"))?;
            Ok(list["items"][0]["job"].as_u64())
        })?;
        let mut batch = Self { name, job: job.try_into()?, client: Some(client), victims: vec![] };
        if let Some(client) = batch.client.take_if(|_| words.starts_with("-d ")) {
            client.finish()?;
        }
        Ok(batch)
    }

    fn sh(&self, cluster: &Cluster, line: &str) -> Result<String> {
        cluster.sh(1, &as_user(&format!("cd {TOP}/{} && {line}", self.name)))
    }

    /// The task that has written half of this file.
    fn task(&self, cluster: &Cluster, file: &str) -> Result<String> {
        eventually("half a file", SOON, || Ok(self.sh(cluster, &format!("test -s {file}")).ok()))?;
        cluster.find(1, self.job, &format!("perl ../task {file}"))
    }

    fn doom(mut self, cluster: &Cluster, file: &str) -> Result<Self> {
        let id = self.task(cluster, file)?;
        cluster.migrate(&id, 3)?;
        self.victims.push(id);
        Ok(self)
    }

    /// Has the task fork on another node.
    fn fork_on(self, cluster: &Cluster, node: usize) -> Result<Self> {
        cluster.migrate(&cluster.find(1, self.job, "perl ../task 1.csv")?, node)?;
        self.sh(cluster, "touch fork")?;
        Ok(self)
    }

    fn row(&self, cluster: &Cluster) -> Result<Value> {
        cluster.json(1, &format!("job show {}", self.job))
    }

    /// Lets it finish. Its client, `job wait` and `job show` must give the status and the losses.
    fn ends_with(mut self, cluster: &Cluster, status: i32) -> Result<Self> {
        self.sh(cluster, "touch go")?;
        let (name, job) = (self.name, self.job);
        let names_all =
            |text: &str| self.victims.iter().all(|id| text.contains(id) && text.contains("node3"));
        let waited = cluster.capture(2, &format!("clusterctl job wait --timeout 3m {job}"))?;
        for output in self.client.take().map(Running::finish).transpose()?.iter().chain([&waited]) {
            let is_named = names_all(&String::from_utf8_lossy(&output.stderr));
            ensure!(output.status.code() == Some(status) && is_named, "{name} gave {output:?}");
        }
        let text = cluster.sh(1, &format!("clusterctl job show {job}"))?;
        ensure!(names_all(&text), "`job show` does not name {:?}:\n{text}", self.victims);
        let row = self.row(cluster)?;
        let lost = row["lost"]["processes"].as_array().cloned().unwrap_or_default();
        let is_listed =
            |id: &String| lost.iter().any(|it| it["process"] == **id && it["node"] == "node3");
        let is_exact = lost.len() == self.victims.len() && self.victims.iter().all(is_listed);
        ensure!(row["status"] == status && is_exact, "{name} lost {:?}: {row}", self.victims);
        Ok(self)
    }

    fn has_whole_files(&self, cluster: &Cluster, count: usize) -> Result<()> {
        let all = self.sh(cluster, "cat *.csv")?;
        ensure!(all == vec!["half,whole"; count].join("\n"), "{} has left: {all}", self.name);
        Ok(())
    }
}

/// No job that has lost a task reports success, unless it has run again or accepts losses.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let (task, makefile) = (quote(TASK), quote(MAKEFILE));
    let files = format!("printf %s {task} >task; printf %s {makefile} >Makefile");
    cluster.sh(1, &as_user(&format!("rm -rf {TOP}; mkdir {TOP}; cd {TOP}; {files}")))?;
    let start = |name, words: &str| Batch::start(cluster, name, words);
    // Tasks that start together load the home, and the balancer could send further ones to node3.
    let tasks = format!("--no-balance -- {LOOP}");
    let make = start("make", "--no-balance -- make -f ../Makefile -k -j6")?;
    let make = make.doom(cluster, "2.csv")?.doom(cluster, "5.csv")?;
    let plain = start("plain", &tasks)?.doom(cluster, "1.csv")?;
    let mut again = start("again", &format!("-d --restart exec {tasks}"))?;
    again = again.doom(cluster, "1.csv")?;
    let accepts = start("accepts", &format!("-d --restart exec --accept-loss {tasks}"))?;
    let accepts = accepts.doom(cluster, "1.csv")?;
    let alone = start("alone", "-- perl ../task 1.csv")?.doom(cluster, "1.csv")?;
    // Only node2 has a surrogate for this task, and no node has one for the next.
    let nested = start("nested", "-d -- perl ../task 1.csv wait")?.fork_on(cluster, 2)?;
    let nested = nested.doom(cluster, "1.csv.child")?;
    let mut orphan = start("orphan", "-d -- perl ../task 1.csv exit")?.fork_on(cluster, 3)?;
    orphan.victims.push(orphan.task(cluster, "1.csv.child")?);
    eventually("the command to exit", SOON, || Ok(orphan.row(cluster)?["status"].as_i64()))?;
    let late = start("late", &format!("-d {tasks}"))?.doom(cluster, "1.csv")?;

    // The daemon that has to report the nested task is not there when that is lost.
    cluster.sh(2, "systemctl stop holond")?;
    cluster.kill(3)?;
    eventually("the home to see the loss", SOON, || Ok(late.row(cluster)?.get("lost").cloned()))?;
    cluster.sh(2, "systemctl start holond")?;
    cluster.sees_up(2, 2)?;

    alone.ends_with(cluster, exit::NODE_LOST)?;
    plain.ends_with(cluster, exit::NODE_LOST)?;
    nested.ends_with(cluster, exit::NODE_LOST)?;
    orphan.ends_with(cluster, exit::NODE_LOST)?;
    accepts.ends_with(cluster, 0)?;
    let make = make.ends_with(cluster, 2)?;
    make.sh(cluster, "make -f ../Makefile")?;
    make.has_whole_files(cluster, 6)?;
    again.victims.clear();
    let again = again.ends_with(cluster, 0)?;
    again.has_whole_files(cluster, 2)?;
    let restarts = again.row(cluster)?["restarts"].as_u64().context("no count of restarts")?;
    ensure!(restarts == 1, "the job was restarted {restarts} times");
    cluster.sh(1, "systemctl restart holond")?;
    cluster.sees_up(1, 2)?;
    late.ends_with(cluster, exit::NODE_LOST)?;
    cluster.sh(1, &format!("rm -r {TOP}"))?;
    cluster.start(3)
}
