//! Matches replies to requests.
//!
//! A call ends when the reply arrives, when the peer goes down, or at its timeout. A later reply is
//! dropped.

use super::codec::{encode_error, CallError};
use super::fragment::{self, Kind, Message, Reassembler};
use crate::kernel::Device;
use holon_uapi::base::{SEND_CONTROL, SEND_FROZEN};
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{sync_channel, SyncSender};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Set in the ID of an urgent call, so that its reply is urgent too.
const URGENT: u64 = 1 << 63;
/// The most fragments of an urgent call that are queued at a time. The replicated log and the
/// module's requests use the same queue, and must neither wait long in it nor find it full.
const URGENT_PARTS_MAX: usize = 3;

thread_local! {
    static IS_URGENT: Cell<bool> = const { Cell::new(false) };
}

/// Lets the calls of this thread overtake bulk data during `work`, for which a frozen job waits.
pub(crate) fn urgently<T>(work: impl FnOnce() -> T) -> T {
    let before = IS_URGENT.replace(true);
    let result = work();
    IS_URGENT.set(before);
    result
}

/// Sends fragments to peers. Tests replace the module with their own.
pub(crate) trait Link {
    /// Passes a fragment to the transport.
    fn send(&self, slot: u32, part: &[u8], flags: u32) -> std::io::Result<()>;
    /// Whether a fragment that is not urgent would have nothing to wait for.
    fn is_idle(&self, slot: u32) -> bool;
}

/// The encoded reply.
type Answer = Result<Vec<u8>, CallError>;

struct Waiting {
    slot: u32,
    answer: SyncSender<Answer>,
}

/// The pending calls and the partly reassembled messages.
pub(crate) struct Transport {
    next_id: AtomicU64,
    waiting: Mutex<HashMap<u64, Waiting>>,
    reassemblers: Mutex<HashMap<u32, Reassembler>>,
}

/// A request received from a peer.
#[derive(Debug)]
pub(crate) struct Incoming {
    /// The sender.
    pub(crate) slot: u32,
    /// The ID that the reply must carry.
    pub(crate) id: u64,
    /// The encoded request.
    pub(crate) request: Vec<u8>,
    /// Raw data that was sent with it.
    pub(crate) blob: Vec<u8>,
}

impl Default for Transport {
    fn default() -> Self {
        // Request IDs must not repeat those of an earlier run of the daemon.
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Self {
            next_id: AtomicU64::new(since.as_secs() << 24),
            waiting: Mutex::default(),
            reassemblers: Mutex::default(),
        }
    }
}

impl Transport {
    /// Sends an encoded request and waits for the reply.
    pub(crate) fn call(
        &self,
        link: &dyn Link,
        slot: u32,
        json: Vec<u8>,
        blob: &[u8],
        time: Duration,
        is_urgent: bool,
    ) -> Answer {
        // A long call is faster in the bulk queue, if it has that to itself.
        let is_long = json.len() + blob.len() > URGENT_PARTS_MAX * fragment::PART_LEN_MAX;
        let is_urgent = is_urgent || IS_URGENT.get() && !(is_long && link.is_idle(slot));
        let began = Instant::now();
        let id = self.next_id.fetch_add(1, Ordering::Relaxed) | if is_urgent { URGENT } else { 0 };
        let parts = fragment::cut(id, Kind::Request, &json, blob).ok_or(CallError::TooLong)?;
        let (answer, answered) = sync_channel(1);
        self.waiting().insert(id, Waiting { slot, answer });
        let sent = parts.enumerate().try_for_each(|(index, part)| {
            if is_urgent && index > 0 && index.is_multiple_of(URGENT_PARTS_MAX) {
                // Every release refuses an empty request, once it has read what was sent before.
                let left = time.saturating_sub(began.elapsed());
                self.call(link, slot, Vec::new(), &[], left, true)?;
            }
            let frozen = if index == 0 && IS_URGENT.get() { SEND_FROZEN } else { 0 };
            link.send(slot, &part, class_flag(is_urgent) | frozen)
                .map_err(|error| send_error(&error))
        });
        let wait = |()| answered.recv_timeout(time).unwrap_or(Err(CallError::TimedOut));
        let result = sent.and_then(wait);
        self.waiting().remove(&id);
        result
    }

