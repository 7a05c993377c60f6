//! Zero-copy messages produce the same datagrams as copied ones, and release their buffers as soon
//! as they cannot be retransmitted.

mod sim;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;

use holon_simkit::{mutate::rounds, Rng};
use netproto::limits::{MTU_PAYLOAD_MAX, MTU_PAYLOAD_MIN, ZERO_COPY_MESSAGES_MAX};
use netproto::msg::page::{PageData, PageStatus};
use netproto::wire::checksum;
use netproto::{
    page, Class, Config, DatagramError, Instant, Kind, Lane, PayloadPart, RequestId, SendError,
    SharedBuffer, SpaceId,
};
use sim::{incarnation, slot, Shared, Sim, Transport, MS, SECOND};

fn node<C: SharedBuffer>(own: usize) -> netproto::Transport<C> {
    let config = Config::new(slot(own), incarnation(own, 1), || 0);
    let mut transport = netproto::Transport::new(config).expect("good settings");
    transport.add_peer(Instant::from_ns(1), slot(1 - own)).expect("a free slot");
    transport
}

/// Collects all datagrams that are due.
fn datagrams<C: SharedBuffer>(node: &mut netproto::Transport<C>, now: Instant) -> Vec<Vec<u8>> {
    let mut buffer = [0; 9000];
    let mut all = Vec::new();
    while let Some(transmit) = node.poll_transmit(now, &mut buffer) {
        all.push(node.parts(&transmit, &buffer).collect::<Vec<_>>().concat());
    }
    all
}

fn draw_content(rng: &mut Rng) -> Shared {
    let len = rng.pick(&[0, 1, 32, 255, 1023, 1024, 1300, 4095, 4096, 4096, 4096, 9000]);
    (0..len).map(|_| rng.byte()).collect()
}

/// A copying and a zero-copy sender agree under random payloads, losses and MTU changes.
#[test]
fn zero_copy_does_not_change_the_datagrams() {
    for seed in 0..rounds(40) {
        let mut rng = Rng::new(seed);
        // Each sender has its own receiver.
        let (mut copying, mut zero_copy) = ([node(0), node(1)], [node::<Shared>(0), node(1)]);
        let mut now_ns = 1;
        for round in 0..400 {
            let is_connected = round >= 20;
            now_ns += if is_connected { rng.between(1, 2 * MS) } else { 100 * MS };
            let now = Instant::from_ns(now_ns);
            if is_connected && rng.coin() {
                send_on_both(&mut rng, &mut copying[0], &mut zero_copy[0]);
            }
            if rng.one_in(50) {
                let mtu = rng.between(MTU_PAYLOAD_MIN.into(), MTU_PAYLOAD_MAX.into());
                let mtu = u16::try_from(mtu).expect("small");
                for sender in [&mut copying[0], &mut zero_copy[0]] {
                    sender.set_mtu(slot(1), mtu).expect("known");
                }
            }
            for own in 0..2 {
                for side in [&mut copying, &mut zero_copy] {
                    side[own].handle_timeout(now);
                    while let Some(message) = side[own].poll_message() {
                        side[own].recycle(message.payload);
                    }
                    while side[own].poll_event().is_some() {}
                }
                let sent = datagrams(&mut copying[own], now);
                assert!(sent == datagrams(&mut zero_copy[own], now), "seed {seed} round {round}");
                for datagram in sent.iter().filter(|_| !is_connected || !rng.one_in(10)) {
                    for side in [&mut copying, &mut zero_copy] {
                        side[1 - own].handle_datagram(now, datagram).expect("good");
                    }
                }
            }
        }
        assert_eq!(copying[0].counters().tx_contents_held, 0);
        let counters = zero_copy[0].counters();
        assert!(
            counters.tx_contents_held > 100 && counters.tx_fragments_again > 10,
            "{counters:?}"
        );
    }
}

