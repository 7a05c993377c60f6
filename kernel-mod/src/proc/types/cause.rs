//! The causes of a migration, which decide whose rights and which rules apply to it.

use netproto::Slot;

/// The UID that may move any process.
pub(crate) const ROOT: u32 = 0;

/// What has started a migration. A mere inspection has no `target`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The user with this UID has requested it.
    Requested { by: u32, target: Option<Slot> },
    /// The balancer has chosen it, with the rights of this user.
    Balancing { owner: u32, target: Option<Slot> },
    /// The process can continue only on its job's home. Unlike other moves, this one may take
    /// writable file mappings along.
    Homeward,
    /// The target becomes the job's home, at the request of the user with this UID.
    Relocation { by: u32, copies_state: bool, resets_connections: bool, is_in_group: bool },
}
