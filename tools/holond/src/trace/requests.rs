//! The requests that start, read and end a node's part of a trace, and the thread that records it.

use super::buffer::Buffer;
use super::sampler::Sampler;
use crate::host::clock::{self, Clocks};
use crate::job::requests::{BindTrace, ReadClocks};
use crate::job::Jobs;
use crate::rpc::{request, QUERY_TIME};
use holon_api::trace::{Batch, Totals};
use holon_api::{ApiError, Code};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The most traces that one user can record at a time.
const PER_USER_MAX: usize = 4;
/// The most sampling threads of one user. A thread keeps its open files for up to one interval
/// after its recording has ended.
const THREADS_PER_USER_MAX: usize = 2 * PER_USER_MAX;
/// A recording that has not been read for this long has lost its client's daemon, and ends.
const UNREAD_TIME: Duration = Duration::from_secs(30);
pub(super) const CANNOT_TRACE: &str = "cannot record a trace";

/// Starts sampling on the receiver. The sender has checked that the user may trace the job.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StartTrace {
    pub(super) id: u64,
    /// The user who records.
    pub(super) uid: u32,
    /// The job; without one, sampling starts at [`BindTrace`].
    pub(super) job: Option<u32>,
    pub(super) interval: Duration,
    /// The start of the trace on the sender's clocks.
    pub(super) origin: Clocks,
}
request!(StartTrace => ());

/// Takes the records that the receiver has collected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ReadTrace {
    pub(super) id: u64,
    /// Whether to end the recording too.
    pub(super) is_last: bool,
}
request!(ReadTrace => Batch);

/// This node's part of a trace. Its thread ends when it is removed from the table.
struct Recording {
    uid: u32,
    job: Option<u32>,
    buffer: Buffer,
    read_at: Instant,
}

struct Traces {
    jobs: Arc<Jobs>,
    recordings: Mutex<HashMap<u64, Recording>>,
    /// The user of each sampling thread, which holds the only strong reference.
    threads: Mutex<Vec<Weak<u32>>>,
}

impl Traces {
    fn recordings(&self) -> MutexGuard<'_, HashMap<u64, Recording>> {
        self.recordings.lock()
    }

    fn start(self: &Arc<Self>, request: StartTrace, from: u32) -> Result<(), ApiError> {
        let StartTrace { id, uid, job, interval, origin } = request;
        let failed = |why: String| ApiError::new(Code::Failure, CANNOT_TRACE, why);
        let lead = clock::lead_of(|| self.jobs.cluster.call(from, &ReadClocks, QUERY_TIME))
            .map_err(|_| failed("cannot read the clock of the client's node".into()))?;
        let origin = origin.to_instant(lead);
        let mut recordings = self.recordings();
        if recordings.values().filter(|it| it.uid == uid).count() >= PER_USER_MAX {
            let why = format!("you are already recording {PER_USER_MAX} traces");
            return Err(ApiError::new(Code::Refused, CANNOT_TRACE, why).fix("end one of them"));
        }
        let (traces, counted) = (self.clone(), self.count_thread(uid)?);
        std::thread::Builder::new()
            .name("trace".into())
            .spawn(move || {
                traces.record(id, from, origin, interval);
                drop(counted);
            })
            .map_err(|error| failed(format!("cannot create a thread: {error}")))?;
        let buffer = Buffer::default();
        recordings.insert(id, Recording { uid, job, buffer, read_at: Instant::now() });
        Ok(())
    }

    /// Counts a sampling thread of a user, until the result is dropped.
    fn count_thread(&self, uid: u32) -> Result<Arc<u32>, ApiError> {
        let mut threads = self.threads.lock();
        threads.retain(|it| it.strong_count() != 0);
        let own = threads.iter().filter_map(Weak::upgrade).filter(|it| **it == uid);
        if own.count() >= THREADS_PER_USER_MAX {
            let error =
                ApiError::new(Code::Refused, CANNOT_TRACE, "earlier traces are still ending");
            return Err(error.fix("try again in a few seconds"));
        }
        let counted = Arc::new(uid);
        threads.push(Arc::downgrade(&counted));
        Ok(counted)
    }

    fn record(&self, id: u64, client: u32, origin: Instant, interval: Duration) {
        let (jobs, mut sampler) = (&*self.jobs, Sampler::new(&self.jobs, origin));
        loop {
            let began = Instant::now();
            let Some((job, read_at)) = self.recordings().get(&id).map(|it| (it.job, it.read_at))
            else {
                return;
            };
            if read_at.elapsed() > jobs.node.time(UNREAD_TIME) || !jobs.cluster.is_up(client) {
                self.recordings().remove(&id);
                return;
            }
            let cpu_before_us = sampler.totals.sampler_cpu_us;
            // A sample can block, so it is taken without the lock.
            let records = job.map(|job| sampler.sample(jobs, job)).unwrap_or_default();
            if let Some(Recording { buffer, .. }) = self.recordings().get_mut(&id) {
                records.into_iter().for_each(|record| buffer.push(record));
                let dropped_records = buffer.totals.dropped_records;
                buffer.totals = Totals { dropped_records, ..sampler.totals };
            }
            // However short the interval, sampling takes at most half of a CPU.
            let cost = Duration::from_micros(sampler.totals.sampler_cpu_us - cpu_before_us);
            std::thread::sleep(interval.saturating_sub(began.elapsed()).max(cost));
        }
    }

    fn read(&self, ReadTrace { id, is_last }: ReadTrace) -> Result<Batch, ApiError> {
        let mut recordings = self.recordings();
        let Some(recording) = recordings.get_mut(&id) else {
            let why = "its holond was restarted, or was out of reach for too long";
            return Err(ApiError::new(Code::NotFound, "the recording has ended", why));
        };
        recording.read_at = Instant::now();
        let batch = recording.buffer.take();
        if is_last {
            recordings.remove(&id);
        }
        Ok(batch)
    }

    /// Any user can name any trace when starting a job, so only its owner's jobs are accepted.
    fn bind(&self, BindTrace { id, job, uid }: BindTrace) {
        if let Some(recording) = self.recordings().get_mut(&id) {
            if recording.uid == uid || recording.uid == 0 {
                recording.job.get_or_insert(job);
            }
        }
    }
}

