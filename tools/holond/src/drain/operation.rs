//! Runs a drain on the node that is drained, independently of any client, and keeps its progress
//! for those who watch it.

use super::observer::Observer;
use super::procedure::{self, Order};
use super::{announce_cordon, note};
use crate::cluster::table::store;
use crate::host::tasks;
use crate::job::Jobs;
use crate::rpc::request;
use holon_api::request::{DrainSpec, Reply};
use holon_api::{ApiError, Code, EventKind};
use parking_lot::{Condvar, Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A drain in progress is stored here for the next daemon. A reboot ends it, but not the cordon.
const DIR: &str = "/run/holon";
const FILE: &str = "drain.json";
/// How long [`WatchDrain`] waits for news.
const WATCH_TIME: Duration = Duration::from_secs(1);
/// The most replies that are kept. The last one of a drain always is.
const REPLIES_MAX: usize = 50_000;
/// The most replies in one [`Update`].
const UPDATE_LEN_MAX: usize = 256;

#[derive(Default)]
struct State {
    /// Identifies the latest drain; 0 if this daemon has not run one.
    id: u64,
    /// Set while it is in progress.
    order: Option<Order>,
    is_cancelled: bool,
    replies: Vec<Reply>,
}

/// The latest drain of this node.
pub(crate) struct Drains {
    jobs: Arc<Jobs>,
    state: Mutex<State>,
    changed: Condvar,
}

/// Cordons the receiver and starts its drain. The reply is false if one with the same options is
/// in progress already.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartDrain(pub(crate) DrainSpec);
request!(StartDrain => bool);

/// Returns the plan and the expected result of a drain, without changing anything.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PredictDrain(pub(crate) DrainSpec);
request!(PredictDrain => Vec<Reply>);

/// Returns the progress of the receiver's latest drain, after the first `seen` replies of the
/// drain `id`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WatchDrain {
    pub(crate) id: u64,
    pub(crate) seen: usize,
}
request!(WatchDrain => Update);

/// The reply to [`WatchDrain`]. The last reply of a drain is its result or an error.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) replies: Vec<Reply>,
    pub(crate) next: WatchDrain,
}

/// Stops the receiver's drain after the moves in progress. The reply says whether there was one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CancelDrain;
request!(CancelDrain => bool);

impl Drains {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Arc<Self> {
        let drains =
            Arc::new(Self { jobs: jobs.clone(), state: Mutex::default(), changed: Condvar::new() });
        let handlers = &jobs.cluster.handlers;
        handlers.add(&drains, |drains, StartDrain(spec), _| drains.start(Order::new(spec), false));
        handlers.add(&drains, |drains, PredictDrain(spec), _| {
            procedure::predict(&drains.jobs, &Order::new(spec))
        });
        handlers.add(&drains, |drains, request: WatchDrain, _| drains.watch(request));
        handlers.add(&drains, |drains, CancelDrain, _| Ok(drains.cancel()));
        drains
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state().order.is_some()
    }

