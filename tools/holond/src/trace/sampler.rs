//! Samples all threads that a job has on this node.

use super::thread::{micros_since, Context, Thread};
use crate::host::cgroup::{self, Instance};
use crate::job::Jobs;
use holon_api::trace::{Record, Totals};
use nix::time::ClockId;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The most threads that are sampled. Each keeps two files open.
const THREADS_MAX: usize = 2048;
/// How often cgroups that the job has created are searched for.
const SEARCH_US: u64 = 2_000_000;
const SCRATCH_LEN: usize = 16 << 10;

/// The state that one sample leaves for the next.
pub(super) struct Sampler {
    origin: Instant,
    previous_us: u64,
    /// The run of the job that `cgroups` belong to, and when they were listed.
    searched: Option<(Instance, u64)>,
    /// The job's cgroup, followed by its descendants.
    cgroups: Vec<PathBuf>,
    /// The CPU time of the job's cgroup at the last sample.
    cpu_us: u64,
    threads: BTreeMap<i32, Thread>,
    /// The sequence number of the last event that was looked at.
    event_seq: u64,
    scratch: Vec<u8>,
    pub(super) totals: Totals,
}

impl Sampler {
    /// Call this on the thread that takes the samples, and that does nothing else.
    pub(super) fn new(jobs: &Jobs, origin: Instant) -> Self {
        Self {
            origin,
            previous_us: micros_since(origin),
            searched: None,
            cgroups: Vec::new(),
            cpu_us: 0,
            threads: BTreeMap::new(),
            event_seq: jobs.node.events.after(u64::MAX).1,
            scratch: vec![0; SCRATCH_LEN],
            totals: Totals::default(),
        }
    }

    /// Returns what has happened since the last sample.
    pub(super) fn sample(&mut self, jobs: &Jobs, job: u32) -> Vec<Record> {
        let now_us = micros_since(self.origin);
        let init = jobs.inits.get(job);
        self.find_cgroups(init.as_ref().map(|init| init.instance), now_us);
        let mut context = Context {
            jobs,
            job,
            is_home: init.is_some_and(|init| init.home == jobs.node.own()),
            origin: self.origin,
            previous_us: std::mem::replace(&mut self.previous_us, now_us),
            scratch: &mut self.scratch,
            records: Vec::new(),
        };
        let tids = threads_in(&self.cgroups);
        self.threads.retain(|tid, thread| {
            let is_there = tids.contains(tid) && thread.sample(&mut context).is_some();
            if !is_there {
                thread.close(&mut context.records);
            }
            is_there
        });
        let new: Vec<i32> = tids.into_iter().filter(|it| !self.threads.contains_key(it)).collect();
        let room = THREADS_MAX - self.threads.len();
        let skipped = new.len().saturating_sub(room) as u64;
        for tid in new.into_iter().take(room) {
            let Some(mut thread) = Thread::open(tid) else { continue };
            if thread.sample(&mut context).is_some() {
                self.threads.insert(tid, thread);
            }
        }
        let mut records = context.records;
        let (events, seq) = jobs.node.events.after(self.event_seq);
        self.event_seq = seq;
        let ours =
            events.into_iter().filter(|it| it.job.or(it.process.map(|p| p.job)) == Some(job));
        records.extend(ours.map(|event| Record::Event(now_us, Box::new(event))));
        self.count(skipped);
        records
    }

    fn find_cgroups(&mut self, instance: Option<Instance>, now_us: u64) {
        let searched = self.searched.filter(|(before, _)| Some(*before) == instance);
        if searched.is_some_and(|(_, at_us)| now_us < at_us + SEARCH_US) {
            return;
        }
        if searched.is_none() {
            self.cpu_us = 0;
        }
        self.cgroups = instance.map(cgroup::directories).unwrap_or_default();
        self.searched = instance.map(|instance| (instance, now_us));
    }

    fn count(&mut self, skipped: u64) {
        let totals = &mut self.totals;
        if let Some(cpu_us) = self.cgroups.first().and_then(|dir| cgroup::cpu_us(dir)) {
            let before = std::mem::replace(&mut self.cpu_us, cpu_us);
            // The first sample finds the time that was used before the trace.
            if totals.samples > 0 {
                totals.job_cpu_us += cpu_us.saturating_sub(before);
            }
        }
        totals.samples += 1;
        totals.skipped_threads = totals.skipped_threads.max(skipped);
        let own = ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from);
        totals.sampler_cpu_us = own.as_micros().try_into().unwrap_or(u64::MAX);
    }
}

/// The host IDs of the threads in these cgroups. A cgroup that has been removed has none.
fn threads_in(cgroups: &[PathBuf]) -> BTreeSet<i32> {
    let mut tids = BTreeSet::new();
    for dir in cgroups {
        let text = fs::read_to_string(dir.join("cgroup.threads")).unwrap_or_default();
        tids.extend(text.lines().filter_map(|line| line.parse::<i32>().ok()));
    }
    tids
}
