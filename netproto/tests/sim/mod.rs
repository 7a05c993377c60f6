//! A single-threaded discrete-event simulation of several transports and their network.
#![allow(dead_code, reason = "each test file uses its part of the harness")]

pub(crate) mod oracle;

use std::sync::{Arc, Weak};

use holon_simkit::{Net, Rng, Trace};
use netproto::{
    transport::{Batching, PageBurst, Transmit},
    wire::header::is_urgent,
    Class, Config, Event, Incarnation, Instant, Kind, Lane, PayloadPart, SendError, Slot,
};

use oracle::Oracle;

/// A zero-copy buffer.
pub(crate) type Shared = Arc<[u8]>;
pub(crate) type Transport = netproto::Transport<Shared>;

pub(crate) const MS: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MS;
/// The module's limit for a burst.
pub(crate) const BURST_LEN_MAX: usize = 65_400;

/// What a node's network card does with a segmentation offload burst.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Card {
    Good,
    DropsBursts,
    SendsFirstOnly,
    DamagesFirst,
}

impl Card {
    /// Groups datagrams into bursts as the module does, and returns those that arrive intact.
    fn pass(self, all: &[(Transmit, Vec<u8>)]) -> impl Iterator<Item = &(Transmit, Vec<u8>)> {
        let key = |(one, head): &(Transmit, Vec<u8>)| (one.slot(), one.batching(), is_urgent(head));
        all.chunk_by(move |a, b| {
            key(a) == key(b) && a.0.batching() != Batching::Alone && b.0.len() <= a.0.len()
        })
        .flat_map(move |burst| self.intact(burst))
    }

