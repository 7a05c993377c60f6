//! Tracks which peers are connected, and exchanges state with them.

use super::agreement::{self, founding};
use super::failover::verdict;
use super::listener::DeathNotice;
use super::membership::{self, LogReport, Member};
use super::nodes::cordons::{self, CordonUpdate};
use super::nodes::load::{self, NodeInfo};
use super::nodes::unaware;
use super::record::JobRecord;
use super::requests::UpdateJobs;
use super::table::merge;
use super::Cluster;
use crate::config::Shared;
use crate::host::tasks;
use crate::kernel::event::Down;
use crate::rpc::{request, CallError, ACTION_TIME, QUERY_TIME};
use holon_api::rows::EventRow;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The approximate size of a message with records, and of a record without its command.
const PIECE_LEN: usize = 256 << 10;
const RECORD_LEN: usize = 1024;
/// The pause between attempts at a state exchange.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// With how many peers a node exchanges state in each period.
const PARTNERS: usize = 2;

/// Records that a peer has disconnected. Returns false if it was not connected.
pub(crate) fn on_peer_down(cluster: &Arc<Cluster>, slot: u32, reason: Down) -> bool {
    if !cluster.state().peer_down(slot, reason == Down::Left) {
        return false;
    }
    membership::departed::keep(cluster);
    cluster.rpc.peer_down(slot);
    agreement::peer_changed(cluster, slot);
    cluster.node.note(EventRow {
        kind: holon_api::EventKind::NodeDown.into(),
        from: Some(cluster.node.config.name(slot)),
        reason: Some(reason.text().into()),
        ..EventRow::default()
    });
    true
}

/// Records that a peer has connected, and starts a state exchange with it.
pub(crate) fn on_peer_up(cluster: &Arc<Cluster>, slot: u32) {
    if !cluster.state().peer_up(slot) {
        return;
    }
    membership::departed::keep(cluster);
    agreement::peer_changed(cluster, slot);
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

/// Exchanges state with all peers, with retries, for changes that must arrive within the
/// fence time.
pub(crate) fn meet_all(cluster: &Arc<Cluster>) {
    let peers: Vec<u32> = cluster.state().up.iter().copied().collect();
    for slot in peers {
        let cluster = cluster.clone();
        tasks::spawn(move || meet(&cluster, slot));
    }
}

/// Exchanges state with a peer once. Returns false if that fails.
fn exchange(cluster: &Arc<Cluster>, slot: u32) -> bool {
    let hello = own_hello(cluster, slot);
    if let Err(error) = send_records(cluster, slot) {
        log::info!("cannot send the job table to {}: {error}", cluster.node.config.name(slot));
        return false;
    }
    // The peer sends its job records before its reply.
    let Ok(theirs) = cluster.call(slot, &hello, ACTION_TIME) else {
        return false;
    };
    merge_hello(cluster, slot, &theirs);
    cluster.state().mark_synced(slot);
    true
}

/// Sends all job records to a peer, in messages of bounded size. This precedes each [`Hello`] in
/// either direction, so a peer that has sent one has also sent its records.
pub(crate) fn send_records(cluster: &Arc<Cluster>, slot: u32) -> Result<(), CallError> {
    let records: Vec<JobRecord> = cluster.state().jobs.all().cloned().collect();
    for records in in_pieces(records) {
        cluster.call(slot, &UpdateJobs { records }, QUERY_TIME)?;
    }
    Ok(())
}

/// Splits records into batches of about [`PIECE_LEN`]. There is always at least one, so that the
/// reply shows whether the peer's daemon is listening.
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

/// Exchanges state with all peers once, which repairs any updates that were missed.
pub(crate) fn exchange_all(cluster: &Arc<Cluster>) {
    let peers: Vec<u32> = cluster.state().up.iter().copied().collect();
    catch_up(cluster, peers);
}

/// Starts a state exchange with each of these peers. One that fails is repeated in the next period.
fn catch_up(cluster: &Arc<Cluster>, peers: impl IntoIterator<Item = u32>) {
    for slot in peers.into_iter().filter(|slot| cluster.is_up(*slot)) {
        let cluster = cluster.clone();
        tasks::spawn(move || {
            if !exchange(&cluster, slot) {
                log::info!("the state exchange with {} failed", cluster.node.config.name(slot));
                cluster.state().behind.insert(slot);
            }
        });
    }
}

/// Starts a state exchange with the peers that have missed an update from this node.
pub(crate) fn exchange_behind(cluster: &Arc<Cluster>) {
    let behind = std::mem::take(&mut cluster.state().behind);
    catch_up(cluster, behind);
}

/// Exchanges state with the partners of this round. That spreads the updates whose sender failed
/// before it had reached everyone.
pub(crate) fn exchange_round(cluster: &Arc<Cluster>, round: u64) {
    for slot in partners(&cluster.all_up(), cluster.node.own(), round) {
        if !exchange(cluster, slot) {
            log::info!("the state exchange with {} failed", cluster.node.config.name(slot));
            cluster.state().loads.remove(&slot);
        }
    }
}

/// Takes the peers in turn. Each node starts after its own slot, which spreads the requests evenly.
fn partners(up: &[u32], own: u32, round: u64) -> Vec<u32> {
    let (after, before) = (up.iter().filter(|it| **it > own), up.iter().filter(|it| **it < own));
    let peers: Vec<u32> = after.chain(before).copied().collect();
    let first = (round * PARTNERS as u64).checked_rem(peers.len() as u64).unwrap_or(0);
    peers.iter().cycle().skip(first as usize).take(PARTNERS.min(peers.len())).copied().collect()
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
    /// The sender's load, so that nobody needs to poll a node that connects.
    pub(crate) load: NodeInfo,
    /// Absent if the sender runs release 0.1.0.
    #[serde(default)]
    pub(crate) log: Option<LogReport>,
}
request!(Hello => Hello);

/// The parts of a node's configuration and membership that its peers compare with their own.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct MembershipReport {
    /// The settings that must be the same on all nodes.
    pub(crate) shared: Shared,
    /// The sender's membership state.
    pub(crate) member: Member,
}

