//! Follows a service's record until a change has taken effect. The cluster completes the change
//! whether or not a client waits for it.

use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::service::{waits_for, Service, Verdict};
use crate::job::Jobs;
use crate::service::change::ask_until_stored;
use crate::service::control::ControlService;
use crate::service::runs;
use crate::service::settings::Updated;
use crossbeam_channel::Receiver;
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::service::{Health, Mode};
use holon_api::{ApiError, Code, ProcessId};
use std::time::{Duration, Instant};

/// A service without a health check works if it has run for this long.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const PROGRESS_TIME: Duration = Duration::from_secs(10);
/// An update on trial that has had no run for this long does not hold up the next one.
const STALL_TIME: Duration = Duration::from_secs(10);

/// A client that waits for a service.
pub(crate) struct Waiter<'a> {
    jobs: &'a Jobs,
    client: &'a Connection,
    job: u32,
    news: Receiver<()>,
    began: Instant,
    told: Instant,
    running_since: Option<Instant>,
}

/// What a record means for the client.
enum Step {
    WaitFor(String),
    Done(String),
}

impl<'a> Waiter<'a> {
    pub(crate) fn new(jobs: &'a Jobs, client: &'a Connection, job: u32) -> Self {
        let (news, now) = (jobs.cluster.state().jobs.watch(), Instant::now());
        Self { jobs, client, job, news, began: now, told: now, running_since: None }
    }

    pub(super) fn tell(&self, line: String) {
        let _ = self.client.send(&Reply::Progress { line });
    }

    /// Reports that a majority has stored the change.
    fn acknowledge(&self) {
        // It has no command between two runs, so the reply names its init.
        let (job, process) = (self.job, ProcessId { job: self.job, pid: 1 });
        let _ = self.client.send(&Reply::Started { job, process, streamed: false });
    }

    /// Waits briefly for a change of the job table.
    fn pause(&mut self, awaited: &str) -> Result<(), ApiError> {
        if self.told.elapsed() >= PROGRESS_TIME {
            self.told = Instant::now();
            let (job, seconds) = (self.job, self.began.elapsed().as_secs());
            let line = format!("job {job}: waiting for {awaited} ({seconds} s)");
            let gone = |error| ApiError::new(Code::Cancelled, "the client has disconnected", error);
            self.client.send(&Reply::Progress { line }).map_err(gone)?;
        }
        let _ = self.news.recv_timeout(SETTLE_TIME);
        Ok(())
    }

    /// Waits until no earlier update is on trial, so that neither is undone for the other's fault.
    pub(super) fn await_turn(&mut self) -> Result<(), ApiError> {
        let (cluster, mut last_run) = (&self.jobs.cluster, Instant::now());
        let is_on_trial = |it: &Service| it.mode.is_active() && it.history.fallback.is_some();
        while last_run.elapsed() < self.jobs.node.time(STALL_TIME) {
            let record = cluster.job(self.job);
            let Some(record) = record.filter(|it| it.live_service().is_some_and(is_on_trial))
            else {
                break;
            };
            if record.state() != JobState::Fenced && cluster.is_up(record.home) {
                last_run = Instant::now();
            }
            self.pause("an earlier update")?;
        }
        Ok(())
    }

    /// Gives the record of the update that has come first a moment to arrive here.
    pub(super) fn await_version_after(&self, version: u32) {
        let limit = Instant::now() + self.jobs.node.time(SETTLE_TIME);
        let is_old = |it: JobRecord| it.service.is_some_and(|it| it.history.version == version);
        while self.jobs.cluster.job(self.job).is_some_and(is_old)
            && self.news.recv_deadline(limit).is_ok()
        {}
    }

    /// Acknowledges the removal of the service, and waits for its end.
    pub(crate) fn finish_removal(mut self) -> Result<Reply, ApiError> {
        self.acknowledge();
        while self.jobs.cluster.job(self.job).is_some_and(|it| it.live_service().is_some()) {
            self.pause("its processes to exit")?;
        }
        Ok(Reply::Done { note: format!("job {} has been removed", self.job) })
    }

