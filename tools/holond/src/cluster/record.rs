//! The record of a job, which every node replicates.

pub(crate) mod carried;
pub(crate) mod checkpoints;
pub(crate) mod cpu;
pub(crate) mod ending;
pub(crate) mod files;
pub(crate) mod fit;
pub(crate) mod given;
pub(crate) mod group;
pub(crate) mod life;
pub(crate) mod queued;

pub(crate) use life::JobState;

use crate::config::Config;
use crate::host::users::Account;
use checkpoints::{Checkpoints, Failing};
use files::Location;
use holon_api::request::{Limit, Resources, Restart, RunSpec};
use holon_api::rows::JobRow;
use holon_api::ProcessId;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::path::PathBuf;

/// A job. Its home changes the record and replicates it; after the home has failed, the node that
/// takes the job over does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobRecord {
    /// Its number.
    pub(crate) job: u32,
    /// Slot of its home.
    pub(crate) home: u32,
    /// The credentials that it runs under.
    pub(crate) account: Account,
    /// What to do when it is lost.
    pub(crate) restart: Restart,
    /// Whether the load balancer may move its processes.
    #[serde(default)]
    pub(crate) balance: bool,
    /// Whether it has periodic checkpoints, and may be moved as a whole to spread the load.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_spread: bool,
    /// Its command line, for display.
    pub(crate) command: String,
    /// Its state, its run and its outcome.
    #[serde(flatten)]
    pub(crate) life: life::Life,
    /// When it was started, RFC 3339.
    pub(crate) started: String,
    /// When this home took it over, by the home's clock.
    #[serde(default)]
    pub(crate) taken_over: Option<String>,
    /// What is needed to start it again; only with `restart: exec`.
    pub(crate) spec: Option<Box<RunSpec>>,
    /// The checkpoints that the cluster stores.
    #[serde(default, skip_serializing_if = "Checkpoints::is_unused")]
    pub(crate) checkpoints: Checkpoints,
    /// The latest series of failed checkpoints, which may be over. It is kept outside
    /// `checkpoints`, whose new fields an older node would drop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failing: Option<Box<Failing>>,
    /// Whether its output goes to a log file on the home node.
    #[serde(default)]
    pub(crate) has_log: bool,
    /// Whether the start of that log was discarded.
    #[serde(default)]
    pub(crate) output_dropped: bool,
    /// The name that its user has given it.
    #[serde(default)]
    pub(crate) name: Option<String>,
    /// The limits of its cgroup on each node.
    #[serde(default)]
    pub(crate) resources: Resources,
    /// The resource limits that its command started with. Empty if an older release started it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) limits: Vec<Limit>,
    /// Whether it is detached, and its home keeps a terminal for it.
    #[serde(default)]
    pub(crate) has_terminal: bool,
    /// Where its files are.
    #[serde(flatten)]
    pub(crate) files: Location,
    /// The directories that move with it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) carried: Vec<carried::Carried>,
    /// Set if it shares the copies of these with other jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<group::Group>,
    /// What it has of its first home beside these.
    #[serde(default, skip_serializing_if = "given::Given::is_empty")]
    pub(crate) given: given::Given,
    /// Its own IP addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) addresses: Vec<ipnet::IpNet>,
    /// The host name that it sees, if that is not the name of its present home.
    #[serde(default)]
    pub(crate) hostname: Option<String>,
    /// How many of its `restarts` were moves of its home.
    #[serde(default)]
    pub(crate) moves: u32,
    /// The value of `restarts` after the latest of these moves.
    #[serde(default)]
    pub(crate) moved_in_run: u32,
    /// The slot of the node that is about to become its home, and may already be running it.
    #[serde(default)]
    pub(crate) moving_to: Option<u32>,
    /// Whether both nodes of that move fence the job, which those of release 0.1.0 do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) both_fence: bool,
    /// Whether an ordinary job has last left its disk node on request, and not in a drain. It then
    /// returns only for a file that it has left behind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) stays_away: bool,
    /// The login UID of its command. It is kept outside `account`, whose new fields an older node
    /// would drop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) login_uid: Option<u32>,
    /// Whether its user's further logins on its home join it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_login: bool,
    /// Whether its tools count the CPUs of one node, even if it is balanced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) node_cpus: bool,
    /// Whether it keeps its status although it has lost a process. It does on an older home too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) accepts_loss: bool,
    /// Whether it has no CPU limit, and all nodes knew of shared scopes when it was started.
    /// Programs remember the path of their cgroup, which therefore must be the same on every node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_share_scope: bool,
    /// Whether checkpoints and moves of its home reset the connections that leave it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reset_connections: bool,
    /// Its threads that wait for another CPU.
    #[serde(default, skip_serializing_if = "cpu::CpuWaits::is_empty")]
    pub(crate) cpu: cpu::CpuWaits,
    /// The CPU features that its current run does not see.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hidden_features: Option<cpu::Hidden>,
    /// The mount of a `--via` job, which only its first home has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) workspace: Option<Box<holon_api::workspace::WorkspaceMount>>,
    /// Set if it was submitted to a queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) queued: Option<Box<queued::Queued>>,
    /// Set if it is a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service: Option<Box<super::service::Service>>,
    /// The fields that a newer release has added. This node stores and replicates them, because a
    /// copy without them would have the same revision, and would never be replaced.
    #[serde(flatten)]
    pub(crate) unknown: serde_json::Map<String, serde_json::Value>,
}

