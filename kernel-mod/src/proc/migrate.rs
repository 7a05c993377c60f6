//! The migration protocol on this node: the driver thread, its effects on the source and on the
//! target, and the moves that a process needs in order to continue.

pub(crate) mod admission;
pub(crate) mod assembly;
pub(crate) mod displaced;
pub(crate) mod driver;
pub(crate) mod effects;
pub(crate) mod guard;
pub(crate) mod homeward;
pub(crate) mod leaving;
pub(crate) mod outbox;
pub(crate) mod relocation;
pub(crate) mod source;
pub(crate) mod target;
