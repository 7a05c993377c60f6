//! The daemon's periodic work: load updates, job cleanup, takeovers and persistence.

use super::pace::{Due, Pace, SLOW_TICKS};
use super::Daemon;
use crate::balance::{placement, Balance};
use crate::checkpoint::replicas;
use crate::cluster::failover::{takeover, verdict};
use crate::cluster::nodes::{load, machines, vitals};
use crate::cluster::peers;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::home_move::{returns, settle};
use crate::host::{cgroup, tasks};
use crate::job::lifecycle::{end, fence, logout, oom};
use crate::job::{absent, logs, mirror, stdio, writes};
use crate::job_files::{carry, software};
use crate::lending::borrower;
use crate::server::status;
use crate::swap::monitor;
use std::sync::mpsc::{channel, Receiver, TryRecvError};
use std::sync::Arc;
use std::time::Duration;

const TICK_TIME: Duration = Duration::from_secs(1);
/// How often all homes are asked whether their jobs still exist.
const DOUBT_TICKS: u64 = 60;
/// How often state is exchanged with a few peers.
const HELLO_TICKS: u64 = 30;
/// How often the WireGuard handshakes are checked.
const WIRE_TICKS: u64 = 15;

/// Runs slow work in the background, at most one instance at a time. The running instance holds the
/// other end of the channel.
#[derive(Default)]
struct Exclusive(Option<Receiver<()>>);

impl Exclusive {
    /// Starts `work`, unless its previous run is still in progress. Returns whether it did.
    fn run<T: Send + Sync + 'static>(
        &mut self,
        handle: &Arc<T>,
        work: impl FnOnce(&Arc<T>) + Send + 'static,
    ) -> bool {
        if self.0.as_ref().is_some_and(|ended| ended.try_recv() == Err(TryRecvError::Empty)) {
            return false;
        }
        let (handle, (running, ended)) = (handle.clone(), channel());
        self.0 = Some(ended);
        tasks::spawn(move || {
            work(&handle);
            drop(running);
        })
    }
}

/// The periodic work that involves other nodes. On an idle node, the number of its requests and
/// threads does not depend on the size of the cluster.
#[derive(Default)]
struct PeerWork {
    silent: Exclusive,
    predecessor: Exclusive,
    exchange: Exclusive,
    machines: Exclusive,
    /// How often a silent node has been polled.
    polls: u64,
}

impl PeerWork {
    fn tick(&mut self, cluster: &Arc<Cluster>, count: u64, due: Due) {
        if due.loads {
            load::refresh_loads(cluster);
        } else if !load::silent(cluster).is_empty() {
            let round = self.polls;
            let is_started = self.silent.run(cluster, move |it| match due.capacity {
                // Each silent node is one that gets no programs.
                true => load::poll_all_silent(it),
                false => load::poll_silent(it, round),
            });
            self.polls += u64::from(is_started);
        }
        if count.is_multiple_of(SLOW_TICKS) {
            self.predecessor.run(cluster, load::poll_predecessor);
        }
        if count.is_multiple_of(DOUBT_TICKS) {
            let mut state = cluster.state();
            let up = state.up.clone();
            state.doubtful.extend(up);
        }
        if count.is_multiple_of(HELLO_TICKS) {
            peers::exchange_behind(cluster);
            self.exchange.run(cluster, move |it| peers::exchange_round(it, count / HELLO_TICKS));
        }
        if cluster.state().machines.has_news() {
            self.machines.run(cluster, |it| machines::save(it));
        }
        takeover::tick(cluster);
        verdict::tick(cluster);
    }
}

/// The work that follows the processes of running jobs. Waking a thread interrupts them, so each
/// part is started only if it has something to do.
#[derive(Default)]
struct JobWatchers {
    balancer: Exclusive,
    mirrorer: Exclusive,
    reporter: Exclusive,
    stubs: Exclusive,
}

