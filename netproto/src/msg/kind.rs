//! The table of message kinds.

use core::fmt;

#[cfg(doc)]
use super::{eviction, file, fs, migrate, page, rswap, space, stream, surrogate};
use crate::event::Class;

/// The type of a reliable message. The transport also delivers kinds that it does not know, and
/// leaves it to the receiver to count them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind(pub u16);

/// Declares each kind's number, name and class. Messages of different classes may overtake each
/// other, so sequences such as PREPARE and ABORT rely on the attempt ID instead of their order.
macro_rules! kinds {
    ($($(#[$doc:meta])* $number:literal $kind:ident: $class:ident,)*) => {
        impl Kind {
            $($(#[$doc])* pub const $kind: Self = Self($number);)*

            /// All kinds, in numerical order.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// The class that messages of this kind are sent in.
            #[must_use]
            pub const fn class(self) -> Class {
                match self {
                    $(Self::$kind => Class::$class,)*
                    // Only tests send other kinds.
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
    /// An opaque message between daemons.
    0x0101 DAEMON: Bulk,
    /// The sender has killed the restartable jobs whose home it is. There is no payload.
    0x0110 LEASE_LAPSED: Control,
    /// Asks a job's home to kill it: [`eviction::Eviction`].
    0x0111 EVICT: Control,
    /// The home has done so: [`eviction::Eviction`].
    0x0112 EVICTED: Control,

    /// A chunk of the manifest: [`migrate::Prepare`].
    0x0201 MIGRATE_PREPARE: Bulk,
    /// The target is ready: [`migrate::Prepared`].
    0x0202 MIGRATE_PREPARED: Control,
    /// The target refuses: [`migrate::Refused`].
    0x0203 MIGRATE_REFUSED: Control,
    /// A chunk of the freeze image: [`migrate::FreezeChunk`].
    0x0204 MIGRATE_FREEZE_CHUNK: Control,
    /// Asks the origin to update the directory entry: [`migrate::Cas`].
    0x0205 MIGRATE_CAS: Control,
    /// The origin's reply: [`migrate::CasResult`].
    0x0206 MIGRATE_CAS_RESULT: Control,
    /// The process runs at the target: [`migrate::Committed`].
    0x0207 MIGRATE_COMMITTED: Control,
    /// The attempt is aborted: [`migrate::Abort`].
    0x0208 MIGRATE_ABORT: Control,
    /// A slow step is advancing: [`migrate::Progress`].
    0x0209 MIGRATE_PROGRESS: Control,

    /// A signal for a body, or for a relative from a body: [`surrogate::Signal`].
    0x0301 SURROGATE_SIGNAL: Control,
    /// The body has exited: [`surrogate::Exited`].
    0x0302 SURROGATE_EXITED: Control,
    /// The body has stopped: [`surrogate::Stopped`].
    0x0303 SURROGATE_STOPPED: Control,
    /// The body has continued: [`surrogate::Continued`].
    0x0304 SURROGATE_CONTINUED: Control,
    /// Acknowledges the exit: [`surrogate::ExitedAck`].
    0x0306 SURROGATE_EXITED_ACK: Control,

    /// The source may free an address space: [`space::Done`].
    0x0401 SPACE_DONE: Control,

    /// An operation on a remote file: [`file::Request`].
    0x0501 FILE_REQUEST: Control,
    /// Its result: [`file::Reply`].
    0x0502 FILE_REPLY: Control,
    /// Interrupts a blocked operation: [`file::Cancel`].
    0x0503 FILE_CANCEL: Control,
    /// Changes a file's reference count: [`file::Ref`].
    0x0504 FILE_REF: Control,
    /// A polled file became ready: [`file::Event`].
    0x0505 FILE_EVENT: Control,
    /// The state of a socket, as an event or ahead of a reply: [`stream::Ready`].
    0x0510 FILE_READY: Control,
    /// A sequence of [`stream::Record`].
    0x0511 FILE_STREAMS: Control,

    /// An owner requests a page limit: [`rswap::Limit`].
    0x0601 SWAP_RESERVE: Control,
    /// The holder grants a limit: [`rswap::Limit`].
    0x0602 SWAP_GRANT: Control,
    /// Pages to store: [`rswap::Batch`].
    0x0603 SWAP_STORE: Bulk,
    /// The result of storing each page: [`rswap::Batch`].
    0x0604 SWAP_STORED: Control,
    /// Requests pages without releasing them: [`rswap::Batch`].
    0x0605 SWAP_FETCH: Fault,
    /// The data or an error for each page: [`rswap::Batch`].
    0x0606 SWAP_PAGES: Bulk,
    /// Releases stored pages: [`rswap::Batch`].
    0x0607 SWAP_RELEASE: Control,
    /// Acknowledges the release: [`rswap::Batch`].
    0x0608 SWAP_RELEASED: Control,
    /// A holder asks for its memory back: [`rswap::HandBack`].
    0x0609 SWAP_HAND_BACK: Control,
    /// A holder advertises its spare capacity: [`rswap::Offer`].
    0x060a SWAP_OFFER: Control,

    /// Post-copy pages, each a [`page::PageData`] and its data. Sent in class `Fault` if a task is
    /// waiting; see [`crate::page`].
    0x0701 PAGE_DATA: Bulk,
    /// A page has failed its checksum. There is no payload, and the transport consumes it.
    0x0702 PAGE_DAMAGED: Control,

    /// A holonfs request to a job's home: [`fs::Request`].
    0x0801 FS_REQUEST: Control,
    /// Its result: [`fs::Reply`]. Pages go in class `Bulk` while no recall is under way.
    0x0802 FS_REPLY: Control,
    /// Recalls a lease: [`fs::Recall`].
    0x0803 FS_RECALL: Control,
    /// Acknowledges recalls: [`fs::RecallAck`].
    0x0804 FS_RECALL_ACK: Control,
}

impl Kind {
    /// Whether this is remote swap traffic, which a node needs in order to free memory.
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
