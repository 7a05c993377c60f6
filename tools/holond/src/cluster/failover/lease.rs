//! Tells the module which voters uphold this node's lease, and collects the evidence that another
//! node's lease has lapsed. See `docs/internals/cluster.md`.

pub(crate) mod eviction;

use crate::cluster::nodes::unaware;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::{agreement, Cluster};
use crate::kernel::lease::{Heard, Status};
use crate::rpc::{request, QUERY_TIME};
use holon_api::request::Restart;
use netproto::lease::{proves_silence, VoterSet, FENCED_AFTER};
use nix::errno::Errno;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The transport's timeout for a silent peer, and its heartbeat interval.
const SILENCE_TIME: Duration = Duration::from_millis(netproto::config::SILENCE.as_ms());
const HEARTBEAT_TIME: Duration = Duration::from_millis(netproto::config::HEARTBEAT.as_ms());
/// How long a node takes to kill its restartable jobs once it has lost the quorum.
const KILL_TIME: Duration = Duration::from_millis(1800);
/// After this time, a node that we see as down has noticed the disconnect too and has fenced its
/// jobs. It may have received our heartbeats until the moment we timed it out.
pub(crate) const FENCE_TIME: Duration =
    SILENCE_TIME.saturating_add(HEARTBEAT_TIME).saturating_add(KILL_TIME);
/// By how much the last datagrams of a failed node to different voters can be apart.
const SPREAD_TIME: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Where a job can have processes, which determines how long its fencing takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// They end with the lease of its home.
    Home,
    /// Other nodes have to notice the loss of its home too.
    Anywhere,
}

impl Reach {
    pub(crate) fn of(record: &JobRecord) -> Self {
        // The module lets the processes of a tandem job leave only together with its home.
        if record.is_service() || record.checkpoints.tandem && record.moving_to.is_none() {
            Self::Home
        } else {
            Self::Anywhere
        }
    }
}

/// Asks a voter for how long it has not heard from a node. The reply is `None` if it is connected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetSilence {
    slot: u32,
}
request!(GetSilence => Option<Silence>, urgent);

/// Asks a node whether its lease depends on this set of voters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HasVoters {
    slots: BTreeSet<u32>,
}
request!(HasVoters => bool, urgent);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Silence {
    /// The time since the last datagram.
    silent_ms: u64,
    /// The time since the end of the session.
    down_ms: u64,
}

