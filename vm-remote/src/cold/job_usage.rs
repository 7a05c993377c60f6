//! Counts the swapped-out pages of each job, to enforce per-job limits.

use alloc::vec::Vec;

/// The maximum number of jobs that can be counted at once.
const JOBS_MAX: usize = 255;

/// The one-based index of a job's counter. Zero stands for pages that are not counted.
pub type CounterId = u8;

#[derive(Debug, Clone, Copy)]
struct Counter {
    job: u64,
    pages: u32,
}

/// A preallocated table of swapped-out page counts by job.
#[derive(Debug)]
pub struct JobUsage(Vec<Counter>);

/// The table could not be allocated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NoMemory;

impl JobUsage {
    /// Allocates an empty table.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new() -> Result<Self, NoMemory> {
        let mut usage = Vec::new();
        usage.try_reserve_exact(JOBS_MAX).map_err(|_| NoMemory)?;
        usage.resize(JOBS_MAX, Counter { job: 0, pages: 0 });
        Ok(Self(usage))
    }

    /// The number of further pages that a job may evict under `limit`, where zero means unlimited.
    /// A job with a limit may evict none if no counter is available for it.
    #[must_use]
    pub fn remaining(&self, job: u64, limit: u64) -> u64 {
        if job == 0 || limit == 0 {
            return u64::MAX;
        }
        match self.find(job) {
            Some(counter) => limit.saturating_sub(u64::from(counter.pages)),
            None if self.0.iter().any(|counter| counter.pages == 0) => limit,
            None => 0,
        }
    }

    /// Charges pages to a job, and returns the counter to pass to [`Self::uncharge`]. Nothing is
    /// charged if `job` is zero (no job) or the table is full.
    pub fn charge(&mut self, job: u64, pages: u32) -> CounterId {
        if job == 0 {
            return 0;
        }
        let known = self.0.iter().position(|counter| counter.pages != 0 && counter.job == job);
        let at = known.or_else(|| self.0.iter().position(|counter| counter.pages == 0));
        let Some((at, counter)) = at.and_then(|at| Some((at, self.0.get_mut(at)?))) else {
            return 0;
        };
        *counter = Counter { job, pages: counter.pages.saturating_add(pages) };
        u8::try_from(at).map_or(0, |at| at.saturating_add(1))
    }

    /// Uncharges pages whose eviction failed or whose remote copies are no longer needed.
    pub fn uncharge(&mut self, id: CounterId, pages: u32) {
        let counter = usize::from(id).checked_sub(1).and_then(|at| self.0.get_mut(at));
        if let Some(counter) = counter {
            counter.pages = counter.pages.saturating_sub(pages);
        }
    }

    fn find(&self, job: u64) -> Option<&Counter> {
        self.0.iter().find(|counter| counter.pages != 0 && counter.job == job)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_cannot_exceed_its_limit() {
        let mut usage = JobUsage::new().expect("memory");
        assert_eq!(usage.remaining(7, 0), u64::MAX, "no limit");
        assert_eq!(usage.remaining(0, 10), u64::MAX, "no job");
        assert_eq!(usage.remaining(7, 10), 10);
        let id = usage.charge(7, 6);
        assert_eq!(usage.charge(7, 4), id, "one counter per job");
        assert_eq!(usage.remaining(7, 10), 0);
        assert_eq!(usage.remaining(7, 4), 0, "the limit was lowered");
        assert_eq!(usage.remaining(8, 10), 10, "another job");
        usage.uncharge(id, 3);
        assert_eq!(usage.remaining(7, 10), 3);
    }

    #[test]
    fn an_empty_counter_is_reused() {
        let mut usage = JobUsage::new().expect("memory");
        for job in 1..=255 {
            assert_ne!(usage.charge(job, 1), 0, "job {job}");
        }
        assert_eq!(usage.remaining(256, 10), 0, "no counter is free");
        assert_eq!(usage.charge(256, 1), 0);
        usage.uncharge(3, 1);
        assert_eq!(usage.remaining(256, 10), 10);
        assert_eq!(usage.charge(256, 1), 3);
        assert_eq!(usage.remaining(3, 10), 0, "job 3 has lost its counter");
    }

    #[test]
    fn pages_outside_jobs_are_not_counted() {
        let mut usage = JobUsage::new().expect("memory");
        assert_eq!(usage.charge(0, 5), 0);
        usage.uncharge(0, 5);
        usage.uncharge(1, 5);
        assert_eq!(usage.remaining(1, 5), 5);
    }
}
