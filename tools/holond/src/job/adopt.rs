//! Recovery after a daemon restart: reconnects to the surviving job inits, and marks the jobs
//! without one as lost.

use super::init_handle::InitHandle;
use super::{end, inits, start, Jobs};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::{ForgetJob, UpdateJobs};
use crate::host::cgroup::Instance;
use crate::host::tasks;
use crate::init::proto::{InitReply, InitRequest};
use crate::rpc::QUERY_TIME;
use anyhow::Result;
use holon_api::rows::EventRow;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the other nodes may take to say what they know, at timescale 1.
const HEARING_TIME: Duration = Duration::from_secs(5);
const HEARING_PAUSE: Duration = Duration::from_millis(100);

/// Reconnects to the surviving inits, and cleans up after those that have exited.
pub(crate) fn run(jobs: &Arc<Jobs>) {
    for instance in inits::left_behind() {
        match jobs.cluster.job(instance.job) {
            Some(record) if !record.state.is_over() => adopt_one(jobs, instance, &record),
            Some(_) => end::forget_logged(jobs, instance.job, instance.restarts),
            // Nobody has said that its job is over: the other nodes may know it.
            None => drop(jobs.cluster.state().unclaimed.insert(instance)),
        }
    }
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    let gone: Vec<u32> =
        ours.iter().map(|r| r.job).filter(|job| jobs.inits.get(*job).is_none()).collect();
    for job in &gone {
        // At once, for peers ask what goes on here before they decide who runs a job again.
        jobs.cluster.state().jobs.change(*job, |r| {
            r.state = r.when_lost();
            r.status = Some(holon_api::EXIT_NODE_LOST);
        });
    }
    let jobs = jobs.clone();
    tasks::spawn(move || {
        hear(&jobs);
        let unclaimed = std::mem::take(&mut jobs.cluster.state().unclaimed);
        for instance in unclaimed {
            log::warn!("no node has a record of job {instance}; killing it");
            end::forget_logged(&jobs, instance.job, instance.restarts);
        }
        give_up(&jobs, &gone);
    });
}

/// A record came: takes over the job's init if it waited for that. False if it did not.
pub(crate) fn claim(jobs: &Arc<Jobs>, record: &JobRecord) -> bool {
    let is_it = |i: &Instance| i.job == record.job && i.restarts <= record.restarts;
    let instance = {
        let mut state = jobs.cluster.state();
        let found = state.unclaimed.iter().copied().find(is_it);
        let Some(instance) = found else { return false };
        state.unclaimed.remove(&instance);
        state.jobs.merge(record.clone());
        instance
    };
    if record.state.is_over() {
        end::forget_logged(jobs, instance.job, instance.restarts);
    } else {
        adopt_one(jobs, instance, record);
    }
    true
}

/// Takes over an init whose job goes on.
fn adopt_one(jobs: &Arc<Jobs>, instance: Instance, record: &JobRecord) {
    let job = instance.job;
    let listener = jobs.clone();
    let news = move |init: &InitHandle, news| end::on_init_event(&listener, init, news);
    let adopted = jobs.inits.get_or_make(job, || inits::adopt(instance, record.home, news));
    match adopted {
        Ok(init) => {
            // EEXIST: the module has not forgotten it.
            if let Err(error) = start::register(jobs, &init, record) {
                log::info!("job {instance}: {error:#}");
            }
            let jobs = jobs.clone();
            match record.state {
                _ if record.home != jobs.node.own() => {}
                JobState::Starting => drop(tasks::spawn(move || resume(&jobs, &init))),
                JobState::Running => {
                    let pid = record.main_pid;
                    tasks::spawn(move || look_for_end(&jobs, &init, pid));
                }
                JobState::Finishing | JobState::Ended | JobState::Lost | JobState::Fenced => {}
            }
        }
        Err(error) => {
            log::info!("job {instance}: {error:#}");
            end::forget_logged(jobs, job, instance.restarts);
        }
    }
}

/// Commands that a job's init has started and that run.
fn commands(jobs: &Jobs, init: &InitHandle) -> Result<Vec<i32>> {
    match init.call(&InitRequest::Commands, &[], jobs.node.time(QUERY_TIME))? {
        InitReply::Commands { pids } => Ok(pids),
        _ => anyhow::bail!("unexpected reply from the job's init"),
    }
}

/// The earlier daemon may have heard of the end of a job's first process, and ended itself before
/// it saw to that.
fn look_for_end(jobs: &Arc<Jobs>, init: &InitHandle, pid: u32) {
    let job = init.instance.job;
    match commands(jobs, init) {
        Ok(pids) if pids.iter().any(|it| it.unsigned_abs() == pid) => return,
        Ok(_) => {}
        Err(error) => return log::warn!("job {job}: {error:#}"),
    }
    // What nobody has heard yet the init has told before its answer, and that was noted.
    let noted = inits::noted_exit(init.instance, pid);
    if jobs.cluster.job(job).is_none_or(|record| record.state != JobState::Running) {
        return;
    }
    let status = noted.unwrap_or_else(|| {
        log::error!("job {job}: its exit status was lost when holond restarted");
        holon_api::EXIT_NODE_LOST << 8
    });
    end::main_ended(jobs, job, pid, status);
}

/// The earlier daemon ended while it started the job: its init tells how far that came.
fn resume(jobs: &Arc<Jobs>, init: &InitHandle) {
    let job = init.instance.job;
    let runs = commands(jobs, init).unwrap_or_else(|error| {
        log::warn!("job {job}: {error:#}");
        Vec::new()
    });
    // It may have ended already: the init has told that before its answer.
    let early = jobs.cluster.state().jobs.early_exit(job);
    match runs.first().map(|pid| pid.unsigned_abs()).or(early) {
        Some(pid) => drop(start::note_started(jobs, job, pid)),
        None => {
            let state = jobs.cluster.job(job).map_or(JobState::Lost, |record| record.when_lost());
            let reason = "holond restarted while the job was starting";
            end::over(jobs, job, state, Some(reason.into()));
        }
    }
}

/// Waits until all others have said what they know, if they are there.
fn hear(jobs: &Arc<Jobs>) {
    let end = Instant::now() + jobs.node.time(HEARING_TIME);
    let all = jobs.node.config.nodes.len() - 1;
    while jobs.cluster.state().synced.len() < all && Instant::now() < end {
        std::thread::sleep(HEARING_PAUSE);
    }
}

/// Tells that our jobs that died with this node are over, unless another has taken them over
/// meanwhile.
fn give_up(jobs: &Arc<Jobs>, gone: &[u32]) {
    for job in gone {
        let Some(record) = jobs.cluster.job(*job).filter(|r| r.home == jobs.node.own()) else {
            continue;
        };
        let restarts = record.restarts;
        jobs.cluster.broadcast(UpdateJobs { records: vec![record] });
        jobs.cluster.broadcast(ForgetJob { job: *job, restarts });
        jobs.node.note(EventRow {
            kind: holon_api::EventKind::JobLost.into(),
            job: Some(*job),
            reason: Some("its home rebooted".into()),
            ..EventRow::default()
        });
    }
}
