//! The transport's guarantees, tested one at a time between two nodes.

mod sim;

use netproto::limits::DATAGRAM_LEN_MAX;
use netproto::{Class, DatagramError, DownReason, Event, PeerState, SendError};
use sim::{Sim, MS, SECOND};

/// Default times: see `Config::new`.
const HEARTBEAT: u64 = 200 * MS;
const SILENCE: u64 = 4 * SECOND;

fn pair(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 2);
    sim.connect();
    sim
}

#[test]
fn connects_within_a_round_trip_or_two() {
    let mut sim = Sim::new(1, 2);
    sim.run_until(2 * MS, "both up", Sim::all_up);
    assert_eq!(sim.events.len(), 2);
}

#[test]
fn messages_of_every_length_arrive_whole() {
    let mut sim = pair(2);
    let most = netproto::limits::MESSAGE_LEN_MAX - 24;
    for class in Class::ALL {
        for len in [0, 1, 1200, 1291, 1292, 1293, 4096, 40_000, most - 1, most] {
            assert_eq!(sim.send(0, 1, class, len), Ok(()));
            assert_eq!(sim.send(1, 0, class, len), Ok(()));
        }
        assert_eq!(sim.send(0, 1, class, most + 1), Err(SendError::TooLong));
    }
    sim.run_until(SECOND, "all arrived", |sim| sim.oracle.outstanding() == 0);
    assert_eq!(sim.oracle.delivered, 60);
    assert_eq!(sim.transport(0).counters().rx_bad, [0; DatagramError::COUNT]);
    assert_eq!(sim.transport(0).counters().tx_fragments_again, 0);
}

/// Each exchange is a write of one page and its reply. Both nodes take a moment to answer.
#[test]
fn a_short_exchange_is_not_paced_and_needs_no_separate_acknowledgement() {
    let mut sim = pair(5);
    let exchange = |sim: &mut Sim| {
        let sent = |sim: &mut Sim| [0, 1].map(|node| sim.transport(node).counters().tx_datagrams);
        let before = sent(sim);
        let mut at_once = [0; 2];
        for (from, len) in [(0, 4300), (1, 200)] {
            assert_eq!(sim.send(from, 1 - from, Class::Control, len), Ok(()));
            at_once[from] = sent(sim)[from] - before[from];
            sim.run_until(SECOND, "it has arrived", |sim| sim.oracle.outstanding() == 0);
            sim.run_for(MS / 5);
        }
        let after = sent(sim);
        (at_once, [0, 1].map(|node| after[node] - before[node]))
    };
    let all: Vec<_> = (0..20).map(|_| exchange(&mut sim)).collect();
    assert!(all[5..].iter().all(|it| *it == ([4, 1], [4, 1])), "{all:?}");
}

/// The exchanges yield no sample of the round-trip time, so the pacer keeps its low rate.
#[test]
fn exchanges_faster_than_the_pacer_do_not_hold_up_other_messages() {
    let mut sim = pair(6);
    let deliver = |sim: &mut Sim, from, class, len| {
        assert_eq!(sim.send(from, 1 - from, class, len), Ok(()));
        sim.run_until(200 * MS, "it has arrived", |sim| sim.oracle.outstanding() == 0);
    };
    sim.net.each_path(|path| path.delay_min_ns = 10 * MS);
    deliver(&mut sim, 0, Class::Bulk, 20_000);
    for round in 0..2000 {
        if round == 3 {
            sim.net.each_path(|path| path.delay_min_ns = MS / 10);
        }
        deliver(&mut sim, 0, Class::Control, 4300);
        deliver(&mut sim, 1, Class::Control, 200);
    }
    deliver(&mut sim, 0, Class::Bulk, 100);
}

#[test]
fn an_empty_message_is_a_message() {
    let mut sim = pair(3);
    let (now, peer) = (sim.now(), sim::slot(1));
    sim.nodes[1].is_lazy = true;
    let kind = netproto::Kind(9);
    assert_eq!(sim.transport(0).send(now, peer, Class::Bulk, kind, &[]), Ok(()));
    sim.drain(0);
    sim.run_for(10 * MS);
    let message = sim.transport(1).poll_message().expect("arrived");
    assert_eq!((message.kind, message.payload.len()), (kind, 0));
}

