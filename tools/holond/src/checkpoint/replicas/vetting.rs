//! Has the node with a replica say whether it could restore it. Only then is a job protected.

use super::copies::{self, Prefer};
use super::disk;
use crate::checkpoint::{restore, Checkpoints};
use crate::cluster::record::checkpoints::{Stored, COPIES, WHY_LEN_MAX};
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::job_files::blocked::refusal;
use crate::job_files::software::needs;
use crate::job_files::software::transfer::{self, Unsupported};
use crate::job_files::Progress;
use crate::rpc::{request, CallError, ACTION_TIME};
use anyhow::{bail, Result};
use holon_api::arg::shortened_to;
use holon_api::Code;
use holon_checkpoint_file::{Commit, Reader};
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::fs::File;
use std::sync::Arc;

/// Has the receiver make the checks of a restore on its copy of a checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct VetCheckpoint {
    record: Box<JobRecord>,
    stored: Stored,
}
request!(VetCheckpoint => ());

pub(super) fn register(handle: &Arc<Checkpoints>) {
    handle.cluster.handlers.add(handle, |it, VetCheckpoint { mut record, stored }, _| {
        let reader = open(it, record.job, &stored).map_err(refusal)?;
        record.checkpoints.last = Some(stored);
        let checked = restore::check_run(it, &reader, &record);
        checked.map(drop).map_err(|error| error.with_code(Code::Refused))
    });
}

fn open(it: &Checkpoints, job: u32, stored: &Stored) -> Result<Reader> {
    let file = File::open(disk::path(&it.node, job, stored.file))?;
    Reader::open_received(file, &Commit { len: stored.len, digest: stored.digest.clone() })
}

/// Prepares the home to give a holder the software of a checkpoint that was not taken just now.
pub(super) fn list_software(it: &Checkpoints, job: &JobRecord, stored: &Stored) {
    if stored.is_untrusted || stored.trees.is_none() {
        return;
    }
    match open(it, job.job, stored).and_then(|reader| reader.optional_section(needs::SECTION)) {
        Ok(software) => needs::list_again(&it.files, &software.unwrap_or_default(), &job.account),
        Err(error) => log::info!("cannot read the checkpoint of job {}: {error:#}", job.job),
    }
}

/// Why a holder could not restore a checkpoint.
#[derive(Clone)]
pub(super) struct Obstacle {
    pub(super) why: String,
    /// Whether it has failed to get the software. It may still have that of an earlier checkpoint.
    pub(super) is_software: bool,
}

/// Gives a holder the job's software, and has it check the checkpoint.
fn obstacle(
    cluster: &Cluster,
    (job, stored): (&JobRecord, &Stored),
    slot: u32,
    progress: Progress<'_>,
) -> Option<Obstacle> {
    let (trees, name) = (stored.trees.as_ref()?, cluster.node.config.name(slot));
    let of = |why, is_software| Some(Obstacle { why: shortened_to(why, WHY_LEN_MAX), is_software });
    match transfer::send(cluster, (slot, false), trees, progress) {
        Ok(Ok(())) => {}
        Ok(Err(blocked)) => return of(blocked.error.why, true),
        Err(Unsupported) if !stored.is_marked => return None,
        Err(Unsupported) => return of(format!("{name}: it runs release 0.3.0; upgrade it"), false),
    }
    progress(format!("checking that {name} can restore it"));
    let request = VetCheckpoint { record: Box::new(job.clone()), stored: stored.clone() };
    match cluster.call(slot, &request, ACTION_TIME) {
        Ok(()) => None,
        // Release 0.3.0 does not know the request, and gets this far if there are no trees.
        // Only for cluster version 10.
        Err(CallError::Refused(error)) if error.code == Code::Failure => None,
        Err(CallError::Refused(error)) => of(format!("{name}: {}", error.why), false),
        Err(error) => of(format!("{name}: {error}"), false),
    }
}

/// How the holders of a checkpoint are chosen.
pub(super) struct Choice<'a> {
    pub(super) present: &'a [u32],
    pub(super) prefer: Prefer,
    /// The holders whose answer to the job's last checkpoint still holds.
    pub(super) vetted: &'a [u32],
    /// Whether further nodes get a copy if the first cannot restore it.
    pub(super) searches: bool,
}

/// The result of [`place`].
pub(super) struct Placed {
    pub(super) holders: Vec<u32>,
    /// Why other nodes have got no copy.
    pub(super) errors: Vec<String>,
    pub(super) obstacle: Option<Obstacle>,
    /// Why a node has not got the software, even if another holds the checkpoint instead.
    pub(super) software_failure: Option<String>,
}

/// Like [`copies::place`], but prefers a node that can restore the checkpoint. One that cannot
/// still keeps it safe.
pub(super) fn place(
    cluster: &Cluster,
    (job, stored): (&JobRecord, &Stored),
    choice: &Choice<'_>,
    progress: Progress<'_>,
    provide: impl Fn(u32) -> Result<()>,
) -> Placed {
    let refusals = RefCell::new(Vec::new());
    let earlier = job.checkpoints.last.as_ref().and_then(|it| it.obstacle.clone());
    let earlier = earlier.map(|why| Obstacle { why, is_software: false });
    let vet = |slot| {
        provide(slot)?;
        let found = match slot {
            _ if slot == cluster.node.own() => None,
            _ if choice.vetted.contains(&slot) => earlier.clone(),
            _ => obstacle(cluster, (job, stored), slot, progress),
        };
        let Some(found) = found else { return Ok(()) };
        refusals.borrow_mut().push((slot, found.clone()));
        if choice.searches {
            bail!(found.why);
        }
        Ok(())
    };
    let (mut holders, errors) =
        copies::place(cluster, (job, stored), (choice.present, choice.prefer), vet);
    let mut refusals = refusals.into_inner();
    let software_failure = refusals.iter().find(|it| it.1.is_software).map(|it| it.1.why.clone());
    // A present holder that lacks the software may still restore the previous checkpoint, so its
    // refusal matters more than that of the node which would replace it.
    let is_decisive = |it: &&(u32, Obstacle)| it.1.is_software && choice.present.contains(&it.0);
    let decisive = refusals.iter().find(is_decisive).cloned();
    let others = Vec::from_iter(refusals.iter().map(|it| it.0).filter(|it| !holders.contains(it)));
    holders.extend(others.into_iter().take(COPIES.saturating_sub(holders.len())));
    refusals.retain(|it| holders.contains(&it.0));
    let obstacle = refusals.pop().map(|kept| decisive.unwrap_or(kept).1);
    Placed { holders, errors, obstacle, software_failure }
}
