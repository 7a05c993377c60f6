//! Executes a drain, in the daemon that the client is connected to.
//!
//! Only the cordon is persistent. Running the command again after an interruption continues with
//! the remaining processes.

use super::attempts::{self, Attempts, Outcome};
use super::plan::{self, Candidate, Fate, Item, Obstacle};
use crate::cluster::cordons::{self, CordonUpdate};
use crate::cluster::record::JobRecord;
use crate::cluster::requests::SetCordon;
use crate::cluster::{load, Cluster};
use crate::job::requests::{CountRemaining, ListProcesses, RemoveIdleInits};
use crate::migrate::executor::{self, Move, Progress};
use crate::migrate::requests::{Explain, Locate, Migrate};
use crate::rpc::{CallError, Request, ACTION_TIME, QUERY_TIME};
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::rows::{DrainResult, EventRow, Left, ProcessRow, Stays};
use holon_api::{ApiError, Code, EventKind, ProcessState, API_VERSION};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Only root can drain a node or shut it down.
const ROOT: u32 = 0;
/// The interval for polling what remains while other nodes fetch their memory.
const LOOK_TIME: Duration = Duration::from_millis(250);
/// Progress is reported each time this many lent pages have been returned.
const HELD_STEP: u64 = 4096;
/// Replaces the reason why a process stays, in events.
const EXPLAIN: &str = "see `clusterctl explain`";
/// The most rounds that move newly found processes.
const ROUNDS_MAX: u32 = 5;
/// The most plans in one drain, including those that follow a refusal.
const PLANS_MAX: u32 = 64;

/// A drain in progress.
pub(super) struct Drain<'a> {
    pub(super) cluster: &'a Arc<Cluster>,
    /// The client that is shown the progress.
    pub(super) connection: Option<&'a Connection>,
    pub(super) name: &'a str,
    pub(super) slot: u32,
    /// The drained node is this one, and only the processes of other nodes' jobs are to leave.
    pub(super) only_guests: bool,
    pub(super) end: Instant,
    pub(super) attempts: Attempts,
    pub(super) stays: Vec<Stays>,
}

/// Drains a node and reports the progress to the client.
pub(crate) fn serve(
    cluster: &Arc<Cluster>,
    connection: &Arc<Connection>,
    name: &str,
    reason: &str,
    dry_run: bool,
    time: Duration,
) -> Result<(), ApiError> {
    let what = format!("cannot drain {name}");
    let slot = find(cluster, name, &what)?;
    if !cluster.is_up(slot) {
        return Err(ApiError::new(
            Code::Refused,
            what,
            "the node is down, so nothing can be moved off it",
        ));
    }
    let begin = Instant::now();
    if !dry_run {
        cordon(cluster, slot, Some(reason.to_owned()));
    }
    let (only_guests, attempts, stays) = (false, Attempts::default(), Vec::new());
    let (end, connection) = (begin + time, Some(&**connection));
    let mut drain = Drain { cluster, connection, name, slot, only_guests, end, attempts, stays };
    let items = drain.plan()?;
    let left = drain.left()?;
    let lines = plan::lines(name, reason, &items, &left, &|slot| cluster.node.config.name(slot));
    drain.say(&Reply::Plan { lines })?;
    if dry_run {
        return drain.say(&Reply::Done { note: "nothing was changed (--dry-run)".into() });
    }
    note(cluster, EventKind::DrainStart, name, Some(reason.into()));
    drain.move_off(items)?;
    drain.wait_for_fetches()?;
    drain.tidy();
    let left = drain.left()?;
    let fenced = fenced_without(cluster, slot);
    let because = plan::obstacles(&left, &drain.stays, fenced);
    let safe = because.is_empty();
    // All users can read events, and a reason may contain paths.
    let named = drain.stays.iter().map(|one| Stays { reason: EXPLAIN.into(), ..one.clone() });
    let told = plan::obstacles(&left, &named.collect::<Vec<_>>(), fenced);
    note(cluster, EventKind::DrainDone, name, (!safe).then(|| told.join("; ")));
    let result = DrainResult {
        api_version: API_VERSION.into(),
        kind: "DrainResult".into(),
        node: name.into(),
        moved: drain.attempts.moved(),
        stays: drain.stays.clone(),
        left,
        safe,
        because,
        seconds: begin.elapsed().as_secs_f64(),
    };
    drain.say(&Reply::Drained(Box::new(result)))
}

/// The number of restartable jobs that other nodes would fence if this one were switched off.
fn fenced_without(cluster: &Cluster, slot: u32) -> u32 {
    if !cluster.others_may_decide(Some(slot)) {
        return 0;
    }
    let state = cluster.state();
    let would_end = |r: &&JobRecord| {
        let is_up = r.home == cluster.node.own() || state.up.contains(&r.home);
        r.runs_again() && !r.state.is_over() && r.home != slot && is_up
    };
    u32::try_from(state.jobs.all().filter(would_end).count()).unwrap_or(u32::MAX)
}

