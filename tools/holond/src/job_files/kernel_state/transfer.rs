//! Sends the kernel state of a job to its new home.

use super::format::{Identity, State, Unnamed};
use super::rebuild::{Place, Rebuild};
use super::survey::{self, Survey};
use crate::job_files::arriving;
use crate::job_files::blocked::{refusal, Blocked};
use crate::job_files::candidate::Candidate;
use crate::job_files::copy::send::Sender;
use crate::job_files::JobFiles;
use crate::rpc::request;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

/// Has the next home of a job keep a copy of exactly these files. The reply has the ID under which
/// each receives its content, unless it has no copy yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CreateUnnamed {
    job: u32,
    files: Vec<Unnamed>,
    /// How many of them may be created among the job's temporary files.
    spare_numbers: usize,
}
request!(CreateUnnamed => Vec<Option<u64>>);

/// Completes the state of the frozen job, whose files have their content.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct FinishState {
    job: u32,
    state: State,
}
request!(FinishState => ());

/// The copies on the new home.
pub(crate) struct Arriving {
    rebuild: Rebuild,
    ids: HashMap<Identity, u64>,
}

/// Finds the obstacles that show while the job runs.
pub(crate) fn check(job: &Candidate) -> Result<(), Blocked> {
    survey::of(job, false).map(drop)
}

/// Follows each pass of `sender`.
pub(crate) fn send(
    it: &JobFiles,
    job: &Candidate,
    to: u32,
    sender: &mut Sender<'_>,
) -> Result<(), Blocked> {
    if !job.record.copies_files() {
        return Ok(());
    }
    let is_frozen = sender.is_finished();
    let (Survey { state, files }, job) = (survey::of(job, is_frozen)?, job.record.job);
    if state.is_empty() && !sender.has_sent_nameless() {
        return Ok(());
    }
    let mut all: Vec<_> = state.files.iter().cloned().zip(files).collect();
    all.sort_by_key(|(file, _)| Reverse(file.len));
    let (files, opened): (_, Vec<_>) = all.into_iter().unzip();
    let spare_numbers = sender.take_spare_numbers();
    let ids = it.ask_target(to, &CreateUnnamed { job, files, spare_numbers }, &[])?;
    let created = ids.into_iter().zip(opened).filter_map(|(id, file)| Some((id?, file)));
    sender.send_nameless(&created.collect::<Vec<_>>())?;
    if is_frozen {
        it.ask_target(to, &FinishState { job, state }, &[])?;
    }
    Ok(())
}

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, request: CreateUnnamed, _| create(it, &request).map_err(refusal));
    handlers.add(handle, |it, request: FinishState, _| finish(it, &request).map_err(refusal));
}

fn create(it: &JobFiles, request: &CreateUnnamed) -> Result<Vec<Option<u64>>> {
    let record = it.expected(request.job)?;
    let init = it.jobs.inits.get(request.job).context("the job's init has exited")?;
    let place = Place::new(init.pid, &record.account)?;
    let copies = arriving::copies(it, request.job)?;
    let arriving::Copies { receiver, state, .. } = &mut *copies.lock();
    let Arriving { rebuild, ids } =
        state.get_or_insert_with(|| Arriving { rebuild: Rebuild::new(place), ids: HashMap::new() });
    rebuild.retain(&request.files)?;
    rebuild.spare_numbers = request.spare_numbers;
    for file in &request.files {
        if ids.contains_key(&file.identity) {
            continue;
        }
        if let Some(copy) = rebuild.create(file)? {
            let id = ids.len() as u64;
            ids.insert(file.identity.clone(), id);
            receiver.adopt(id, copy)?;
        }
    }
    Ok(request.files.iter().map(|it| ids.get(&it.identity).copied()).collect())
}

fn finish(it: &JobFiles, FinishState { job, state }: &FinishState) -> Result<()> {
    let copies = arriving::copies(it, *job)?;
    let mut copies = copies.lock();
    copies.receiver.close_nameless();
    let arriving = copies.state.take().context("the move has started over")?;
    copies.renumbered = arriving.rebuild.install(it, *job, state)?;
    Ok(())
}
