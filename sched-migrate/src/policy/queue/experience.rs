//! What the jobs of a sweep have shown about their memory and their duration.

use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    vec::Vec,
};

use super::{Need, CPU};

/// How many ended jobs are remembered.
const ENDED_MAX: usize = 64;
/// A job is settled when it has hardly grown for this long, or at the latest at the second age.
const CALM_MS: u64 = 400;
const SETTLED_AGE_MS: u64 = 10_000;
/// The most of a CPU that a job's placement is taken to leave idle. Placements also slow each other
/// down, so without a limit, each further job would make room for yet another.
const IDLE_MAX: u64 = CPU / 3;

struct Run {
    program: u64,
    started_ms: u64,
    /// How long its command has taken to get to another node.
    placing_ms: u64,
    peak: u64,
    /// When its memory has last grown, and to what. Absent until it is first measured.
    grown: Option<(u64, u64)>,
    is_settled: bool,
}

struct Ended {
    program: u64,
    peak: u64,
    life_ms: u64,
}

/// The jobs of one user on one home. A *program* is any number that similar jobs have in common.
///
/// The caller drops this when the user's queue has been empty for a while. What a program needed
/// last week, with other input, is no reason to start it on all CPUs at once.
#[derive(Default)]
pub struct Experience {
    running: BTreeMap<u32, Run>,
    /// Oldest first.
    ended: VecDeque<Ended>,
}

impl Experience {
    /// A job has started.
    pub fn started(&mut self, job: u32, program: u64, now_ms: u64) {
        let (started_ms, is_settled) = (now_ms, false);
        let run = Run { program, started_ms, placing_ms: 0, peak: 0, grown: None, is_settled };
        self.running.entry(job).or_insert(run);
    }

    /// A job's command has begun to run on another node.
    pub fn placed(&mut self, job: u32, now_ms: u64) {
        if let Some(run) = self.running.get_mut(&job) {
            run.placing_ms = now_ms.saturating_sub(run.started_ms);
        }
    }

    /// A job has this much memory on the node where it has the most.
    pub fn measured(&mut self, job: u32, memory: u64, now_ms: u64) {
        let Some(run) = self.running.get_mut(&job) else { return };
        run.peak = run.peak.max(memory);
        let calm = run.grown.filter(|(_, size)| memory <= size + size / 16);
        let (since_ms, _) = *run.grown.insert(calm.unwrap_or((now_ms, memory)));
        run.is_settled |= now_ms.saturating_sub(since_ms) >= CALM_MS
            || now_ms.saturating_sub(run.started_ms) >= SETTLED_AGE_MS;
    }

    /// A job has ended. One that has failed at once says nothing about the others.
    pub fn ended(&mut self, job: u32, has_succeeded: bool, now_ms: u64) {
        let Some(run) = self.running.remove(&job) else { return };
        if has_succeeded || run.is_settled {
            if self.ended.len() == ENDED_MAX {
                self.ended.pop_front();
            }
            let life_ms = now_ms.saturating_sub(run.started_ms);
            self.ended.push_back(Ended { program: run.program, peak: run.peak, life_ms });
        }
    }

    /// The share of a placed job's life in which its CPU waits for it to arrive. It is expected to
    /// live as long as most that have ended, so this is nothing for long jobs, and for the first.
    pub fn idle(&self, job: u32, now_ms: u64) -> u64 {
        let Some(run) = self.running.get(&job).filter(|it| it.placing_ms > 0) else { return 0 };
        let siblings = self.ended.iter().filter(|it| it.program == run.program);
        let mut lives = Vec::from_iter(siblings.map(|it| it.life_ms));
        lives.sort_unstable();
        let Some(usual_ms) = lives.get(lives.len() / 2) else { return 0 };
        let life_ms = now_ms.saturating_sub(run.started_ms).max(*usual_ms).max(1);
        (run.placing_ms.saturating_mul(CPU) / life_ms).min(IDLE_MAX)
    }

    /// Whether a running job's memory has stopped growing at some time.
    pub fn is_settled(&self, job: u32) -> bool {
        self.running.get(&job).is_some_and(|it| it.is_settled)
    }

    /// What a job of this program is expected to need, and how many such jobs may be unsettled on
    /// one node. That number grows with the jobs that have been seen, so it doubles with each wave.
    ///
    /// A new program is taken to be like the user's others, since a workflow may have a script for
    /// each job. It is trusted only as far as there have been different ones.
    pub fn expect(&self, program: u64) -> (Need, u32) {
        let settled = self.running.values().filter(|it| it.is_settled);
        let ended = self.ended.iter().map(|it| (it.program, it.peak));
        let all = settled.map(|it| (it.program, it.peak)).chain(ended);
        let is_known = all.clone().any(|it| it.0 == program);
        let is_like = |other: u64| !is_known || other == program;
        let mut peaks = Vec::from_iter(all.clone().filter(|it| is_like(it.0)).map(|it| it.1));
        peaks.sort_unstable();
        let growing = self.running.values().filter(|it| is_like(it.program)).map(|it| it.peak);
        let most = growing.chain(peaks.last().copied()).max().unwrap_or(0);
        let usual = peaks.get(peaks.len() / 2).copied().unwrap_or(most);
        let seen =
            if is_known { peaks.len() } else { BTreeSet::from_iter(all.map(|it| it.0)).len() };
        (Need { usual, most }, u32::try_from(seen.max(1)).unwrap_or(u32::MAX))
    }
}
