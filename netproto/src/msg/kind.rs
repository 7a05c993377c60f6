//! The one table of message numbers.

use core::fmt;

#[cfg(doc)]
use super::{file, fs, migrate, page, rswap, space, surrogate};
use crate::event::Class;

/// What a reliable message is. A number that this node does not know is delivered all the same, and
/// the receiver's last match arm counts it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind(pub u16);

/// Declares the kinds: number, name, and the class that they belong in. Messages of different
/// classes may overtake each other: a sequence that must stay in order (PREPARE, then ABORT) is
/// kept by its attempt number.
macro_rules! kinds {
    ($($(#[$doc:meta])* $number:literal $kind:ident: $class:ident,)*) => {
        impl Kind {
            $($(#[$doc])* pub const $kind: Self = Self($number);)*

            /// All, by their numbers.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// The class that messages of this kind are sent in.
            #[must_use]
            pub const fn class(self) -> Class {
                match self {
                    $(Self::$kind => Class::$class,)*
                    // Not of this table: only tests send it.
                    _ => Class::Control,
                }
            }

            const fn name(self) -> Option<&'static str> {
                match self {
                    $(Self::$kind => Some(stringify!($kind)),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    /// Between the daemons: bytes that the module passes on to the readers of `/dev/holon`.
    0x0101 DAEMON: Bulk,

    /// A piece of the image that the target prepares from: [`migrate::Prepare`].
    0x0201 MIGRATE_PREPARE: Bulk,
    /// The target is ready: [`migrate::Prepared`].
    0x0202 MIGRATE_PREPARED: Control,
    /// The target refuses: [`migrate::Refused`].
    0x0203 MIGRATE_REFUSED: Control,
    /// A piece of what was captured at the freeze: [`migrate::Final`].
    0x0204 MIGRATE_FINAL: Control,
    /// Asks the origin to swap the process's place: [`migrate::Cas`].
    0x0205 MIGRATE_CAS: Control,
    /// The origin's answer: [`migrate::CasResult`].
    0x0206 MIGRATE_CAS_RESULT: Control,
    /// The process runs at the target: [`migrate::Committed`].
    0x0207 MIGRATE_COMMITTED: Control,
    /// The attempt is over, the process stays: [`migrate::Abort`].
    0x0208 MIGRATE_ABORT: Control,

    /// A signal for a body, or for a relative from a body: [`surrogate::Signal`].
    0x0301 SURROGATE_SIGNAL: Control,
    /// The body has ended: [`surrogate::Exited`].
    0x0302 SURROGATE_EXITED: Control,
    /// The body has stopped: [`surrogate::Stopped`].
    0x0303 SURROGATE_STOPPED: Control,
    /// The body goes on: [`surrogate::Continued`].
    0x0304 SURROGATE_CONTINUED: Control,
    /// The end of the body was noted: [`surrogate::ExitedAck`].
    0x0306 SURROGATE_EXITED_ACK: Control,

    /// All of a space was fetched or is not needed: [`space::Done`].
    0x0401 SPACE_DONE: Control,

    /// An operation on a remote file: [`file::Request`].
    0x0501 FILE_REQUEST: Control,
    /// Its result: [`file::Reply`].
    0x0502 FILE_REPLY: Control,
    /// Stop an operation that still waits: [`file::Cancel`].
    0x0503 FILE_CANCEL: Control,
    /// More or fewer references to a file: [`file::Ref`].
    0x0504 FILE_REF: Control,
    /// A polled file became ready: [`file::Event`].
    0x0505 FILE_EVENT: Control,

    /// An owner wants to swap out so many pages: [`rswap::Limit`].
    0x0601 SWAP_RESERVE: Control,
    /// It may have so many there: [`rswap::Limit`].
    0x0602 SWAP_GRANT: Control,
    /// Pages to keep: [`rswap::Batch`].
    0x0603 SWAP_STORE: Bulk,
    /// They were checked and are kept, or why not: [`rswap::Batch`].
    0x0604 SWAP_STORED: Control,
    /// Asks for pages, which stay: [`rswap::Batch`].
    0x0605 SWAP_FETCH: Fault,
    /// Their contents, or why there is none: [`rswap::Batch`].
    0x0606 SWAP_PAGES: Bulk,
    /// Pages need not be kept any more: [`rswap::Batch`].
    0x0607 SWAP_RELEASE: Control,
    /// They are not kept any more: [`rswap::Batch`].
    0x0608 SWAP_RELEASED: Control,
    /// A holder wants pages to leave: [`rswap::HandBack`].
    0x0609 SWAP_HAND_BACK: Control,
    /// A holder could lend so much besides: [`rswap::Offer`].
    0x060a SWAP_OFFER: Control,

    /// A page, or why there is none: [`page::PageData`] and the page's content. In class `Fault` if
    /// somebody waits; see [`crate::page`].
    0x0701 PAGE_DATA: Bulk,

    /// A call for a job's home: [`fs::Request`].
    0x0801 TREE_REQUEST: Control,
    /// Its result: [`fs::Reply`]. Pages go in class `Bulk` while no recall is under way.
    0x0802 TREE_REPLY: Control,
    /// Copies end: [`fs::Recall`].
    0x0803 TREE_RECALL: Control,
    /// They have ended: [`fs::Receipt`].
    0x0804 TREE_RECEIPT: Control,
}

impl Kind {
    /// Whether it is about remote memory: a node that is short of its own gets none free without.
    #[must_use]
    pub const fn is_paging(self) -> bool {
        matches!(self.0.to_be_bytes(), [0x06, _])
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => out.write_str(name),
            None => write!(out, "{:#06x}", self.0),
        }
    }
}
