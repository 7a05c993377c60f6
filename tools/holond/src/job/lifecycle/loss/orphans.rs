//! Finds the processes whose loss no module would report.
//!
//! A process that is forked away from home has no surrogate. If its node fails, the loss of its
//! ancestor stands for it, but that may have exited or left long ago. So each node looks for such
//! orphans after an exit or a departure, and the home keeps them in the job's record.

use super::{is_answered, is_current};
use crate::cluster::record::life::{Event, CURRENT_RUN, NAMED_MAX};
use crate::host::tasks;
use crate::job::init_handle::InitHandle;
use crate::job::lifecycle::end;
use crate::job::lifecycle::run;
use crate::job::requests::ReportOrphans;
use crate::job::{inventory, Jobs};
use crate::rpc::QUERY_TIME;
use holon_api::rows::{LossCause, LostProcess, ProcessRow};
use holon_api::{ProcessId, ProcessState};
use holon_uapi::proc::{ProcInfo, ROLE_SURROGATE};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The interval between searches, while there is a reason for them.
const SEARCH_TIME: Duration = Duration::from_millis(500);

/// Has a job searched soon, if it is a guest. It does not block.
pub(crate) fn review(jobs: &Arc<Jobs>, job: u32) {
    if jobs.inits.get(job).is_none_or(|init| init.home == jobs.node.own()) {
        return;
    }
    let watch = &jobs.losses.orphans;
    let mut state = watch.state.lock();
    state.due.insert(job);
    if !state.has_thread {
        let jobs = jobs.clone();
        state.has_thread = tasks::spawn(move || search(&jobs));
    } else if state.told.contains_key(&job) {
        // Its orphan may have left a node that is about to be switched off.
        state.is_urgent = true;
        watch.hurry.notify_one();
    }
}

/// Forgets what the home of a job knows.
pub(super) fn doubt(jobs: &Jobs, job: u32) {
    if jobs.inits.get(job).is_some_and(|init| init.home != jobs.node.own()) {
        jobs.losses.orphans.state.lock().told.insert(job, None);
    }
}

pub(super) fn forget(jobs: &Jobs, job: u32) {
    let mut state = jobs.losses.orphans.state.lock();
    state.due.remove(&job);
    state.told.remove(&job);
}

fn search(jobs: &Arc<Jobs>) {
    let watch = &jobs.losses.orphans;
    let mut state = watch.state.lock();
    while !state.due.is_empty() || !state.told.is_empty() {
        if !std::mem::take(&mut state.is_urgent) {
            watch.hurry.wait_for(&mut state, SEARCH_TIME);
            state.is_urgent = false;
        }
        let mut all = std::mem::take(&mut state.due);
        all.extend(state.told.keys());
        drop(state);
        for job in all {
            update(jobs, job);
        }
        state = watch.state.lock();
    }
    state.has_thread = false;
}

/// Brings a job's home up to date at once, if necessary. Returns whether it knows the orphans.
pub(super) fn report(jobs: &Arc<Jobs>, job: u32) -> bool {
    let state = jobs.losses.orphans.state.lock();
    let may_differ = state.due.contains(&job) || state.told.contains_key(&job);
    drop(state);
    !may_differ || update(jobs, job)
}