/// Queues the same random message on both senders.
fn send_on_both(rng: &mut Rng, copying: &mut Transport, zero_copy: &mut Transport) {
    let contents: Vec<Shared> = (0..rng.between(1, 18)).map(|_| draw_content(rng)).collect();
    let held: Vec<bool> = contents.iter().map(|_| rng.coin()).collect();
    let order = (rng.pick(&[Class::Bulk, Class::Bulk, Class::Control]), Lane::Strict);
    let bytes = |content| PayloadPart::Bytes(Shared::as_ref(content));
    let copied: Vec<_> = contents.iter().map(bytes).collect();
    let either = |(content, held)| if held { PayloadPart::Held(content) } else { bytes(content) };
    let pieces: Vec<_> = contents.iter().zip(held).map(either).collect();
    let kind = Kind(0x0101);
    let outcome = zero_copy.send_parts(slot(1), order, kind, &pieces);
    assert_eq!(outcome, copying.send_parts(slot(1), order, kind, &copied));
}

fn pair(seed: u64) -> Sim {
    let mut sim = Sim::new(seed, 2);
    sim.nodes[1].is_lazy = true;
    sim.connect();
    sim.run_for(SECOND);
    sim
}

/// Queues a zero-copy reply of `count` pages.
fn send_pages(sim: &mut Sim, first: u64, count: u64) -> Result<(), SendError> {
    let data = |index: u64, content: &Shared| PageData {
        request: RequestId(first),
        space: SpaceId(3),
        index,
        status: PageStatus::Data,
        page_sum: checksum(&[content]),
    };
    let pages: Vec<_> =
        (first..first + count).map(|index| sim.share(&[index.to_le_bytes()[0]; 4096])).collect();
    let list: Vec<_> = (first..)
        .zip(&pages)
        .map(|(index, content)| (data(index, content), PayloadPart::Held(content)))
        .collect();
    let outcome = sim.transport(0).send_pages(slot(1), Class::Bulk, &list);
    sim.drain(0);
    outcome
}

#[test]
fn a_page_is_released_only_when_acknowledged() {
    let mut sim = pair(1);
    sim.net.path(1, 0).is_cut = true;
    // Few enough pages to fit in the initial congestion window.
    assert_eq!(send_pages(&mut sim, 0, 2), Ok(()));
    sim.run_for(100 * MS);
    let message = sim.transport(1).poll_message().expect("it came");
    let mut left = message.payload.as_slice();
    for index in 0..2 {
        let (head, content, rest) = page::decode_data(left).expect("good");
        assert!(head.index == index && content == [index.to_le_bytes()[0]; 4096]);
        left = rest;
    }
    assert_eq!(sim.held(), 2, "nothing was acknowledged");
    sim.net.path(1, 0).is_cut = false;
    sim.run_for(SECOND);
    assert_eq!(sim.held(), 0);
}

