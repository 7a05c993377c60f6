//! The lease of node 0, by itself and over simulated links.

mod sim;

use netproto::lease::{Lease, VoterSet, LEASE, NEVER};
use netproto::Instant;
use sim::{slot, Sim, MS, SECOND};

const THREE: VoterSet = VoterSet::of(0b111);

fn at(ms: u64) -> Instant {
    Instant::from_ns(ms * MS)
}

fn answer(lease: &mut Lease, peer: usize, sent_ms: u64) {
    lease.on_pong(at(sent_ms + 1), slot(peer), at(sent_ms));
}

fn reconnect(lease: &mut Lease, peer: usize, ms: u64) {
    lease.on_session_end(slot(peer));
    lease.on_session_start(at(ms), slot(peer));
    answer(lease, peer, ms);
}

/// A lease whose four peers have answered pings that were sent at 1 s.
fn lease_of(sets: &[VoterSet]) -> Lease {
    let mut lease = Lease::new(slot(0), LEASE).expect("memory");
    lease.set_voters(at(0), sets, 0);
    (1..5).for_each(|peer| lease.on_session_start(at(1), slot(peer)));
    (1..5).for_each(|peer| answer(&mut lease, peer, 1000));
    lease
}

#[test]
fn half_of_each_set_upholds_it() {
    assert_eq!(lease_of(&[VoterSet::of(0b11)]).expiry(), NEVER);
    assert_eq!(lease_of(&[]).expiry(), Instant::ZERO);
    assert_eq!(lease_of(&[VoterSet { slots: 0b1, size: 3 }]).expiry(), Instant::ZERO);
    let mut lease = lease_of(&[THREE, VoterSet::of(0b11100)]);
    for (peer, sent, expiry) in [(1, 2000, 5000), (3, 2100, 5000), (4, 2200, 6000), (2, 2300, 6200)]
    {
        answer(&mut lease, peer, sent);
        assert_eq!((lease.expiry(), lease.lapses()), (at(expiry), 0));
    }
}

#[test]
fn a_late_answer_does_not_undo_a_lapse() {
    let mut lease = lease_of(&[THREE]);
    lease.on_pong(at(5000), slot(1), at(3000));
    assert_eq!((lease.expiry(), lease.lapses()), (at(7000), 1));
}

#[test]
fn a_node_whose_clock_stood_still_cannot_renew_it() {
    let mut lease = lease_of(&[THREE]);
    reconnect(&mut lease, 1, 1100);
    answer(&mut lease, 1, 2000);
    assert_eq!((lease.expiry(), lease.lapses()), (at(5000), 0));
    reconnect(&mut lease, 2, 2100);
    assert_eq!((lease.expiry(), lease.lapses()), (at(6100), 1));
}

/// A lease that has seen the clocks of its two voters at 50 s, when its own was at 1.1 s.
fn lease_with_clocks() -> Lease {
    let mut lease = lease_of(&[THREE]);
    (1..3).for_each(|peer| lease.on_ping(at(1100), slot(peer), at(50_000)));
    (1..3).for_each(|peer| answer(&mut lease, peer, 1100));
    lease
}

fn lapses_after_return(lease: &mut Lease, peer: usize, own_ms: u64, peer_ms: u64) -> u64 {
    reconnect(lease, peer, own_ms);
    lease.on_ping(at(own_ms + 1), slot(peer), at(peer_ms));
    lease.lapses()
}

#[test]
fn the_first_voter_reveals_that_the_clock_stood_still() {
    let mut lease = lease_with_clocks();
    // This one was queued during the pause.
    lease.on_ping(at(1200), slot(1), at(53_900));
    assert_eq!(lapses_after_return(&mut lease, 1, 1300, 55_000), 1);
    answer(&mut lease, 1, 1400);
    assert_eq!(lapses_after_return(&mut lease, 2, 1500, 55_200), 1, "it is the same pause");
    assert_eq!(lease.expiry(), at(5400));
}

#[test]
fn a_short_pause_another_machine_and_drift_do_not_end_it() {
    let mut lease = lease_with_clocks();
    assert_eq!(lapses_after_return(&mut lease, 1, 1300, 53_000), 0);
    lease.on_new_incarnation(slot(1));
    assert_eq!(lapses_after_return(&mut lease, 1, 1400, 900_000), 0);
    answer(&mut lease, 2, 1500);
    (2..=1000).for_each(|second| answer(&mut lease, 1, second * 1000));
    assert_eq!(lapses_after_return(&mut lease, 2, 1_000_100, 1_060_000), 0);
}

#[test]
fn a_departed_node_is_excused_until_it_returns() {
    let mut lease = lease_of(&[THREE]);
    lease.set_voters(at(1100), &[THREE], 0b10);
    assert_eq!(lease.expiry(), at(5000), "it is connected");
    lease.on_session_end(slot(1));
    lease.set_voters(at(1200), &[THREE], 0b10);
    assert_eq!(lease.expiry(), NEVER);
    reconnect(&mut lease, 1, 60_000);
    assert_eq!((lease.expiry(), lease.lapses()), (at(64_000), 0));
}

fn cluster(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 3);
    let now = sim.now();
    sim.transport(0).set_voters(now, &[THREE], 0);
    sim.transport(0).set_lease_in_use(true);
    sim.run_for(3 * SECOND);
    assert!(is_unbroken(&mut sim));
    sim
}

fn is_unbroken(sim: &mut Sim) -> bool {
    let now = sim.now();
    let lease = sim.transport(0).lease();
    lease.lapses() == 0 && now < lease.expiry()
}

#[test]
fn it_ends_in_time_when_no_voter_hears_the_node() {
    let mut sim = cluster(1);
    sim.net.path(0, 1).is_cut = true;
    sim.net.path(2, 0).delay_min_ns = SECOND;
    sim.run_for(20 * SECOND);
    assert!(is_unbroken(&mut sim), "one slow voter suffices");
    sim.net.path(0, 2).is_cut = true;
    sim.run_for(5 * SECOND);
    let heard = sim.transport(2).peer(slot(0)).and_then(|info| info.last_heard).expect("heard");
    let lease = sim.transport(0).lease();
    assert!(lease.expiry() <= heard.after(LEASE) && lease.lapses() == 1);
}

#[test]
fn it_survives_packet_loss_and_short_outages() {
    let mut sim = cluster(2);
    for is_cut in [true, false] {
        sim.net.each_path(|path| path.is_cut = is_cut);
        sim.run_for(3 * SECOND);
    }
    sim.crash(2);
    sim.net.each_path(|path| path.loss_ppm = 100_000);
    sim.run_for(600 * SECOND);
    assert!(is_unbroken(&mut sim));
}

#[test]
fn voters_can_restart_in_quick_succession() {
    let mut sim = cluster(3);
    for voter in [1, 2, 1, 2] {
        sim.start(voter);
        sim.run_for(10 * MS);
    }
    sim.run_for(10 * SECOND);
    assert!(is_unbroken(&mut sim));
}

#[test]
fn a_stall_is_not_forgiven() {
    let mut sim = cluster(4);
    (0..3).for_each(|node| sim.pause(node, 10 * SECOND));
    sim.run_for(11 * SECOND);
    assert_eq!((sim.oracle.downs.len(), sim.transport(0).lease().lapses()), (0, 1));
}
