//! A leased connection under random schedules: no byte is lost, repeated or reordered.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use holon_simkit::Rng;
use netproto::limits::MESSAGE_LEN_MAX;
use netproto::msg::stream::{LeaseId, Record, Verb};
use netproto::stream::{Connection, Holder, Miss, Outbox, Proxy, Queues, CREDIT_MAX, WINDOW};
use netproto::FileId;

const LEASE: LeaseId = LeaseId { file: FileId(7), number: 1 };

#[derive(Default)]
struct Socket {
    unread: RefCell<Vec<u8>>,
    sent: RefCell<Vec<u8>>,
    is_full: Cell<bool>,
}

impl Connection for Socket {
    fn queues(&self) -> Option<Queues> {
        let queues = Queues { unread: self.unread.borrow().len(), room: 1 << 20 };
        (!self.is_full.get()).then_some(queues)
    }

    fn peek(&self, offset: usize, to: &mut [u8]) -> bool {
        let len = to.len();
        to.copy_from_slice(&self.unread.borrow()[offset..offset + len]);
        true
    }

    fn consume(&self, count: usize) {
        self.unread.borrow_mut().drain(..count);
    }

    fn send(&self, data: &[u8]) {
        self.sent.borrow_mut().extend(data);
    }
}

#[derive(Default)]
struct World {
    socket: Socket,
    is_marked: bool,
    holder: Option<Holder>,
    proxy: Option<Proxy>,
    number: u64,
    /// To the holder, and to the proxy.
    outboxes: [Outbox; 2],
    wires: [VecDeque<Vec<u8>>; 2],
    arrived: Vec<u8>,
    read: Vec<u8>,
    written: Vec<u8>,
    requests: usize,
}

impl World {
    fn begin(&mut self) {
        if self.proxy.is_none() {
            self.number += 1;
            let lease = LeaseId { number: self.number, ..LEASE };
            self.proxy.insert(Proxy::new(lease)).begin(&mut self.outboxes[0]).expect("memory");
        }
    }

    fn end(&mut self) {
        if let Some(proxy) = self.proxy.take() {
            proxy.end(&mut self.outboxes[0]);
        }
    }

    /// The link takes at most two messages at a time.
    fn flush(&mut self, side: usize) {
        let wire = &mut self.wires[side];
        self.outboxes[side].flush(|message| {
            assert!(message.len() <= MESSAGE_LEN_MAX);
            let has_room = wire.len() < 2;
            wire.extend(has_room.then(|| message.to_vec()));
            has_room
        });
    }

    fn deliver(&mut self, side: usize) -> bool {
        let Some(message) = self.wires[side].pop_front() else { return false };
        let mut rest = &message[..];
        while !rest.is_empty() {
            let record;
            (record, rest) = Record::decode(rest).expect("whole records");
            self.handle(record);
        }
        true
    }

    fn handle(&mut self, record: Record<'_>) {
        match record.verb {
            Verb::Begin => {
                self.holder = Holder::begin(record.lease, &mut self.outboxes[1]).ok();
                self.is_marked = true;
            }
            Verb::Use => {
                let holder = self.holder.as_mut().expect("a lease");
                self.is_marked |= holder.handle_use(record, &self.socket).expect("within it");
            }
            Verb::End => self.holder.take().expect("a lease").end(&mut self.outboxes[1]),
            _ if record.lease.number != self.number => {}
            Verb::Push => assert!(self.proxy.as_mut().is_none_or(|it| it.handle_push(record))),
            Verb::Recall | Verb::Close => self.end(),
        }
    }

    fn update(&mut self) {
        if let (true, Some(holder)) = (std::mem::take(&mut self.is_marked), &mut self.holder) {
            holder.update(&self.socket, &mut vec![0; WINDOW], &mut self.outboxes[1]);
        }
    }

    fn drain(&mut self, side: usize) {
        self.flush(side);
        while self.deliver(side) {
            self.flush(side);
        }
    }