/// A named way to end the session.
type End = (&'static str, fn(&mut Sim));

#[test]
fn ending_a_session_releases_all_buffers() {
    let ends: [End; 6] = [
        ("silence", |sim| sim.run_for(10 * SECOND)),
        ("given up", |sim| {
            sim.transport(0).reset_session(Instant::from_ns(1), slot(1)).expect("known")
        }),
        ("forgotten", |sim| {
            sim.transport(0).remove_peer(Instant::from_ns(1), slot(1)).expect("known")
        }),
        ("shut down", |sim| sim.transport(0).shutdown(Instant::from_ns(1))),
        ("unloaded", |sim| sim.crash(0)),
        ("a new life of the peer", |sim| {
            sim.start(1);
            sim.net.path(0, 1).is_cut = false;
            sim.run_for(2 * SECOND);
        }),
    ];
    for (what, end) in ends {
        let mut sim = pair(2);
        sim.net.path(0, 1).is_cut = true;
        for first in 0..10 {
            assert_eq!(send_pages(&mut sim, 15 * first, 15), Ok(()));
        }
        sim.run_for(MS);
        assert_eq!(sim.held(), 150);
        end(&mut sim);
        assert_eq!(sim.held(), 0, "{what}");
    }
}

/// If a peer acknowledges nothing, messages beyond the zero-copy limit are copied.
#[test]
fn references_per_peer_are_bounded() {
    let mut sim = pair(3);
    sim.net.path(1, 0).is_cut = true;
    let mut queued = 0;
    while send_pages(&mut sim, queued, 1) == Ok(()) {
        queued += 1;
    }
    let [_, _, held_max] = ZERO_COPY_MESSAGES_MAX;
    assert!(sim.held() == held_max && queued > 500, "{} {queued}", sim.held());
    let counters = *sim.transport(0).counters();
    assert_eq!(counters.tx_contents_held, u64::try_from(held_max).expect("small"));
    assert_eq!(counters.tx_contents_held + counters.tx_contents_copied, queued);
    sim.net.path(1, 0).is_cut = false;
    for _ in 0..100 {
        sim.run_for(100 * MS);
        while let Some(message) = sim.transport(1).poll_message() {
            let (head, content, _) = page::decode_data(&message.payload).expect("good");
            assert!(content == [head.index.to_le_bytes()[0]; 4096]);
            queued -= 1;
            sim.transport(1).recycle(message.payload);
        }
        sim.drain(1);
    }
    assert_eq!((queued, sim.held()), (0, 0));
}

/// A buffer that violates the contract of `SharedBuffer` by changing its contents.
#[derive(Debug, Clone)]
struct Unstable(Arc<(AtomicBool, [[u8; 4096]; 2])>);

impl AsRef<[u8]> for Unstable {
    fn as_ref(&self) -> &[u8] {
        let (is_other, [one, other]) = &*self.0;
        if is_other.load(Ordering::Relaxed) {
            other
        } else {
            one
        }
    }
}

/// The datagram being sent fails its checksum. The retransmission arrives, but the page then fails
/// its end-to-end checksum.
#[test]
fn a_buffer_that_changes_fails_its_checksum() {
    let mut nodes = [node::<Unstable>(0), node::<Unstable>(1)];
    let mut now_ns = 1;
    let content = Unstable(Arc::new((AtomicBool::new(false), [[1; 4096], [2; 4096]])));
    let data = PageData {
        request: RequestId(1),
        space: SpaceId(3),
        index: 5,
        status: PageStatus::Data,
        page_sum: checksum(&[content.as_ref()]),
    };
    let mut refused = 0;
    let mut received = Vec::new();
    for round in 0..200 {
        now_ns += 20 * MS;
        let now = Instant::from_ns(now_ns);
        if round == 40 {
            let page = [(data, PayloadPart::Held(&content))];
            assert_eq!(nodes[0].send_pages(slot(1), Class::Bulk, &page), Ok(()));
        }
        for own in 0..2 {
            nodes[own].handle_timeout(now);
            let mut buffer = [0; 9000];
            while let Some(transmit) = nodes[own].poll_transmit(now, &mut buffer) {
                if round == 40 && own == 0 {
                    content.0 .0.store(true, Ordering::Relaxed);
                }
                let bytes = nodes[own].parts(&transmit, &buffer).collect::<Vec<_>>().concat();
                match nodes[1 - own].handle_datagram(now, &bytes) {
                    Ok(()) => (),
                    Err(DatagramError::BadChecksum) => refused += 1,
                    Err(error) => panic!("{error}"),
                }
            }
            while let Some(message) = nodes[own].poll_message() {
                received.push(message.payload);
            }
            while nodes[own].poll_event().is_some() {}
        }
    }
    let [message] = &received[..] else { panic!("{} messages", received.len()) };
    assert!(refused > 0 && message.len() == 32 + 4096 && message.contains(&2));
    assert!(page::decode_data(message).is_err(), "it does not fit its checksum");
    assert_eq!(Arc::strong_count(&content.0), 1);
}