/// Lifts a node's cordon.
pub(crate) fn undrain(cluster: &Arc<Cluster>, name: &str) -> Result<Reply, ApiError> {
    let slot = find(cluster, name, &format!("cannot undrain {name}"))?;
    let was = cluster.state().cordons.has(slot);
    cordon(cluster, slot, None);
    let note =
        if was { format!("{name} accepts work again") } else { format!("{name} was not drained") };
    Ok(Reply::Done { note })
}

fn find(cluster: &Cluster, name: &str, what: &str) -> Result<u32, ApiError> {
    let found = cluster.node.config.by_name(name).map(|config| config.slot);
    found.ok_or_else(|| {
        ApiError::new(Code::NotFound, what, format!("no node is named \"{name}\""))
            .fix("see `clusterctl node list`")
    })
}

/// Makes the cordon known on all nodes.
fn cordon(cluster: &Arc<Cluster>, slot: u32, reason: Option<String>) {
    let update = cluster.state().cordons.next(slot, reason);
    announce_cordon(cluster, slot, &update);
}

pub(super) fn announce_cordon(cluster: &Arc<Cluster>, slot: u32, update: &CordonUpdate) {
    let request = SetCordon { slot, update: update.clone() };
    let peers: Vec<u32> = cluster.state().up.iter().copied().collect();
    let replies = cluster.start_calls(&peers, &request, QUERY_TIME);
    // Applied directly: the drain must not start before this node has stored the cordon, however
    // slow its disk is.
    cordons::receive(cluster, slot, update.clone());
    for (peer, reply) in replies {
        if let Err(error) = reply {
            log::warn!(
                "cannot send the cordon update to {}: {error}",
                cluster.node.config.name(peer)
            );
            cluster.state().behind.insert(peer);
        }
    }
}

pub(super) fn note(cluster: &Cluster, kind: EventKind, from: &str, reason: Option<String>) {
    let from = Some(from.to_owned());
    cluster.node.note(EventRow { kind: kind.into(), from, reason, ..EventRow::default() });
}