    /// Sends an encoded reply.
    pub(crate) fn reply(&self, link: &dyn Link, slot: u32, id: u64, reply: Vec<u8>) {
        let Some(parts) = fragment::cut(id, Kind::Reply, &reply, &[]) else {
            let error = encode_error("cannot send the reply", "the reply exceeds the size limit");
            return self.reply(link, slot, id, error);
        };
        for part in parts {
            if link.send(slot, &part, class_flag(id & URGENT != 0)).is_err() {
                return;
            }
        }
    }

    /// Takes a fragment from the module. Returns the request that it completes, if any.
    pub(crate) fn take(&self, slot: u32, part: &[u8]) -> Option<Incoming> {
        let message = {
            let mut reassemblers = self.reassemblers.lock();
            reassemblers.entry(slot).or_default().take(part)?
        };
        let Message { id, kind, json, blob } = message;
        match kind {
            Kind::Request => Some(Incoming { slot, id, request: json, blob }),
            Kind::Reply => {
                let mut waiting = self.waiting();
                // Accept a reply only from the node that the request was sent to.
                if waiting.get(&id).is_some_and(|w| w.slot == slot) {
                    if let Some(w) = waiting.remove(&id) {
                        let _ = w.answer.try_send(Ok(json));
                    }
                }
                None
            }
        }
    }

    /// Fails all pending calls to a peer that has disconnected.
    pub(crate) fn peer_down(&self, slot: u32) {
        self.reassemblers.lock().remove(&slot);
        self.waiting().retain(|_, w| {
            if w.slot == slot {
                let _ = w.answer.try_send(Err(CallError::Down));
            }
            w.slot != slot
        });
    }

    /// The IDs of the calls that are waiting for a peer.
    pub(crate) fn pending(&self, slot: u32) -> Vec<u64> {
        self.waiting().iter().filter(|(_, w)| w.slot == slot).map(|(id, _)| *id).collect()
    }

    /// Makes these calls time out now, if they are still waiting.
    pub(crate) fn expire(&self, ids: &[u64]) {
        for waiting in ids.iter().filter_map(|id| self.waiting().remove(id)) {
            let _ = waiting.answer.try_send(Err(CallError::TimedOut));
        }
    }

    fn waiting(&self) -> parking_lot::MutexGuard<'_, HashMap<u64, Waiting>> {
        self.waiting.lock()
    }
}

fn class_flag(is_urgent: bool) -> u32 {
    if is_urgent {
        SEND_CONTROL
    } else {
        0
    }
}

/// A full queue or a lack of memory must not count as `Down`, because callers assume that a node
/// that is down has no processes.
fn send_error(error: &std::io::Error) -> CallError {
    match error.raw_os_error() {
        Some(libc::EHOSTDOWN | libc::ENOTCONN | libc::ENOENT) => CallError::Down,
        _ => CallError::Busy(error.to_string()),
    }
}

impl Link for Device {
    fn is_idle(&self, slot: u32) -> bool {
        self.has_no_bulk_for(slot)
    }

