//! Moves that are asked for, and how they end.

use netproto::id::{RequestId, Slot};
use sched_migrate::{Failure, Purpose, Report, Request, Work};

use super::world::{Task, World, PROCESS};

impl World {
    /// Moves the process from wherever it runs.
    pub fn start(&mut self, target: Slot) {
        let Some(at) = self.running_at() else {
            return;
        };
        if self.node(at).paused {
            return;
        }
        self.start_at(at, target);
    }

    pub fn start_at(&mut self, at: Slot, target: Slot) -> bool {
        let work = match self.nodes[at.index()].task {
            Some(Task::Passed) => Work::PlacedAgain,
            _ if self.is_exec_at(at) => Work::Exec,
            _ => Work::Running,
        };
        self.requests += 1;
        let request = RequestId(self.requests);
        let fetching = self.rng.one_in(10);
        let now = self.now();
        let asked = Request {
            request,
            process: PROCESS,
            work,
            target,
            purpose: Purpose::Spread,
            fetching,
            freezes_first: false,
            is_patient: false,
            pages: 0,
            copied: 0,
            threads: 0,
            descriptors: 0,
        };
        let started = self.node(at).mover.start(now, asked);
        let life = self.node(at).life;
        match started {
            Ok(_) => {
                self.open_requests.insert(request, (at, life));
            }
            Err(failure) => {
                self.saw(format!("not started: {}", failure.name()));
                assert_ne!(failure, Failure::NotHere, "it runs here");
                return false;
            }
        }
        self.drain(at);
        if fetching && self.rng.below(2) == 0 {
            self.node(at).mover.fetched(now, PROCESS);
            self.drain(at);
        }
        true
    }

    pub fn report(&mut self, at: Slot, report: Report) {
        let open = self.open_requests.remove(&report.request);
        let life = self.node(at).life;
        assert_eq!(open, Some((at, life)), "reported twice, or by another: {report:?}");
        let is_exec = self.is_exec_at(at);
        assert_eq!(report.work != Work::Running, is_exec, "not what was asked: {report:?}");
        let name = match report.result {
            Ok(_) => "moved".to_string(),
            Err(failure) => format!("failed: {}", failure.name()),
        };
        self.saw(name);
        if report.tries > 2 {
            self.saw("prepared while frozen");
        }
        self.reports.push(report);
    }
}