impl Drain<'_> {
    fn say(&self, reply: &Reply) -> Result<(), ApiError> {
        let Some(connection) = self.connection else { return Ok(()) };
        connection.send(reply).map_err(|_| {
            // Stop if the client has gone. The cordon stays, as the client was told.
            ApiError::new(
                Code::Cancelled,
                "the drain was interrupted",
                "the client has disconnected",
            )
        })
    }

    pub(super) fn progress(&self, line: String) -> Result<(), ApiError> {
        self.say(&Reply::Progress { line })
    }

    /// A progress line about one process, which a shutdown omits to keep the console readable.
    fn detail(&self, line: String) -> Result<(), ApiError> {
        if self.only_guests {
            return Ok(());
        }
        self.progress(line)
    }

    /// Queries the drained node. A shutdown kills whatever its drain fails to move, and there is
    /// no network to allow for, so this node gets the longer timeout.
    fn query<R: Request>(&self, request: &R) -> Result<R::Reply, CallError> {
        let node = &self.cluster.node;
        let left = self.end.saturating_duration_since(Instant::now()) / node.config.timescale;
        let timeout = if self.slot == node.own() { ACTION_TIME.max(left) } else { QUERY_TIME };
        self.cluster.call(self.slot, request, timeout)
    }

    fn failed(&self, what: &str, error: CallError) -> ApiError {
        error.for_user(what, &self.cluster.node.config.name(self.slot))
    }

    pub(super) fn rows(&self) -> Result<Vec<ProcessRow>, ApiError> {
        let what = "cannot list the node's processes";
        let mut rows = self.query(&ListProcesses).map_err(|error| self.failed(what, error))?;
        if self.only_guests {
            plan::drop_doomed(self.name, &mut rows);
        }
        Ok(rows)
    }

    fn left(&self) -> Result<Left, ApiError> {
        let what = "cannot determine what remains on the node";
        self.query(&CountRemaining).map_err(|error| self.failed(what, error))
    }

    fn obstacle(&self, row: &ProcessRow) -> Option<Obstacle> {
        if row.state == ProcessState::Zombie {
            return Some(Obstacle::other("it has exited, and its parent has not reaped it"));
        }
        let request = Explain { process: row.id, requester: ROOT };
        match self.query(&request) {
            Ok(inspection) if inspection.reasons().is_empty() => None,
            Ok(inspection) => {
                Some(Obstacle { reasons: inspection.reasons(), text: inspection.summary() })
            }
            // It has exited. The move will find that too, and not count it as staying.
            Err(CallError::Refused(error)) if error.code == Code::NotFound => None,

            Err(error) => Some(Obstacle::other(error)),
        }
    }

    pub(super) fn candidates(&self) -> Vec<Candidate> {
        load::refresh_loads(self.cluster);
        let state = self.cluster.state();
        let others = state.targets().filter(|(slot, _)| *slot != self.slot);
        let name = |slot| self.cluster.node.config.name(slot);
        others.map(|(slot, info)| Candidate { slot, name: name(slot), info }).collect()
    }

    pub(super) fn plan(&mut self) -> Result<Vec<Item>, ApiError> {
        let (rows, cluster, slot) = (self.rows()?, self.cluster, self.slot);
        self.attempts.sees(&rows);
        self.attempts.forget_ended(|process| {
            let answer = cluster.call(slot, &Locate { process }, QUERY_TIME);
            matches!(answer, Err(CallError::Refused(error)) if error.code == Code::NotFound)
        });
        Ok(plan::make(&rows, |row| self.obstacle(row), &self.candidates(), &self.attempts))
    }

    /// Moves all that can move, and plans again after refusals and for new or orphaned processes.
    pub(super) fn move_off(&mut self, mut items: Vec<Item>) -> Result<(), ApiError> {
        let mut rounds = 0;
        for _ in 0..PLANS_MAX {
            let refusals = self.attempts.refusals();
            if !self.round(&items)? || plan::moving(&items) == 0 || Instant::now() > self.end {
                return Ok(());
            }
            items = self.plan()?;
            rounds += u32::from(self.attempts.refusals() == refusals);
            if rounds == ROUNDS_MAX {
                break;
            }
        }
        self.stays =
            attempts::stays(&items, &HashMap::new(), "new processes keep appearing; drain again");
        Ok(())
    }

    /// Carries out a plan. Returns false if the deadline passed first.
    pub(super) fn round(&mut self, items: &[Item]) -> Result<bool, ApiError> {
        let goal = self.attempts.moved() + plan::moving(items);
        let (cluster, from, mut outcomes) = (self.cluster, self.slot, HashMap::new());
        let moves = items.iter().enumerate().filter_map(|(i, item)| {
            let Fate::Moves(to) = item.fate else { return None };
            let request = Migrate { process: item.row.id, to, requester: ROOT };
            Some(((i, to), Move { from, request }))
        });
        // The module continues a move that outlasts the deadline; what remains is counted later.
        let is_in_time = executor::execute_plan(cluster, moves, self.end, |&(i, to), progress| {
            let (row, target) = (&items[i].row, cluster.node.config.name(to));
            let prefix = format!("[{}/{}] {}", i + 1, items.len(), row.id);
            let Progress::Finished(outcome) = progress else {
                return self.detail(format!("{prefix} {} -> {target}", plan::short(&row.command)));
            };
            let outcome = self.report(&prefix, &target, outcome)?;
            self.attempts.note(items, row.id, to, &outcome);
            outcomes.insert(row.id, outcome);
            if self.only_guests {
                self.progress(format!("{} of {goal} processes moved", self.attempts.moved()))?;
            }
            Ok(())
        })?;
        if !is_in_time {
            self.progress("the timeout has expired".into())?;
        }
        self.stays = attempts::stays(items, &outcomes, "the timeout expired before its turn");
        Ok(is_in_time)
    }

    /// Shows the outcome of a move to the client, and reduces it to what the planner needs.
    fn report(
        &self,
        prefix: &str,
        target: &str,
        outcome: executor::Outcome,
    ) -> Result<Outcome, ApiError> {
        match outcome {
            executor::Outcome::Moved(moved) => {
                let (freeze, total) = (ms(moved.freeze_us), ms(moved.total_us));
                self.detail(format!(
                    "{prefix} moved to {target}: downtime {freeze:.1} ms, total {total:.0} ms"
                ))?;
                Ok(Outcome::Moved)
            }
            executor::Outcome::Exited(_) => Ok(Outcome::Ended),
            executor::Outcome::Failed(failed) => {
                let why = match Instant::now() > self.end {
                    true => "the timeout expired during the move".into(),
                    false => failed.error.why,
                };
                self.detail(format!("{prefix} did not move: {why}"))?;
                Ok(Outcome::Failed(why))
            }
        }
    }

    /// Removes the namespaces that no process uses any more.
    fn tidy(&self) {
        let tidied = self.cluster.call(self.slot, &RemoveIdleInits, ACTION_TIME);
        if let Err(error) = tidied {
            log::warn!("cannot remove idle job namespaces on {}: {error}", self.name);
        }
    }

    /// Waits until other nodes have fetched the memory that this node holds for them, if any are
    /// up.
    pub(super) fn wait_for_fetches(&self) -> Result<(), ApiError> {
        let (mut told, mut held_pages) = (0, 0);
        loop {
            let left = self.left()?;
            let waiting = left.spaces + left.attempts;
            let is_left = waiting == 0 && left.held_pages == 0;
            let is_alone = self.cluster.all_up() == [self.slot];
            if is_left || is_alone || Instant::now() > self.end {
                return Ok(());
            }
            if waiting != told {
                told = waiting;
                self.progress(plan::waiting_for_fetches(waiting))?;
            }
            if left.held_pages / HELD_STEP != held_pages {
                held_pages = left.held_pages / HELD_STEP;
                let mib = left.held_pages >> 8;
                self.progress(format!(
                    "waiting for other nodes to reclaim {mib} MiB of lent memory"
                ))?;
            }
            std::thread::sleep(LOOK_TIME);
        }
    }
}

fn ms(us: u64) -> f64 {
    // Any real duration is far below 2^53 microseconds, so the cast is exact.
    us as f64 / 1000.0
}
