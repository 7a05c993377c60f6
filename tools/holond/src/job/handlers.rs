//! Answers the requests about the processes and namespaces of jobs.

use super::lifecycle::rivals;
use super::lifecycle::{end, failure, loss, lost_memory, oom, restart};
use super::logs::reader;
use super::requests::{
    CollectLosses, CountRemaining, HasLostMemory, HasProcesses, ListPids, ListProcesses,
    MarkKilled, OomKilled, PrecedesRun, Prepare, ReadClocks, ReadJobClocks, ReadLog,
    RemoveIdleInits, ReportLoss, ReportOom, ReportOrphans, SetCommand, SignalJob, SurveyProcesses,
};
use super::stdio::session::{deliver, DeliverOutput};
use super::{aliases, inventory, lent, mirror, namespaces, pids, Jobs};
use crate::cluster::record::JobState;
use crate::cluster::requests::{ForgetJob, TakeOver};
use crate::cluster::Cluster;
use crate::host::clock::Clocks;
use holon_api::{ApiError, Code};
use std::sync::Arc;

impl Jobs {
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Arc<Self> {
        let jobs = Arc::new(Self::empty(cluster));
        register(&jobs);
        aliases::register(&jobs);
        mirror::register(&jobs);
        rivals::register(&jobs);
        jobs
    }
}

fn signal_job(jobs: &Arc<Jobs>, SignalJob { job, signal }: SignalJob) -> Result<bool, ApiError> {
    let failed = |error| ApiError::new(Code::Failure, "cannot signal the job", error);
    // The processes may have been saved already, and would be restored without the signal.
    let holders = jobs
        .cluster
        .job(job)
        .filter(|it| !it.volumes().is_empty())
        .and_then(|it| Some([it.home, it.moving_to?]));
    if holders.is_some_and(|it| it.contains(&jobs.node.own())) {
        let error = ApiError::new(Code::Refused, "cannot signal the job", "its home is moving");
        return Err(error.fix("try again when it has moved"));
    }
    if lent::signal(jobs, job, signal).map_err(failed)? {
        return Ok(true);
    }
    restart::note_signal(jobs, job, signal);
    end::signal(jobs, job, signal).map_err(failed)
}

fn mark_killed(jobs: &Arc<Jobs>, job: u32) -> Result<(), ApiError> {
    end::killed(jobs, job);
    if jobs.cluster.job(job).is_none_or(|it| it.state() == JobState::Ended && !it.is_unconfirmed())
    {
        return Ok(());
    }
    let why = "no majority of the nodes has recorded its end, so it may be restarted";
    Err(ApiError::new(Code::Partial, format!("cannot end job {job}"), why)
        .fix(format!("see `clusterctl job show {job}` when `clusterctl status` shows a quorum")))
}

fn register_losses(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers.add(jobs, |jobs, request: ReportLoss, _| {
        loss::record(jobs, request);
        Ok(())
    });
    handlers.add(jobs, |jobs, request: ReportOrphans, envelope| {
        loss::orphans::record(jobs, envelope.from, request);
        Ok(())
    });
    handlers.add(jobs, |jobs, CollectLosses { job }, _| {
        if jobs.inits.get(job).is_some() {
            loss::report(jobs, job);
        }
        Ok(())
    });
}

fn register(jobs: &Arc<Jobs>) {
    let handlers = &jobs.cluster.handlers;
    handlers.add(jobs, |jobs, Prepare { job }, envelope| {
        let record = namespaces::find_record(jobs, job, envelope.from);
        record.map_or(Ok(()), |record| namespaces::prepare(jobs, &record))
    });
    handlers.add(jobs, |_, ReadClocks, _| Ok(Clocks::now()));
    handlers.add(jobs, |jobs, ReadJobClocks { job }, _| namespaces::clocks(jobs, job));
    handlers
        .add(jobs, |jobs, ReadLog { job, cursor, wait }, _| reader::read(jobs, job, cursor, wait));
    handlers.add(jobs, |jobs, ListPids { instance, slot }, _| Ok(pids::here(jobs, instance, slot)));
    handlers.add(jobs, |jobs, PrecedesRun { instance, life }, envelope| {
        Ok(pids::precedes(jobs, instance, envelope.from, life))
    });
    handlers.add(jobs, |jobs, ListProcesses, _| inventory::rows(jobs));
    handlers.add(jobs, |jobs, SurveyProcesses, _| {
        let mut survey = inventory::survey(jobs)?;
        survey.rows.extend(lent::rows(jobs));
        Ok(survey)
    });
    handlers.add(jobs, |jobs, SetCommand { process, command, descendants }, _| {
        jobs.commands.note_all(descendants.into_iter().chain([(process, command)]));
        Ok(())
    });
    handlers.add(jobs, |jobs, request: SignalJob, _| signal_job(jobs, request));
    handlers.add(jobs, |jobs, HasProcesses { job }, _| {
        // The job may end with this reply, and its cgroup's counters with it.
        oom::report(jobs, job);
        Ok(jobs.inits.get(job).is_some_and(|init| !init.is_empty() || !loss::report(jobs, job)))
    });
    handlers
        .add(jobs, |jobs, HasLostMemory { process }, _| Ok(lost_memory::is_victim(jobs, process)));
    handlers.add(jobs, |jobs, MarkKilled { job }, _| mark_killed(jobs, job));
    register_losses(jobs);
    handlers.add(jobs, |jobs, OomKilled { job, count }, envelope| {
        oom::record(jobs, job, envelope.from, count);
        Ok(())
    });
    handlers.add(jobs, |jobs, ReportOom { job }, _| {
        oom::report(jobs, job);
        Ok(())
    });
    handlers.add(jobs, |jobs, DeliverOutput { session, output }, envelope| {
        let remote = jobs.sessions.remote(session);
        if remote.is_some_and(|remote| deliver(&remote.connection, &output, &envelope.blob)) {
            return Ok(());
        }
        let what = "cannot deliver the job's output";
        Err(ApiError::new(Code::Cancelled, what, "the client has disconnected"))
    });
    handlers.add(jobs, |jobs, CountRemaining, _| inventory::left(jobs));
    handlers.add(jobs, |jobs, RemoveIdleInits, _| {
        // Otherwise a home could take an orphan that has just left for lost.
        jobs.inits.jobs().into_iter().for_each(|job| _ = loss::report(jobs, job));
        end::end_idle_guests(jobs);
        Ok(())
    });
    handlers.add(jobs, |jobs, TakeOver { record }, _| failure::taken_over(jobs, record));
    handlers.add(jobs, |jobs, ForgetJob { job, restarts }, _| {
        let failed = |error| ApiError::new(Code::Failure, "cannot end the job", error);
        end::forget_for_peer(jobs, job, restarts).map_err(failed)
    });
}
