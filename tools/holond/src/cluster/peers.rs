//! Handles peers that fail or connect, and the effect on jobs.
//!
//! When a home fails, the processes of its jobs on this node are killed at once;
//! [`super::takeover`] decides later whether to restart them. A node that is cut off from a
//! possible majority fences its own restartable jobs ([`fence_own`]) before that majority can
//! restart them.

use super::membership;
use super::record::{JobRecord, JobState};
use crate::attach::reattach;
use crate::host::cgroup;
use crate::host::tasks;
use crate::job::end;
use crate::job::start;
use crate::kernel::event::Down;
use crate::node::{Node, ACTION_TIME, ANSWER_TIME};
use crate::rpc::message::{PeerReply, PeerRequest};
use crate::rpc::transport::CallError;
use holon_api::request::{Reply, Restart};
use holon_api::rows::EventRow;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The transport's: a peer not heard for so long is down, and how often each is heard.
const SILENCE_TIME: Duration = Duration::from_millis(netproto::config::SILENCE.as_ms());
const HEARTBEAT_TIME: Duration = Duration::from_millis(netproto::config::HEARTBEAT.as_ms());
/// How long a node takes to end what it must not run any longer, once it knows.
const KILL_TIME: Duration = Duration::from_millis(1800);
/// After so long a node that we see down has noticed that it does not see us, and acted on it: it
/// may have heard us until the moment when we gave it up.
pub(crate) const FENCE_TIME: Duration =
    SILENCE_TIME.saturating_add(HEARTBEAT_TIME).saturating_add(KILL_TIME);
/// About how long a message with records is to be, and a record besides its command.
const PIECE_LEN: usize = 256 << 10;
const RECORD_LEN: usize = 1024;
/// Between two questions to a home that does not answer well.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long the module's word about a lost body may come after the surrogate's end.
const WORD_TIME: Duration = Duration::from_secs(1);
const WORD_PAUSE: Duration = Duration::from_millis(20);

/// A peer is gone.
pub(crate) fn on_peer_down(node: &Arc<Node>, slot: u32, reason: Down) {
    if !node.state().peer_down(slot, reason == Down::Left) {
        return;
    }
    membership::departed::keep(node);
    node.rpc.peer_down(slot);
    node.note(EventRow {
        kind: holon_api::EventKind::NodeDown.into(),
        from: Some(node.config.name(slot)),
        reason: Some(reason.text().into()),
        ..EventRow::default()
    });
    let note = Some(format!("{}, the job's home, failed", node.config.name(slot)));
    let status = holon_api::EXIT_NODE_LOST;
    node.sessions.lose_home(slot, None, &Reply::Exited { status, note, again: true });
    reattach::clients_away(node, slot, None);
    fence_own(node);
    let orphans = node.state().jobs.alive_at(slot);
    let leftovers: Vec<(u32, u32)> = orphans.iter().map(|r| (r.job, r.restarts)).collect();
    let cleaner = node.clone();
    tasks::spawn(move || end_all(&cleaner, &leftovers));
}

/// Ends runs of jobs here: all at once, then each is waited for.
fn end_all(node: &Arc<Node>, runs: &[(u32, u32)]) {
    for (job, upto) in runs {
        end::kill_all(&cgroup::instances_of(*job, *upto));
    }
    std::thread::scope(|scope| {
        for (job, upto) in runs {
            scope.spawn(|| end::forget_logged(node, *job, *upto));
        }
    });
}

/// Without a quorum the others may start our restartable jobs again: ends them here first, unless
/// the others are too few for that too.
pub(crate) fn fence_own(node: &Arc<Node>) {
    if !node.others_may_decide(None) {
        return;
    }
    let ours = node.state().jobs.alive_at(node.own());
    for record in ours.into_iter().filter(JobRecord::runs_again) {
        log::warn!("no quorum: stopping job {}, because other nodes may restart it", record.job);
        let node = node.clone();
        tasks::spawn(move || fence(&node, record.job, "this node lost the quorum"));
    }
}

/// Ends a restartable job of ours here, so that others may start it again.
pub(crate) fn fence(node: &Arc<Node>, job: u32, reason: &str) {
    end::over(node, job, JobState::Fenced, Some(reason.into()));
    if let Some(session) = node.sessions.of_job(job) {
        session.lose(node, reason.into());
    }
}

/// Whether a first process that ended with the status of a lost node was lost with one: the module
/// says so, soon. Otherwise the program itself has chosen this status.
pub(crate) fn was_lost(node: &Arc<Node>, job: u32, pid: u32) -> bool {
    let end = Instant::now() + node.time(WORD_TIME);
    while !node.state().lost.remove(&(job, pid)) {
        if Instant::now() > end {
            return false;
        }
        std::thread::sleep(WORD_PAUSE);
    }
    true
}

/// A first process was lost with the node that it ran on: runs it again if its job wants that.
pub(crate) fn run_again_here(node: &Arc<Node>, job: u32) -> bool {
    if node.job(job).is_none_or(|record| record.restart != Restart::Exec) {
        return false;
    }
    let Some(record) = node.state().jobs.command_starts(node.own(), job) else {
        return false;
    };
    node.tell_peers(PeerRequest::Jobs { records: vec![record.clone()] });
    // A node that was merely cut off may still run it. It notices that as we do, and ends it.
    std::thread::sleep(node.time(FENCE_TIME));
    if !node.has_quorum() {
        log::warn!("no quorum: job {job} is not restarted");
        return false;
    }
    match start::respawn(node, &record) {
        Ok(()) => true,
        Err(error) => {
            log::warn!("cannot restart job {job}: {error}");
            false
        }
    }
}

