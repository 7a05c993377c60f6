//! Recovery after a daemon restart: reconnects to the surviving job inits, and marks the jobs
//! without one as lost.

use super::run::{commands, Commands};
use super::{end, loss, start};
use crate::cluster::record::life::{Event, CURRENT_RUN};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::{ForgetJob, UpdateJobs};
use crate::host::cgroup::Instance;
use crate::host::tasks;
use crate::init::proto::InitRequest;
use crate::job::init_handle::{InitEvent, InitHandle};
use crate::job::{inits, lent, namespaces, witnesses, Jobs};
use crate::rpc::QUERY_TIME;
use holon_api::request::Restart;
use holon_api::rows::EventRow;
use nix::errno::Errno;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait for the other nodes' job records, at timescale 1.
const HEARING_TIME: Duration = Duration::from_secs(5);
const HEARING_PAUSE: Duration = Duration::from_millis(100);

/// Reconnects to the surviving inits, and cleans up after those that have exited.
pub(crate) fn run(jobs: &Arc<Jobs>) {
    // A job that has exited meanwhile is synced as soon as its init is adopted.
    witnesses::adopt(jobs);
    for instance in inits::present() {
        match jobs.cluster.job(instance.job) {
            // The job's home has moved, and the previous daemon has not cleaned up.
            Some(record) if is_of_former_home(instance, &record) => {
                end::forget_logged(jobs, instance.job, instance.restarts);
            }
            Some(record) if !record.state().is_over() => adopt_one(jobs, instance, &record),
            Some(_) => end::forget_logged(jobs, instance.job, instance.restarts),
            // The job is not known to have ended, and another node may have its record.
            None => drop(jobs.cluster.state().unclaimed.insert(instance)),
        }
    }
    let gone = mark_lost(jobs);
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

/// Ends the runs of this home that have no init, and returns their jobs.
pub(crate) fn mark_lost(jobs: &Jobs) -> Vec<u32> {
    let mut ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    // These need no init in order to end.
    ours.retain(|it| !lent::has_results(it));
    let gone: Vec<u32> =
        ours.iter().map(|r| r.job).filter(|job| jobs.inits.get(*job).is_none()).collect();
    for job in &gone {
        // Do this now, because peers ask for the job's state here before they restart it.
        // There is nothing to kill, and `give_up` does the rest when they have been heard.
        jobs.cluster.state().jobs.apply(jobs.node.own(), (*job, CURRENT_RUN), Event::Vanished);
    }
    gone
}

fn is_of_former_home(instance: Instance, record: &JobRecord) -> bool {
    instance.restarts < record.moved_in_run
}

/// Adopts the unclaimed init of a job whose record has just arrived. Returns whether there was one.
pub(crate) fn claim(jobs: &Arc<Jobs>, record: &JobRecord) -> bool {
    let is_it = |i: &Instance| i.job == record.job && i.restarts <= record.restarts();
    let instance = {
        let mut state = jobs.cluster.state();
        let found = state.unclaimed.iter().copied().find(is_it);
        let Some(instance) = found else { return false };
        state.unclaimed.remove(&instance);
        state.jobs.merge(record.clone());
        instance
    };
    if record.state().is_over() {
        end::forget_logged(jobs, instance.job, instance.restarts);
    } else {
        adopt_one(jobs, instance, record);
    }
    true
}

/// Adopts the init of a job that is still running.
fn adopt_one(jobs: &Arc<Jobs>, instance: Instance, record: &JobRecord) {
    let job = instance.job;
    let listener = jobs.clone();
    let news = move |init: &InitHandle, news| end::on_init_event(&listener, init, news);
    let home =
        if namespaces::awaits_arrival(instance, record) { jobs.node.own() } else { record.home };
    let adopted = jobs.inits.get_or_make(job, || inits::adopt(instance, home, news));
    match adopted {
        Ok(init) => {
            // This fails with `EEXIST` if the job is still registered with the module.
            // Otherwise the numbers that its programs have seen as possible are unknown.
            let shown = Default::default();
            let error = namespaces::register(jobs, &init, record, false, shown).err();
            if let Some(error) = error.filter(|it| it.downcast_ref() != Some(&Errno::EEXIST)) {
                log::warn!("job {instance}: {error:#}");
            }
            if record.moves > 0 && record.home == jobs.node.own() && record.moving_to.is_none() {
                // The previous daemon may have stored the record and then died.
                confirm_arrival(jobs, &init);
            }
            loss::catch_up(jobs, job);
            let jobs = jobs.clone();
            match record.state() {
                _ if record.home != jobs.node.own() => {}
                JobState::Running if record.moving_to.is_some() => {
                    let pid = record.main_pid();
                    tasks::spawn(move || repeat_exit(&jobs, &init, pid));
                }
                _ if record.moving_to.is_some() => {}
                _ if jobs.supervisor().resume_end(record) => {}
                JobState::Starting => drop(tasks::spawn(move || resume(&jobs, &init))),
                JobState::Running => {
                    let pid = record.main_pid();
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

/// Tells a job's init and the module that this node is the job's home now. It can be repeated.
pub(crate) fn confirm_arrival(jobs: &Jobs, init: &InitHandle) {
    let job = init.instance.job;
    if let Some(Err(errno)) = jobs.node.device.as_ref().map(|it| it.end_relocation(job)) {
        log::warn!("job {job}: cannot report its arrival to the module: {errno}");
    }
    if let Err(error) = init.call(&InitRequest::Arrived, &[], jobs.node.time(QUERY_TIME)) {
        log::warn!("job {job}: cannot report its arrival to its init: {error:#}");
    }
}

/// Reports the command's exit again while the job's home is moving, in case the previous daemon has
/// missed it. The outcome of the move decides whether the command has ended or has only left.
fn repeat_exit(jobs: &Arc<Jobs>, init: &InitHandle, pid: u32) {
    if let Some(status) = commands(jobs, init).ok().and_then(|it| it.status_of(pid)) {
        end::on_init_event(jobs, init, InitEvent::Exited(pid.cast_signed(), status));
    }
}

/// Handles an exit of the job's first process that was sent to the previous daemon, which has not
/// acted on it.
fn look_for_end(jobs: &Arc<Jobs>, init: &InitHandle, pid: u32) {
    let job = init.instance.job;
    let kept = match commands(jobs, init) {
        Ok(commands) if commands.runs(pid) => return,
        Ok(commands) => commands.status_of(pid),
        Err(error) => return log::warn!("job {job}: {error:#}"),
    };
    // The init sends any unreported exit before its reply, so it has been recorded by now.
    let noted = inits::noted_exit(init.instance, pid);
    if jobs.cluster.job(job).is_none_or(|record| record.state() != JobState::Running) {
        return;
    }
    let status = noted.or(kept).unwrap_or_else(|| {
        log::error!("job {job}: its exit status was lost when holond restarted");
        holon_api::EXIT_NODE_LOST << 8
    });
    end::main_ended(jobs, job, pid, status);
}

/// Completes or fails a job start that the previous daemon had begun, by asking the job's init.
fn resume(jobs: &Arc<Jobs>, init: &InitHandle) {
    let job = init.instance.job;
    let Commands { running, exits } = commands(jobs, init).unwrap_or_else(|error| {
        log::warn!("job {job}: {error:#}");
        Commands::default()
    });
    let record = jobs.cluster.job(job);
    // The command may have run and exited without the previous daemon storing either.
    if let Some(&(pid, status)) = exits.first().filter(|_| record.as_ref().is_some_and(starts_once))
    {
        end::on_init_event(jobs, init, InitEvent::Exited(pid, status));
    }
    // The command may already have exited, which the init reports before its reply.
    let early = jobs.cluster.state().jobs.early_exit(job);
    // The processes of an interrupted restore may be incomplete, or those of the previous run.
    // Those of a service may have been told to exit. A run that has lost a process is being
    // restarted, so what still runs is not its new command.
    let is_void =
        record.is_some_and(|it| it.is_restored_run() || it.is_service() || it.lost().is_some());
    match running.first().map(|pid| pid.unsigned_abs()).or(early).filter(|_| !is_void) {
        Some(pid) => drop(start::note_started(jobs, job, pid)),
        None => {
            let reason = "holond restarted while the job was starting";
            end::handle(jobs, (job, CURRENT_RUN), Event::Abandoned, Some(reason.into()));
        }
    }
}

/// Whether the state `Starting` means that a job has had no command yet. Other jobs also have that
/// state while their command is being replaced, and their inits then have earlier exits.
fn starts_once(record: &JobRecord) -> bool {
    record.restart == Restart::Never && record.checkpoints.is_unused() && !record.is_service()
}

/// Waits until the records of all other nodes have arrived, or until the timeout.
fn hear(jobs: &Arc<Jobs>) {
    let end = Instant::now() + jobs.node.time(HEARING_TIME);
    let all = jobs.node.config.nodes.len() - 1;
    while jobs.cluster.state().synced.len() < all && Instant::now() < end {
        std::thread::sleep(HEARING_PAUSE);
    }
}

/// Announces the loss of this home's jobs that have no init any more, unless they have been
/// restarted.
fn give_up(jobs: &Arc<Jobs>, gone: &[u32]) {
    for job in gone {
        let is_gone = |it: &JobRecord| it.home == jobs.node.own() && it.state().is_over();
        let Some(record) = jobs.cluster.job(*job).filter(is_gone) else {
            continue;
        };
        let restarts = record.restarts();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    #[test]
    fn a_restartable_job_may_be_starting_before_its_restart_is_counted() {
        let with = |restart| starts_once(&JobRecord { restart, ..record(0, 0) });
        assert_eq!([Restart::Never, Restart::Exec].map(with), [true, false]);
    }
}