#[test]
fn a_dead_peer_is_reported_in_time_and_with_its_reason() {
    let mut sim = pair(4);
    sim.run_for(10 * SECOND);
    let died_ns = sim.now_ns;
    sim.crash(1);
    sim.run_for(10 * SECOND);
    let [(at_ns, 0, 1, Some(DownReason::Silence))] = sim.oracle.downs[..] else {
        panic!("{:?}", sim.oracle.downs);
    };
    assert!(at_ns - died_ns <= SILENCE + MS && at_ns - died_ns >= SILENCE - SECOND - HEARTBEAT);
    assert_eq!(sim.send(0, 1, Class::Control, 1), Err(SendError::Down));
}

#[test]
fn the_time_scale_stretches_detection() {
    let mut sim = Sim::with(5, 2, |config| config.timescale = 10);
    sim.connect();
    sim.run_for(10 * SECOND);
    sim.crash(1);
    sim.run_for(29 * SECOND);
    assert_eq!(sim.oracle.downs.len(), 0);
    sim.run_for(12 * SECOND);
    assert_eq!(sim.oracle.downs.len(), 1);
}

#[test]
fn loss_does_not_end_a_session() {
    let mut sim = Sim::new(6, 2);
    sim.net.each_path(|path| path.loss_ppm = 50_000);
    sim.net.each_path(|path| path.delay_mean_ns = 2 * MS);
    sim.connect();
    for _ in 0..1200 {
        sim.run_for(500 * MS);
        let _ = sim.send(0, 1, Class::Bulk, 20_000);
        let _ = sim.send(1, 0, Class::Fault, 100);
    }
    assert_eq!(sim.oracle.downs.len(), 0);
    sim.run_until(5 * SECOND, "all arrived", |sim| sim.oracle.outstanding() == 0);
    assert_eq!(sim.oracle.delivered, 2400);
}

#[test]
fn a_restart_ends_what_was_in_flight() {
    let mut sim = pair(7);
    sim.net.path(0, 1).delay_min_ns = 50 * MS;
    assert_eq!(sim.send(0, 1, Class::Control, 3000), Ok(()));
    assert_eq!(sim.send(1, 0, Class::Control, 3000), Ok(()));
    sim.start(1);
    let old = sim::incarnation(1, 1);
    let new = sim::incarnation(1, 2);
    sim.run_until(SECOND, "up again", |sim| sim.oracle.ups == 4);
    let peer = sim::slot(1);
    let about: Vec<Event> = sim.events.iter().filter(|e| e.1 == 0).map(|e| e.2).collect();
    let expected = [
        Event::Up { slot: peer, incarnation: old },
        Event::Restarted { slot: peer, old, new },
        Event::Up { slot: peer, incarnation: new },
    ];
    assert_eq!(about, expected);
    sim.run_for(SECOND);
    // The old incarnation's message was already in flight, so it may be delivered. The message
    // addressed to that incarnation must not reach the new one.
    assert!(sim.oracle.delivered <= 1);
    assert_eq!(sim.send(0, 1, Class::Control, 10), Ok(()));
    sim.run_until(SECOND, "new message", |sim| sim.oracle.outstanding() == 0);
}

#[test]
fn a_one_way_cut_takes_both_down_and_heals() {
    let mut sim = pair(8);
    sim.run_for(SECOND);
    sim.net.path(1, 0).is_cut = true;
    sim.run_for(2 * SILENCE + SECOND);
    let down = |node: usize| sim.oracle.downs.iter().filter(|down| down.1 == node).count();
    assert_eq!((down(0), down(1)), (1, 1), "{:?}", sim.oracle.downs);
    assert_eq!(sim.oracle.ups, 2, "no session over a one-way path");
    sim.net.path(1, 0).is_cut = false;
    sim.run_until(2 * HEARTBEAT, "up after the cut", Sim::all_up);
    assert_eq!(sim.send(1, 0, Class::Bulk, 10_000), Ok(()));
    sim.run_until(SECOND, "message", |sim| sim.oracle.outstanding() == 0);
}