/// Tells a job's home if its orphans on this node have changed. Returns whether it knows them.
fn update(jobs: &Arc<Jobs>, job: u32) -> bool {
    let watch = &jobs.losses.orphans;
    let turn = watch.turns.of(job);
    let _turn = turn.lock();
    let told = watch.state.lock().told.get(&job).cloned().unwrap_or(Some(Vec::new()));
    let Some(init) = jobs.inits.get(job) else {
        forget(jobs, job);
        return true;
    };
    let mut found = look(jobs, &init);
    if let Some(pids) = found.as_mut().filter(|it| !it.is_empty() && Some(&**it) != told.as_ref()) {
        // The processes are not read at one instant, so a child may seem to outlive its parent.
        let again = look(jobs, &init).unwrap_or_default();
        if again != *pids {
            pids.retain(|pid| again.contains(pid));
            watch.state.lock().due.insert(job);
        }
    }
    let tell = |pids: &Vec<u32>| {
        let request = ReportOrphans { job, run: init.instance.restarts, pids: pids.clone() };
        // Orphans that were killed together with their init, as in a shutdown, have not finished.
        run::commands(jobs, &init).is_ok()
            && is_answered(jobs.cluster.call(init.home, &request, QUERY_TIME))
    };
    let known = found.filter(|pids| Some(pids) == told.as_ref() || tell(pids));
    let mut state = watch.state.lock();
    if known.as_ref().is_some_and(Vec::is_empty) {
        state.told.remove(&job);
    } else {
        state.told.insert(job, known.clone());
    }
    known.is_some()
}

/// The orphans of a job on this node. One that has moved on still dies with its surrogate here.
fn look(jobs: &Jobs, init: &InitHandle) -> Option<Vec<u32>> {
    let job = init.instance.job;
    if init.is_empty() {
        return Some(Vec::new());
    }
    let mut pids = among(&inventory::rows(jobs).ok()?, job);
    let is_orphan = |it: &&ProcInfo| {
        let stat = || procfs::process::Process::new(it.host_pid).and_then(|it| it.stat());
        it.job == job && it.role == ROLE_SURROGATE && stat().is_ok_and(|it| it.ppid == init.pid)
    };
    let known = jobs.node.device.as_ref()?.processes().ok()?;
    pids.extend(known.iter().filter(is_orphan).map(|it| it.pid.unsigned_abs()));
    pids.truncate(NAMED_MAX);
    Some(pids)
}

/// The orphans of a job among this node's processes, without their descendants. A parent that is
/// still exiting has no row.
pub(super) fn among(rows: &[ProcessRow], job: u32) -> Vec<u32> {
    let living = || rows.iter().filter(|it| it.job == job && it.state != ProcessState::Zombie);
    let pids: BTreeSet<u32> = living().map(|it| it.pid).collect();
    let orphans = living().filter(|it| !it.has_surrogate && !pids.contains(&it.parent));
    orphans.map(|it| it.pid).collect()
}

/// On the home: handles [`ReportOrphans`] from the node in `slot`.
pub(crate) fn record(jobs: &Arc<Jobs>, slot: u32, ReportOrphans { job, run, pids }: ReportOrphans) {
    if is_current(jobs, job, run) {
        let node = jobs.node.config.name(slot);
        end::handle(jobs, (job, CURRENT_RUN), Event::Orphans { node, pids }, None);
    }
}

/// On the home: records the loss of a job's orphans on the nodes that have failed.
pub(crate) fn lose(jobs: &Arc<Jobs>, job: u32, has_failed: impl Fn(&str) -> bool) {
    let Some(record) = jobs.cluster.job(job) else { return };
    for (node, pids) in record.orphans().filter(|(node, _)| has_failed(node)) {
        let lost = pids.iter().map(|&pid| LostProcess {
            process: Some(ProcessId { job, pid }),
            node: Some(node.clone()),
            cause: LossCause::Node,
        });
        let run = (job, record.restarts());
        end::handle(jobs, run, Event::ProcessesLost(lost.collect()), None);
        end::handle(jobs, run, Event::Orphans { node: node.clone(), pids: Vec::new() }, None);
    }
}

/// On the home: handles the loss of the node in `slot`, in the background.
pub(crate) fn on_peer_down(jobs: &Arc<Jobs>, slot: u32) {
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    for job in ours.iter().filter(|it| it.orphans().next().is_some()).map(|it| it.job) {
        let (jobs, name) = (jobs.clone(), jobs.node.config.name(slot));
        tasks::spawn(move || lose(&jobs, job, |node| node == name));
    }
}
