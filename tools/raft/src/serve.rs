//! Answers the requests of other nodes, and of this one.

use crate::engine::{Engine, Raft};
use crate::format::{Entry, Position, Vote};
use crate::node::Node;
use crate::transfer::Piece;
use crate::wire::{Message, Reply, Request, SERVE_TIME};
use crate::{force, NodeId};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use std::time::Duration;

pub(crate) fn receive(node: &Node, message: Message) -> Reply {
    let engine = node.engine();
    let link = &engine.link;
    match message {
        Message::Identify => Reply::Identity(engine.identity()),
        Message::Request { to, .. } if to.slot() != link.id.slot() => {
            link.send(to.slot(), &message, SERVE_TIME)
        }
        Message::Request { log, from, to, counts, request } => {
            if to == link.id && link.log.get().is_none() {
                match engine.store.adopt(log) {
                    Ok(own) => _ = link.log.set(own),
                    Err(error) => log::warn!("log: {error}"),
                }
            }
            if to != link.id || link.log.get() != Some(&log) || !link.accept(&counts) {
                return Reply::Stranger;
            }
            let reply = serve(node, &engine, from, *request, SERVE_TIME);
            Reply::Counted(link.counts(), reply.into())
        }
    }
}

/// Calls a member, which may be this node.
pub(crate) fn call(
    node: &Node,
    engine: &Engine,
    to: NodeId,
    request: Request,
    timeout: Duration,
) -> Reply {
    if to == engine.link.id {
        serve(node, engine, to, request, timeout)
    } else {
        engine.link.call(to, request, timeout)
    }
}

fn serve(node: &Node, engine: &Engine, from: NodeId, request: Request, time: Duration) -> Reply {
    let done = |result: std::io::Result<()>| {
        result.inspect_err(|error| log::warn!("log: {error}")).ok().map(|()| Reply::Done)
    };
    let reply = match request {
        Request::Confirm => return confirm(engine, from, None),
        Request::Ping { applied } => return confirm(engine, from, Some(applied)),
        Request::Check => {
            node.context.signals.raise(|flags| flags.check = true);
            Some(Reply::Done)
        }
        Request::Force => done(force::take_over(node, engine, engine.link.id)),
        Request::Discard => done(node.discard(engine)),
        Request::Snapshot(piece) => take_piece(engine, piece, time),
        request => engine.run(time, |raft| pass_to_raft(raft, request)).flatten(),
    };
    reply.unwrap_or(Reply::Unknown)
}

fn take_piece(engine: &Engine, piece: Piece, time: Duration) -> Option<Reply> {
    let all = piece.after(engine.incoming.lock().take())?;
    if !all.is_last {
        *engine.incoming.lock() = Some(all);
        return Some(Reply::Done);
    }
    engine.run(time, |raft| pass_to_raft(raft, Request::Snapshot(all))).flatten()
}

fn confirm(engine: &Engine, from: NodeId, applied: Option<u64>) -> Reply {
    let view = engine.view();
    let is_leader = view.leader == Some(engine.link.id) && engine.may_have_quorum(&view);
    if !is_leader || !view.members.all.contains(&from) {
        return Reply::Refused;
    }
    if applied >= Some(view.applied) && engine.trusted_leader(&view).is_some() {
        return Reply::Leading(view.applied);
    }
    engine.resume(Some(from));
    engine.confirm().map_or(Reply::Refused, Reply::Leading)
}

async fn pass_to_raft(raft: Raft, request: Request) -> Option<Reply> {
    Some(match request {
        Request::Vote { vote, last, is_pre_vote } if !vote.is_elected => {
            let rpc = VoteRequest::new(vote.into(), last.map(Into::into));
            let reply = if is_pre_vote { raft.pre_vote(rpc).await } else { raft.vote(rpc).await };
            let reply = reply.ok()?;
            let (vote, last) = (reply.vote.into(), reply.last_log_id.map(Into::into));
            Reply::Vote { vote, last, is_granted: reply.vote_granted }
        }
        Request::Append { vote, after, entries, commit } if is_valid(vote, after, &entries) => {
            let rpc = AppendEntriesRequest {
                vote: vote.into(),
                prev_log_id: after.map(Into::into),
                entries: entries.into_iter().map(Into::into).collect(),
                leader_commit: commit.map(Into::into),
            };
            match raft.append_entries(rpc).await.ok()? {
                Ok(last) => Reply::Appended(last.map(Into::into)),
                Err(AppendError::Conflict { log_id, .. }) => Reply::Conflict(log_id.into()),
                Err(AppendError::HigherVote(vote)) => Reply::Follows(vote.into()),
            }
        }
        Request::Snapshot(Piece { vote, snapshot, .. }) if is_valid(vote, snapshot.at, &[]) => {
            let reply = raft.install_full_snapshot(vote.into(), snapshot.into_raft()).await;
            Reply::Follows(reply.ok()?.vote.into())
        }
        Request::Propose(entry) => match raft.client_write(entry).await {
            Ok(written) => Reply::Applied { index: written.log_id.index, answer: written.data },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Reply::Refused,
            Err(_) => Reply::Unknown,
        },
        _ => Reply::Refused,
    })
}

/// Whether that leader can have these entries in this order, which openraft takes for granted.
fn is_valid(vote: Vote, mut last: Option<Position>, entries: &[Entry]) -> bool {
    for Entry { at, .. } in entries {
        if Some(*at) <= last || at.index.checked_sub(1) != last.map(|it| it.index) {
            return false;
        }
        last = Some(*at);
    }
    vote.is_elected && last.is_none_or(|at| (at.term, at.leader) <= (vote.term, vote.node))
}