impl Silence {
    /// Whether it was long enough when the question was sent, which was `asked` ago.
    fn suffices(self, cluster: &Cluster, reach: Reach, asked: Duration) -> bool {
        let (ms, needed) = match reach {
            Reach::Home => (self.silent_ms, Duration::from_millis(FENCED_AFTER.as_ms())),
            Reach::Anywhere => (self.down_ms, FENCE_TIME),
        };
        let [silence, asked, needed] =
            [ms, millis(asked), millis(cluster.node.time(needed))].map(netproto::Duration::from_ms);
        proves_silence(silence, asked, needed)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn mask(slots: &BTreeSet<u32>) -> u64 {
    slots.iter().filter_map(|slot| 1u64.checked_shl(*slot)).sum()
}

pub(crate) fn register(cluster: &Arc<Cluster>) {
    let handlers = &cluster.handlers;
    handlers.add(cluster, |cluster, GetSilence { slot }, _| {
        Ok(silence(cluster, slot).filter(|_| !unaware::has(cluster, slot)))
    });
    handlers.add(cluster, |cluster, HasVoters { slots }, _| Ok(has_voters(cluster, &slots)));
}

/// The sets of voters from each of which this node needs its lease.
fn voter_sets(cluster: &Cluster) -> Vec<VoterSet> {
    agreement::update_voters(cluster);
    cluster.state().membership.voter_sets()
}

/// Gives the current voters to the module. Returns `None` if it has no transport.
pub(crate) fn refresh(cluster: &Cluster) -> Option<Status> {
    // Held during the call, so that earlier voters never replace later ones.
    static TURN: Mutex<()> = Mutex::new(());
    let device = cluster.node.device.as_ref()?;
    let _turn = TURN.lock();
    let mut sets = voter_sets(cluster);
    sets.sort_unstable();
    sets.dedup();
    let departed = mask(&cluster.state().left);
    match device.set_voters(&sets, departed) {
        Ok(status) => Some(status),
        Err(Errno::ENOTCONN) => None,
        Err(errno) => {
            log::error!("the module has refused the voters {sets:?}: {errno}");
            None
        }
    }
}

fn has_voters(cluster: &Cluster, slots: &BTreeSet<u32>) -> bool {
    let wanted = VoterSet::of(mask(slots));
    // A set from which a replaced machine is missing only makes the lease harder to hold.
    let covers = |set: &VoterSet| set.size == wanted.size && set.slots & !wanted.slots == 0;
    voter_sets(cluster).iter().any(covers)
        && (cluster.node.device.is_none() || refresh(cluster).is_some())
}

/// Checks that every node which may run a restartable job has given the voters `next` to its
/// module, or is fenced. Otherwise returns the slot of one that has not.
pub(crate) fn homes_know(cluster: &Arc<Cluster>, next: &BTreeSet<u32>) -> Result<(), u32> {
    let mut homes = BTreeSet::new();
    for record in cluster.state().jobs.all().filter(|it| it.restart == Restart::Exec) {
        match record.state() {
            _ if record.has_exited_for_good() => {}
            JobState::Starting | JobState::Running | JobState::Finishing => {
                homes.extend([record.home].into_iter().chain(record.moving_to));
            }
            JobState::Fenced => homes.extend(record.moving_to),
            JobState::Ended | JobState::Lost => {}
        }
    }
    let (homes, request) = (Vec::from_iter(homes), HasVoters { slots: next.clone() });
    for (slot, reply) in cluster.call_each(&homes, &request, QUERY_TIME) {
        if !reply.unwrap_or_else(|_| confirm_fenced(cluster, slot, Reach::Home)) {
            return Err(slot);
        }
    }
    Ok(())
}

/// The module has the last word, because this daemon may be behind with its events.
fn silence(cluster: &Cluster, slot: u32) -> Option<Silence> {
    let down = cluster.home_down_for(slot)?;
    let silent = match cluster.node.device.as_ref().map(|device| device.heard(slot)) {
        Some(Ok(Heard::Connected) | Err(_)) => return None,
        Some(Ok(Heard::Ago(time))) => time,
        Some(Ok(Heard::Never)) | None => down,
    };
    Some(Silence { silent_ms: millis(silent), down_ms: millis(down.min(silent)) })
}

/// Whether this node's own evidence suffices, so that [`confirm_fenced`] is worth a try.
pub(crate) fn seems_fenced(cluster: &Cluster, slot: u32, reach: Reach) -> bool {
    silence(cluster, slot).is_some_and(|it| it.suffices(cluster, reach, Duration::ZERO))
}

/// Whether a majority confirms the end of the restartable runs that a node had before this call.
pub(crate) fn confirm_fenced(cluster: &Arc<Cluster>, slot: u32, reach: Reach) -> bool {
    let end = Instant::now() + cluster.node.time(SPREAD_TIME);
    loop {
        let asked = Instant::now();
        let (mut silent, mut long_enough) = (Vec::new(), Vec::new());
        let replies = cluster.start_calls(&cluster.voters(), &GetSilence { slot }, QUERY_TIME);
        for (voter, reply) in replies {
            let Ok(Some(silence)) = reply else { continue };
            silent.push(voter);
            if silence.suffices(cluster, reach, asked.elapsed()) {
                long_enough.push(voter);
            }
            if cluster.is_majority(&long_enough) {
                return true;
            }
        }
        if !cluster.is_majority(&silent) || Instant::now() >= end {
            return false;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::daemon::tests::daemon_in;
    use crate::rpc::{CallError, Envelope};

    pub(crate) const HOME: u32 = 2;

    /// Two connected nodes of three. Only the first one can send requests.
    pub(crate) fn survivors() -> [Arc<Cluster>; 2] {
        let [first, second] = [0, 1].map(|slot| daemon_in(3, slot).cluster.clone());
        first.state().peer_up(1);
        second.state().peer_up(0);
        let handlers = second.handlers.clone();
        let answer = move |slot: u32, request: &[u8], _: &[u8]| match slot {
            HOME => Err(CallError::Down),
            _ => Ok(handlers.handle(request, Envelope { from: 0, blob: Vec::new() })),
        };
        assert!(first.fake_peers.set(Box::new(answer)).is_ok());
        [first, second]
    }

    pub(crate) fn lose_home(cluster: &Cluster) {
        let long_ago = Instant::now() - Duration::from_secs(30);
        let mut state = cluster.state();
        state.peer_down(HOME, false);
        state.down_since.insert(HOME, long_ago);
        state.membership.since = long_ago;
    }

    #[test]
    fn a_home_is_fenced_only_when_a_majority_has_missed_it() {
        let [first, second] = survivors();
        first.state().jobs.merge(JobRecord { restart: Restart::Exec, ..record(7, HOME) });
        lose_home(&first);
        second.state().peer_up(HOME);
        assert!(seems_fenced(&first, HOME, Reach::Home));
        assert!(!confirm_fenced(&first, HOME, Reach::Home));
        assert_eq!(homes_know(&first, &[0, 1].into()), Err(HOME));
        lose_home(&second);
        assert!(confirm_fenced(&first, HOME, Reach::Anywhere));
        assert_eq!(homes_know(&first, &[0, 1].into()), Ok(()));
    }

    #[test]
    fn a_home_that_lacks_the_next_voters_delays_the_change() {
        let [first, _] = survivors();
        first.state().jobs.merge(JobRecord { restart: Restart::Exec, ..record(7, 1) });
        assert_eq!(homes_know(&first, &[0, 1, 2].into()), Ok(()));
        assert_eq!(homes_know(&first, &[0, 1, 3].into()), Err(1));
    }

    #[test]
    fn a_drained_node_does_not_vote_on_a_home_that_has_missed_its_return() {
        let [first, second] = survivors();
        lose_home(&first);
        lose_home(&second);
        let cordon = second.state().cordons.next(1, Some("fan".into()));
        second.state().cordons.hear(1, cordon);
        unaware::load(&second);
        let uncordon = second.state().cordons.next(1, None);
        second.state().cordons.hear(1, uncordon);
        assert!(seems_fenced(&second, HOME, Reach::Home), "it can still ask other voters");
        assert!(!confirm_fenced(&first, HOME, Reach::Home));
    }

    #[test]
    fn a_tandem_job_ends_with_the_lease_of_its_home() {
        let mut job = record(7, HOME);
        assert_eq!(Reach::of(&job), Reach::Anywhere);
        job.checkpoints.tandem = true;
        assert_eq!(Reach::of(&job), Reach::Home);
        job.moving_to = Some(1);
        assert_eq!(Reach::of(&job), Reach::Anywhere);
    }

    #[test]
    fn the_silence_must_precede_the_question() {
        let cluster = daemon_in(3, 0).cluster.clone();
        let silence = Silence { silent_ms: 7000, down_ms: 3000 };
        let suffices = |reach, ms| silence.suffices(&cluster, reach, Duration::from_millis(ms));
        assert!(suffices(Reach::Home, 2000) && !suffices(Reach::Home, 2001));
        assert!(!suffices(Reach::Anywhere, 0), "other nodes may still run a part of the job");
    }
}
