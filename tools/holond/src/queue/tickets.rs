//! What is kept in memory of the jobs in the spool. No operation on one job looks at all of them.

use super::spool::Submission;
use crate::config::Config;
use holon_api::arg::{command_line, shortened_to};
use holon_api::queue::{Wait, WaitReason, WAITING};
use holon_api::request::{Resources, Restart};
use holon_api::rows::JobRow;
use sched_migrate::policy::queue::{Experience, Need};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::{Duration, Instant};

/// A list shows this much of a waiting job's command.
const COMMAND_LEN_MAX: usize = 256;
/// A user's experience ends when no job has waited or run for this long.
const EXPERIENCE_TIME: Duration = Duration::from_secs(60);

/// How a job gets to another node than its home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// Not at all.
    Home,
    /// Its command is placed there.
    Placed,
    /// Its home moves there.
    Whole,
}

/// A job in the spool.
#[derive(Clone, Debug)]
pub(super) struct Ticket {
    pub(super) job: u32,
    pub(super) uid: u32,
    pub(super) name: Option<String>,
    pub(super) submitted: String,
    command: String,
    restart: Restart,
    resources: Resources,
    /// Equal for jobs that are likely to need the same memory.
    pub(super) program: u64,
    pub(super) reach: Reach,
    pub(super) all_cpu_features: bool,
    /// The length of its file.
    len: usize,
    /// Its place in its user's line.
    place: u64,
}

impl Ticket {
    pub(super) fn new(it: &Submission, len: usize, config: &Config) -> Self {
        let (spec, mut hasher) = (&it.spec, DefaultHasher::new());
        match &spec.name {
            Some(name) => name.hash(&mut hasher),
            None => spec.argv.first().map(|it| it.as_bytes()).hash(&mut hasher),
        }
        let reach = match spec.checkpoint_every_ms {
            _ if !config.balance.applies(spec.balance) => Reach::Home,
            Some(_) if spec.tandem || spec.terminal.is_some() || spec.reset_connections => {
                Reach::Home
            }
            Some(_) => Reach::Whole,
            // A sandbox keeps its processes at home.
            None if it.account.sandbox.is_some() => Reach::Home,
            None => Reach::Placed,
        };
        Self {
            job: it.job,
            uid: it.account.uid,
            name: spec.name.clone(),
            submitted: it.submitted.clone(),
            command: shortened_to(command_line(&spec.argv), COMMAND_LEN_MAX),
            restart: spec.restart,
            resources: spec.resources,
            program: hasher.finish(),
            reach,
            all_cpu_features: spec.all_cpu_features,
            len,
            place: 0,
        }
    }
}

/// How far a start has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Its command may not run yet, so a signal would be lost.
    Launching,
    /// Its home is moving to its node.
    Moving,
    /// The start was over at this time, and the job has not been looked for since.
    Sent(Instant),
    Found,
}

/// A job that has left its line.
pub(super) struct Started {
    pub(super) ticket: Ticket,
    pub(super) phase: Phase,
    /// The slot of the node that runs its command, or is about to.
    pub(super) node: u32,
    pub(super) is_paused: bool,
}

/// The jobs of one user.
#[derive(Default)]
pub(super) struct Line {
    pub(super) user: String,
    /// The numbers of the waiting jobs, by place.
    order: BTreeMap<u64, u32>,
    /// The total length of their files.
    pub(super) len: usize,
    pub(super) running: u32,
    /// When its latest job was submitted.
    pub(super) submitted: String,
    idle_since: Option<Instant>,
    pub(super) experience: Experience,
    pub(super) wait: Option<Wait>,
    /// No job starts before this time, for the reason in `wait`.
    pub(super) rests_until: Option<Instant>,
    /// How many starts in a row have failed.
    pub(super) failures: u32,
    /// The nodes that a job could not get to, and until when they are left out.
    pub(super) avoided: BTreeMap<u32, Instant>,
}

