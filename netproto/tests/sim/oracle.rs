//! Records the messages sent, and panics if the transport violates a guarantee.
//!
//! Messages must arrive intact, once, in order within their class, without gaps, and only while a
//! session is up. Each peer's events must alternate between up and down. Replies of pages may
//! arrive in any order, and a page may be damaged if its own checksum shows that.

use std::collections::{HashMap, VecDeque};

use holon_simkit::Rng;
use netproto::msg::page::{PageData, PageStatus};
use netproto::wire::checksum;
use netproto::{Class, DownReason, Event, Message, RequestId, Slot, SpaceId};

/// One direction of one class.
type Lane = (usize, usize, Class);

#[derive(Debug, Default)]
pub(crate) struct Oracle {
    /// Messages sent and not yet arrived, by lane: (session of the sender, number).
    sent: HashMap<Lane, VecDeque<(u64, u64)>>,
    numbers: HashMap<Lane, u64>,
    received: HashMap<Lane, (u64, u64)>,
    /// The number of sessions that a node has had with a peer, over all its incarnations.
    sessions: HashMap<(usize, usize), u64>,
    up: HashMap<(usize, usize), bool>,
    /// Replies sent and not yet arrived, by request: (lane, session of the sender, page count).
    replies: HashMap<u64, (Lane, u64, u64)>,
    next_request: u64,
    pub(crate) damaged_replies: u64,
    pub(crate) delivered: u64,
    pub(crate) downs: Vec<(u64, usize, usize, Option<DownReason>)>,
    pub(crate) ups: u64,
}

fn index(slot: Slot) -> usize {
    slot.index()
}

fn pattern(lane: Lane, session: u64, number: u64, len: usize) -> Vec<u8> {
    let (from, to, class) = lane;
    let seed = (from as u64) << 56 ^ (to as u64) << 48 ^ u64::from(class.number()) << 40;
    let mut rng = Rng::new(seed ^ session << 24 ^ number);
    let mut bytes = Vec::with_capacity(len + 24);
    for word in [session, number, len as u64] {
        bytes.extend_from_slice(&word.to_le_bytes());
    }
    while bytes.len() < len + 24 {
        bytes.extend_from_slice(&rng.draw().to_le_bytes());
    }
    bytes.truncate(len + 24);
    bytes
}

fn reply(lane: Lane, request: u64, count: u64) -> Vec<(PageData, Vec<u8>)> {
    let page = |index| {
        let bytes = pattern(lane, request, index, 4096 - 24);
        let (status, page_sum) = (PageStatus::Data, checksum(&[bytes.as_slice()]));
        (
            PageData { request: RequestId(request), space: SpaceId(3), index, status, page_sum },
            bytes,
        )
    };
    (0..count).map(page).collect()
}

impl Oracle {
    pub(crate) fn is_up(&self, node: usize, peer: usize) -> bool {
        self.up.get(&(node, peer)).copied().unwrap_or(false)
    }

    fn session(&self, node: usize, peer: usize) -> u64 {
        self.sessions.get(&(node, peer)).copied().unwrap_or(0)
    }

    /// The content of the next message in a lane.
    pub(crate) fn compose(&self, lane: Lane, len: usize) -> Vec<u8> {
        let number = self.numbers.get(&lane).copied().unwrap_or(0);
        pattern(lane, self.session(lane.0, lane.1), number, len)
    }

    /// Records that the transport accepted the message from `compose`.
    pub(crate) fn on_sent(&mut self, lane: Lane) {
        let session = self.session(lane.0, lane.1);
        let number = self.numbers.entry(lane).or_default();
        self.sent.entry(lane).or_default().push_back((session, *number));
        *number += 1;
    }

    /// The pages of the next reply.
    pub(crate) fn compose_reply(
        &self,
        (from, to): (usize, usize),
        count: u64,
    ) -> Vec<(PageData, Vec<u8>)> {
        reply((from, to, Class::Bulk), self.next_request, count)
    }

    /// Records that the transport accepted the reply from `compose_reply`.
    pub(crate) fn on_reply_sent(&mut self, (from, to): (usize, usize), count: u64) {
        let session = self.session(from, to);
        self.replies.insert(self.next_request, ((from, to, Class::Bulk), session, count));
        self.next_request += 1;
    }