#[test]
fn a_short_cut_loses_nothing() {
    let mut sim = pair(9);
    for _ in 0..20 {
        assert_eq!(sim.send(0, 1, Class::Bulk, 30_000), Ok(()));
    }
    sim.net.each_path(|path| path.is_cut = true);
    sim.run_for(3 * SECOND);
    sim.net.each_path(|path| path.is_cut = false);
    sim.run_until(3 * SECOND, "all arrived", |sim| sim.oracle.outstanding() == 0);
    assert_eq!((sim.oracle.delivered, sim.oracle.downs.len()), (20, 0));
}

#[test]
fn faults_overtake_a_flood() {
    let mut sim = pair(10);
    while sim.send(0, 1, Class::Bulk, 60_000).is_ok() {}
    sim.run_for(50_000);
    let before = sim.oracle.delivered;
    assert_eq!(sim.send(0, 1, Class::Fault, 100), Ok(()));
    let backlog = sim.oracle.outstanding();
    sim.run_until(MS, "fault", |sim| sim.oracle.delivered > before);
    assert!(sim.oracle.outstanding() + 2 >= backlog, "the fault came among the first");
    sim.run_until(10 * SECOND, "the rest", |sim| sim.oracle.outstanding() == 0);
    assert!(sim.events.iter().any(|e| matches!(e.2, Event::Writable { class: Class::Bulk, .. })));
}

/// Queued together, the higher class leaves first, however long the lower one has waited.
#[test]
fn the_highest_class_is_first_in_the_datagram() {
    let mut sim = pair(16);
    sim.run_for(SECOND);
    sim.net.record = Some(Vec::new());
    let (now, peer) = (sim.now(), sim::slot(1));
    for class in [Class::Bulk, Class::Control, Class::Fault] {
        let outcome = sim.transport(0).send(now, peer, class, netproto::Kind(1), &[&[0; 600]]);
        assert_eq!(outcome, Ok(()));
    }
    sim.nodes[1].is_lazy = true;
    sim.drain(0);
    let record = sim.net.record.take().expect("recorded");
    let classes = record.iter().map(|(_, _, bytes)| (bytes[48], bytes[49]));
    assert_eq!(classes.collect::<Vec<_>>(), [(1, 0), (1, 1), (1, 2)]);
}

/// A blocked sender makes progress even if the packet with new credit is lost.
#[test]
fn lost_credit_does_not_stall_the_sender() {
    let mut sim = pair(17);
    sim.nodes[1].is_lazy = true;
    while sim.send(0, 1, Class::Control, 900).is_ok() {}
    sim.run_for(20 * SECOND);
    // The receiver consumes all messages while its packets are being dropped.
    sim.net.path(1, 0).is_cut = true;
    sim.nodes[1].is_lazy = false;
    sim.drain(1);
    sim.run_for(MS);
    sim.net.path(1, 0).is_cut = false;
    sim.run_until(SECOND, "going on", |sim| sim.oracle.outstanding() == 0);
}

#[test]
fn a_slow_consumer_applies_backpressure() {
    let mut sim = pair(11);
    sim.nodes[1].is_lazy = true;
    let mut queued = 0;
    for _ in 0..2000 {
        queued += u64::from(sim.send(0, 1, Class::Control, 900).is_ok());
        sim.run_for(MS);
    }
    // Only the send queue and the receive window buffer messages.
    assert!((256..=256 + 256 + 8).contains(&queued), "{queued}");
    assert_eq!(sim.send(0, 1, Class::Control, 900), Err(SendError::Busy));
    assert_eq!(sim.send(0, 1, Class::Fault, 900), Ok(()), "the classes are apart");
    sim.run_for(20 * SECOND);
    assert_eq!(sim.oracle.downs.len(), 0);
    sim.nodes[1].is_lazy = false;
    sim.run_until(2 * SECOND, "all arrived", |sim| sim.oracle.outstanding() == 0);
    assert_eq!(sim.oracle.delivered, queued + 1);
    let is_writable = |e: &(u64, usize, Event)| matches!(e.2, Event::Writable { .. });
    assert_eq!(sim.events.iter().filter(|e| is_writable(e)).count(), 1);
}