impl Line {
    pub(super) fn waiting(&self) -> u32 {
        u32::try_from(self.order.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn is_resting(&self) -> bool {
        self.rests_until.is_some_and(|it| Instant::now() < it)
    }

    /// What its oldest job waits for, if it has any. Until the first plan, that is its turn.
    pub(super) fn waits_for(&self) -> Option<Wait> {
        (self.waiting() > 0).then(|| self.wait.clone().unwrap_or(WaitReason::Turn.into()))
    }

    /// What a job is expected to need, and how many such jobs may be unsettled on a node.
    pub(super) fn expect(&self, ticket: &Ticket) -> (Need, u32) {
        match ticket.resources.memory_bytes {
            Some(limit) => (Need { usual: limit, most: limit }, u32::MAX),
            None => self.experience.expect(ticket.program),
        }
    }
}

/// All jobs of the spool. Each is either waiting or started, and its user has a line.
#[derive(Default)]
pub(super) struct Tickets {
    /// By job number.
    pub(super) waiting: BTreeMap<u32, Ticket>,
    pub(super) started: BTreeMap<u32, Started>,
    /// By UID.
    pub(super) lines: BTreeMap<u32, Line>,
    /// The nodes that took guests of this home at the last poll, as one bit per slot.
    pub(super) peers: u64,
    /// The jobs whose files could not be read, so that their users are unknown.
    pub(super) unreadable: Vec<u32>,
    last_place: u64,
}

impl Tickets {
    pub(super) fn line(&mut self, uid: u32) -> &mut Line {
        self.lines.entry(uid).or_default()
    }

    /// Adds a job to the end of its user's line.
    pub(super) fn push(&mut self, ticket: Ticket, user: &str) {
        self.tidy();
        let line = self.line(ticket.uid);
        (line.user, line.submitted) = (user.into(), ticket.submitted.clone());
        self.last_place += 1;
        self.insert(Ticket { place: self.last_place, ..ticket });
    }

    fn insert(&mut self, ticket: Ticket) {
        let line = self.line(ticket.uid);
        line.order.insert(ticket.place, ticket.job);
        (line.len, line.idle_since) = (line.len + ticket.len, None);
        self.waiting.insert(ticket.job, ticket);
    }

    /// The oldest waiting job of a line.
    pub(super) fn first(&self, line: &Line) -> Option<&Ticket> {
        self.waiting.get(line.order.values().next()?)
    }

    /// Takes a job out of its line.
    pub(super) fn remove(&mut self, job: u32) -> Option<Ticket> {
        let ticket = self.waiting.remove(&job)?;
        let line = self.line(ticket.uid);
        line.order.remove(&ticket.place);
        line.len -= ticket.len;
        Some(ticket)
    }

    /// Counts a waiting job as started.
    pub(super) fn begin(&mut self, job: u32, node: u32, phase: Phase, now_ms: u64) {
        let Some(ticket) = self.remove(job) else { return };
        let line = self.line(ticket.uid);
        line.running += 1;
        line.experience.started(job, ticket.program, now_ms);
        self.started.insert(job, Started { ticket, phase, node, is_paused: false });
    }

    /// Forgets a started job.
    pub(super) fn end(&mut self, job: u32, has_succeeded: bool, now_ms: u64) -> Option<Ticket> {
        let Started { ticket, .. } = self.started.remove(&job)?;
        let line = self.line(ticket.uid);
        line.running -= 1;
        line.experience.ended(job, has_succeeded, now_ms);
        self.tidy();
        Some(ticket)
    }

    /// Returns a job whose start was called off to its place.
    pub(super) fn put_back(&mut self, job: u32, now_ms: u64) {
        if let Some(ticket) = self.end(job, false, now_ms) {
            self.insert(ticket);
        }
    }

    /// Drops the lines that have been empty for a while.
    fn tidy(&mut self) {
        self.lines.retain(|_, it| {
            it.waiting() + it.running > 0
                || it.idle_since.get_or_insert_with(Instant::now).elapsed() < EXPERIENCE_TIME
        });
    }

    /// The row of a job that has no record yet.
    pub(super) fn row(&self, ticket: &Ticket, home: &str) -> JobRow {
        let line = self.lines.get(&ticket.uid);
        JobRow {
            job: ticket.job,
            home: home.into(),
            user: line.map(|it| it.user.clone()).unwrap_or_default(),
            uid: ticket.uid,
            restart: ticket.restart.name().into(),
            balance: ticket.reach == Reach::Placed,
            state: WAITING.into(),
            command: ticket.command.clone(),
            started: ticket.submitted.clone(),
            submitted: Some(ticket.submitted.clone()),
            waits_for: line.and_then(Line::waits_for),
            name: ticket.name.clone(),
            resources: ticket.resources,
            ..JobRow::default()
        }
    }
}
