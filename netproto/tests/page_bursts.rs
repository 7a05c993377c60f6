//! Replies of pages that are sent a burst at a time, in datagrams whose checksums omit the pages.

mod sim;

use std::collections::BTreeSet;
use std::sync::Arc;

use holon_simkit::{mutate::rounds, Rng};
use netproto::limits::{MTU_PAYLOAD_MAX, MTU_PAYLOAD_MIN};
use netproto::msg::page::{PageData, PageStatus};
use netproto::transport::PageBurst;
use netproto::wire::{checksum, DatagramKind, Header};
use netproto::{
    page, release, Class, Config, DatagramError, Incarnation, Instant, PayloadPart, RequestId,
    Slot, SpaceId,
};
use sim::{Sim, BURST_LEN_MAX, MS, SECOND};

type Page = Arc<[u8]>;
type Transport = netproto::Transport<Page>;

const HEAD_LEN: usize = 70;

fn slot(number: u8) -> Slot {
    Slot::new(number).expect("a slot")
}

fn content(index: u64) -> Page {
    let mut rng = Rng::new(index);
    (0..512).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).collect()
}

fn is_pages(datagram: &[u8]) -> bool {
    datagram[5] == DatagramKind::Pages.number()
}

/// Node 0 sends pages to node 1.
struct Pair {
    nodes: [Transport; 2],
    now: Instant,
    uses_bursts: bool,
    next_index: u64,
    received: BTreeSet<u64>,
    rejected: usize,
}

impl Pair {
    fn new(receiver_version: u32, uses_bursts: bool) -> Self {
        let now = Instant::from_ns(1);
        let nodes = [(0, release::VERSION), (1, receiver_version)].map(|(own, module_version)| {
            let config = Config::new(slot(own), Incarnation([own + 1; 16]), || 0);
            let mut node = Transport::new(Config { module_version, ..config }).expect("valid");
            node.add_peer(now, slot(1 - own)).expect("a free slot");
            node
        });
        let received = BTreeSet::new();
        let mut pair = Self { nodes, now, uses_bursts, next_index: 0, received, rejected: 0 };
        pair.run(50, |_| true);
        pair
    }

    /// Queues a reply with these statuses, of which the pages with an even index are not copied.
    fn queue(&mut self, statuses: &[PageStatus]) {
        let (request, space) = (RequestId(self.next_index), SpaceId(3));
        let pages: Vec<_> = (self.next_index..).take(statuses.len()).map(content).collect();
        let part = |((index, status), page)| {
            let data = PageData { request, space, index, status, page_sum: 0 };
            let bytes = Page::as_ref(page);
            let with_sum = PageData { page_sum: checksum(&[bytes]), ..data };
            match status {
                PageStatus::Zero => (data, PayloadPart::Bytes(&[])),
                _ if index % 2 == 0 => (with_sum, PayloadPart::Held(page)),
                _ => (with_sum, PayloadPart::Bytes(bytes)),
            }
        };
        let indexed = (self.next_index..).zip(statuses.iter().copied());
        let list: Vec<_> = indexed.zip(&pages).map(part).collect();
        self.nodes[0].send_pages(slot(1), Class::Bulk, &list).expect("room");
        self.next_index += statuses.len() as u64;
    }

    fn datagrams(&mut self, own: usize) -> Vec<Vec<u8>> {
        let (node, mut all) = (&mut self.nodes[own], Vec::new());
        let mut buffer = [0; 9000];
        loop {
            let len_max = if self.uses_bursts { BURST_LEN_MAX } else { 0 };
            if let Some(burst) = node.poll_pages(self.now, &mut buffer, len_max) {
                all.extend(segments(node, &burst, &buffer));
            } else if let Some(transmit) = node.poll_transmit(self.now, &mut buffer) {
                all.push(node.parts(&transmit, &buffer).collect::<Vec<_>>().concat());
            } else {
                return all;
            }
        }
    }

    /// `path` sees each datagram of node 0, and may change or drop it.
    fn run(&mut self, millis: u64, mut path: impl FnMut(&mut Vec<u8>) -> bool) {
        for _ in 0..millis {
            self.now = Instant::from_ns(self.now.as_ns() + MS);
            for own in 0..2 {
                self.nodes[own].handle_timeout(self.now);
                while self.nodes[own].poll_event().is_some() {}
                while let Some(message) = self.nodes[own].poll_message() {
                    assert_eq!(own, 1, "{:?} was delivered", message.kind);
                    self.accept(&message.payload);
                    self.nodes[own].recycle(message.payload);
                }
                for mut datagram in self.datagrams(own) {
                    if own == 1 || path(&mut datagram) {
                        let _ = self.nodes[1 - own].handle_datagram(self.now, &datagram);
                    }
                }
            }
        }
    }

    fn accept(&mut self, mut payload: &[u8]) {
        while !payload.is_empty() {
            let Ok((data, bytes, rest)) = page::decode_data(payload) else {
                self.rejected += 1;
                return self.nodes[1].report_damaged_page(self.now, slot(0));
            };
            assert!(!data.status.has_data() || *bytes == *content(data.index));
            assert!(self.received.insert(data.index));
            payload = rest;
        }
    }