impl JobRecord {
    /// The account with which its command is started or restarted.
    pub(crate) fn command_account(&self) -> Account {
        Account { login_uid: self.login_uid, ..self.account.clone() }
    }

    /// Whether this record supersedes `other`. Different start times mean different jobs with a
    /// reused number. A later run wins over an earlier one. At equal revisions `Ended` wins,
    /// because a home that lost its last changes in a power failure reuses revisions. For the same
    /// reason, its report that it has stopped a run wins over its own record of that live run.
    /// A run that has started was granted, so it also wins over the failed claim of a rival.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        let order = |r: &Self| (r.restarts(), r.revision(), r.state() == JobState::Ended);
        let has_stopped =
            self.state() == JobState::Fenced && !other.state().is_over() && self.home == other.home;
        let has_started = matches!(self.state(), JobState::Running | JobState::Finishing);
        let has_won = has_started && other.state() == JobState::Fenced && self.home != other.home;
        match self.started.cmp(&other.started) {
            Ordering::Equal if has_stopped || has_won => order(self) >= order(other),
            Ordering::Equal => order(self) > order(other),
            later => later == Ordering::Greater,
        }
    }

    /// Whether its current run has gone to a lender, even if that loan is over.
    pub(crate) fn is_lent_run(&self) -> bool {
        self.checkpoints.lent.as_ref().is_some_and(|it| it.run == self.restarts())
    }

    /// Takes the announcement of a move out of the record.
    pub(crate) fn cancel_move(&mut self) {
        (self.moving_to, self.files, self.both_fence) = (None, self.files.at_rest(), false);
        if !self.is_portable() {
            self.carried.clear();
        }
    }

    /// Whether its home keeps a terminal for it, which is closed when the command exits.
    pub(crate) fn has_open_terminal(&self) -> bool {
        self.has_terminal && self.state() == JobState::Running
    }

    /// Whether its current run began with a move of its home, as opposed to a start or a restart.
    pub(crate) fn has_just_moved(&self) -> bool {
        self.moves != 0 && self.moved_in_run == self.restarts()
    }

    /// When the current home started or took over the job, by that home's clock.
    pub(crate) fn at_home_since(&self) -> &str {
        self.taken_over.as_ref().unwrap_or(&self.started)
    }

    /// The size of the command and environment that are stored for a restart.
    pub(crate) fn spec_len(&self) -> usize {
        let all = |spec: &RunSpec| {
            let args = spec.argv.iter().chain(&spec.env);
            args.map(|arg| arg.as_bytes().len()).sum()
        };
        self.spec.as_deref().map_or(0, all)
    }

    /// Drops the command, environment and limits once the job can no longer be restarted.
    pub(crate) fn drop_unneeded(&mut self) {
        if matches!(self.state(), JobState::Ended | JobState::Lost) {
            self.spec = None;
            self.change_service(|it| (it.settings.health, it.history.fallback) = (None, None));
            // They bound the limits in a lender's checkpoint, from which a lost job can continue.
            if !(self.checkpoints.may_leave && self.keeps_checkpoint()) {
                self.limits = Vec::new();
            }
        }
        let is_released = self.state() == JobState::Ended && !self.keeps_checkpoint();
        if let Some(last) = self.checkpoints.last.as_mut().filter(|_| is_released) {
            last.holders.clear();
        }
    }

    /// The row for `clusterctl job list`.
    pub(crate) fn row(&self, config: &Config, processes: u32) -> JobRow {
        // The end of the first login says nothing about the others.
        let (state, pid, status) = match self.state() {
            JobState::Finishing if self.is_login => (JobState::Running, 0, None),
            JobState::Finishing if self.is_unconfirmed() => {
                (JobState::Running, self.main_pid(), None)
            }
            _ if self.is_unconfirmed() => (JobState::Finishing, self.main_pid(), None),
            state => (state, self.main_pid(), self.status()),
        };
        let is_at_rest = state == JobState::Fenced && self.is_stopped();
        let name = if is_at_rest { "stopped" } else { state.name() };
        let policy = self.service.as_ref().map(|it| it.settings.policy.name());
        let hidden = self.hidden_features.clone().unwrap_or_default();
        JobRow {
            job: self.job,
            home: config.name(self.home),
            user: self.account.name.clone(),
            uid: self.account.uid,
            restart: policy.unwrap_or(self.restart.name()).into(),
            service: self.service.as_ref().map(|it| it.row(state)),
            balance: self.balance,
            state: self.lender().map_or(name, |_| "lent").into(),
            may_leave: self.checkpoints.may_leave,
            lender: self.lender().map(String::from),
            lender_key: self.lender_key(),
            processes,
            main: (pid != 0).then_some(ProcessId { job: self.job, pid }),
            restarts: self.restarts().saturating_sub(self.moves),
            command: self.command.clone(),
            started: self.started.clone(),
            submitted: self.queued.as_ref().map(|it| it.submitted.clone()),
            waits_for: None,
            not_started: self.not_started().map(String::from),
            status,
            output: self.has_log.then(|| log_path(self.job).display().to_string()),
            output_dropped: self.output_dropped,
            oom_kills: self.oom_kills().iter().map(|(_, count)| count).sum(),
            lost: self.lost().cloned(),
            accept_loss: self.accepts_loss,
            name: self.name.clone(),
            resources: self.resources,
            portable: self.is_portable(),
            carried: self.carried.iter().map(|it| it.row(config)).collect(),
            read_only: self.given.places.iter().map(|it| it.0.to_lossy()).collect(),
            unavailable: self.given.unavailable.clone(),
            addresses: self.addresses.clone(),
            terminal: self.has_terminal,
            checkpoint_every_ms: self.checkpoints.every_ms,
            checkpoint_stretched_ms: self.checkpoints.stretched_ms,
            checkpoint: self.checkpoints.last.as_ref().map(|last| last.row(config)),
            checkpoint_failure: self.checkpoint_failure().map(Failing::row),
            hold_output: self.checkpoints.hold_output,
            tandem: self.checkpoints.tandem,
            unprotected: None,
            restore_obstacle: self.restore_obstacle().cloned(),
            waits_for_cpu: None,
            hidden_cpu_features: hidden.features().iter().map(|it| it.to_string()).collect(),
            cpu_features_hidden_for: hidden.lacking.iter().map(|it| config.name(*it)).collect(),
            moves: self.moves,
            displaced_from: self
                .disk_node()
                .filter(|_| !self.state().is_over())
                .map(|it| config.name(it)),
            stays_away: self.is_away_on_request() && !self.state().is_over(),
            moving_to: self.moving_to.filter(|_| !self.state().is_over()).map(|to| config.name(to)),
        }
    }
}

