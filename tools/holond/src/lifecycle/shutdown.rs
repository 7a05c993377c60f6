//! Handles the shutdown of this machine: moves away the processes that can continue elsewhere, and
//! kills the rest. Every step has a time limit, which only memory that is still flowing extends.
//!
//! systemd stops `holond-shutdown.service` before the daemon and the network, which calls [`run`].
//! That asks the daemon to drain the node ([`serve`]). If the daemon is not running or takes too
//! long, [`run`] ends the jobs itself. If [`run`] does not get that far, [`finish`] does.

use super::teardown::Remaining;
use crate::cluster::nodes::cordons::set_departures;
use crate::cluster::record::JobRecord;
use crate::cluster::table::store;
use crate::config;
use crate::drain::evacuate;
use crate::drain::overtime::{Overtime, Verdict, REMINDER};
use crate::home_move::returns;
use crate::host::cgroup::{self, Instance};
use crate::host::{systemd, tasks, text};
use crate::job::lifecycle::{end, loss};
use crate::job::Jobs;
use crate::kernel::Device;
use crate::swap::monitor;
use crate::{service, volume};
use anyhow::{bail, ensure, Context, Result};
use holon_api::frame::Connection;
use holon_api::request::{Reply, Request};
use holon_api::{ApiError, SOCKET_PATH};
use sched_migrate::Departures;
use sd_notify::NotifyState;
use std::collections::HashMap;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::{channel, Receiver};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long processes may take to exit after they were asked to, and again after they were killed.
/// A job's init stops waiting a second earlier.
pub(super) const END_TIME: Duration = Duration::from_secs(5);
/// The time that the daemon gets in addition to the time for moves, and after each report.
const DAEMON_TIME: Duration = Duration::from_secs(20);
/// How often the progress of a recall of swapped pages is checked.
const RECALL_STEP: Duration = Duration::from_secs(1);

/// Why a restartable job is stopped.
const REASON: &str = "its home is shutting down";
/// The sysctl with this node's slot, once the module is configured.
const SLOT: &str = "/proc/sys/holon/slot";

/// Evacuates this node for a shutdown. Does nothing if only the unit is being stopped.
pub fn run() -> Result<()> {
    extend_timeout(systemd::QUERY_TIME_MAX + END_TIME);
    if !systemd::is_shutting_down() {
        log::info!("the machine is not shutting down, so jobs keep running");
        return Ok(());
    }
    let time = config::shutdown_drain(Path::new(config::PATH));
    let end = Instant::now() + time;
    extend_timeout(time + DAEMON_TIME + 8 * END_TIME);
    if let Err(error) = ask_daemon(|timeout_ms| Request::Shutdown { timeout_ms }, time) {
        log::warn!("no more processes will be moved to other nodes: {error:#}");
    }
    clear_node(end);
    Ok(())
}

/// Runs after [`run`], even if systemd has killed that. systemd would next send `SIGTERM` to the
/// remaining guests, and their homes would take that for an ordinary end and restart nothing.
pub fn finish() -> Result<()> {
    extend_timeout(systemd::QUERY_TIME_MAX + END_TIME);
    let has_succeeded = std::env::var_os("SERVICE_RESULT").is_some_and(|it| it == "success");
    // `run` also succeeds if systemd has been too slow to confirm the shutdown.
    let is_done = has_succeeded && cgroup::instances().is_empty();
    if !is_done && systemd::is_shutting_down() {
        extend_timeout(8 * END_TIME);
        clear_node(Instant::now());
    }
    Ok(())
}

/// Ends all job processes on this node without the daemon's help, unmounts the volumes in repair,
/// and fetches its remote memory until `end`.
fn clear_node(end: Instant) {
    let say = |line: String| report(&line);
    let device = Device::open().ok();
    set_departures(device.as_ref(), Departures::Closed);
    let own = text::read(SLOT).ok().and_then(|slot| slot.trim().parse().ok());
    let homes: HashMap<u32, u32> = store::read().iter().map(|r| (r.job, r.home)).collect();
    let (guests, ours) = left_here(|job| is_guest(own, homes.get(&job).copied()));
    lose(device.as_ref(), &guests, say);
    end_jobs(&ours, say);
    volume::unmount_repairs(say);
    if UnixStream::connect(SOCKET_PATH).is_err() {
        // The daemon has stopped before the shutdown, so `teardown::ended` will not do this.
        volume::shut_down();
    }
    // Once the network is down, an access to a remote page could never complete.
    device.inspect(|device| recall_memory(device, end, say));
    returns::save_temporary_files(extend_timeout);
}