    /// Sends a reply over a perfect path, and returns its `Pages` datagrams.
    fn transfer(&mut self, statuses: &[PageStatus]) -> Vec<Vec<u8>> {
        let (before, mut seen) = (self.received.len(), Vec::new());
        self.queue(statuses);
        self.run(100, |datagram| {
            seen.extend(is_pages(datagram).then(|| datagram.clone()));
            true
        });
        assert_eq!(self.received.len() - before, statuses.len());
        seen
    }
}

/// Splits a burst as the network stack does.
fn segments(node: &Transport, burst: &PageBurst, heads: &[u8]) -> Vec<Vec<u8>> {
    let bytes = |burst: &PageBurst| {
        let parts: Vec<_> = node.page_parts(burst, heads).expect("queued").collect();
        assert!(parts.len() <= PageBurst::PARTS_MAX);
        parts.concat()
    };
    let whole = bytes(burst);
    assert!(whole.len() == burst.total_len() && whole.len() <= BURST_LEN_MAX);
    let singles: Vec<_> = burst.singles().map(|single| bytes(&single)).collect();
    assert!(whole.chunks(burst.segment_len()).eq(&singles));
    singles
}

#[test]
fn bursts_are_paced_like_single_datagrams() {
    let mut pairs = [true, false].map(|uses_bursts| Pair::new(release::VERSION, uses_bursts));
    let [bursts, singles] = pairs.each_mut().map(|pair| {
        (0..40).for_each(|_| pair.queue(&[PageStatus::Data; 15]));
        let visits = pair.nodes[0].counters().link_visits;
        let step = |_| {
            pair.run(1, |_| true);
            pair.nodes[0].counters().tx_bytes
        };
        let progress: Vec<_> = (0..100).map(step).collect();
        assert_eq!(pair.received.len(), 600);
        (progress, pair.nodes[0].counters().link_visits - visits)
    });
    assert_eq!(bursts.0, singles.0);
    assert!(bursts.1 < 600 && singles.1 > 1800, "{} and {} visits", bursts.1, singles.1);
}

#[test]
fn pages_survive_losses_and_changes_of_the_mtu() {
    for seed in 0..rounds(10) {
        let (mut rng, mut pair) = (Rng::new(seed), Pair::new(release::VERSION, true));
        let mut count = 0;
        for _ in 0..40 {
            let mtu = rng.between(MTU_PAYLOAD_MIN.into(), MTU_PAYLOAD_MAX.into());
            let mtu = rng.pick(&[MTU_PAYLOAD_MIN, 1472, u16::try_from(mtu).expect("small")]);
            pair.nodes[0].set_mtu(slot(1), mtu).expect("known");
            pair.queue(&[PageStatus::Data; 15][rng.index(15)..]);
            pair.run(rng.between(1, 10), |datagram| {
                count += usize::from(is_pages(datagram));
                !rng.one_in(20)
            });
        }
        pair.run(2000, |_| true);
        assert_eq!((pair.received.len() as u64, pair.rejected), (pair.next_index, 0));
        assert!(count > 0, "seed {seed}");
    }
}

#[test]
fn only_the_contents_of_pages_are_left_to_their_own_checksums() {
    // The first size splits a page header between two datagrams.
    for mtu in [1450, MTU_PAYLOAD_MAX] {
        let mut pair = Pair::new(release::VERSION, true);
        pair.nodes[0].set_mtu(slot(1), mtu).expect("known");
        let mut offset = 0;
        for mut datagram in pair.transfer(&[PageStatus::Data; 5]) {
            for at in 0..datagram.len() {
                let is_content = at >= HEAD_LEN && (offset + at - HEAD_LEN) % 4128 >= 32;
                datagram[at] ^= 1 << (at % 8);
                assert_eq!(Header::decode(&datagram).is_ok(), is_content, "byte {at}");
                datagram[at] ^= 1 << (at % 8);
            }
            offset += datagram.len() - HEAD_LEN;
        }
        assert_eq!(offset, 5 * 4128);
    }
}

#[test]
fn after_a_damaged_page_the_link_repairs_damage_itself() {
    let (mut rng, mut pair) = (Rng::new(1), Pair::new(release::VERSION, true));
    let mut damage = |datagram: &mut Vec<u8>| {
        if datagram.len() > 1000 && rng.one_in(5) {
            datagram[900] ^= 4;
        }
        true
    };
    pair.queue(&[PageStatus::Data; 15]);
    pair.run(500, &mut damage);
    assert_eq!((pair.rejected, pair.nodes[0].counters().checksum_fallbacks), (1, 1));
    pair.received.clear();
    (0..4).for_each(|_| pair.queue(&[PageStatus::Data; 15]));
    pair.run(3000, &mut damage);
    assert_eq!((pair.rejected, pair.received.len()), (1, 60));
    pair.run(60_000, |_| true);
    assert!(!pair.transfer(&[PageStatus::Data]).is_empty(), "the fallback has expired");
}

