//! Keeps restored copies away from their peers, and gives up copies that are restored or lost.

use super::catalog::{self, Named};
use super::commands::new_secret;
use super::drbd::{Data, Resource, Status};
use super::requests::{GetMirrors, VerifyReplica};
use super::{owner, repair, stamp, undated};
use crate::cluster::failover::lease::{self, Reach};
use crate::cluster::Cluster;
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use anyhow::{bail, ensure, Context, Result};
use holon_api::EventKind;
use holon_cluster_state::volumes::{Action, Refusal, Stamp};
use std::sync::Arc;

/// Whether the other copy must be verified before it connects. A resynchronization would give it
/// the latest stamp, and its DRBD connects by itself if the machine was restored with its memory.
pub(super) fn distrusts(named: &Named, peer: u32) -> bool {
    named.volume.stale == Some(peer) && named.volume.stamps.contains_key(&peer)
}

fn ask(cluster: &Cluster, named: &Named, peer: u32) -> Result<Option<Status>> {
    let name = cluster.node.config.name(peer);
    ensure!(owner::is_alive(cluster, peer), "{name} does not answer");
    let reply = cluster.call(peer, &VerifyReplica { name: named.name.clone() }, QUERY_TIME);
    reply.with_context(|| format!("cannot ask {name} about its copy"))
}

/// The answer to [`VerifyReplica`].
pub(super) fn vouch(cluster: &Cluster, name: &str) -> Result<Option<Status>> {
    let named = catalog::latest(cluster, name)?;
    let Some(resource) = Resource::of(&cluster.node.config, &named) else { return Ok(None) };
    let status = resource.status();
    if status.is_none_or(|it| it.is_primary || it.own == Data::Failed) {
        return Ok(status);
    }
    match stamp::verify(cluster, &named) {
        Err(error) if error.is::<stamp::Restored>() => Ok(None),
        result => {
            result.map(|()| status.filter(|_| !undated::has_strayed(cluster, &named, &resource)))
        }
    }
}

/// Starts this node's copy unless it was restored, and returns whether it is connecting. `named`
/// must be up to date, and the copy disconnected.
pub(super) fn start(cluster: &Cluster, named: &Named, resource: &Resource<'_>) -> Result<bool> {
    if !resource.is(|it| it.is_primary || it.own == Data::Failed) {
        stamp::verify(cluster, named)?;
    }
    if resource.status().is_none() {
        undated::verify(cluster, named, resource)?;
    }
    let may_connect = !distrusts(named, resource.peer)
        || ask(cluster, named, resource.peer).is_ok_and(|it| it.is_some_and(|it| !it.is_primary));
    resource.start(may_connect).map(|()| may_connect)
}

/// Replaces this node's copy with an empty one, if the other node has the data.
pub(super) fn renew(
    cluster: &Cluster,
    named: &Named,
    resource: &Resource<'_>,
    why: &str,
) -> Result<()> {
    let own = cluster.node.own();
    resource.stop()?;
    ensure!(named.volume.stamps.get(&own) != Some(&Stamp::GIVEN_UP), "it has been given up");
    named.volume.survivor_of(own)?;
    ensure!(ask(cluster, named, resource.peer)?.is_some_and(Status::has_data), Refusal::LastCopy);
    undated::check_refill(cluster, named, resource)?;
    log::warn!("volume {}: this copy {why}; refilling it", named.name);
    if named.volume.is_in_repair {
        // `Replace` would end the repair, or be refused. To mark one's own copy needs no ownership.
        named.propose(cluster, Action::Exclude { by: named.volume.node, node: own })?;
        named.note_exclusion(cluster, own);
    } else {
        give_up(cluster, named, own)?;
    }
    // The resource must have the new secret.
    let named = catalog::find(cluster, &named.name)?;
    let resource = Resource::of(&cluster.node.config, &named).context(Refusal::NoCopy)?;
    resource.recycle()?;
    resource.start(true)
}

/// Makes the copy on `node` stale and locks it out, and passes the volume to the other node.
fn give_up(cluster: &Cluster, named: &Named, node: u32) -> Result<()> {
    let volume = &named.volume;
    let new = volume.storage.sides(node).context(Refusal::NoCopy)?.0.clone();
    let (revision, secret) = (volume.revision, new_secret()?);
    named.propose(cluster, Action::Replace { revision, old: node, new, secret })?;
    if volume.stale.is_none() {
        named.note(cluster, EventKind::VolumeDegraded, node);
    }
    Ok(())
}

fn on_node(cluster: &Cluster, slot: u32) -> impl Iterator<Item = Named> {
    catalog::all(cluster).into_iter().filter(move |it| it.volume.storage.sides(slot).is_some())
}

/// Fails unless the mirrors can do without a node: each of its copies is stale or down, and the
/// other one is current and running.
pub(crate) fn check_departure(cluster: &Cluster, slot: u32) -> Result<()> {
    on_node(cluster, slot).try_for_each(|named| {
        check_spare(&named, slot, cluster.is_up(slot), |node| {
            let mirrors = cluster.call(node, &GetMirrors, ACTION_TIME);
            mirrors.is_ok_and(|it| it.get(&named.name).is_some_and(|it| it.has_data()))
        })
    })
}