    /// Checks a reply of pages, and returns whether all of them have passed their checksums.
    pub(crate) fn on_reply(&mut self, node: usize, message: &Message) -> bool {
        let lane = (index(message.from), node, message.class);
        assert!(self.is_up(node, lane.0), "reply from a peer that is not up: {lane:?}");
        let mut rest = message.payload.as_slice();
        let request = PageData::decode_first(rest).expect("an intact header").0.request.0;
        let (sent_in, _, count) = self.replies.remove(&request).expect("sent, and not yet arrived");
        assert_eq!(lane, sent_in);
        let mut is_intact = true;
        for (sent, bytes) in reply(lane, request, count) {
            let is_accepted = netproto::page::decode_data(rest).is_ok();
            let (data, content, next) = PageData::decode_first(rest).expect("an intact header");
            assert_eq!((data, is_accepted), (sent, content == bytes.as_slice()));
            is_intact &= is_accepted;
            rest = next;
        }
        assert!(rest.is_empty(), "a reply that is too long in {lane:?}");
        self.damaged_replies += u64::from(!is_intact);
        self.delivered += 1;
        is_intact
    }

    /// The number of undelivered messages in sessions that are still up.
    pub(crate) fn outstanding(&self) -> usize {
        let is_live = |lane: &Lane, session: u64| {
            self.is_up(lane.0, lane.1) && self.session(lane.0, lane.1) == session
        };
        let lanes = self.sent.iter();
        let messages: usize =
            lanes.map(|(lane, all)| all.iter().filter(|(s, _)| is_live(lane, *s)).count()).sum();
        messages + self.replies.values().filter(|(lane, s, _)| is_live(lane, *s)).count()
    }

    pub(crate) fn on_message(&mut self, node: usize, message: &Message) {
        let lane = (index(message.from), node, message.class);
        assert!(self.is_up(node, lane.0), "message from a peer that is not up: {lane:?}");
        let word = |at: usize| {
            let bytes = message.payload.get(at..at + 8).expect("long enough");
            u64::from_le_bytes(bytes.try_into().expect("8 bytes"))
        };
        let (session, number) = (word(0), word(8));
        let len = usize::try_from(word(16)).expect("small");
        assert!(message.payload == pattern(lane, session, number, len), "content of {lane:?}");
        assert_eq!(message.kind.0, 0x0100 | u16::from(message.class.number()));
        // Only messages of earlier sessions may be missing.
        let sent = self.sent.entry(lane).or_default();
        while sent.front().is_some_and(|front| front.0 < session) {
            sent.pop_front();
        }
        assert_eq!(sent.pop_front(), Some((session, number)), "order in {lane:?}");
        if let Some(last) = self.received.insert(lane, (session, number)) {
            assert!(last < (session, number), "twice in {lane:?}");
        }
        self.delivered += 1;
    }

    pub(crate) fn on_event(&mut self, now_ns: u64, node: usize, event: &Event) {
        let peer = index(event.slot());
        let was_up = self.is_up(node, peer);
        match event {
            Event::Up { .. } => {
                assert!(!was_up, "up twice: {node} of {peer}");
                self.begin_session(node, peer);
                self.ups += 1;
            }
            Event::Down { reason, .. } => {
                assert!(was_up, "down without up: {node} of {peer}");
                self.up.insert((node, peer), false);
                self.downs.push((now_ns, node, peer, Some(*reason)));
            }
            Event::Restarted { old, new, .. } => {
                assert!(was_up, "restarted without up: {node} of {peer}");
                assert_ne!(old, new);
                self.up.insert((node, peer), false);
                self.downs.push((now_ns, node, peer, None));
            }
            Event::Writable { .. } => assert!(was_up, "writable without up"),
        }
    }

    fn begin_session(&mut self, node: usize, peer: usize) {
        *self.sessions.entry((node, peer)).or_default() += 1;
        self.up.insert((node, peer), true);
        for class in Class::ALL {
            self.numbers.insert((node, peer, class), 0);
        }
    }

    /// Marks all of a node's peers as down, after it has crashed or restarted.
    pub(crate) fn on_crash(&mut self, node: usize) {
        for ((who, _), up) in &mut self.up {
            if *who == node {
                *up = false;
            }
        }
    }
}