/// A peer is there: tell it all that we know.
pub(crate) fn on_peer_up(node: &Arc<Node>, slot: u32) {
    if !node.state().peer_up(slot) {
        return;
    }
    membership::departed::keep(node);
    node.note(EventRow {
        kind: holon_api::EventKind::NodeUp.into(),
        to: Some(node.config.name(slot)),
        ..EventRow::default()
    });
    let node = node.clone();
    tasks::spawn(move || meet(&node, slot));
}

/// Repeats the state exchange with a peer until it succeeds or the peer is down. The peer's daemon
/// may need some time before it listens.
fn meet(node: &Arc<Node>, slot: u32) {
    while node.is_up(slot) && !exchange(node, slot) {
        // Some errors are returned immediately.
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Has all peers hear for certain what they must know within the fence's time.
pub(crate) fn meet_all(node: &Arc<Node>) {
    let peers: Vec<u32> = node.state().up.iter().copied().collect();
    for slot in peers {
        let node = node.clone();
        tasks::spawn(move || meet(&node, slot));
    }
}

/// Tells a peer what we know and learns what it knows. False if it does not answer.
fn exchange(node: &Arc<Node>, slot: u32) -> bool {
    let hello = PeerRequest::Hello(Box::new(crate::rpc::serve::own_hello(node, slot)));
    if let Err(error) = tell_records(node, slot) {
        log::info!("cannot send the job table to {}: {error}", node.config.name(slot));
        return false;
    }
    // Before it answers it tells us of its jobs.
    let Ok(PeerReply::Hello(theirs)) = node.ask(slot, hello, &[], ACTION_TIME) else {
        return false;
    };
    crate::rpc::serve::take_hello(node, slot, &theirs);
    node.state().greet(slot);
    true
}

/// Tells a peer of all jobs, in messages of bounded length. Goes before each hello, and before the
/// answer to one: who has greeted has told all that it knows.
pub(crate) fn tell_records(node: &Arc<Node>, slot: u32) -> Result<(), CallError> {
    let records: Vec<JobRecord> = node.state().jobs.all().cloned().collect();
    for records in in_pieces(records) {
        node.ask(slot, PeerRequest::Jobs { records }, &[], ANSWER_TIME)?;
    }
    Ok(())
}

/// Cuts a list so that no piece but that of a single record is longer than a message should be.
/// There is always one: whether it is answered tells whether the peer's daemon listens.
fn in_pieces(records: Vec<JobRecord>) -> Vec<Vec<JobRecord>> {
    let (mut pieces, mut piece, mut room) = (Vec::new(), Vec::new(), PIECE_LEN);
    for record in records {
        let len = record.spec_len() + record.command.len() + RECORD_LEN;
        if len > room && !piece.is_empty() {
            pieces.push(std::mem::take(&mut piece));
            room = PIECE_LEN;
        }
        piece.push(record);
        room = room.saturating_sub(len);
    }
    pieces.push(piece);
    pieces
}

/// Exchanges what is known with all peers: what one was told and did not hear is told by that.
pub(crate) fn exchange_all(node: &Arc<Node>) {
    let peers: Vec<u32> = node.state().up.iter().copied().collect();
    for slot in peers {
        let node = node.clone();
        tasks::spawn(move || {
            if !exchange(&node, slot) {
                log::info!("the state exchange with {} failed", node.config.name(slot));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::rpc::fragment::{self, Kind, Message};
    use crate::rpc::message::{ConfigWord, Hello};

    /// The message that a daemon would send, cut for the transport; none if it is too long.
    fn sent(request: &PeerRequest) -> Option<Vec<Vec<u8>>> {
        let json = serde_json::to_vec(request).expect("JSON");
        fragment::cut(&Message { id: 1, kind: Kind::Request, json, blob: Vec::new() })
    }

    #[test]
    fn long_commands_do_not_keep_nodes_apart() {
        let mut table = crate::cluster::table::JobTable::default();
        // `run -- sh -c "$(cat script)"`, and what an earlier version wrote down of it.
        for job in 1..300 {
            table.merge(JobRecord { command: "\"".repeat(1 << 20), ..record(job, 0) });
        }
        let all: Vec<JobRecord> = table.all().cloned().collect();
        let pieces = in_pieces(all.clone());
        assert_eq!(pieces.concat(), all);
        assert!(pieces.len() > 1);
        for records in pieces {
            let parts = sent(&PeerRequest::Jobs { records }).expect("short enough");
            assert!(parts.len() <= 16, "{} parts", parts.len());
        }
        assert_eq!(in_pieces(Vec::new()), [[]]);
        let hello = Hello {
            version: String::new(),
            life: 1,
            records: Vec::new(),
            job_max: 1,
            cordons: Vec::new(),
            left: Vec::new(),
            given_up: None,
            config: ConfigWord::default(),
        };
        assert_eq!(sent(&PeerRequest::Hello(Box::new(hello))).map(|parts| parts.len()), Some(1));
    }
}
