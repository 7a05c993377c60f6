//! The volumes of services, on shared disks and on DRBD mirrors. See `docs/internals/volumes.md`.

mod catalog;
mod commands;
mod create;
pub(crate) mod device;
mod drbd;
mod handler;
mod keeper;
mod list;
mod mount;
mod netlink;
mod owner;
mod requests;
mod reservation;

pub(crate) use catalog::{admit, on_node};
pub(crate) use commands::serve;
pub(crate) use drbd::shut_down;
pub use handler::fence_peer;
pub(crate) use keeper::start;
pub(crate) use list::warnings;
pub(crate) use mount::{mount_point, sync};
pub(crate) use owner::{attach, problem_here, release};
pub(crate) use requests::register;