#[test]
fn reordered_and_duplicated_datagrams_are_reassembled() {
    let (mut rng, mut pair) = (Rng::new(2), Pair::new(release::VERSION, true));
    let mut earlier = Vec::new();
    (0..10).for_each(|_| pair.queue(&[PageStatus::Data; 15]));
    pair.run(5000, |datagram| {
        earlier.push(datagram.clone());
        if rng.one_in(10) {
            datagram.clone_from(&earlier[rng.index(earlier.len())]);
        }
        true
    });
    assert_eq!((pair.received.len(), pair.rejected), (150, 0));
    assert!(pair.nodes[1].counters().rx_fragments_again > 0);
}

#[test]
fn a_reset_in_the_middle_of_a_reply_leaves_nothing_of_it() {
    let mut pair = Pair::new(release::VERSION, true);
    pair.queue(&[PageStatus::Data; 15]);
    let (now, mut buffer) = (pair.now, [0; 9000]);
    let burst = loop {
        if let Some(burst) = pair.nodes[0].poll_pages(now, &mut buffer, 10_000) {
            break burst;
        }
        assert!(pair.nodes[0].poll_transmit(now, &mut buffer).is_some(), "the reply is due");
    };
    let datagrams = segments(&pair.nodes[0], &burst, &buffer);
    assert_eq!(pair.nodes[1].handle_datagram(now, &datagrams[0]), Ok(()));
    pair.nodes[0].reset_session(now, slot(1)).expect("known");
    assert!(pair.nodes[0].page_parts(&burst, &buffer).is_none(), "its pages were released");
    pair.run(10_000, |datagram| {
        assert!(!is_pages(datagram), "the rest of the reply was sent");
        true
    });
    // Late datagrams must not become part of the first reply of the new session.
    for datagram in &datagrams {
        let _ = pair.nodes[1].handle_datagram(pair.now, datagram);
    }
    assert!(!pair.transfer(&[PageStatus::Data; 15]).is_empty());
    assert_eq!((pair.received.first(), pair.rejected), (Some(&15), 0));
}

#[test]
fn each_of_several_peers_gets_its_own_pages() {
    let mut sim = Sim::with(1, 4, |config| config.module_version = release::VERSION);
    sim.connect();
    sim.run_for(SECOND);
    for _ in 0..10 {
        for peer in 1..4 {
            assert_eq!(sim.send_reply(0, peer, 15), Ok(()));
        }
    }
    sim.run_until(5 * SECOND, "all arrived", |sim| sim.oracle.outstanding() == 0);
    sim.run_for(SECOND);
    assert_eq!((sim.oracle.delivered, sim.oracle.damaged_replies, sim.held()), (30, 0, 0));
    assert!(sim.page_bursts >= 30, "{} bursts", sim.page_bursts);
}

#[test]
fn any_length_and_offset_is_refused_without_a_panic() {
    let mut pair = Pair::new(release::VERSION, true);
    let good = pair.transfer(&[PageStatus::Data]).swap_remove(0);
    for len in (48..120).chain([4200, MTU_PAYLOAD_MAX]) {
        for offset in [1, 31, 32, 4127, 4128, u16::MAX] {
            let mut datagram = good.clone();
            datagram[32..34].copy_from_slice(&(len - 48).to_le_bytes());
            datagram[64..66].copy_from_slice(&offset.to_le_bytes());
            datagram.resize(len.into(), 0);
            let outcome = pair.nodes[1].handle_datagram(pair.now, &datagram);
            assert_eq!(outcome, Err(DatagramError::BadChecksum));
        }
    }
}

#[test]
fn the_previous_release_gets_nothing_new() {
    let mut pair = Pair::new(release::PAGES - 1, true);
    assert!(pair.transfer(&[PageStatus::Data; 15]).is_empty());
    pair.nodes[1].report_damaged_page(pair.now, slot(0));
    assert_eq!(pair.nodes[1].counters().tx_messages, 0);
}

#[test]
fn a_reply_with_a_page_without_data_is_checked_in_full() {
    let mut pair = Pair::new(release::VERSION, true);
    assert!(pair.transfer(&[PageStatus::Zero, PageStatus::Data, PageStatus::Data]).is_empty());
    assert!(!pair.transfer(&[PageStatus::Shared, PageStatus::Data]).is_empty());
}

#[test]
fn other_messages_are_refused_in_such_a_datagram() {
    let mut pair = Pair::new(release::VERSION, true);
    // The second fragment has no page header.
    let mut datagram = pair.transfer(&[PageStatus::Data]).swap_remove(1);
    datagram[50..52].copy_from_slice(&netproto::Kind::DAEMON.0.to_le_bytes());
    let sum = checksum(&[&datagram[..36], &datagram[40..HEAD_LEN]]);
    datagram[36..40].copy_from_slice(&sum.to_le_bytes());
    assert_eq!(pair.nodes[1].handle_datagram(pair.now, &datagram), Err(DatagramError::Malformed));
}