#[test]
fn a_goodbye_ends_the_session_immediately() {
    let mut sim = pair(12);
    let now = sim.now();
    sim.transport(1).shutdown(now);
    sim.drain(1);
    sim.oracle.on_crash(1);
    sim.run_for(MS);
    assert!(matches!(sim.oracle.downs[..], [(_, 0, 1, Some(DownReason::Left))]));
    sim.run_for(20 * SECOND);
    assert_eq!(sim.oracle.ups, 2, "who left does not come back in the same life");
    sim.start(1);
    sim.run_until(SECOND, "up", Sim::all_up);
}

#[test]
fn a_reset_session_reconnects() {
    let mut sim = pair(16);
    sim.run_for(SECOND);
    let (now, peer) = (sim.now(), sim::slot(1));
    assert_eq!(sim.transport(0).reset_session(now, peer), Ok(()));
    sim.drain(0);
    sim.run_for(SECOND);
    assert!(sim.all_up());
    let reasons: Vec<_> = sim.oracle.downs.iter().map(|down| (down.1, down.3)).collect();
    assert_eq!(reasons, [(0, Some(DownReason::Silence)), (1, Some(DownReason::PeerReset))]);
}

/// A caller that is still handling the end of one session must not use the next one unknowingly.
#[test]
fn a_session_is_usable_only_after_its_up_event_is_polled() {
    let mut sim = pair(18);
    sim.run_for(SECOND);
    sim.nodes[0].is_busy = true;
    let (now, peer) = (sim.now(), sim::slot(1));
    assert_eq!(sim.transport(0).reset_session(now, peer), Ok(()));
    sim.drain(0);
    sim.run_for(SECOND);
    assert_eq!(sim.send(1, 0, Class::Control, 100), Ok(()), "the peer knows of the next session");
    sim.run_for(20 * SECOND);
    assert_eq!(sim.oracle.downs.len(), 1, "a busy node is no silent one");
    let try_io = |sim: &mut Sim| {
        let now = sim.now();
        let result = sim.transport(0).send(now, peer, Class::Control, netproto::Kind(1), &[]);
        (result, sim.transport(0).poll_message().is_some())
    };
    for _ in 0..2 {
        assert_eq!(try_io(&mut sim), (Err(SendError::Down), false));
        assert_eq!(sim.transport(0).peer(peer).map(|info| info.state), Some(PeerState::Down));
        assert!(sim.transport(0).has_ready());
        let now_ns = sim.now_ns;
        let event = sim.transport(0).poll_event().expect("Down, then Up");
        sim.oracle.on_event(now_ns, 0, &event);
    }
    assert!(sim.all_up() && sim.transport(0).has_ready());
    sim.nodes[0].is_busy = false;
    sim.drain(0);
    assert_eq!((sim.oracle.delivered, sim.oracle.outstanding()), (1, 0));
    assert_eq!(sim.send(0, 1, Class::Control, 100), Ok(()));
    sim.run_until(SECOND, "its answer", |sim| sim.oracle.outstanding() == 0);
}

/// Only traffic that frees memory may use the emergency reserves.
#[test]
fn paging_datagrams_are_marked() {
    let mut sim = pair(19);
    sim.run_for(SECOND);
    let (now, peer) = (sim.now(), sim::slot(1));
    for (kind, is_paging) in [(0x0501, false), (0x0601, true), (0x0201, false)] {
        let transport = sim.transport(0);
        let outcome = transport.send(now, peer, Class::Control, netproto::Kind(kind), &[&[7; 100]]);
        assert_eq!(outcome, Ok(()));
        let mut room = [0; DATAGRAM_LEN_MAX];
        let sent = std::iter::from_fn(|| transport.poll_transmit(now, &mut room));
        let marks: Vec<bool> = sent.map(|datagram| datagram.is_paging()).collect();
        assert!(!marks.is_empty());
        assert_eq!(marks.contains(&true), is_paging, "{kind:#06x}");
    }
}

