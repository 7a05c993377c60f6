//! Drains and kills nodes under the real servers that `servers.py` runs.

use anyhow::{bail, ensure, Context, Result};

use super::cluster::Cluster;
use super::counters::{self, until_changed, OFFERED};
use super::network::between;
use super::packages::unpack;
use super::sample::{Share, OTHER_THIRD, THIRD};
use super::scripts::{play, play_with};
use super::soak;
use crate::image::{self, Kernel};
use crate::switch::Faults;

const PACKAGES: &str = "nginx caddy nodejs curl git rsync postgresql-17 default-jre-headless";
/// `servers.py` creates this file when its servers are on node2, and waits until it is gone.
pub(crate) const WAITING: &str = "/var/tmp/servers-waiting";
/// In this file it lists the jobs with an address whose end it has not waited for.
const LOST: &str = "/var/tmp/servers-lost";

/// The guests have the memory for either group at once.
const SERVERS: [&[&str]; 2] =
    [&["node", "caddy", "asyncio", "nginx", "redis"], &["java", "pools", "postgres", "sqlite"]];
const DOWNLOADS: [&str; 3] = ["curl", "git", "rsync"];

/// What happens to a server, which has either proxy sockets or its own address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Tour,
    Drain,
    AddressTour,
    AddressDrain,
}

/// Each server gets one of these. The next seed shifts them by one.
const FORMS: [Form; 9] = [
    Form::Tour,
    Form::Drain,
    Form::AddressDrain,
    Form::Tour,
    Form::AddressTour,
    Form::AddressDrain,
    Form::Tour,
    Form::Drain,
    Form::AddressDrain,
];

impl Form {
    /// The names for each run of the script.
    fn batches(self, seed: u64, is_complete: bool) -> Vec<Vec<&'static str>> {
        let mut batches = SERVERS.map(<[_]>::to_vec).to_vec();
        if !is_complete {
            let forms = FORMS.iter().cycle().skip((seed % FORMS.len() as u64) as usize);
            let chosen = batches.concat().into_iter().zip(forms).filter(|(_, it)| **it == self);
            batches = vec![chosen.map(|(name, _)| name).collect()];
        }
        if self == Self::Drain {
            batches[0].extend(THIRD.of(seed, DOWNLOADS));
        }
        batches
    }

    /// Runs the servers that the seed gives this form, or all with `--soak`.
    pub(crate) fn run(self, cluster: &mut Cluster) -> Result<()> {
        let (mode, is_drain) = match self {
            Self::Tour => ("tour", false),
            Self::Drain => ("drain", true),
            Self::AddressTour => ("--addr tour", false),
            Self::AddressDrain => ("--addr drain", true),
        };
        // On the debug kernel, the script leaves most servers out of a drain, so none might remain.
        let is_complete = soak::is_on() || (is_drain && image::kernel() == Kernel::Debug);
        let run = if is_drain { drain } else { servers };
        self.batches(cluster.seed(), is_complete).iter().try_for_each(|names| {
            let words = format!("support/servers.py {mode} {}", names.join(" "));
            println!("{words}");
            run(cluster, &words)
        })
    }
}

pub(crate) fn servers(cluster: &mut Cluster, words: &str) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    play(cluster, words)
}

/// Moves a client during its download. It is not the one that the seed gives to the drain.
pub(crate) fn clients(cluster: &mut Cluster) -> Result<()> {
    let names = Vec::from_iter(OTHER_THIRD.of(cluster.seed(), DOWNLOADS)).join(" ");
    servers(cluster, &format!("support/servers.py clients {names}"))
}

fn drain(cluster: &mut Cluster, words: &str) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    drain_under(cluster, words)
}

/// node2 is drained and powered off under the programs of a script.
pub(crate) fn drain_under(cluster: &mut Cluster, words: &str) -> Result<()> {
    play_with(cluster, words, WAITING, |cluster| {
        let text = cluster.sh(1, "clusterctl drain node2 --timeout 9m")?;
        ensure!(text.contains("safe to power off: yes"), "drain ended with: {text}");
        power_off(cluster, 2)
    })?;
    cluster.start(2)?;
    cluster.sh(1, "clusterctl undrain node2").map(drop)
}

/// The clients of a server whose node fails see their connections end.
pub(crate) fn node_killed(cluster: &mut Cluster, words: &str) -> Result<()> {
    play_with(cluster, &format!("support/servers.py {words}"), WAITING, |cluster| {
        power_off(cluster, 2)
    })?;
    cluster.start(2)
}

