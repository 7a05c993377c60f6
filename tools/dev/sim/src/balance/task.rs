//! A simulated process with one thread.

use netproto::time::Duration;
use sched_migrate::policy::balancer::{NodeId, ProcessId, ProcessSample, UserId};

/// How a process behaves.
#[derive(Debug, Clone, Copy)]
pub struct Program {
    /// Tells different programs apart.
    pub name: u64,
    /// Equal in the jobs that repeat one command.
    pub purpose: Option<u64>,
    /// Who runs it.
    pub user: UserId,
    /// The CPU time that it needs at speed 1.
    pub work: f64,
    /// Whether it only waits, like a shell.
    pub sleeps: bool,
    /// Its calls on files, sockets and locks per second of CPU time.
    pub io_calls: f64,
    /// Its requests to its home per second of CPU time as a guest. Each takes five round trips.
    pub home_requests: f64,
    /// Its calls and requests come only in the first half of each such span of its CPU time.
    pub cycle: f64,
    /// The further requests with which it loads its code, in its first 0.1 s on another node.
    pub loading_requests: f64,
    /// Its memory in bytes, all of which it keeps using.
    pub bytes: u64,
    /// Whether it is pinned.
    pub pinned: bool,
    /// Whether it is from a queue that has further jobs.
    pub queued: bool,
    /// Whether it is a program for exec placement.
    pub listed: bool,
    /// The nodes whose CPU does not suit it, as one bit each.
    pub barred: u64,
    /// Whether it can only move together with its parent.
    pub needs_parent: bool,
    /// After how much CPU time as a guest it makes a call that forces it home.
    pub needs_home_after: f64,
    /// Whether that call sends a file, and is repeated at this interval, which a home can see.
    pub sends_files: bool,
}

impl Program {
    /// A small program that computes for `work` seconds, which may be infinite.
    pub const fn computing(work: f64) -> Self {
        Self {
            name: 0,
            purpose: None,
            user: 0,
            work,
            sleeps: false,
            io_calls: 0.0,
            home_requests: 0.0,
            cycle: f64::INFINITY,
            loading_requests: 0.0,
            bytes: 1 << 20,
            pinned: false,
            queued: false,
            listed: false,
            barred: 0,
            needs_parent: false,
            needs_home_after: f64::INFINITY,
            sends_files: false,
        }
    }

    /// A program that waits for its children.
    pub const fn shell() -> Self {
        Self { sleeps: true, ..Self::computing(f64::INFINITY) }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counters {
    pub(super) run: f64,
    pub(super) delay: f64,
    pub(super) swap_wait: f64,
    pub(super) io_calls: f64,
    pub(super) home_wait: f64,
}

#[derive(Debug, Clone)]
pub(super) struct Task {
    pub(super) id: ProcessId,
    pub(super) parent: u32,
    pub(super) home: NodeId,
    pub(super) program: Program,
    pub(super) started: f64,
    pub(super) done: f64,
    pub(super) counters: Counters,
    /// Run-queue delay that the kernel has not credited yet.
    pub(super) hidden_delay: f64,
    /// CPU time since it last arrived.
    pub(super) run_here: f64,
    /// The root of the unit that it is moving with.
    pub(super) moves_with: Option<ProcessId>,
    /// Its first sample on a new node shows the counters before they are restored.
    pub(super) has_just_arrived: bool,
    pub(super) remote_descendants: u32,
    pub(super) swapped: u64,
}

pub(super) fn duration(seconds: f64) -> Duration {
    Duration::from_ns((seconds * 1e9).round() as u64)
}

impl Task {
    pub(super) fn new(
        id: ProcessId,
        parent: u32,
        home: NodeId,
        program: Program,
        now: f64,
    ) -> Self {
        Self {
            id,
            parent,
            home,
            program,
            started: now,
            done: 0.0,
            counters: Counters::default(),
            hidden_delay: 0.0,
            run_here: 0.0,
            moves_with: None,
            has_just_arrived: false,
            remote_descendants: 0,
            swapped: 0,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        !self.program.sleeps && self.moves_with.is_none()
    }

    /// The part of its calls and requests that it makes at present: all or none.
    pub(super) fn activity(&self) -> f64 {
        let cycle = self.program.cycle;
        f64::from(self.done % cycle < cycle / 2.0)
    }

    /// Its requests per second of CPU time as a guest.
    pub(super) fn request_rate(&self) -> f64 {
        const LOADING_TIME: f64 = 0.1;
        let loading =
            if self.run_here < LOADING_TIME { self.program.loading_requests } else { 0.0 };
        self.program.home_requests * self.activity() + loading / LOADING_TIME
    }

    pub(super) fn sample(&mut self, holder: NodeId) -> ProcessSample {
        let is_restored = !std::mem::take(&mut self.has_just_arrived);
        let counters = if is_restored { self.counters } else { Counters::default() };
        ProcessSample {
            id: self.id,
            parent: self.parent,
            command: self.program.name,
            purpose: self.program.purpose,
            home: self.home,
            user: self.program.user,
            pinned: self.program.pinned,
            is_queued: self.program.queued,
            barred: self.program.barred,
            has_remote_descendants: self.remote_descendants > 0,
            threads: 1,
            cpus_max: u32::MAX,
            run_time: duration(counters.run),
            run_delay: duration(counters.delay),
            io_calls: counters.io_calls as u64,
            sent_files: u64::from(self.program.sends_files)
                * (counters.run / self.program.needs_home_after) as u64,
            home_wait: duration(counters.home_wait),
            swap_wait: duration(counters.swap_wait),
            resident: self.program.bytes - self.swapped,
            swapped: self.swapped,
            holder: (self.swapped > 0).then_some((holder, self.swapped)),
        }
    }
}
