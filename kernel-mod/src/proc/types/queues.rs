//! The unread messages of a frozen tree's Unix sockets, as far as they decide about its move.

use alloc::vec::Vec;

use ckpt::object::unix_state::Passed;
use kapi::{fd::file_ref::FileRef, net::socket_pair::End};
use netproto::Pid;
use sched_migrate::table::Table;

/// The unread bytes that any socket may have.
pub(crate) const SHORT_QUEUE_MAX: u32 = 1 << 20;

/// A descriptor of a snapshot that stands for a file in a message, and that the process lacks.
pub(crate) struct Hidden {
    pub(crate) holder: Pid,
    pub(crate) fd: u32,
    /// The identity of the socket with the message.
    pub(crate) socket: usize,
}

/// Only a frozen tree's messages are examined.
#[derive(Default)]
pub(crate) struct Queues {
    /// Some message has descriptors. This is known of a running tree too.
    pub(crate) has_files: bool,
    /// By the identity of a socket, the descriptors in its messages, if they move with it.
    pub(crate) passed: Table<usize, Vec<Passed>>,
    /// Those of each process are in ascending order.
    pub(crate) hidden: Vec<Hidden>,
    /// The identity of a file, for each of those descriptors that has not become a hidden one.
    pub(crate) repeated: Vec<usize>,
    /// The sockets with more than [`SHORT_QUEUE_MAX`] for which the image has room.
    pub(crate) long: Table<usize, ()>,
}

impl Queues {
    /// The hidden descriptors of one process.
    pub(crate) fn hidden_in(&self, holder: Pid) -> impl Iterator<Item = &Hidden> {
        self.hidden.iter().filter(move |it| it.holder == holder)
    }

    /// Whether an image can have all that the socket has yet to receive.
    pub(crate) fn can_carry(&self, socket: &FileRef, end: &End) -> bool {
        self.passed.get(socket.identity()).map_or(0, Vec::len) == end.passed as usize
            && (end.unread_len <= SHORT_QUEUE_MAX || self.long.get(socket.identity()).is_some())
    }
}