/// This node's state for a peer. The job records are sent after this snapshot is taken, so a peer
/// that learns that this node is sealed also has all decisions that preceded that.
pub(crate) fn own_hello(cluster: &Cluster, to: u32) -> Hello {
    let given_up = verdict::given_up(cluster, to);
    let (shared, load) = (cluster.node.config.shared(), load::info(cluster));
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
        load,
        log: Some(founding::report(cluster, &state)),
    }
}

/// Ends the calls that a peer's previous daemon has left unanswered, some of which would wait for
/// an hour. The latest may have reached the new daemon, so that gets time to answer.
fn expire_calls(cluster: &Arc<Cluster>, slot: u32) {
    let (cluster, calls) = (cluster.clone(), cluster.rpc.pending(slot));
    if !calls.is_empty() {
        tasks::spawn(move || {
            std::thread::sleep(cluster.node.time(QUERY_TIME));
            cluster.rpc.expire(&calls);
        });
    }
}

/// Merges a peer's state into ours.
pub(crate) fn merge_hello(cluster: &Arc<Cluster>, from: u32, hello: &Hello) {
    cluster.state().jobs.note_number(hello.job_max);
    cluster.state().note_load(from, hello.load.clone());
    unaware::heard(cluster, from, &hello.cordons, &hello.left);
    for (slot, update) in &hello.cordons {
        cordons::receive(cluster, *slot, update.clone());
    }
    let old_life = cluster.state().lives.insert(from, hello.life);
    // Its previous daemon may have started a session for a client, and exited before its hello.
    if old_life != Some(hello.life) {
        if hello.version != env!("CARGO_PKG_VERSION") {
            log::info!("{} runs holond {}", cluster.node.config.name(from), hello.version);
        }
        cluster.listener().peer_daemon_seen(from);
    }
    if old_life.is_some_and(|life| life != hello.life) {
        cluster.state().membership.forget(from);
        cluster.listener().peer_daemon_restarted(from, hello.life);
        expire_calls(cluster, from);
    }
    if let Some(lives) = &hello.given_up {
        cluster.listener().declared_dead_by(from, lives);
    }
    let has_changed = {
        let mut state = cluster.state();
        state.up.contains(&from) && {
            state.shared.insert(from, hello.config.shared.clone());
            state.membership.said.insert(from, hello.config.member.clone());
            hello.log.is_some_and(|report| founding::heard(&mut state, from, report))
        }
    };
    cluster.listener().membership_reported();
    if has_changed {
        agreement::peer_changed(cluster, from);
    }
    merge::take(cluster, hello.records.clone());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::rpc::fragment::{self, Kind};
    use crate::rpc::Request;

    /// The message that a daemon would send, cut for the transport; none if it is too long.
    fn sent(request: &impl Request) -> Option<Vec<Vec<u8>>> {
        let json = crate::rpc::encode_request(request).expect("JSON");
        fragment::cut(1, Kind::Request, &json, &[]).map(Iterator::collect)
    }

    #[test]
    fn partners_cover_all_peers_and_spread_evenly() {
        assert_eq!(partners(&[4], 4, 9), [0; 0]);
        assert_eq!(partners(&[4, 7], 7, 9), [4]);
        assert_eq!(partners(&[0, 1, 2], 1, 9), [2, 0]);
        let up: Vec<u32> = (0..64).collect();
        let met: std::collections::BTreeSet<u32> =
            (5..37).flat_map(|round| partners(&up, 9, round)).collect();
        assert!(met.len() == 63 && !met.contains(&9));
        let chosen: Vec<u32> = up.iter().flat_map(|own| partners(&up, *own, 5)).collect();
        assert!(up.iter().all(|slot| chosen.iter().filter(|it| *it == slot).count() == PARTNERS));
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
            load: NodeInfo::default(),
            log: None,
        };
        assert_eq!(sent(&hello).map(|parts| parts.len()), Some(1));
    }
}
