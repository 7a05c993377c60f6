//! Measures the transport's throughput and latency. Built only with the feature `selftest`.

use alloc::vec::Vec;
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use holon_uapi::base as uapi;
use kapi::{
    clock,
    module::Unloading,
    thread::{self, CAP_SYS_ADMIN},
    uaccess,
    wait::{Mode, Waited},
    Errno, Global, Result, WaitQueue,
};
use netproto::{limits::MESSAGE_LEN_MAX, Class, Kind, Lane, Message, Slot};

use super::{
    send::{errno_of, send_in, send_in_waiting},
    transport::recycle,
};
use crate::base::{
    ioctl::{Ioctl, OpenFile},
    subsystem::Subsystem,
};

/// Bulk data, which the receiver discards.
const DATA: Kind = Kind(0x7f01);
/// Contains a request ID and the length of the [`REPLY`].
const REQUEST: Kind = Kind(0x7f02);
/// Starts with the request ID.
const REPLY: Kind = Kind(0x7f03);

const TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of round trips in one measurement.
const COUNT_MAX: u64 = 1 << 20;

static ZEROS: [u8; 4096] = [0; 4096];
static REPLY_WAIT: Global<WaitQueue> = Global::new();
static LAST_REQUEST: AtomicU64 = AtomicU64::new(0);
/// The ID of the last reply for the throughput test, and for the latency test.
static LAST_REPLY: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

pub(crate) static SUBSYSTEM: Subsystem = Subsystem {
    name: "measurements",
    load: || REPLY_WAIT.set(WaitQueue::new()?).map(|_| ()),
    unload: |token: &Unloading| REPLY_WAIT.clear(token),
    kind_classes: &[0x7f],
    message,
    ioctls: &[Ioctl::new(uapi::NET_TEST, "NET_TEST", Some(CAP_SYS_ADMIN), call)],
    ..Subsystem::NONE
};

fn message(message: Message) {
    match message.kind {
        REQUEST => handle_request(&message),
        REPLY => {
            let id = message.payload.first_chunk::<8>().copied().unwrap_or_default();
            let id = u64::from_le_bytes(id);
            last(id).store(id, Ordering::Release);
            if let Some(queue) = REPLY_WAIT.get() {
                queue.wake_all();
            }
        }
        _ => (),
    }
    recycle(message.payload);
}

fn last(id: u64) -> &'static AtomicU64 {
    let [throughput, latency] = &LAST_REPLY;
    if id % 2 == 0 {
        throughput
    } else {
        latency
    }
}

fn handle_request(message: &Message) {
    let Some((id, rest)) = message.payload.split_first_chunk::<8>() else { return };
    let Some((len, _)) = rest.split_first_chunk::<8>() else { return };
    let len = usize::try_from(u64::from_le_bytes(*len)).unwrap_or(0);
    let rest = ZEROS.get(..len.saturating_sub(8)).unwrap_or(&ZEROS);
    let order = (Class::Fault, Lane::Free);
    // If this fails, the requester times out.
    let _ = send_in(message.from, order, REPLY, &[id, rest]);
}

fn call(_file: &OpenFile, address: u64) -> Result<u64> {
    let mut test: uapi::NetTest = uaccess::read(address)?;
    let slot = u8::try_from(test.arg[0]).ok().and_then(Slot::new).ok_or(Errno::EINVAL)?;
    match test.op {
        uapi::NET_THROUGHPUT => test.arg[3] = measure_throughput(slot, test.arg[1], test.arg[2])?,
        uapi::NET_LATENCY => {
            let [_, count, request, reply, ..] = test.arg;
            [test.arg[4], test.arg[5]] = measure_latency(slot, count, request, reply)?;
        }
        _ => return Err(Errno::EINVAL),
    }
    uaccess::write(address, &test)?;
    Ok(0)
}

fn length(len: u64) -> Result<usize> {
    usize::try_from(len).ok().filter(|len| *len <= MESSAGE_LEN_MAX).ok_or(Errno::EINVAL)
}

fn measure_throughput(slot: Slot, count: u64, len: u64) -> Result<u64> {
    let len = length(len)?;
    let mut parts: Vec<&[u8]> = Vec::new();
    parts.try_reserve_exact(len / ZEROS.len() + 1)?;
    parts.extend(core::iter::repeat_n(&ZEROS[..], len / ZEROS.len()));
    parts.push(ZEROS.get(..len % ZEROS.len()).unwrap_or_default());
    let start = clock::now_ns();
    for _ in 0..count {
        let order = (Class::Bulk, Lane::Free);
        let sent = send_in_waiting(slot, order, DATA, &parts, TIMEOUT);
        sent.map_err(errno_of)?;
        if thread::fatal_signal_pending() {
            return Err(Errno::EINTR);
        }
    }
    // A strictly ordered request is delivered only after all the data.
    round_trip(slot, (Class::Bulk, Lane::Strict), &[], 16)?;
    Ok(clock::now_ns() - start)
}

fn measure_latency(slot: Slot, count: u64, request: u64, reply: u64) -> Result<[u64; 2]> {
    let count = usize::try_from(count.min(COUNT_MAX)).map_err(|_| Errno::EINVAL)?;
    let rest = ZEROS.get(..length(request)?.saturating_sub(16)).ok_or(Errno::EINVAL)?;
    let mut round_trips: Vec<u64> = Vec::new();
    round_trips.try_reserve_exact(count)?;
    for _ in 0..count {
        let start = clock::now_ns();
        round_trip(slot, (Class::Fault, Lane::Free), rest, reply)?;
        round_trips.push(clock::now_ns() - start);
    }
    netproto::sort::by_key(&mut round_trips, |item| *item);
    let at = |index: usize| round_trips.get(index).copied().unwrap_or(0);
    Ok([at(count / 2), at(count * 99 / 100)])
}

/// Sends a request and waits for its reply. One test of each type can run at a time: the throughput
/// test uses even IDs, and the latency test odd ones.
fn round_trip(slot: Slot, order: (Class, Lane), rest: &[u8], reply: u64) -> Result {
    let parity = u64::from(order.0 == Class::Fault);
    let id = LAST_REQUEST.fetch_add(2, Ordering::Relaxed) + 2 + parity;
    let parts = [&id.to_le_bytes()[..], &reply.to_le_bytes()[..], rest];
    send_in_waiting(slot, order, REQUEST, &parts, TIMEOUT).map_err(errno_of)?;
    let queue = REPLY_WAIT.get().ok_or(Errno::ENODEV)?;
    let has_reply = || last(id).load(Ordering::Acquire) == id;
    match queue.wait(Mode::Killable, Some(TIMEOUT), has_reply)? {
        Waited::Ready => Ok(()),
        Waited::TimedOut => Err(Errno::ETIMEDOUT),
    }
}