fn check_spare(
    named: &Named,
    slot: u32,
    is_up: bool,
    has_data: impl FnOnce(u32) -> bool,
) -> Result<()> {
    let Named { name, volume } = named;
    ensure!(!is_up || !volume.is_current_on(slot), "it has a copy of the volume {name}");
    let is_kept = volume.survivor_of(slot).is_ok_and(|it| has_data(it.node));
    ensure!(is_kept, "it has a copy of the volume {name}, and no other one is available");
    ensure!(
        !volume.is_in_repair || volume.node == slot,
        "the other copy of the volume {name} is in repair until `clusterctl volume unmount {name}`"
    );
    Ok(())
}

/// Gives up the copies of a node that has passed [`check_departure`].
pub(crate) fn give_up_copies(cluster: &Cluster, slot: u32) -> Result<()> {
    on_node(cluster, slot).try_for_each(|named| give_up(cluster, &named, slot))
}

/// Makes this node's copy the only current one. Returns whether it is known to lack writes.
pub(super) fn accept(cluster: &Arc<Cluster>, name: &str, may_be_older: bool) -> Result<bool> {
    Named::during_turn(cluster, name, |named| {
        let (node, volume) = (cluster.node.own(), &named.volume);
        let resource = Resource::of(&cluster.node.config, named).context("it has no copy")?;
        ensure!(!resource.is(|it| it.is_primary), "its copy is in use already");
        let is_damaged = check_absent(cluster, named, resource.peer)?;
        resource.stop()?;
        let is_older = match stamp::verify(cluster, named) {
            Err(error) if error.is::<stamp::Restored>() => true,
            // `fsck` may yet find later writes in a damaged copy, so that must be kept.
            result => result.map(|()| is_damaged || !volume.is_current_on(node))?,
        };
        ensure!(!is_older || may_be_older, "its copy lacks writes; add --older to do without them");
        resource.start(false)?;
        let is_whole = resource.is(|it| !it.is_torn && it.own != Data::Failed);
        ensure!(is_whole, "its copy was catching up, and is unusable; restore a backup");
        named.propose(cluster, Action::Accept { revision: volume.revision, node, is_older })?;
        stamp::forget_verdict(named);
        if volume.is_in_repair {
            // `Accept` has ended it, but an image may be half written. No service can take the
            // volume during this turn.
            let epoch = catalog::latest(cluster, name)?.volume.epoch;
            named.propose(cluster, Action::Open { epoch, node, is_repair: true })?;
        }
        named.note(cluster, EventKind::VolumeDegraded, resource.peer);
        // DRBD records that this copy is up to date and the other one is not.
        resource.setup(&["primary", "--force"])?;
        // A repair waives the stamps, and its image must not be mounted.
        if is_older && !volume.is_in_repair {
            // Without a later stamp, the copy that was given up would pass for its replacement.
            if let Err(error) = repair::stamp_once(cluster, &catalog::find(cluster, name)?) {
                log::warn!("volume {name} has no stamp until a service mounts it: {error:#}");
            }
        }
        resource.demote()?;
        Ok(is_older)
    })
}

/// Fails if the other copy can be used, or may still be in use. Returns whether it is current and
/// running, but lacks the file system.
fn check_absent(cluster: &Arc<Cluster>, named: &Named, peer: u32) -> Result<bool> {
    let name = cluster.node.config.name(peer);
    if !cluster.is_up(peer) {
        let is_fenced = cluster.node.config.node(peer).is_none()
            || lease::confirm_fenced(cluster, peer, Reach::Home);
        ensure!(is_fenced, "a quorum has not confirmed that {name} is down; try again");
        return Ok(false);
    }
    let status = ask(cluster, named, peer).context("start holond there, or turn it off")?;
    let is_current = status.is_some_and(Status::has_data) && named.volume.is_current_on(peer);
    let is_in_use = status.is_some_and(|it| it.is_primary);
    if is_in_use || (is_current && !undated::is_damaged(cluster, named, peer)?) {
        bail!("the copy on {name} is available; see `clusterctl volume list`");
    }
    Ok(is_current)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::drbd::tests::mirror;

    #[test]
    fn a_node_leaves_with_a_stale_or_absent_copy_if_the_other_one_runs() {
        for (stale, is_up, expected) in [
            (Some(1), true, true),
            (Some(1), false, true),
            (None, false, true),
            (None, true, false),
            (Some(0), false, false),
        ] {
            let named = mirror(0, stale);
            let result = check_spare(&named, 1, is_up, |node| node == 0);
            assert_eq!(result.is_ok(), expected, "{stale:?} {is_up}");
            assert!(check_spare(&named, 1, is_up, |_| false).is_err());
        }
    }

    #[test]
    fn a_node_does_not_leave_while_the_other_copy_is_in_repair() {
        for owner in [0, 1] {
            let mut named = mirror(owner, None);
            named.volume.is_in_repair = true;
            assert_eq!(check_spare(&named, 1, false, |_| true).is_ok(), owner == 1);
        }
    }
}
