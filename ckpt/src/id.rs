//! The ID types of `netproto` that images use.

pub use netproto::id::{AttemptId, Epoch, FileId, GlobalPid, JobId, Pid, Slot, SpaceId};