/// Fetches this node's swapped pages back. That lasts beyond `end` while they arrive.
pub(super) fn recall_memory(device: &Device, end: Instant, say: impl Fn(String)) {
    let mut overtime = Overtime::new(end, END_TIME);
    loop {
        let far = monitor::bring_home(device, Instant::now() + RECALL_STEP);
        if far == 0 {
            return;
        }
        match overtime.check(Instant::now(), far) {
            Verdict::Wait => {}
            Verdict::Remind => say(REMINDER.into()),
            Verdict::GiveUp => {
                let mib = far.div_ceil(256);
                return say(format!("{mib} MiB of this machine's memory are still on other nodes"));
            }
        }
    }
}

/// Logs a line of progress, and has systemd wait for the steps that may follow it.
fn report(line: &str) {
    log::info!("{line}");
    extend_timeout(DAEMON_TIME + 8 * END_TIME);
}

fn extend_timeout(time: Duration) {
    let usec = u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
    if let Err(error) = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(usec)]) {
        log::warn!("cannot extend systemd's stop timeout: {error}");
    }
}

/// Asks the daemon to drain this node, and logs its progress.
pub(super) fn ask_daemon(request: fn(u64) -> Request, time: Duration) -> Result<()> {
    let silence = DAEMON_TIME + 4 * END_TIME;
    let mut end = Instant::now() + time + silence;
    let socket = UnixStream::connect(SOCKET_PATH).context("holond is not running")?;
    let connection = Connection::new(socket);
    let timeout_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    connection.send(&request(timeout_ms)).context("cannot send the request to holond")?;
    loop {
        let left = end.saturating_duration_since(Instant::now());
        ensure!(!left.is_zero(), "holond did not finish in time");
        connection.socket().set_read_timeout(Some(left))?;
        let frame = connection.receive::<Reply>().context("holond does not respond")?;
        match frame.context("holond closed the connection")?.value {
            Reply::Progress { line } => {
                report(&line);
                end = end.max(Instant::now() + silence);
            }
            Reply::Error(error) => bail!("{error}"),
            _ => return Ok(()),
        }
    }
}

/// The daemon's part of a shutdown. The remaining jobs are ended even if the client disconnects.
pub(crate) fn serve(
    jobs: &Arc<Jobs>,
    connection: &Connection,
    time: Duration,
) -> Result<(), ApiError> {
    systemd::mark_shutdown_begun();
    set_departures(jobs.node.device.as_deref(), Departures::Evacuating);
    // Cordon first, so that nodes which shut down together do not move processes to each other.
    evacuate::close(&jobs.cluster, systemd::will_reboot);
    let (end, moves) = (Instant::now() + time, !time.is_zero());
    let moved = evacuate::until(&jobs.cluster, end, || send_away(jobs, connection, moves, end));
    // This includes a job that was still starting during the earlier calls.
    give_back(jobs, REASON, |_| true);
    let say = |line| drop(connection.send(&Reply::Progress { line }));
    end_jobs(&by_home(jobs).1, say);
    // Wait only after this home's jobs have ended, because their memory need not be fetched.
    let fetched =
        if moves { evacuate::wait_for_fetches(&jobs.cluster, connection, end) } else { Ok(()) };
    lose_guests(jobs, say);
    moved.and(fetched)?;
    let _ = connection.send(&Reply::Done { note: String::new() });
    Ok(())
}

/// Has other nodes restart the jobs that can. With `moves`, jobs and guests first try to move.
fn send_away(
    jobs: &Arc<Jobs>,
    connection: &Connection,
    moves: bool,
    end: Instant,
) -> Result<(), ApiError> {
    let carry = config::drain_carries();
    // A slow move of a home must not take the time of the guests, nor that for ending the jobs.
    let homes_moved = moves.then(|| in_background(jobs, move |jobs| move_homes(jobs, carry, end)));
    give_back(jobs, REASON, |record| !moves || record.uses_home_disk() && !carry);
    let given_back = homes_moved.map(|homes_moved| {
        // This must not wait for the guests. If they take too long, `run` terminates the jobs of
        // this home, which would then count as finished.
        in_background(jobs, move |jobs| {
            let _ = homes_moved.recv_timeout(end.saturating_duration_since(Instant::now()));
            give_back(jobs, REASON, |_| true);
        })
    });
    let moved = if moves { evacuate::move_guests(&jobs.cluster, connection, end) } else { Ok(()) };
    if let Some(given_back) = given_back {
        let _ = given_back.recv();
    }
    moved
}

