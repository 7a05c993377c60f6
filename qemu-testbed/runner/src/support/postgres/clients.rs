//! Runs `clients.sh` on node3. What it sees is kept on the host, where no power cut can lose it.

use std::collections::{BTreeSet, VecDeque};
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use anyhow::{bail, Context, Result};

use crate::node::ssh::Terminal;
use crate::support::cluster::Cluster;

const SCRIPT: &str = include_str!("../../../../scenario/database/clients.sh");
const MESSAGES_MAX: usize = 12;

/// What the clients have printed.
#[derive(Clone, Default)]
pub(super) struct Answers {
    /// The IDs of the acknowledged transactions.
    pub(super) transactions: BTreeSet<u64>,
    /// The server instances that have acknowledged them, with an entry for each change.
    pub(super) instances: Vec<String>,
    /// The same for the MAC addresses that have answered for the server. Each run has a new one.
    interfaces: Vec<String>,
    /// The last of the other lines.
    messages: VecDeque<String>,
}

impl Answers {
    fn note(&mut self, line: &str) {
        let change = |list: &mut Vec<String>, who: &str| {
            list.push(who.to_owned());
            list.dedup();
        };
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, "int", id] => self.transactions.extend(id.parse::<u64>()),
            [_, "double", time] => change(&mut self.instances, time),
            [_, "reply", "from", _, mac, ..] => change(&mut self.interfaces, mac),
            _ => {
                self.messages.push_back(line.to_owned());
                self.messages.drain(..self.messages.len().saturating_sub(MESSAGES_MAX));
            }
        }
    }

    /// Fails if a server has answered after its successor.
    pub(super) fn check_succession(&self) -> Result<()> {
        for list in [&self.instances, &self.interfaces] {
            if let Some((at, who)) =
                list.iter().enumerate().find(|(at, it)| list[..*at].contains(it))
            {
                bail!("two instances have answered: {who} again after {}", list[at - 1]);
            }
        }
        Ok(())
    }

    /// Fails if the database lacks an acknowledged transaction. `stored` has one ID per line.
    pub(super) fn check_stored(&self, stored: &str) -> Result<()> {
        let stored = stored.lines().map(str::parse).collect::<Result<BTreeSet<u64>, _>>()?;
        match self.transactions.difference(&stored).count() {
            0 if self.interfaces.is_empty() => bail!("arping has got no reply"),
            0 => Ok(()),
            lost => {
                bail!("{lost} of {} acknowledged transactions are lost", self.transactions.len())
            }
        }
    }

    pub(super) fn describe(&self) -> String {
        let Self { transactions, instances, interfaces, messages } = self;
        let messages = Vec::from_iter(messages.iter().map(String::as_str)).join("\n");
        let count = transactions.len();
        format!("{count} transactions, from {instances:?} at {interfaces:?}\n{messages}")
    }
}

/// The clients, which end when this is dropped.
#[derive(Default)]
pub(super) struct Clients {
    answers: Arc<Mutex<Answers>>,
    ssh: Option<Child>,
}

impl Clients {
    /// Starts them, or starts them again after a reboot of their node.
    pub(super) fn start(&mut self, cluster: &mut Cluster, interface: &str, ip: &str) -> Result<()> {
        self.stop();
        let words = ["sh", "-c", SCRIPT, "clients.sh", interface, ip].map(String::from);
        let mut command = cluster.instance().ssh(3)?.exec(&words, Terminal::No);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let ssh = self.ssh.insert(command.spawn().context("run ssh")?);
        let (out, err) = ssh.stdout.take().zip(ssh.stderr.take()).context("ssh has no pipes")?;
        self.follow(out);
        self.follow(err);
        Ok(())
    }

    fn follow(&self, stream: impl Read + Send + 'static) {
        let (mut stream, answers) = (BufReader::new(stream), self.answers.clone());
        thread::spawn(move || {
            let mut line = String::new();
            // A power cut can leave half a number.
            while stream.read_line(&mut line).is_ok() && line.ends_with('\n') {
                lock(&answers).note(std::mem::take(&mut line).trim_end());
            }
        });
    }

    pub(super) fn stop(&mut self) {
        if let Some(mut ssh) = self.ssh.take() {
            drop(ssh.stdin.take());
            // It would wait for ever for a guest that hangs.
            let _ = ssh.kill();
            let _ = ssh.wait();
        }
    }

    pub(super) fn answers(&self) -> Answers {
        lock(&self.answers).clone()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stop();
    }
}

fn lock(answers: &Mutex<Answers>) -> MutexGuard<'_, Answers> {
    answers.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each commit consists of an ID and an instance.
    fn after(commits: &[(u64, u32)], interfaces: &[u32]) -> Answers {
        let mut answers = Answers::default();
        answers.note("pgbench: error: connection to server failed");
        for mac in interfaces {
            answers.note(&format!("Unicast reply from 192.0.2.7 [02:00:00:00:00:0{mac}] 0.4ms"));
        }
        for (id, instance) in commits {
            answers.note(&format!("debug(script=0,command=9): int {id}"));
            answers.note(&format!("debug(script=0,command=10): double {instance}.5"));
        }
        answers
    }

    #[test]
    fn a_lost_transaction_is_found_and_an_unacknowledged_one_may_be_stored() {
        let answers = after(&[(7, 1), (8, 1)], &[1]);
        assert!(answers.check_stored("9\n8\n7").is_ok());
        assert!(answers.check_stored("7\n9").is_err());
    }

    #[test]
    fn no_instance_may_answer_after_its_successor() {
        assert!(after(&[(1, 1), (2, 1), (3, 2)], &[1, 1, 2, 2]).check_succession().is_ok());
        assert!(after(&[(1, 1), (2, 2), (3, 1)], &[1]).check_succession().is_err());
        assert!(after(&[(1, 1)], &[1, 2, 1]).check_succession().is_err());
    }
}