    fn intact<T>(self, burst: &[T]) -> &[T] {
        match self {
            Self::DropsBursts if burst.len() > 1 => &burst[..0],
            Self::DamagesFirst if burst.len() > 1 => &burst[1..],
            Self::SendsFirstOnly => &burst[..1],
            _ => burst,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) card: Card,
    pub(crate) transport: Option<Transport>,
    pub(crate) boot: u64,
    /// Until this time, the node runs no timers and its incoming datagrams are queued.
    pub(crate) paused_until_ns: u64,
    /// The node does not poll messages.
    pub(crate) is_lazy: bool,
    /// The node polls neither messages nor events.
    pub(crate) is_busy: bool,
    waiting: Vec<Vec<u8>>,
    timer_ns: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Sim {
    pub(crate) now_ns: u64,
    pub(crate) rng: Rng,
    pub(crate) net: Net,
    pub(crate) nodes: Vec<Node>,
    pub(crate) oracle: Oracle,
    pub(crate) trace: Trace,
    pub(crate) tweak: fn(&mut Config),
    /// All events in order: time, node, event.
    pub(crate) events: Vec<(u64, usize, Event)>,
    /// The number of bursts from `poll_pages`.
    pub(crate) page_bursts: u64,
    /// Every zero-copy buffer created so far, to detect leaks.
    held: Vec<Weak<[u8]>>,
}

pub(crate) fn slot(number: usize) -> Slot {
    Slot::new(u8::try_from(number).expect("small")).expect("a slot")
}

pub(crate) fn incarnation(node: usize, boot: u64) -> Incarnation {
    let mut rng = Rng::new(0x1234_5678 + node as u64 * 1000 + boot);
    let mut bytes = [0; 16];
    bytes.fill_with(|| rng.byte());
    Incarnation(bytes)
}

impl Sim {
    pub(crate) fn new(seed: u64, count: usize) -> Self {
        Self::with(seed, count, |_| ())
    }

    /// Creates a cluster whose configuration `tweak` adjusts.
    pub(crate) fn with(seed: u64, count: usize, tweak: fn(&mut Config)) -> Self {
        let node = || Node {
            card: Card::Good,
            transport: None,
            boot: 0,
            paused_until_ns: 0,
            is_lazy: false,
            is_busy: false,
            waiting: Vec::new(),
            timer_ns: None,
        };
        let mut sim = Self {
            now_ns: SECOND,
            rng: Rng::new(seed),
            net: Net::new(count),
            nodes: (0..count).map(|_| node()).collect(),
            oracle: Oracle::default(),
            trace: Trace::new(),
            tweak,
            events: Vec::new(),
            page_bursts: 0,
            held: Vec::new(),
        };
        (0..count).for_each(|node| sim.start(node));
        sim
    }

    pub(crate) fn now(&self) -> Instant {
        Instant::from_ns(self.now_ns)
    }

    /// Starts or restarts a node with a new incarnation.
    pub(crate) fn start(&mut self, node: usize) {
        self.crash(node);
        let boot = self.nodes[node].boot + 1;
        let mut config = Config::new(slot(node), incarnation(node, boot), || 0);
        (self.tweak)(&mut config);
        let mut transport = Transport::new(config).expect("good settings");
        for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
            transport.add_peer(self.now(), slot(peer)).expect("a free slot");
        }
        self.nodes[node].boot = boot;
        self.nodes[node].transport = Some(transport);
        self.drain(node);
    }

    /// Stops a node without a goodbye.
    pub(crate) fn crash(&mut self, node: usize) {
        self.oracle.on_crash(node);
        self.nodes[node].transport = None;
        self.nodes[node].waiting.clear();
        self.nodes[node].timer_ns = None;
        self.nodes[node].paused_until_ns = 0;
    }

    pub(crate) fn pause(&mut self, node: usize, span_ns: u64) {
        self.nodes[node].paused_until_ns = self.now_ns + span_ns;
    }

    pub(crate) fn transport(&mut self, node: usize) -> &mut Transport {
        self.nodes[node].transport.as_mut().expect("a live node")
    }

    fn is_paused(&self, node: usize) -> bool {
        self.nodes[node].paused_until_ns > self.now_ns
    }

    /// Sends a message of `len` bytes, plus the oracle's header of 24.
    pub(crate) fn send(
        &mut self,
        from: usize,
        to: usize,
        class: Class,
        len: usize,
    ) -> Result<(), SendError> {
        let payload = self.oracle.compose((from, to, class), len);
        let (now, kind) = (self.now(), Kind(0x0100 | u16::from(class.number())));
        let cut = payload.len() / 3;
        let outcome = if payload.len() % 2 == 0 {
            let pieces = [&payload[..cut], &payload[cut..]];
            self.transport(from).send(now, slot(to), class, kind, &pieces)
        } else {
            let rest = self.share(&payload[cut..]);
            let pieces = [PayloadPart::Bytes(&payload[..cut]), PayloadPart::Held(&rest)];
            self.transport(from).send_parts(slot(to), (class, Lane::Strict), kind, &pieces)
        };
        if outcome.is_ok() {
            self.oracle.on_sent((from, to, class));
            self.drain(from);
        }
        outcome
    }

    /// Sends a bulk reply of `count` pages, of which every second one is copied.
    pub(crate) fn send_reply(
        &mut self,
        from: usize,
        to: usize,
        count: u64,
    ) -> Result<(), SendError> {
        let composed = self.oracle.compose_reply((from, to), count);
        let pages: Vec<_> =
            composed.iter().map(|(data, bytes)| (*data, self.share(bytes))).collect();
        let mut list = Vec::new();
        for (data, page) in &pages {
            let is_held = data.index % 2 == 0;
            let part =
                if is_held { PayloadPart::Held(page) } else { PayloadPart::Bytes(&page[..]) };
            list.push((*data, part));
        }
        self.transport(from).send_pages(slot(to), Class::Bulk, &list)?;
        self.oracle.on_reply_sent((from, to), count);
        self.drain(from);
        Ok(())
    }

    /// Creates a zero-copy buffer whose lifetime is tracked.
    pub(crate) fn share(&mut self, bytes: &[u8]) -> Shared {
        let shared = Shared::from(bytes);
        self.held.push(Arc::downgrade(&shared));
        shared
    }

    /// The number of tracked buffers that are still referenced.
    pub(crate) fn held(&self) -> usize {
        self.held.iter().filter(|one| one.strong_count() > 0).count()
    }

    /// Polls all outputs of a node.
    pub(crate) fn drain(&mut self, node: usize) {
        let now = self.now();
        let is_busy = self.nodes[node].is_busy;
        let is_lazy = self.nodes[node].is_lazy || is_busy;
        let Some(mut transport) = self.nodes[node].transport.take() else {
            return;
        };
        while let Some(event) = if is_busy { None } else { transport.poll_event() } {
            self.oracle.on_event(self.now_ns, node, &event);
            self.trace.note(format!("{} {node} {event:?}", self.now_ns).as_bytes());
            self.events.push((self.now_ns, node, event));
        }
        while let Some(message) = if is_lazy { None } else { transport.poll_message() } {
            if message.kind != Kind::PAGE_DATA {
                self.oracle.on_message(node, &message);
            } else if !self.oracle.on_reply(node, &message) {
                transport.report_damaged_page(now, message.from);
            }
            self.trace.note(&message.payload);
            transport.recycle(message.payload);
        }
        assert!(is_lazy || !transport.has_ready(), "not all was taken");
        self.send_due(node, &mut transport);
        self.nodes[node].timer_ns = transport.poll_timeout().map(Instant::as_ns);
        self.nodes[node].transport = Some(transport);
    }

    /// Sends every datagram that is due, with the same loop as the module.
    fn send_due(&mut self, node: usize, transport: &mut Transport) {
        let now = self.now();
        let (mut buffer, mut heads) = ([0; 9000], [0; PageBurst::HEADS_LEN]);
        let mut burst = Vec::new();
        for _ in 0..100_000 {
            if let Some(pages) = transport.poll_pages(now, &mut heads, BURST_LEN_MAX) {
                self.flush(node, transport, &burst);
                burst.clear();
                self.flush_pages(node, transport, &pages, &heads);
            } else if let Some(transmit) = transport.poll_transmit(now, &mut buffer) {
                let head = buffer[..transmit.inline_len()].to_vec();
                burst.push((transmit, head));
            } else {
                return self.flush(node, transport, &burst);
            }
        }
        panic!("a node that sends for ever");
    }

    /// Resolves the slices only after all datagrams have been polled, as the module does.
    fn flush(&mut self, node: usize, transport: &Transport, burst: &[(Transmit, Vec<u8>)]) {
        for (transmit, head) in self.nodes[node].card.pass(burst) {
            let to = transmit.slot();
            let path_max = transport.peer(to).map(|info| usize::from(info.mtu_payload));
            assert!(Some(transmit.len()) <= path_max, "datagram too long");
            let parts: Vec<&[u8]> = transport.parts(transmit, head).collect();
            assert!(parts.len() <= Transmit::PARTS_MAX, "too many parts");
            let bytes = parts.concat();
            assert_eq!(bytes.len(), transmit.len());
            self.trace.note(&bytes);
            self.net.send(self.now_ns, (node, to.index()), &bytes, &mut self.rng);
        }
    }

    fn flush_pages(&mut self, node: usize, transport: &Transport, pages: &PageBurst, heads: &[u8]) {
        let to = pages.slot();
        let path_max = transport.peer(to).map(|info| usize::from(info.mtu_payload));
        assert!(Some(pages.segment_len()) <= path_max, "datagram too long");
        let parts: Vec<&[u8]> = transport.page_parts(pages, heads).expect("queued").collect();
        assert!(parts.len() <= PageBurst::PARTS_MAX, "too many parts");
        let bytes = parts.concat();
        assert!(bytes.len() == pages.total_len() && bytes.len() <= BURST_LEN_MAX);
        let datagrams: Vec<&[u8]> = bytes.chunks(pages.segment_len()).collect();
        for datagram in self.nodes[node].card.intact(&datagrams) {
            self.trace.note(datagram);
            self.net.send(self.now_ns, (node, to.index()), datagram, &mut self.rng);
        }
        self.page_bursts += 1;
    }

    pub(crate) fn deliver(&mut self, node: usize, bytes: &[u8]) {
        let now = self.now();
        if let Some(transport) = &mut self.nodes[node].transport {
            let outcome = transport.handle_datagram(now, bytes);
            self.trace.note_number(outcome.is_ok().into());
            self.drain(node);
        }
    }

    fn next_ns(&self) -> Option<u64> {
        let timer = |node: &Node| node.timer_ns.map(|at| at.max(node.paused_until_ns));
        let timers = self.nodes.iter().filter_map(timer).min();
        self.net.next_at_ns().into_iter().chain(timers).min()
    }

    /// Advances to the next event. Returns false if there is none up to `end_ns`.
    pub(crate) fn step(&mut self, end_ns: u64) -> bool {
        let Some(at_ns) = self.next_ns().filter(|at_ns| *at_ns <= end_ns) else {
            self.now_ns = self.now_ns.max(end_ns);
            return false;
        };
        self.now_ns = self.now_ns.max(at_ns);
        while let Some((_, to, bytes)) = self.net.arrive(self.now_ns) {
            if self.is_paused(to) {
                self.nodes[to].waiting.push(bytes);
            } else {
                self.wake(to);
                self.deliver(to, &bytes);
            }
        }
        for node in 0..self.nodes.len() {
            let is_due = self.nodes[node].timer_ns.is_some_and(|at| at <= self.now_ns);
            if is_due && !self.is_paused(node) {
                self.wake(node);
                let now = self.now();
                self.transport(node).handle_timeout(now);
                self.drain(node);
                let timer_ns = self.nodes[node].timer_ns;
                assert!(timer_ns.is_none_or(|at| at > self.now_ns), "a timer that stands still");
            }
        }
        true
    }

    /// Delivers the datagrams that were queued during a pause.
    fn wake(&mut self, node: usize) {
        for bytes in std::mem::take(&mut self.nodes[node].waiting) {
            self.deliver(node, &bytes);
        }
    }

    pub(crate) fn run_for(&mut self, span_ns: u64) {
        let end_ns = self.now_ns + span_ns;
        while self.step(end_ns) {}
    }

    /// Runs until the condition holds; panics when it does not within the span.
    pub(crate) fn run_until(&mut self, span_ns: u64, what: &str, done: impl Fn(&Self) -> bool) {
        let end_ns = self.now_ns + span_ns;
        while !done(self) {
            assert!(self.step(end_ns), "not within {} ms: {what}", span_ns / MS);
        }
    }

    pub(crate) fn all_up(&self) -> bool {
        let count = self.nodes.len();
        let live = |node: &usize| self.nodes[*node].transport.is_some();
        (0..count).filter(live).all(|node| {
            (0..count).filter(live).all(|peer| node == peer || self.oracle.is_up(node, peer))
        })
    }

    pub(crate) fn connect(&mut self) {
        self.run_until(5 * SECOND, "all up", Self::all_up);
    }
}