fn move_homes(jobs: &Jobs, carry: bool, end: Instant) {
    if let Err(error) = evacuate::move_homes(jobs, carry, end) {
        log::warn!("cannot move this node's jobs: {error}");
    }
}

/// Runs `work` on another thread. The returned channel is closed when that has finished.
fn in_background(jobs: &Arc<Jobs>, work: impl FnOnce(&Arc<Jobs>) + Send + 'static) -> Receiver<()> {
    let (jobs, (running, finished)) = (jobs.clone(), channel());
    tasks::spawn(move || {
        work(&jobs);
        drop(running);
    });
    finished
}

/// Fences the chosen restartable jobs of this home, so that other nodes restart them at once.
pub(super) fn give_back(
    jobs: &Arc<Jobs>,
    reason: &'static str,
    is_chosen: impl Fn(&JobRecord) -> bool,
) {
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    let (ended, all) = channel::<()>();
    for record in ours.into_iter().filter(|it| it.runs_again() && is_chosen(it)) {
        let (jobs, ended) = (jobs.clone(), ended.clone());
        tasks::spawn(move || {
            service::hand_back(&jobs, record.job, reason, END_TIME);
            drop(ended);
        });
    }
    drop(ended);
    // Nothing is sent on the channel. The wait ends when the last sender is dropped.
    let _ = all.recv_timeout(2 * END_TIME);
}

/// Whether a job's home is another node. Without a slot of its own this node has no guests.
fn is_guest(own: Option<u32>, home: Option<u32>) -> bool {
    own.zip(home).is_some_and(|(own, home)| own != home)
}

/// The job instances on this node: first those of other homes, and then those of this one.
fn left_here(is_guest: impl Fn(u32) -> bool) -> (Vec<Instance>, Vec<Instance>) {
    cgroup::instances().into_iter().partition(|instance| is_guest(instance.job))
}

/// [`left_here`], according to the daemon's records.
fn by_home(jobs: &Jobs) -> (Vec<Instance>, Vec<Instance>) {
    let home = |job| jobs.cluster.job(job).map(|record| record.home);
    left_here(|job| is_guest(Some(jobs.node.own()), home(job)))
}

pub(super) fn lose_guests(jobs: &Arc<Jobs>, say: impl Fn(String)) {
    let guests = by_home(jobs).0;
    // A home would count the orphans that have left as lost, and miss the unreported losses.
    std::thread::scope(|scope| {
        for instance in &guests {
            scope.spawn(|| loss::report(jobs, instance.job));
        }
    });
    lose(jobs.node.device.as_deref(), &guests, say);
}

/// Ends the local processes of this home's jobs, including their inits.
fn end_jobs(instances: &[Instance], say: impl Fn(String)) {
    if let Some(names) = Remaining::look().names() {
        say(format!("ending the remaining jobs on this node: {names}"));
    }
    instances.iter().copied().for_each(cgroup::ask_to_end);
    let end = Instant::now() + END_TIME;
    let left = |instance: &Instance| {
        !cgroup::wait_empty(*instance, end.saturating_duration_since(Instant::now()))
    };
    let stubborn: Vec<Instance> = instances.iter().copied().filter(left).collect();
    clear_away(&stubborn, say);
}

/// Kills the local processes of other homes' jobs. Their homes see them as lost with this node, as
/// after a power failure, and restart what they can once this node has left.
fn lose(device: Option<&Device>, guests: &[Instance], say: impl Fn(String)) {
    if !guests.is_empty() {
        announce_end(device);
        clear_away(guests, say);
    }
}

/// Tells the module that the guests which are killed from now on are lost with this node.
fn announce_end(device: Option<&Device>) {
    if let Some(Err(errno)) = device.map(Device::lose_bodies) {
        log::error!(
            "cannot announce the shutdown to the module: {errno}; other nodes will see their \
             processes here as killed by a signal"
        );
    }
}

fn clear_away(instances: &[Instance], say: impl Fn(String)) {
    if !end::clear_away(instances, END_TIME) {
        say("some job processes were killed but have not exited".into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_homes_jobs_are_lost_with_the_node() {
        assert!(is_guest(Some(1), Some(0)));
        assert!(!is_guest(Some(1), Some(1)));
        assert!(!is_guest(Some(1), None), "nobody knows it: it may be one of ours");
        assert!(!is_guest(None, Some(0)), "without the module nothing comes from elsewhere");
    }
}
