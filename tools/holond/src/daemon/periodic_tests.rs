//! Counts the requests that the periodic work sends.

use super::*;
use crate::cluster::nodes::load::NodeInfo;
use crate::rpc::CallError;
use parking_lot::Mutex;

/// A node whose peers are all connected and synchronized.
struct Fixture {
    daemon: Arc<Daemon>,
    /// The target of each request.
    sent: Arc<Mutex<Vec<u32>>>,
    /// The peers whose daemon does not respond.
    stopped: Arc<Mutex<Vec<u32>>>,
}

/// A peer in the same state as the sender.
fn answer(request: &[u8]) -> Vec<u8> {
    let (name, body) = std::str::from_utf8(request).expect("text").split_once('\n').expect("named");
    let reply = match name {
        "GetLoad" => serde_json::to_string(&NodeInfo::default()).expect("JSON"),
        "Hello" => body.into(),
        _ => "null".into(),
    };
    format!("{{\"Ok\":{reply}}}").into_bytes()
}

impl Fixture {
    fn new(nodes: u32, own: u32) -> Self {
        let daemon = crate::daemon::tests::daemon_in(nodes, own);
        let this = Self { daemon, sent: Arc::default(), stopped: Arc::default() };
        let (cluster, sent, stopped) =
            (&this.daemon.cluster, this.sent.clone(), this.stopped.clone());
        let peers = move |slot: u32, request: &[u8], _: &[u8]| {
            sent.lock().push(slot);
            let is_stopped = stopped.lock().contains(&slot);
            (!is_stopped).then(|| answer(request)).ok_or(CallError::TimedOut)
        };
        assert!(cluster.fake_peers.set(Box::new(peers)).is_ok());
        for slot in (0..nodes).filter(|slot| *slot != own) {
            let mut state = cluster.state();
            state.peer_up(slot);
            state.mark_synced(slot);
        }
        load::refresh_loads(cluster);
        this
    }

    /// Runs some ticks, each to its end, and returns the targets of their requests.
    fn run(&self, ticks: u64) -> Vec<u32> {
        self.sent.lock().clear();
        let (mut pace, mut work) = (Pace::default(), PeerWork::default());
        for count in 1..=ticks {
            work.tick(&self.daemon.cluster, count, pace.due(&self.daemon.jobs, count));
            for task in [&work.silent, &work.predecessor, &work.exchange] {
                assert!(task.0.as_ref().is_none_or(|ended| ended.recv().is_err()));
            }
        }
        self.sent.lock().clone()
    }
}

#[test]
fn an_idle_node_sends_as_many_requests_among_64_nodes_as_among_3() {
    for nodes in [3, 64] {
        // Two rounds with two partners and two requests each, and four polls of the predecessor.
        assert_eq!(Fixture::new(nodes, 0).run(60).len(), 8, "the first of {nodes}");
        assert_eq!(Fixture::new(nodes, 2).run(60).len(), 12, "the third of {nodes}");
    }
}

#[test]
fn placement_polls_all_peers_and_drops_those_that_do_not_reply() {
    let node = Fixture::new(64, 2);
    node.sent.lock().clear();
    node.stopped.lock().extend(0..64);
    placement::poll_all(&node.daemon.placement);
    placement::poll_all(&node.daemon.placement);
    assert_eq!(node.sent.lock().len(), 63);
    assert_eq!(load::silent(&node.daemon.cluster).len(), 63);
    node.stopped.lock().clear();
    node.daemon.jobs.note_activity();
    node.run(1);
    assert_eq!(load::silent(&node.daemon.cluster), [0; 0]);
}

#[test]
fn a_node_notices_that_all_daemons_before_it_have_stopped_and_that_they_are_back() {
    let node = Fixture::new(64, 2);
    node.stopped.lock().extend([0, 1]);
    assert_eq!(node.run(SLOW_TICKS), [1, 0]);
    assert_eq!(load::silent(&node.daemon.cluster), [0, 1]);
    node.stopped.lock().clear();
    assert_eq!(node.run(3), [0, 1]);
    assert_eq!(load::silent(&node.daemon.cluster), [0; 0]);
}

#[test]
fn a_peer_that_has_missed_an_update_gets_an_exchange_out_of_turn() {
    let cluster = crate::daemon::tests::daemon_of(64).cluster.clone();
    let (sender, requests) = channel();
    let peers = move |slot: u32, _: &[u8], _: &[u8]| {
        let _ = sender.send(slot);
        Err(CallError::TimedOut)
    };
    assert!(cluster.fake_peers.set(Box::new(peers)).is_ok());
    cluster.state().up.extend(1..64);
    cluster.state().behind.insert(40);
    peers::exchange_behind(&cluster);
    assert_eq!(requests.recv_timeout(crate::rpc::ACTION_TIME), Ok(40));
}