    fn settle(&mut self) {
        self.drain(0);
        self.update();
        self.drain(1);
    }

    /// A request follows the records. Pushes of the old lease may still be on their way.
    fn request(&mut self) {
        self.requests += 1;
        self.end();
        self.drain(0);
    }

    fn arrive(&mut self, data: &[u8]) {
        self.arrived.extend(data);
        self.socket.unread.get_mut().extend(data);
        self.is_marked = true;
    }

    fn receive(&mut self, room: usize) {
        match self.proxy.as_mut().map(|it| it.receive(room, &mut self.outboxes[0])) {
            Some(Ok(data)) => self.read.extend(data),
            Some(Err(Miss::Empty | Miss::AwaitPush)) => {}
            None | Some(Err(Miss::Request)) => {
                self.request();
                let unread = self.socket.unread.get_mut();
                let count = room.min(unread.len());
                self.read.extend(unread.drain(..count));
            }
        }
    }

    fn send(&mut self, data: &[u8]) {
        match self.proxy.as_mut().map(|it| it.send(data, &mut self.outboxes[0])) {
            Some(Ok(())) => {}
            Some(Err(Miss::Empty | Miss::AwaitPush)) => return,
            None | Some(Err(Miss::Request)) => {
                self.request();
                self.socket.send(data);
            }
        }
        self.written.extend(data);
    }
}

#[test]
fn both_streams_survive_any_schedule() {
    let mut rng = Rng::new(1);
    let noise: Vec<u8> = (0..1 << 17).map(|_| rng.byte()).collect();
    for run in 0..200 {
        let mut world = World::default();
        for _ in 0..1000 {
            let most = [10, 3000, 48 << 10][rng.index(3)];
            let data = &noise[rng.index(1 << 16)..][..=rng.index(most)];
            match rng.below(50) {
                0 => world.end(),
                1 => world.socket.is_full.set(rng.below(5) == 0),
                2..6 => world.begin(),
                6..11 => world.arrive(data),
                11..18 => world.receive(data.len()),
                18..24 => world.send(data),
                24..30 => world.update(),
                30..40 => world.flush(rng.index(2)),
                _ => _ = world.deliver(rng.index(2)),
            }
        }
        while world.read.len() < world.arrived.len() {
            let before = world.read.len();
            world.settle();
            world.receive(5000);
            let expected = world.arrived.len().min(before + 5000);
            assert_eq!(world.read.len(), expected, "run {run}: a stalled or short read");
        }
        world.request();
        assert!(world.read == world.arrived, "run {run}: the received bytes differ");
        assert!(world.socket.unread.take().is_empty(), "run {run}: bytes would be read twice");
        assert!(world.socket.sent.take() == world.written, "run {run}: the sent bytes differ");
    }
}

#[test]
fn a_server_makes_no_request() {
    let mut world = World::default();
    world.begin();
    for _ in 0..1000 {
        world.arrive(b"ping");
        world.settle();
        world.receive(100);
        world.send(&[1; 10_000]);
    }
    assert_eq!((world.requests, world.read.len(), world.written.len()), (0, 4000, 10_000_000));
}

#[test]
fn neither_side_can_exceed_the_lease() {
    let mut world = World::default();
    world.begin();
    world.arrive(b"ping");
    world.settle();
    let (mut holder, mut proxy) = (world.holder.expect("granted"), world.proxy.expect("granted"));
    let (used, data) = (Record::new(Verb::Use, LEASE), &vec![0; CREDIT_MAX + 1][..]);
    assert_eq!(holder.handle_use(Record { count: 5, ..used }, &world.socket), None);
    assert_eq!(holder.handle_use(Record { data, ..used }, &world.socket), None);
    assert!(!proxy.handle_push(Record { verb: Verb::Push, data: &data[..WINDOW], ..used }));
}
