//! The leader's changes of the membership.

use crate::engine::{Engine, View};
use crate::force::supersedes;
use crate::format::{slots, Ids, Leader, Members};
use crate::link::{Found, Link};
use crate::node::Node;
use crate::wire::{Message, Request, CALL_TIME};
use crate::{Error, NodeId, Slots};
use openraft::rt::WatchReceiver;
use openraft::{EntryPayload, Precondition};
use std::time::{Duration, Instant};

const VOTERS_MAX: usize = 5;
/// How often a node is asked again that has not answered or has another log.
const RETRY_PERIOD: Duration = Duration::from_secs(3);
const CHANGE_TIME: Duration = Duration::from_secs(5);

pub(crate) fn reconcile(
    node: &Node,
    wanted: &Slots,
    prepare: &dyn Fn(&[Slots]) -> bool,
) -> Result<(), Error> {
    let engine = node.engine();
    let (link, view) = (&engine.link, engine.view());
    if engine.trusted_leader(&view) != Some(link.id) || view.members != view.committed {
        return Ok(());
    }
    let present = wanted.iter().filter_map(|slot| find(node, link, *slot)).collect();
    let next = plan(&view.members, wanted, &present, &caught_up(&engine, &view));
    let sets: Vec<_> = next.voters.iter().map(slots).collect();
    if next == view.members || (sets.first() != sets.last() && !prepare(&sets)) {
        return Ok(());
    }
    // openraft's own procedure omits the joint step where it can. With that step, no change is
    // committed without a majority of the old voters, on which `force::recover_pair` relies.
    let conditions = [
        Precondition::LastMembershipLogId { last_membership_log_id: view.members_at },
        Precondition::CommittedLeaderId {
            committed_leader_id: Leader { term: view.term, node_id: link.id },
        },
    ];
    engine.confirm().ok_or(Error::NoQuorum)?;
    let all = slots(&next.all);
    let result = engine.run(CHANGE_TIME, |raft| async move {
        raft.append_membership(next.into(), EntryPayload::Blank, conditions).await
    });
    result.and_then(Result::ok).ok_or(Error::Unknown)?;
    log::info!("log: the members are the slots {all:?}, with the voters {sets:?}");
    Ok(())
}

/// The node in a slot, if it is connected and can be a member.
fn find(node: &Node, link: &Link, slot: u32) -> Option<NodeId> {
    if slot == link.id.slot() {
        return Some(link.id);
    }
    if !link.is_up(slot) {
        return None;
    }
    match link.found.lock().get(&slot) {
        Some(Found::Node(id)) => return Some(*id),
        Some(Found::Nothing(at)) if at.elapsed() < node.context.scaled(RETRY_PERIOD) => {
            return None
        }
        _ => {}
    }
    // If the peer changes during the call, this is removed, and the answer is not kept.
    link.found.lock().insert(slot, Found::Nothing(Instant::now()));
    let id = examine(link, slot);
    *link.found.lock().get_mut(&slot)? = id.map_or(Found::Nothing(Instant::now()), Found::Node);
    id
}

fn examine(link: &Link, slot: u32) -> Option<NodeId> {
    let (own, mut peer) = (*link.log.get()?, link.identify(slot)?);
    if let Some(log) = peer.log.filter(|theirs| supersedes(own, *theirs)) {
        let (counts, request) = (link.counts(), Request::Discard.into());
        let message = Message::Request { log, from: link.id, to: peer.id, counts, request };
        link.send(slot, &message, CALL_TIME);
        peer = link.identify(slot)?;
    }
    let is_foreign = peer.log.is_some_and(|theirs| theirs != own);
    if is_foreign && link.foreign.lock().insert(peer.id) {
        log::warn!(
            "log: cannot add slot {slot}, which has the log of another cluster; if that one is \
             gone, delete /var/lib/holon/log on that node and restart its holond"
        );
    }
    (!is_foreign).then_some(peer.id)
}

/// The members that have the latest membership.
fn caught_up(engine: &Engine, view: &View) -> Ids {
    let progress = engine.raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
    progress.into_iter().filter(|(_, at)| *at >= view.members_at).map(|(id, _)| id).collect()
}

/// The next step towards the wanted membership. `present` are the wanted nodes that respond.
fn plan(now: &Members, wanted: &Slots, present: &Ids, caught_up: &Ids) -> Members {
    let [voters] = &now.voters[..] else {
        return Members { voters: Vec::from_iter(now.voters.last().cloned()), ..now.clone() };
    };
    let is_wanted = |id: &NodeId| wanted.contains(&id.slot());
    let successor = |id: &NodeId| present.iter().find(|new| new.slot() == id.slot() && *new != id);
    let mut all = &now.all | present;
    all.retain(|id| voters.contains(id) || (is_wanted(id) && successor(id).is_none()));
    if all != now.all {
        return Members { all, ..now.clone() };
    }
    // A lost node stays a voter until its successor can vote, so that the slots do not change.
    let can_vote = |id: &NodeId| match voters.contains(id) {
        true => successor(id).is_none_or(|new| !caught_up.contains(new)),
        false => present.contains(id) && caught_up.contains(id),
    };
    let mut ranked = Vec::from_iter(all.iter().copied());
    ranked.retain(|id| is_wanted(id) && can_vote(id));
    ranked.sort_by_key(|id| (!present.contains(id), !voters.contains(id), id.slot()));
    let new: Ids = ranked.into_iter().take(VOTERS_MAX).collect();
    if new == *voters || (&new & present).len() * 2 <= new.len() {
        return now.clone();
    }
    Members { voters: vec![voters.clone(), new], all }
}