/// Registers the request handlers of this module.
pub(crate) fn register(jobs: &Arc<Jobs>) {
    let traces = Arc::new(Traces {
        jobs: jobs.clone(),
        recordings: Mutex::default(),
        threads: Mutex::default(),
    });
    let handlers = &jobs.cluster.handlers;
    handlers.add(&traces, |traces, start: StartTrace, envelope| traces.start(start, envelope.from));
    handlers.add(&traces, |traces, read: ReadTrace, _| traces.read(read));
    handlers.add(&traces, |traces, bind: BindTrace, _| {
        traces.bind(bind);
        Ok(())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traces() -> Arc<Traces> {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        Arc::new(Traces { jobs, recordings: Mutex::default(), threads: Mutex::default() })
    }

    fn start(traces: &Arc<Traces>, id: u64, uid: u32) -> Result<(), Code> {
        let (interval, origin) = (Duration::from_secs(1), Clocks::now());
        traces.start(StartTrace { id, uid, job: None, interval, origin }, 0).map_err(|it| it.code)
    }

    #[test]
    fn a_user_has_a_limited_number_of_recordings() {
        let traces = traces();
        (0..PER_USER_MAX as u64).for_each(|id| start(&traces, id, 1000).expect("started"));
        assert_eq!(start(&traces, 10, 1000), Err(Code::Refused));
        assert_eq!(start(&traces, 11, 1001), Ok(()));
        traces.read(ReadTrace { id: 0, is_last: true }).expect("it exists");
        assert!(traces.read(ReadTrace { id: 0, is_last: false }).is_err());
        assert_eq!(start(&traces, 12, 1000), Ok(()));
    }

    #[test]
    fn threads_count_until_they_exit() {
        let traces = traces();
        let count = |_| traces.count_thread(1000).expect("below the limit");
        let mut running: Vec<_> = (0..THREADS_PER_USER_MAX).map(count).collect();
        assert_eq!(start(&traces, 1, 1000), Err(Code::Refused));
        assert_eq!(start(&traces, 2, 1001), Ok(()));
        running.pop();
        assert_eq!(start(&traces, 3, 1000), Ok(()));
    }

    #[test]
    fn a_trace_takes_the_first_job_of_its_own_user() {
        let traces = traces();
        start(&traces, 1, 1000).expect("started");
        for (job, uid) in [(7, 1001), (8, 1000), (9, 1000)] {
            traces.bind(BindTrace { id: 1, job, uid });
        }
        assert_eq!(traces.recordings()[&1].job, Some(8));
    }
}
