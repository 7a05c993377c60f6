//! Runs several nodes under random faults. Each seed runs twice, to check determinism too.

mod sim;

use holon_simkit::{Path, Rng};
use netproto::{release, Class, Config};
use sim::{Sim, MS, SECOND};

/// The random parameters of a run. Most fault types are disabled in some runs.
#[derive(Debug)]
struct Params {
    nodes: usize,
    path: Path,
    cut_ppm: u64,
    heal_ppm: u64,
    is_one_way: bool,
    crash_ppm: u64,
    start_ppm: u64,
    pause_ppm: u64,
    send_ppm: u64,
    lazy_ppm: u64,
    len_max: u64,
    mtu_payload: u16,
}

fn draw(rng: &mut Rng) -> Params {
    let mut some = |share: u64, most: u64| {
        if rng.below(100) < share {
            rng.below(most)
        } else {
            0
        }
    };
    let path = Path {
        loss_ppm: some(70, 300_000),
        duplicate_ppm: some(50, 500_000),
        corrupt_ppm: some(40, 100_000),
        delay_min_ns: some(100, 3 * MS) + 10_000,
        delay_mean_ns: some(70, 10 * MS),
        is_cut: false,
        len_max: None,
    };
    Params {
        path,
        cut_ppm: some(50, 20_000),
        heal_ppm: some(100, 50_000) + 5_000,
        is_one_way: some(50, 2) == 1,
        crash_ppm: some(40, 4_000),
        start_ppm: some(100, 40_000) + 10_000,
        pause_ppm: some(40, 4_000),
        lazy_ppm: some(30, 10_000),
        send_ppm: some(100, 900_000) + 50_000,
        nodes: usize::try_from(rng.between(2, 5)).expect("small"),
        len_max: rng.pick(&[100, 2_000, 30_000]),
        mtu_payload: rng.pick(&[1232, 1392, 1392, 8952]),
    }
}

/// Applies one millisecond's random faults, repairs and sends.
fn disturb(sim: &mut Sim, params: &Params, rng: &mut Rng) {
    let count = params.nodes as u64;
    let node = rng.index(params.nodes);
    let other = (node + usize::try_from(rng.between(1, count - 1)).expect("small")) % params.nodes;
    if rng.chance(params.cut_ppm) {
        sim.net.path(node, other).is_cut = true;
        sim.net.path(other, node).is_cut |= !params.is_one_way;
    }
    if rng.chance(params.heal_ppm) {
        sim.net.path(node, other).is_cut = false;
        sim.net.path(other, node).is_cut = false;
    }
    let is_live = sim.nodes[node].transport.is_some();
    if is_live && rng.chance(params.crash_ppm) {
        sim.crash(node);
    } else if !is_live && rng.chance(params.start_ppm) {
        sim.start(node);
    } else if is_live && rng.chance(params.pause_ppm) {
        sim.pause(node, rng.below(8 * SECOND));
    }
    if rng.chance(params.lazy_ppm) {
        sim.nodes[node].is_lazy ^= true;
    }
    let is_awake =
        sim.nodes[node].transport.is_some() && sim.nodes[node].paused_until_ns <= sim.now_ns;
    if is_awake && rng.chance(params.send_ppm) {
        let class = rng.pick(&Class::ALL);
        let len = usize::try_from(rng.below(params.len_max)).expect("small");
        let _ = sim.send(node, other, class, len);
    }
    if is_awake && rng.chance(params.send_ppm / 20) {
        let _ = sim.send_reply(node, other, rng.pick(&[1, 1, 3, 15]));
    }
}

