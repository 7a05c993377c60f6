//! Persists membership changes. Each is written to disk before it is announced, because peers rely
//! on it at once.

use super::Member;
use crate::cluster::peers::{self, MembershipReport};
use crate::cluster::table::store;
use crate::cluster::{agreement, Cluster};
use crate::config::{Config, PATH};
use anyhow::{Context, Result};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

/// A forced membership skips this many sequence numbers, so that it supersedes any that this node
/// has missed.
pub(super) const AHEAD: u64 = 1 << 32;

/// Loads the stored membership at startup, and combines it with nodes.toml.
pub(crate) fn begin(cluster: &Cluster) -> Result<()> {
    let (own, file) = (cluster.node.own(), cluster.node.config.members());
    let kept = store::read_members(&cluster.node.state_dir);
    let known = match &kept {
        Some(kept) => kept.clone(),
        // Job records without a membership come from a version that stored none.
        None if store::has_records(&cluster.node.state_dir) => Member::first(own, file.clone()),
        None => Member::default(),
    };
    let ours = known.started(own, file);
    if kept.is_none_or(|kept| kept.ids != ours.ids) {
        store::write_members(&cluster.node.state_dir, &ours)?;
    }
    cluster.state().membership.ours = ours;
    look(cluster);
    Ok(())
}

/// Handles a peer's membership report.
pub(crate) fn heard(cluster: &Arc<Cluster>, from: u32, word: MembershipReport) {
    {
        let mut state = cluster.state();
        if !state.up.contains(&from) {
            return;
        }
        state.shared.insert(from, word.shared);
        state.membership.hear(from, word.member);
    }
    // This node may lack a quorum of a newly committed membership. Fence before waiting for the
    // disk.
    cluster.listener().membership_reported();
    if look(cluster) {
        peers::meet_all(cluster);
    }
}

/// Advances the membership according to the peers' reports. Returns true if it changed.
fn look(cluster: &Cluster) -> bool {
    // This is a separate lock, because users of the state must not wait for the disk.
    let _turn = cluster.recording.lock();
    let now = cluster.state().membership.clone();
    if now.log.is_some() {
        return false;
    }
    let mut next = now.clone();
    next.ours.sets = now.next();
    if next.ours.sets == now.ours.sets {
        return false;
    }
    // Jobs of the slot's previous machine have no record here, which must not mean that they ended.
    let has_slot = now.changes_hands(cluster.node.own()) && !next.changes_hands(cluster.node.own());
    let whole_since = has_slot.then(|| store::whole_from_now(&cluster.node.state_dir));
    if let Err(error) = store::write_members(&cluster.node.state_dir, &next.ours) {
        log::error!("{error:#}; this node keeps using the previous membership");
        return false;
    }
    let mut state = cluster.state();
    state.membership.ours = next.ours;
    // A node outside the new quorum may learn of it only now, and needs time to fence its jobs.
    state.membership.since = Instant::now();
    if whole_since.is_some() {
        state.jobs_whole_since = whole_since;
    }
    true
}

/// `holond force-membership`: commits the members of nodes.toml without a quorum of the old ones.
pub fn force_membership() -> Result<()> {
    let file = Config::load(Path::new(PATH))?.members();
    let dir = Path::new(store::STATE_DIR);
    let mut ours = store::read_members(dir).unwrap_or_default();
    let last = ours.sets.last().map_or(0, |(number, _)| *number);
    ours.sets = [(last + AHEAD, file)].into();
    store::write_members(dir, &ours)?;
    holon_raft::request_force(&dir.join(agreement::DIRECTORY)).context("cannot change the log")?;
    log::info!("the membership is now that of nodes.toml; run `systemctl start holond`");
    Ok(())
}