/// Waits for the end of the lost jobs whose home has kept their address to reset their clients.
pub(crate) fn await_lost_jobs(cluster: &Cluster) -> Result<()> {
    for job in cluster.sh(1, &format!("touch {LOST} && cat {LOST} && rm {LOST}"))?.lines() {
        let waited = cluster.capture(1, &format!("clusterctl job wait {job}"))?;
        let row = cluster.json(1, &format!("job show {job}"))?;
        ensure!(row["state"] == "lost" || row["state"] == "ended", "after {waited:?}: {row}");
    }
    Ok(())
}

/// How far a move has got.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Preparing,
    Frozen,
    Fetching,
}

/// Proxy sockets and addresses take turns at the steps, by their `share`.
pub(crate) fn source_killed(cluster: &mut Cluster, mode: &str, share: Share) -> Result<()> {
    // In the last step, it may have fetched all the pages that it uses.
    killed_at_steps(cluster, 2, mode, share, ["ends", "ends", "ends survives"])
}

pub(crate) fn target_killed(cluster: &mut Cluster, mode: &str, share: Share) -> Result<()> {
    killed_at_steps(cluster, 3, mode, share, ["survives", "survives", "ends"])
}

fn killed_at_steps(
    cluster: &mut Cluster,
    victim: usize,
    mode: &str,
    share: Share,
    outcomes: [&str; 3],
) -> Result<()> {
    let steps = [Step::Preparing, Step::Frozen, Step::Fetching].into_iter().zip(outcomes);
    for (step, outcome) in share.of(cluster.seed(), steps) {
        killed_in_move(cluster, victim, step, &format!("{mode} {outcome}"))?;
    }
    await_lost_jobs(cluster)
}

/// A node fails while a server moves from node2 to node3. A slow link prolongs each step.
fn killed_in_move(cluster: &mut Cluster, victim: usize, step: Step, words: &str) -> Result<()> {
    play_with(cluster, &format!("support/servers.py {words}"), WAITING, |cluster| {
        let mut all = cluster.processes(1)?.into_iter();
        let id = all.find(|it| it.command.contains("redis-server")).context("no server")?.id;
        cluster.fetched(1, &id)?;
        let pid = cluster.sh(2, "pgrep -x redis-server")?;
        let offered = until_changed(OFFERED, counters::read(cluster, 3, OFFERED)?);
        // The freeze must outlast the start of the commands that watch for it.
        let delay_ms = if step == Step::Frozen { 600 } else { 200 };
        between(cluster, 2, 3, Faults { delay_ms, ..Faults::default() })?;
        let moving = cluster.begin(2, &format!("clusterctl migrate {id} --to node3"))?;
        cluster.sh(3, &offered)?;
        if step == Step::Frozen {
            // Built-in commands only: starting a program can take longer than the freeze lasts.
            let wait = format!(
                "client=$(pgrep -nx clusterctl); while kill -0 $client; do \
                 [[ $(</proc/{pid}/stack) = *park_run* ]] && exit; done; false"
            );
            if !cluster.capture(2, &format!("bash -c '{wait}'"))?.status.success() {
                bail!("the move has ended before its freeze was seen: {:?}", moving.finish()?);
            }
            // The freeze image takes several round trips, and must not arrive before the failure.
            between(cluster, 2, 3, Faults { delay_ms: 3000, ..Faults::default() })?;
        }
        if step == Step::Fetching {
            ensure!(moving.finish()?.status.success(), "the move has failed");
        }
        power_off(cluster, victim)
    })?;
    cluster.start(victim)
}

pub(crate) fn power_off(cluster: &mut Cluster, node: usize) -> Result<()> {
    cluster.kill(node)?;
    cluster.instance().link_clear()?;
    cluster.sees_up(1, 2)?;
    cluster.sh(1, &format!("rm {WAITING}")).map(drop)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const ALL: [Form; 4] = [Form::Tour, Form::Drain, Form::AddressTour, Form::AddressDrain];

    fn servers_of(form: Form, seed: u64, is_complete: bool) -> Vec<&'static str> {
        let mut names = form.batches(seed, is_complete).concat();
        names.retain(|name| !DOWNLOADS.contains(name));
        names
    }

    #[test]
    fn a_seed_gives_each_server_one_form_and_each_form_a_server() {
        for seed in 0..9 {
            let chosen = ALL.map(|form| servers_of(form, seed, false));
            assert!(chosen.iter().all(|names| !names.is_empty()));
            assert_eq!(chosen.concat().len(), SERVERS.concat().len());
            assert_eq!(BTreeSet::from_iter(chosen.concat()), BTreeSet::from_iter(SERVERS.concat()));
        }
    }

    #[test]
    fn nine_seeds_cover_what_a_complete_run_does() {
        for form in ALL {
            let seen = BTreeSet::from_iter((1..=9).flat_map(|seed| servers_of(form, seed, false)));
            assert_eq!(seen, BTreeSet::from_iter(servers_of(form, 1, true)), "{form:?}");
        }
    }
}