/// Removes all faults except loss, and checks that all nodes reconnect and all messages arrive.
fn heal(sim: &mut Sim, seed: u64) {
    sim.net.heal(50_000);
    for node in 0..sim.nodes.len() {
        sim.nodes[node].is_lazy = false;
        sim.nodes[node].paused_until_ns = 0;
        if sim.nodes[node].transport.is_none() {
            sim.start(node);
        }
        sim.drain(node);
    }
    // Half-open sessions end after the silence timeout.
    sim.run_for(10 * SECOND);
    assert!(sim.all_up(), "seed {seed}: not all up after the faults ended");
    for from in 0..sim.nodes.len() {
        for to in (0..sim.nodes.len()).filter(|to| *to != from) {
            for class in Class::ALL {
                let _ = sim.send(from, to, class, 3000);
            }
        }
    }
    let what = format!("seed {seed}: all arrived after the faults ended");
    sim.run_until(120 * SECOND, &what, |sim| sim.oracle.outstanding() == 0);
    // Every message has now been delivered or discarded, so its buffers must be released.
    sim.run_for(10 * SECOND);
    assert_eq!(sim.held(), 0, "seed {seed}: references that nobody needs");
}

/// Counts the rare events, to check the runs' coverage.
fn rare_cases(sim: &Sim) -> [u64; 10] {
    let mut sums = [0; 10];
    for transport in sim.nodes.iter().filter_map(|node| node.transport.as_ref()) {
        let c = transport.counters();
        let counts = [
            c.tx_packets_lost,
            c.tx_probes,
            c.tx_timeouts,
            c.tx_fragments_again,
            c.tx_busy,
            c.rx_fragments_again,
            c.rx_messages_dropped,
            c.peer_down,
            c.tx_contents_held,
        ];
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    sums[9] = sim.page_bursts;
    sums
}

/// Configures the current release, to which replies of pages are sent in bursts.
fn current<const MTU_PAYLOAD: u16>(config: &mut Config) {
    config.module_version = release::VERSION;
    config.mtu_payload = MTU_PAYLOAD;
}

fn run(seed: u64) -> (u64, u64, [u64; 10]) {
    let mut rng = Rng::new(seed);
    let params = draw(&mut rng);
    let mut sim = match params.mtu_payload {
        1232 => Sim::with(seed, params.nodes, current::<1232>),
        8952 => Sim::with(seed, params.nodes, current::<8952>),
        _ => Sim::with(seed, params.nodes, |config| config.module_version = release::VERSION),
    };
    sim.net.each_path(|path| *path = params.path);
    for _ in 0..rng.between(500, 4_000) {
        disturb(&mut sim, &params, &mut rng);
        sim.run_for(MS);
    }
    heal(&mut sim, seed);
    assert!(sim.oracle.damaged_replies == 0 || params.path.corrupt_ppm > 0, "a damaged page");
    (sim.trace.value(), sim.oracle.delivered, rare_cases(&sim))
}

fn run_seeds(first: u64, count: u64) {
    let mut delivered = 0;
    let mut rare = [0; 10];
    for seed in first..first + count {
        if std::env::var_os("HOLON_SIM_VERBOSE").is_some() {
            eprintln!("seed {seed}: {:?}", draw(&mut Rng::new(seed)));
        }
        let outcome = std::panic::catch_unwind(|| run(seed));
        let Ok(once) = outcome else {
            panic!("seed {seed}: {:?}", draw(&mut Rng::new(seed)));
        };
        assert_eq!(once, run(seed), "seed {seed}: two runs differ");
        delivered += once.1;
        rare.iter_mut().zip(once.2).for_each(|(sum, count)| *sum += count);
    }
    println!(
        "lost, probes, timeouts, fragments sent again, busy, fragments got again, messages \
         dropped, downs, referred to, bursts of pages: {rare:?}"
    );
    // Full queues and dropped messages are too rare to require in every batch.
    let [lost, probes, timeouts, again, _, got_again, _, downs, held, bursts] = rare;
    let usual = [lost, probes, timeouts, again, got_again, downs, held, bursts];
    assert!(usual.iter().all(|count| *count > 0), "a case that never came up: {rare:?}");
    assert!(delivered > count * 10, "the runs did something");
}

fn seeds(default: u64) -> u64 {
    std::env::var("HOLON_SIM_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[test]
fn swarm_a() {
    run_seeds(0, seeds(20));
}

#[test]
fn swarm_b() {
    run_seeds(1_000_000, seeds(20));
}

#[test]
fn eight_nodes_find_each_other_and_talk() {
    let mut sim = Sim::new(77, 8);
    sim.net.each_path(|path| path.loss_ppm = 100_000);
    sim.connect();
    for from in 0..8 {
        for to in (0..8).filter(|to| *to != from) {
            assert_eq!(sim.send(from, to, Class::Control, 5_000), Ok(()));
        }
    }
    sim.run_until(5 * SECOND, "all arrived", |sim| sim.oracle.outstanding() == 0);
    assert_eq!(sim.oracle.delivered, 56);
}

/// The links that the first node visits for each datagram that it sends or receives during `load`.
fn visits_per_datagram(sim: &mut Sim, load: impl FnOnce(&mut Sim)) -> f64 {
    let read = |sim: &mut Sim| {
        let counters = sim.transport(0).counters();
        (counters.link_visits, counters.tx_datagrams + counters.rx_datagrams)
    };
    let before = read(sim);
    load(sim);
    sim.run_until(5 * SECOND, "all arrived", |sim| sim.oracle.outstanding() == 0);
    let after = read(sim);
    (after.0 - before.0) as f64 / (after.1 - before.1) as f64
}

#[test]
fn a_datagram_visits_at_most_two_links_of_sixty_three() {
    let mut sim = Sim::new(80, 64);
    sim.connect();
    sim.run_for(SECOND);
    let exchange = |sim: &mut Sim, class, len| {
        for peer in 1..64 {
            assert_eq!(sim.send(0, peer, class, len), Ok(()));
            sim.run_for(MS);
            assert_eq!(sim.send(peer, 0, class, len), Ok(()));
        }
        sim.run_for(100 * MS);
    };
    let visits = [
        visits_per_datagram(&mut sim, |sim| sim.run_for(2 * SECOND)),
        visits_per_datagram(&mut sim, |sim| exchange(sim, Class::Control, 100)),
        visits_per_datagram(&mut sim, |sim| exchange(sim, Class::Bulk, 60_000)),
    ];
    println!("visits for heartbeats, requests and bulk data: {visits:.2?}");
    assert!(visits.iter().all(|visits| (1.0..=2.0).contains(visits)), "{visits:?}");
}

#[test]
fn one_dead_node_does_not_disturb_the_others() {
    let mut sim = Sim::new(78, 5);
    sim.connect();
    sim.run_for(SECOND);
    sim.crash(4);
    sim.run_for(20 * SECOND);
    assert_eq!(sim.oracle.downs.len(), 4);
    assert!(sim.oracle.downs.iter().all(|down| down.2 == 4));
}

/// Replays datagrams of earlier incarnations and sessions in random order.
#[test]
fn old_datagrams_change_nothing() {
    let mut sim = Sim::new(79, 2);
    sim.net.record = Some(Vec::new());
    for boot in 0..4 {
        sim.connect();
        for class in Class::ALL {
            assert_eq!(sim.send(0, 1, class, 5_000), Ok(()));
            assert_eq!(sim.send(1, 0, class, 5_000), Ok(()));
        }
        sim.run_for(SECOND);
        sim.net.each_path(|path| path.is_cut = boot % 2 == 0);
        sim.run_for(5 * SECOND);
        sim.net.each_path(|path| path.is_cut = false);
        sim.start(boot % 2);
    }
    sim.connect();
    sim.run_for(SECOND);
    let old = sim.net.record.take().expect("recorded");
    let events = sim.events.len();
    let mut rng = Rng::new(5);
    for _ in 0..20_000 {
        let (_, to, bytes) = &old[rng.index(old.len())];
        sim.deliver(*to, bytes);
        sim.run_for(10_000);
    }
    let new_events = &sim.events[events..];
    assert!(new_events.is_empty(), "an old datagram ended or began a session: {new_events:?}");
    assert_eq!(sim.send(0, 1, Class::Bulk, 5_000), Ok(()));
    sim.run_until(SECOND, "message", |sim| sim.oracle.outstanding() == 0);
}