/// The directory for the output of detached jobs.
pub(crate) const LOG_DIR: &str = "/var/log/holon";

/// The path of a detached job's log on its home.
pub(crate) fn log_path(job: u32) -> PathBuf {
    PathBuf::from(LOG_DIR).join(format!("job-{job}.out"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::host::users::account;

    /// A job that runs at its home.
    pub(crate) fn record(job: u32, home: u32) -> JobRecord {
        JobRecord {
            balance: false,
            may_spread: false,
            job,
            home,
            account: account("root").expect("everywhere"),
            restart: Restart::Never,
            command: "true".into(),
            life: Default::default(),
            started: String::new(),
            taken_over: None,
            spec: None,
            checkpoints: Checkpoints::default(),
            has_log: false,
            output_dropped: false,
            name: None,
            resources: Resources::default(),
            limits: Vec::new(),
            has_terminal: false,
            files: Location::Local,
            carried: Vec::new(),
            group: None,
            given: Default::default(),
            addresses: Vec::new(),
            hostname: None,
            moves: 0,
            moved_in_run: 0,
            moving_to: None,
            both_fence: false,
            stays_away: false,
            login_uid: None,
            is_login: false,
            node_cpus: false,
            accepts_loss: false,
            may_share_scope: false,
            cpu: cpu::CpuWaits::default(),
            hidden_features: None,
            reset_connections: false,
            workspace: None,
            queued: None,
            service: None,
            failing: None,
            unknown: Default::default(),
        }
        .forged(|it| (it.state, it.main_pid) = (JobState::Running, 2))
    }

    #[test]
    fn fields_of_a_newer_release_are_passed_on() {
        let mut newer = serde_json::to_value(record(3, 0)).expect("encoded");
        newer["volumes"] = serde_json::json!([{ "name": "work" }]);
        let known: JobRecord = serde_json::from_str(&newer.to_string()).expect("decoded");
        assert_eq!(serde_json::to_value(known).expect("encoded"), newer);
    }

    #[test]
    fn a_lost_job_keeps_the_limits_that_confine_a_lenders_checkpoint() {
        let limit = Limit { resource: libc::RLIMIT_NPROC, soft: 9, hard: 9 };
        let mut job = JobRecord { limits: vec![limit], ..record(3, 0) };
        job.checkpoints.may_leave = true;
        job.checkpoints.last.get_or_insert_default().holders.push(0);
        for (state, count) in [(JobState::Lost, 1), (JobState::Ended, 0)] {
            job.forge().state = state;
            job.drop_unneeded();
            assert_eq!(job.limits.len(), count);
        }
    }

    #[test]
    fn a_home_can_report_a_stopped_run_with_a_revision_that_it_has_used_before() {
        let of = |state, home| record(3, home).in_state(state);
        let (fenced, running) = (of(JobState::Fenced, 0), of(JobState::Running, 0));
        assert!(fenced.is_newer_than(&running) && !running.is_newer_than(&fenced));
        for other in [of(JobState::Running, 1), of(JobState::Lost, 0), fenced.clone()] {
            assert!(!fenced.is_newer_than(&other));
        }
    }
}
