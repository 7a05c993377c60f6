//! Tracks which peers are connected, and exchanges state with them.

use super::cordons::{self, CordonUpdate};
use super::membership::{self, Member};
use super::record::JobRecord;
use super::requests::UpdateJobs;
use super::verdict::{self, DeathNotice};
use super::{merge, Cluster};
use crate::config::Shared;
use crate::host::tasks;
use crate::kernel::event::Down;
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use holon_api::rows::EventRow;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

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

/// Records that a peer has disconnected. Returns false if it was not connected.
pub(crate) fn on_peer_down(cluster: &Arc<Cluster>, slot: u32, reason: Down) -> bool {
    if !cluster.state().peer_down(slot, reason == Down::Left) {
        return false;
    }
    membership::departed::keep(cluster);
    cluster.rpc.peer_down(slot);
    cluster.node.note(EventRow {
        kind: holon_api::EventKind::NodeDown.into(),
        from: Some(cluster.node.config.name(slot)),
        reason: Some(reason.text().into()),
        ..EventRow::default()
    });
    true
}

/// A peer is there: tell it all that we know.
pub(crate) fn on_peer_up(cluster: &Arc<Cluster>, slot: u32) {
    if !cluster.state().peer_up(slot) {
        return;
    }
    membership::departed::keep(cluster);
    cluster.node.note(EventRow {
        kind: holon_api::EventKind::NodeUp.into(),
        to: Some(cluster.node.config.name(slot)),
        ..EventRow::default()
    });
    let cluster = cluster.clone();
    tasks::spawn(move || meet(&cluster, slot));
}

/// Repeats the state exchange with a peer until it succeeds or the peer is down. The peer's daemon
/// may need some time before it listens.
fn meet(cluster: &Arc<Cluster>, slot: u32) {
    while cluster.is_up(slot) && !exchange(cluster, slot) {
        // Some errors are returned immediately.
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// Has all peers hear for certain what they must know within the fence's time.
pub(crate) fn meet_all(cluster: &Arc<Cluster>) {
    let peers: Vec<u32> = cluster.state().up.iter().copied().collect();
    for slot in peers {
        let cluster = cluster.clone();
        tasks::spawn(move || meet(&cluster, slot));
    }
}

/// Tells a peer what we know and learns what it knows. False if it does not answer.
fn exchange(cluster: &Arc<Cluster>, slot: u32) -> bool {
    let hello = own_hello(cluster, slot);
    if let Err(error) = send_records(cluster, slot) {
        log::info!("cannot send the job table to {}: {error}", cluster.node.config.name(slot));
        return false;
    }
    // Before it answers it tells us of its jobs.
    let Ok(theirs) = cluster.call(slot, &hello, ACTION_TIME) else {
        return false;
    };
    merge_hello(cluster, slot, &theirs);
    cluster.state().mark_synced(slot);
    true
}

/// Tells a peer of all jobs, in messages of bounded length. Goes before each hello, and before the
/// answer to one: who has greeted has told all that it knows.
pub(crate) fn send_records(cluster: &Arc<Cluster>, slot: u32) -> Result<(), CallError> {
    let records: Vec<JobRecord> = cluster.state().jobs.all().cloned().collect();
    for records in in_pieces(records) {
        cluster.call(slot, &UpdateJobs { records }, QUERY_TIME)?;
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
pub(crate) fn exchange_all(cluster: &Arc<Cluster>) {
    let peers: Vec<u32> = cluster.state().up.iter().copied().collect();
    for slot in peers {
        let cluster = cluster.clone();
        tasks::spawn(move || {
            if !exchange(&cluster, slot) {
                log::info!("the state exchange with {} failed", cluster.node.config.name(slot));
            }
        });
    }
}

/// The state that two daemons exchange when they connect, and periodically afterwards.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The daemon's version.
    pub(crate) version: String,
    /// Identifies this start of the daemon.
    pub(crate) life: u64,
    /// Always empty: the records are sent beforehand, in [`UpdateJobs`].
    pub(crate) records: Vec<JobRecord>,
    /// The latest job number that the sender knows.
    pub(crate) job_max: u32,
    /// The latest cordon update for each node.
    pub(crate) cordons: Vec<(u32, CordonUpdate)>,
    /// The drained nodes that have left the cluster.
    #[serde(default)]
    pub(crate) left: Vec<u32>,
    /// Present if the sender has declared the receiver dead.
    #[serde(default)]
    pub(crate) given_up: Option<DeathNotice>,
    /// The sender's shared settings and membership.
    pub(crate) config: MembershipReport,
}

/// The parts of a node's configuration and membership that its peers compare with their own.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MembershipReport {
    /// All that must be the same everywhere.
    pub(crate) shared: Shared,
    /// Who decides, as it knows it.
    pub(crate) member: Member,
}

/// What this node knows, for a peer. The jobs are told after it was made: who hears of new members
/// hears of all that was decided before them.
pub(crate) fn own_hello(cluster: &Cluster, to: u32) -> Hello {
    let given_up = verdict::given_up(cluster, to);
    let shared = cluster.node.config.shared();
    let state = cluster.state();
    let config = MembershipReport { shared, member: state.membership.ours.clone() };
    Hello {
        version: env!("CARGO_PKG_VERSION").into(),
        life: cluster.node.life,
        records: Vec::new(),
        job_max: state.jobs.last_number(),
        cordons: state.cordons.updates(),
        left: state.left.iter().copied().collect(),
        given_up,
        config,
    }
}

/// Learns what another node knows.
pub(crate) fn merge_hello(cluster: &Arc<Cluster>, from: u32, hello: &Hello) {
    if hello.version != env!("CARGO_PKG_VERSION") {
        log::warn!(
            "{} runs holond {}: install the same version on all nodes",
            cluster.node.config.name(from),
            hello.version
        );
    }
    cluster.state().jobs.note_number(hello.job_max);
    for (slot, update) in &hello.cordons {
        cordons::receive(cluster, *slot, update.clone());
    }
    let old_life = cluster.state().lives.insert(from, hello.life);
    // Its last daemon may have given a client a session, and ended before its hello.
    if old_life != Some(hello.life) {
        cluster.listener().peer_daemon_seen(from);
    }
    if old_life.is_some_and(|life| life != hello.life) {
        cluster.state().membership.forget(from);
        cluster.listener().peer_daemon_restarted(from, hello.life);
    }
    if let Some(lives) = &hello.given_up {
        cluster.listener().declared_dead_by(from, lives);
    }
    // Before this node looks at whether others may decide.
    let is_news = cluster.state().merge_left(&hello.left);
    if is_news {
        membership::departed::keep(cluster);
    }
    membership::heard(cluster, from, hello.config.clone());
    merge::take(cluster, hello.records.clone());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::rpc::fragment::{self, Kind, Message};
    use crate::rpc::Request;

    /// The message that a daemon would send, cut for the transport; none if it is too long.
    fn sent(request: &impl Request) -> Option<Vec<Vec<u8>>> {
        let json = crate::rpc::encode_request(request).expect("JSON");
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
            let parts = sent(&UpdateJobs { records }).expect("short enough");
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
            config: MembershipReport::default(),
        };
        assert_eq!(sent(&hello).map(|parts| parts.len()), Some(1));
    }
}