#[test]
fn pausing_both_nodes_keeps_the_session() {
    let mut sim = pair(13);
    // Pause between two heartbeats, when no packet is in flight.
    sim.run_for(SECOND + 50 * MS);
    sim.pause(0, 60 * SECOND);
    sim.pause(1, 60 * SECOND);
    sim.run_for(120 * SECOND);
    assert_eq!(sim.oracle.downs.len(), 0);
    assert_eq!(sim.transport(0).counters().stalls, 1);
}

#[test]
fn a_stopped_node_is_dropped_and_comes_back() {
    let mut sim = pair(14);
    sim.run_for(SECOND);
    sim.pause(0, 20 * SECOND);
    sim.run_for(21 * SECOND);
    assert!(sim.all_up());
    let reasons: Vec<_> = sim.oracle.downs.iter().map(|down| (down.1, down.3)).collect();
    assert_eq!(reasons, [(1, Some(DownReason::Silence)), (0, Some(DownReason::PeerReset))]);
}

#[test]
fn an_idle_pair_is_nearly_silent() {
    let mut sim = pair(15);
    let before = sim.net.sent;
    sim.run_for(60 * SECOND);
    // Each node sends a ping and a pong every two seconds, plus the end of the handshake and one
    // check of bursts, which takes two pings and two pongs.
    assert!(sim.net.sent - before <= 4 * 31 + 8 + 2 * 4, "{}", sim.net.sent - before);
    let rtt = sim.transport(0).peer(sim::slot(1)).and_then(|info| info.rtt).expect("measured");
    assert!((200..=260).contains(&rtt.as_us()), "{rtt:?}");
}

#[test]
fn idle_nodes_take_turns() {
    let mut sim = pair(20);
    sim.run_for(12 * SECOND);
    for _ in 0..100 {
        sim.run_for(100 * MS);
        let heard = sim.transport(0).peer(sim::slot(1)).and_then(|info| info.last_heard);
        assert!(sim.now().since(heard.expect("connected")).as_ms() <= 1010);
    }
    assert_eq!(sim.transport(0).counters().stalls, 0, "sleeping until a timer is no stall");
}

#[test]
fn a_removed_peer_is_reported_and_its_slot_is_free() {
    let mut sim = pair(21);
    let (now, peer) = (sim.now(), sim::slot(1));
    assert_eq!(sim.transport(0).remove_peer(now, peer), Ok(()));
    assert_eq!(sim.transport(0).remove_peer(now, peer), Err(netproto::PeerError::Unknown));
    sim.drain(0);
    sim.run_for(2 * SILENCE);
    let reasons: Vec<_> = sim.oracle.downs.iter().map(|down| (down.1, down.3)).collect();
    assert_eq!(reasons, [(0, Some(DownReason::Silence)), (1, Some(DownReason::Silence))]);
    let now = sim.now();
    assert_eq!(sim.transport(0).add_peer(now, peer), Ok(()));
    sim.drain(0);
    sim.run_until(SECOND, "up again", Sim::all_up);
}

/// The peer ignores session numbers below those that it has seen from this incarnation.
#[test]
fn a_peer_that_is_added_again_gets_a_later_session() {
    let mut sim = pair(22);
    let peer = sim::slot(1);
    for is_removed in [false, false, true] {
        let now = sim.now();
        assert_eq!(sim.transport(0).reset_session(now, peer), Ok(()));
        if is_removed {
            assert_eq!(sim.transport(0).remove_peer(now, peer), Ok(()));
            assert_eq!(sim.transport(0).add_peer(now, peer), Ok(()));
        }
        sim.drain(0);
        sim.run_for(SECOND);
        assert!(sim.all_up());
    }
}
