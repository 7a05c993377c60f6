//! The thread `holon-net`: takes datagrams, lets time pass, and with it says that this node lives.
//! It waits for nothing that a program or an area can hold for long.

use alloc::vec::Vec;
use core::{net::SocketAddrV4, sync::atomic::Ordering, time::Duration};

use kapi::{clock, net::udp::Received, thread, wait::Mode};
use netproto::{limits::DATAGRAM_LEN_MAX, DatagramError, Instant, Slot};

use super::{
    endpoint::urgent_of,
    paths, stock,
    transport::{now, Inner, Line, Net},
};
use crate::base::{log_level, stats};

/// Datagrams taken before the transport is drained: bounds how long a timer can be late.
const BATCH_LEN: usize = 32;

/// For a datagram that lies in pieces. One byte too many, so that a longer one is seen to be that.
pub(super) const SPARE_LEN: usize = DATAGRAM_LEN_MAX + 1;

/// Runs until the thread is stopped.
pub(super) fn run(net: &'static Net, mut spare: Vec<u8>) {
    let mut look_at_ns = 0;
    while !thread::should_stop() {
        net.in_turn.store(true, Ordering::Release);
        receive_batch(net, &mut spare);
        if clock::now_ns() >= look_at_ns {
            net.look_at_paths(&mut net.inner.lock());
            look_at_ns = clock::now_ns() + paths::LOOK.as_nanos() as u64;
        }
        turn(net);
        log_level::apply();
        wait(net);
        thread::cond_resched();
    }
}

/// What somebody waits for is taken first, and again after each reception of the rest.
fn receive_batch(net: &Net, spare: &mut [u8]) {
    let mut taken = 0;
    while taken < BATCH_LEN {
        let socket = match (net.urgent.readable(), net.socket.readable()) {
            (true, _) => &net.urgent,
            (false, true) => &net.socket,
            (false, false) => return,
        };
        match socket.recv() {
            Ok(received) => taken += receive(net, &received, spare),
            // Damage, or the error of a datagram that we sent (a peer's port is closed): go on with
            // the next.
            Err(_) => taken += 1,
        }
    }
}

/// Takes what came together; how many datagrams it was.
fn receive(net: &Net, received: &Received, spare: &mut [u8]) -> usize {
    let (count, now) = (received.count(), now());
    let mut inner = net.inner.lock();
    for index in 0..count {
        // Its bytes are read where they lie until they are copied into their message.
        if let Some(datagram) = received.datagram(index, spare) {
            receive_one(net, &mut inner, now, datagram, received.from());
        }
    }
    if count > 1 {
        stats::RX_BURSTS.add(1);
    }
    count
}

fn receive_one(net: &Net, inner: &mut Inner, now: Instant, datagram: &[u8], from: SocketAddrV4) {
    let known = source_slot(datagram).and_then(|slot| net.line(slot));
    let is_its = |line: Line| from == line.address || from == urgent_of(line.address);
    if known.is_some_and(|line| !is_its(line)) {
        stats::RX_WRONG_ADDRESS.add(1);
        return;
    }
    // The transport counts what it refuses.
    let outcome = inner.transport.handle_datagram(now, datagram);
    if let (Err(DatagramError::BadVersion), Some(slot)) = (outcome, source_slot(datagram)) {
        if known.is_some() {
            tell_version(inner, slot);
        }
    }
}

/// Says once of each peer why it is not heard.
fn tell_version(inner: &mut Inner, slot: Slot) {
    let bit = 1 << slot.index();
    if inner.foreign & bit == 0 {
        inner.foreign |= bit;
        log::warn!(
            "ignoring the node in slot {slot}, which uses a different protocol version: install \
             the same release of Holon on all nodes"
        );
    }
}

/// The slot that a datagram claims to come from.
fn source_slot(datagram: &[u8]) -> Option<Slot> {
    const SOURCE_AT: usize = 6;
    datagram.get(SOURCE_AT).copied().and_then(Slot::new)
}

/// Lets time pass, sends what is due, and tells the driver if there is something for it.
fn turn(net: &Net) {
    stats::DRIVER_TURNS.add(1);
    let mut inner = net.inner.lock();
    inner.transport.handle_timeout(now());
    net.drain(&mut inner);
    stock::check(net, &inner);
    stats::publish(inner.transport.counters());
    let deadline = inner.transport.poll_timeout().map_or(u64::MAX, Instant::as_ns);
    net.deadline_ns.store(deadline, Ordering::Release);
    net.in_turn.store(false, Ordering::Release);
    let has_news = inner.transport.has_news();
    drop(inner);
    if has_news {
        net.news.notify();
    }
}

/// Waits for a datagram, the transport's next time, or a poke.
fn wait(net: &Net) {
    let deadline_ns = net.deadline_ns.load(Ordering::Acquire);
    let left = deadline_ns.saturating_sub(clock::now_ns());
    if left != 0 {
        let timeout = (deadline_ns != u64::MAX).then(|| Duration::from_nanos(left));
        let something = || {
            net.urgent.readable()
                || net.socket.readable()
                || net.poked.load(Ordering::Acquire)
                || thread::should_stop()
        };
        // An idle wait ends by its condition or its time.
        let _ = net.wake.wait(Mode::Idle, timeout, something);
    }
    net.poked.store(false, Ordering::Release);
}