    /// Continues the drain that the previous daemon was running.
    pub(crate) fn resume(self: &Arc<Self>) {
        let Ok(bytes) = std::fs::read(Path::new(DIR).join(FILE)) else { return };
        let order = serde_json::from_slice(&bytes);
        let started = order
            .map_err(|error| ApiError::new(Code::Failure, FILE, error))
            .and_then(|it| self.start(it, true));
        if let Err(error) = started {
            log::error!("cannot resume the drain of this node: {error}; drain it again");
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn start(self: &Arc<Self>, order: Order, is_resumed: bool) -> Result<bool, ApiError> {
        let (cluster, own) = (&self.jobs.cluster, self.jobs.node.own());
        let what = format!("cannot drain {}", self.jobs.node.name());
        let is_ending = |state: &mut State| state.order.is_some() && state.is_cancelled;
        let mut state = self.state();
        self.changed.wait_while(&mut state, is_ending);
        if let Some(Order { spec, .. }) = &state.order {
            if (spec.force, spec.persist) == (order.spec.force, order.spec.persist) {
                return Ok(false);
            }
            let why = "a drain with a different --force or --deadline is in progress";
            return Err(ApiError::new(Code::Refused, what, why)
                .fix("see its progress with --watch, or stop it with --cancel"));
        }
        if let Err(error) =
            store::put(Path::new(DIR), FILE, &serde_json::to_vec(&order).unwrap_or_default())
        {
            log::warn!("cannot store the drain: {error}; a restart of holond would end it");
        }
        let id = state.id.max(self.jobs.node.life) + 1;
        *state = State { id, order: Some(order.clone()), ..State::default() };
        drop(state);
        if !is_resumed {
            let update = cluster.state().cordons.next(own, Some(order.spec.reason.clone()));
            announce_cordon(cluster, own, &update);
        }
        let drains = self.clone();
        if !tasks::spawn(move || drains.finish(procedure::perform(&drains.jobs, &order, &*drains)))
        {
            self.finish(Err(ApiError::new(Code::Failure, what, "cannot create a thread")));
        }
        Ok(true)
    }

    fn finish(&self, result: Result<Reply, ApiError>) {
        if let Err(error) = &result {
            note(
                &self.jobs.cluster,
                EventKind::DrainCancelled,
                self.jobs.node.name(),
                Some(error.why.clone()),
            );
        }
        let _ = std::fs::remove_file(Path::new(DIR).join(FILE));
        let mut state = self.state();
        state.replies.push(result.unwrap_or_else(Reply::Error));
        state.order = None;
        self.changed.notify_all();
    }

    fn watch(&self, WatchDrain { id, seen }: WatchDrain) -> Result<Update, ApiError> {
        let is_old = |state: &mut State| state.id == id && state.replies.len() <= seen;
        let mut state = self.state();
        self.changed.wait_while_for(&mut state, is_old, WATCH_TIME);
        if state.id == 0 {
            let name = self.jobs.node.name();
            let why = "it has not been drained since its holond was started";
            return Err(ApiError::new(
                Code::NotFound,
                format!("cannot watch the drain of {name}"),
                why,
            )
            .fix(format!("run `clusterctl drain {name}`")));
        }
        let seen = if state.id == id { seen } else { 0 };
        let replies: Vec<Reply> =
            state.replies.iter().skip(seen).take(UPDATE_LEN_MAX).cloned().collect();
        Ok(Update { next: WatchDrain { id: state.id, seen: seen + replies.len() }, replies })
    }

    fn cancel(&self) -> bool {
        let mut state = self.state();
        state.is_cancelled = true;
        self.changed.notify_all();
        // A daemon that is restarted before the drain has noticed must not resume it.
        let _ = std::fs::remove_file(Path::new(DIR).join(FILE));
        state.order.is_some()
    }
}

impl Observer for Drains {
    fn say(&self, reply: Reply) -> Result<(), ApiError> {
        let mut state = self.state();
        if state.replies.len() < REPLIES_MAX {
            state.replies.push(reply);
            self.changed.notify_all();
        }
        drop(state);
        self.pause(Duration::ZERO)
    }

    fn pause(&self, time: Duration) -> Result<(), ApiError> {
        let mut state = self.state();
        self.changed.wait_while_for(&mut state, |state| !state.is_cancelled, time);
        let is_cancelled = state.is_cancelled;
        drop(state);
        let node = &self.jobs.node;
        // The node may have been uncordoned through another one, whose request to cancel was lost.
        let why = match self.jobs.cluster.state().cordons.is_drained(node.own()) {
            _ if is_cancelled => "it was cancelled",
            false => "the node was uncordoned, or is shutting down",
            true => return Ok(()),
        };
        Err(ApiError::new(
            Code::Cancelled,
            format!("the drain of {} did not finish", node.name()),
            why,
        ))
    }
}
