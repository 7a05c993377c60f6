//! Serves a client's trace: starts it on all nodes, and passes their records on until it ends.

use super::requests::{ReadTrace, StartTrace, CANNOT_TRACE};
use crate::cluster::Cluster;
use crate::host::clock::Clocks;
use crate::rpc::CallError;
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::trace::{TraceSpec, INTERVAL_MS};
use holon_api::{ApiError, Code};
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the records are collected.
const COLLECT_TIME: Duration = Duration::from_secs(1);
/// The time that a node has to reply, and the client to read. It must be well below the time after
/// which the other nodes give up an unread recording.
const REPLY_TIME: Duration = Duration::from_secs(10);

/// A trace and the nodes that record it. Dropping it ends their recordings.
struct Trace<'a> {
    cluster: &'a Arc<Cluster>,
    connection: &'a Connection,
    id: u64,
    slots: Vec<u32>,
}

/// Records a trace for the user `uid`, who must be allowed to trace the job. It ends with the job,
/// after its duration, or when the client shuts down its side of the connection.
pub(crate) fn serve(
    cluster: &Arc<Cluster>,
    connection: &Connection,
    uid: u32,
    spec: TraceSpec,
) -> Result<(), ApiError> {
    if !INTERVAL_MS.contains(&spec.interval_ms) {
        let why = format!("an interval of {} ms is out of range", spec.interval_ms);
        return Err(ApiError::new(Code::Usage, CANNOT_TRACE, why));
    }
    // The ID is random, so that other users cannot attach a job to the trace.
    let id = RandomState::new().hash_one(uid);
    let interval = Duration::from_millis(spec.interval_ms);
    let start = StartTrace { id, uid, job: spec.job, interval, origin: Clocks::now() };
    let mut trace = Trace { cluster, connection, id, slots: cluster.all_up() };
    let mut failures = Vec::new();
    for (slot, reply) in cluster.call_each(&trace.slots, &start, REPLY_TIME) {
        match reply {
            Ok(()) => {}
            Err(error) if slot == cluster.node.own() => {
                return Err(error.for_user(CANNOT_TRACE, cluster.node.name()));
            }
            Err(error) => failures.push((slot, error)),
        }
    }
    trace
        .run(spec, failures)
        .map_err(|error| ApiError::new(Code::Cancelled, "the client has disconnected", error))
}

impl Trace<'_> {
    fn run(&mut self, spec: TraceSpec, failures: Vec<(u32, CallError)>) -> io::Result<()> {
        self.connection.socket().set_write_timeout(Some(self.cluster.node.time(REPLY_TIME)))?;
        self.connection.send(&Reply::Tracing { id: self.id })?;
        failures.into_iter().try_for_each(|(slot, error)| self.lose(slot, &error))?;
        let (began, limit) = (Instant::now(), spec.duration_ms.map(Duration::from_millis));
        let left = || limit.map_or(Duration::MAX, |limit| limit.saturating_sub(began.elapsed()));
        loop {
            let is_last = self.client_stops_within(left().min(COLLECT_TIME))
                || left().is_zero()
                || spec.job.is_some_and(|job| self.has_ended(job));
            self.collect(is_last)?;
            if is_last {
                self.slots.clear();
                return self.connection.send(&Reply::Done { note: "the trace has ended".into() });
            }
        }
    }

    fn has_ended(&self, job: u32) -> bool {
        self.cluster.job(job).is_none_or(|record| {
            record.state().is_over() || !self.slots.contains(&record.home) && !record.runs_again()
        })
    }

    /// The client sends nothing after its request, so a readable socket means that it has finished.
    fn client_stops_within(&self, time: Duration) -> bool {
        let mut fds = [PollFd::new(self.connection.socket().as_fd(), PollFlags::POLLIN)];
        // `poll` takes whole milliseconds, and must not return early.
        let timeout = PollTimeout::try_from(time + Duration::from_millis(1));
        matches!(poll(&mut fds, timeout.unwrap_or(PollTimeout::ZERO)), Ok(1..))
    }

    fn collect(&mut self, is_last: bool) -> io::Result<()> {
        let request = ReadTrace { id: self.id, is_last };
        for (slot, reply) in self.cluster.call_each(&self.slots, &request, REPLY_TIME) {
            match reply {
                Ok(batch) => {
                    let node = self.cluster.node.config.name(slot);
                    self.connection.send(&Reply::Trace { node, batch })?;
                }
                Err(error) => self.lose(slot, &error)?,
            }
        }
        Ok(())
    }

    /// Continues without a node. If it is still recording, it stops when nobody reads.
    fn lose(&mut self, slot: u32, error: &CallError) -> io::Result<()> {
        self.slots.retain(|it| *it != slot);
        let node = self.cluster.node.config.name(slot);
        self.connection.send(&Reply::TraceLost { node, why: error.to_string() })
    }
}

impl Drop for Trace<'_> {
    fn drop(&mut self) {
        let request = ReadTrace { id: self.id, is_last: true };
        drop(self.cluster.start_calls(&self.slots, &request, REPLY_TIME));
    }
}