impl JobWatchers {
    fn tick(&mut self, daemon: &Daemon) {
        if daemon.balance.awaits_process() {
            self.balancer.run(&daemon.balance, Balance::tick);
        }
        if mirror::is_due(&daemon.jobs) {
            self.mirrorer.run(&daemon.jobs, mirror::tick);
        }
        if oom::has_news(&daemon.jobs) {
            self.reporter.run(&daemon.jobs, oom::report_all);
        }
        if absent::has_news(&daemon.jobs) {
            self.stubs.run(&daemon.jobs, |jobs| absent::collect_all(jobs));
        }
    }
}

fn record_writes(jobs: &Arc<crate::job::Jobs>) {
    crate::job::witnesses::tick(jobs);
    writes::upkeep::tick(jobs);
}

/// The loop of the `tick` thread. Work that can block must not run directly on it.
pub(crate) fn run(daemon: &Arc<Daemon>) {
    let (mut finisher, mut keeper) = (Exclusive::default(), Exclusive::default());
    let mut watchers = JobWatchers::default();
    let (mut settler, mut returner) = (Exclusive::default(), Exclusive::default());
    let (mut sessions, mut poller) = (Exclusive::default(), Exclusive::default());
    let (mut carrier, mut librarian) = (Exclusive::default(), Exclusive::default());
    let (mut sweeper, mut recorder) = (Exclusive::default(), Exclusive::default());
    let (mut pace, mut peer_work) = (Pace::default(), PeerWork::default());
    for count in 1u64.. {
        std::thread::sleep(TICK_TIME);
        vitals::note_tick(&daemon.cluster);
        fence::review(&daemon.jobs);
        let due = pace.due(&daemon.jobs, count);
        if !store::is_current(&daemon.cluster) {
            // Writing can block on the disk.
            keeper.run(&daemon.cluster, |cluster| store::write(cluster));
        }
        replicas::rehearsal::tick(&daemon.checkpoints);
        if due.jobs {
            logs::cut(&daemon.jobs, count.is_multiple_of(SLOW_TICKS));
            daemon.supervision.tick();
            daemon.cpus.review();
            placement::prepare_peers(&daemon.placement);
            watchers.tick(daemon);
            borrower::tick(&daemon.lending);
            replicas::tick(&daemon.checkpoints);
            if due.transitions {
                sweeper.run(&daemon.checkpoints, replicas::sweep);
                // Ending a job's processes can take long.
                finisher.run(&daemon.jobs, end::finish_jobs);
                settler.run(&daemon.home_moves, settle::tick);
                returner.run(&daemon.home_moves, returns::tick);
                carrier.run(&daemon.job_files, carry::tick);
            }
            end::end_leftovers(&daemon.jobs);
        }
        if due.jobs || daemon.jobs.writes.is_watching() {
            recorder.run(&daemon.jobs, record_writes);
        }
        if count == 1 || count.is_multiple_of(SLOW_TICKS) {
            sessions.run(&daemon.jobs, |jobs| {
                logout::reconcile(jobs);
                cgroup::shared::tidy();
            });
            librarian.run(&daemon.job_files, software::upkeep::tick);
        }
        peer_work.tick(&daemon.cluster, count, due);
        if due.capacity {
            poller.run(&daemon.placement, placement::poll_all);
        } else if count.is_multiple_of(SLOW_TICKS) {
            poller.run(&daemon.placement, placement::poll_own);
        }
        if due.weights {
            placement::refresh_placement(&daemon.placement);
        }
        if count % DOUBT_TICKS == 0 {
            logs::remove_old(&daemon.jobs);
            stdio::clear_set_id_of_logs();
        }
        monitor::tick(&daemon.swap);
        status::services::tick(&daemon.cluster);
        if count % WIRE_TICKS == 0 {
            let is_up = |slot| daemon.cluster.is_up(slot);
            let watch = || daemon.tunnel.watch(&daemon.node.config, &daemon.node.events, is_up);
            daemon.members.unless_changing(watch);
        }
    }
}

#[cfg(test)]
#[path = "periodic_tests.rs"]
mod tests;