    /// Acknowledges a change, and waits until the service works, rests or has failed.
    pub(super) fn finish(mut self, change: &Updated) -> Result<Reply, ApiError> {
        self.acknowledge();
        let (jobs, job) = (self.jobs, self.job);
        let (mut was_on_trial, mut undone) = (false, None);
        let result = loop {
            let record = jobs.cluster.job(job);
            let record = record.filter(|it| (it.restarts(), it.revision()) >= change.since);
            let Some((record, service)) =
                record.as_ref().and_then(|it| Some((it, it.service.as_ref()?)))
            else {
                self.pause("a node to start it")?;
                continue;
            };
            let verdict = service.history.verdict(change.version);
            was_on_trial |= verdict == Verdict::OnTrial;
            match verdict {
                Verdict::Replaced => break Ok(format!("job {job} has been updated again")),
                Verdict::Undone(why) if undone.is_none() => {
                    self.tell(format!("job {job} has failed; returning to its previous settings"));
                    undone = Some(why.to_owned());
                }
                _ => {}
            }
            match self.step(record, service, change.mode) {
                Ok(Step::WaitFor(awaited)) => self.pause(&awaited)?,
                Ok(Step::Done(note)) => break Ok(note),
                Err(error) => break Err(error),
            }
        };
        if let Some(why) = undone {
            let now = result.unwrap_or_else(|error| error.to_string());
            let what = format!("the update of job {job} was rolled back");
            return Err(ApiError::new(Code::RunFailed, what, format!("it failed {why}"))
                .fix(format!("see `clusterctl job logs {job}`; with the old settings, {now}")));
        }
        let note = result?;
        if was_on_trial && change.mode.is_active() {
            // A takeover that missed the end of the trial could still undo the update.
            let request = ControlService { job, mode: None, ends_run: None };
            if let Err(error) = ask_until_stored(jobs, job, &request, "cannot confirm the update") {
                self.tell(error.to_string());
            }
        }
        Ok(Reply::Done { note })
    }

    fn step(
        &mut self,
        record: &JobRecord,
        service: &Service,
        mode: Mode,
    ) -> Result<Step, ApiError> {
        let (job, home) = (self.job, self.jobs.node.config.name(record.home));
        let failed =
            |why: &str| ApiError::new(Code::RunFailed, format!("job {job} has failed"), why);
        let (done, wait) = (|note| Ok(Step::Done(note)), |it: &str| Ok(Step::WaitFor(it.into())));
        let failure = service.last_failure.as_deref().unwrap_or_default();
        let is_running = record.state() == JobState::Running;
        self.running_since = is_running.then(|| self.running_since.unwrap_or_else(Instant::now));
        let is_settled =
            self.running_since.is_some_and(|it| it.elapsed() >= self.jobs.node.time(SETTLE_TIME));
        let is_on_trial = service.history.fallback.is_some();
        match (record.state(), service.health_in(record.state())) {
            (JobState::Ended, _) if record.status() == Some(0) => match service.failures {
                0 => done(format!("job {job} has ended")),
                _ => done(format!("job {job} has ended; it last failed {failure}")),
            },
            (JobState::Ended | JobState::Lost, _) => Err(failed("it was stopped")),
            // A takeover that has lost to this change briefly leaves a record with the old mode.
            _ if service.mode != mode && !is_running && !record.is_stopped() => wait("its home"),
            _ if service.mode != mode => Err(ApiError::new(
                Code::Cancelled,
                format!("job {job} was changed by another command"),
                format!("its mode is now {}", service.mode.name()),
            )),
            (JobState::Fenced, _) if mode == Mode::Stopped => done(format!("job {job} is stopped")),
            _ if mode == Mode::Stopped => wait("its processes to exit"),
            (JobState::Running, _) if mode == Mode::Maintenance => {
                done(format!("job {job} is in maintenance on {home}"))
            }
            (_, Health::Healthy) if !is_on_trial => done(format!("job {job} is healthy on {home}")),
            (_, Health::Unchecked) if !is_on_trial && is_settled => {
                done(format!("job {job} runs on {home}"))
            }
            (JobState::Running, _) => wait("its health check to pass"),
            (_, Health::Failing) if !is_on_trial => Err(failed(failure).fix(format!(
                "see `clusterctl job logs {job}`; it is restarted until you correct it or run \
                 `clusterctl service stop {job}`"
            ))),
            _ if runs::is_ending(record) => wait("its last run to end"),
            _ => match waits_for(&self.jobs.cluster.state(), record) {
                // That would last until the user runs another command.
                Some(other) if !other.mode.is_active() => {
                    let what = format!("job {job} has not started yet");
                    Err(ApiError::new(Code::Partial, what, format!("it waits for {other}"))
                        .fix(other.fix()))
                }
                Some(other) => wait(&other.to_string()),
                None => wait("a node to start it"),
            },
        }
    }
}