    fn send(&self, slot: u32, part: &[u8], flags: u32) -> std::io::Result<()> {
        Device::send(self, slot, part, flags)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    struct Wire(Mutex<Vec<(u32, Vec<u8>, bool)>>);

    impl Link for Wire {
        fn is_idle(&self, slot: u32) -> bool {
            slot == 2
        }

        fn send(&self, slot: u32, part: &[u8], flags: u32) -> std::io::Result<()> {
            match slot {
                8 => return Err(std::io::Error::from_raw_os_error(libc::ETIMEDOUT)),
                9 => return Err(std::io::Error::from_raw_os_error(libc::ENOTCONN)),
                _ => {}
            }
            self.0.lock().push((slot, part.to_vec(), flags & SEND_CONTROL != 0));
            Ok(())
        }
    }

    const LONG: Duration = Duration::from_secs(10);

    #[test]
    fn question_and_answer() {
        let wire = Arc::new(Wire(Mutex::default()));
        let asker = Arc::new(Transport::default());
        let server = Transport::default();
        let call = std::thread::spawn({
            let (asker, wire) = (asker.clone(), wire.clone());
            move || asker.call(&*wire, 1, b"request".to_vec(), b"blob", LONG, true)
        });
        let part = loop {
            if let Some((slot, part, is_urgent)) = wire.0.lock().pop() {
                assert_eq!((slot, is_urgent), (1, true));
                break part;
            }
            std::thread::yield_now();
        };
        let incoming = server.take(0, &part).expect("a question");
        assert_eq!(incoming.request, b"request");
        assert_eq!(incoming.blob, b"blob");
        server.reply(&*wire, 0, incoming.id, b"reply".to_vec());
        let (_, part, is_urgent) = wire.0.lock().pop().expect("an answer");
        assert!(is_urgent);
        assert!(asker.take(2, &part).is_none(), "an answer of somebody else is no answer");
        assert!(asker.take(1, &part).is_none());
        let answer = call.join().expect("no panic");
        assert_eq!(answer, Ok(b"reply".to_vec()));
    }

    #[test]
    fn the_files_of_a_frozen_job_overtake_but_do_not_fill_the_queue() {
        let (wire, rpc) = (Wire(Mutex::default()), Transport::default());
        let queued = |slot| {
            let answer =
                rpc.call(&wire, slot, Vec::new(), &vec![0; 1 << 20], Duration::ZERO, false);
            assert_eq!(answer, Err(CallError::TimedOut));
            wire.0.lock().drain(..).map(|(_, _, is_urgent)| is_urgent).collect::<Vec<_>>()
        };
        assert_eq!(urgently(|| queued(1)), [true; URGENT_PARTS_MAX + 1]);
        assert_eq!(queued(1), [false; 18]);
        assert_eq!(urgently(|| queued(2)), [false; 18], "there is nothing to overtake");
    }

    #[test]
    fn no_answer_ends_too() {
        let wire = Arc::new(Wire(Mutex::default()));
        let rpc = Arc::new(Transport::default());
        let short = Duration::from_millis(5);
        let timed = rpc.call(&*wire, 1, b"request".to_vec(), &[], short, false).map(drop);
        assert_eq!(timed, Err(CallError::TimedOut));
        assert_eq!(
            rpc.call(&*wire, 9, b"request".to_vec(), &[], LONG, false).map(drop),
            Err(CallError::Down)
        );
        let busy = rpc.call(&*wire, 8, b"request".to_vec(), &[], LONG, false).map(drop);
        assert!(matches!(busy, Err(CallError::Busy(_))), "a full queue is no death: {busy:?}");
        let call = std::thread::spawn({
            let (rpc, wire) = (rpc.clone(), wire.clone());
            move || rpc.call(&*wire, 1, b"request".to_vec(), &[], LONG, false).map(drop)
        });
        while rpc.waiting().is_empty() {
            std::thread::yield_now();
        }
        rpc.peer_down(1);
        assert_eq!(call.join().expect("no panic"), Err(CallError::Down));
    }

    #[test]
    fn a_call_to_a_restarted_daemon_can_be_expired() {
        let (wire, rpc) = (Wire(Mutex::default()), Transport::default());
        std::thread::scope(|scope| {
            let call =
                scope.spawn(|| rpc.call(&wire, 1, b"request".to_vec(), &[], Duration::MAX, false));
            while rpc.pending(1).is_empty() {
                std::thread::yield_now();
            }
            assert!(rpc.pending(2).is_empty());
            rpc.expire(&rpc.pending(1));
            assert_eq!(call.join().expect("no panic"), Err(CallError::TimedOut));
        });
    }
}
