//! Loads and stores a node's [`Stage`], and loads the memberships that preceded the log.

use super::{Member, Stage};
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::config::Members;
use anyhow::{Context, Result};
use std::io::ErrorKind;
use std::path::Path;

/// Has the stage. An upgraded node has no such file.
const STAGE: &str = "log-stage";
const NEW: &[u8] = b"new\n";
const ALONE: &[u8] = b"alone\n";
const SEALED: &[u8] = b"sealed\n";
/// Has the [`Member`] that an earlier release, or `holond force-membership`, has stored.
const MEMBERS: &str = "members.json";
/// A forced membership skips this many sequence numbers, so that it supersedes any that this node
/// has missed.
const FORCED_LEAD: u64 = 1 << 32;

/// Must precede all other writes of the cluster's state, which would make a new node look like an
/// upgraded one.
pub(crate) fn load(cluster: &Cluster) -> Result<()> {
    let dir = &cluster.node.state_dir;
    let stored = read_members(dir);
    let stage = match std::fs::read(dir.join(STAGE)) {
        Ok(text) if text == NEW => Some(Stage::New),
        Ok(text) if text == ALONE => Some(Stage::Alone),
        Ok(_) => Some(Stage::Sealed),
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot read {}/{STAGE}", dir.display()));
        }
        Err(_) => (store::has_records(dir) || stored.is_some()).then_some(Stage::Upgraded),
    };
    match stage {
        _ if cluster.node.config.joined && stage != Some(Stage::Sealed) => {
            set_stage(cluster, Stage::Sealed)?;
        }
        Some(stage) => cluster.state().membership.stage = stage,
        None => set_stage(cluster, Stage::New)?,
    }
    let membership = &mut cluster.state().membership;
    let Member { ids, sets, .. } = stored.unwrap_or_default();
    membership.ours.ids.extend(ids);
    membership.ours.former = sets;
    Ok(())
}

/// No node returns to [`Stage::Upgraded`].
pub(crate) fn set_stage(cluster: &Cluster, stage: Stage) -> Result<()> {
    let text = match stage {
        Stage::Upgraded | Stage::New => NEW,
        Stage::Alone => ALONE,
        Stage::Sealed => SEALED,
    };
    let dir = &cluster.node.state_dir;
    store::put(dir, STAGE, text)
        .with_context(|| format!("cannot write {}/{STAGE}", dir.display()))?;
    cluster.state().membership.stage = stage;
    Ok(())
}

fn read_members(dir: &Path) -> Option<Member> {
    let member = match std::fs::read(dir.join(MEMBERS)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| error.to_string()),
    };
    Some(member.inspect_err(|why| log::warn!("cannot read {MEMBERS}: {why}")).unwrap_or_default())
}

/// Lets these nodes create the log, whoever was a member before.
pub(crate) fn force(dir: &Path, members: Members) -> Result<()> {
    let mut ours = read_members(dir).unwrap_or_default();
    let last = ours.sets.last().map_or(0, |(number, _)| *number);
    ours.sets = [(last + FORCED_LEAD, members)].into();
    store::put(dir, MEMBERS, &serde_json::to_vec(&ours)?)
        .with_context(|| format!("cannot write {}/{MEMBERS} (is the disk full?)", dir.display()))
}
