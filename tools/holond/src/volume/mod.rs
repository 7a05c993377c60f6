//! The volumes of services, on shared disks and on DRBD mirrors. See `docs/internals/volumes.md`.

mod backing;
mod backup;
mod catalog;
mod commands;
mod create;
pub(crate) mod device;
mod drbd;
mod grow;
mod handler;
mod keeper;
mod list;
mod mount;
mod netlink;
mod owner;
mod probe;
mod recovery;
mod repair;
mod requests;
mod reservation;
mod spare;
mod stamp;
mod stamper;

pub(crate) use catalog::{admit, on_node};
pub(crate) use commands::serve;
pub(crate) use drbd::shut_down;
pub use handler::fence_peer;
pub(crate) use keeper::start;
pub(crate) use list::{current_copies, warnings};
pub(crate) use mount::{mount_point, sync};
pub(crate) use owner::{attach, problem_here, release};
pub(crate) use probe::{start_probes, Users};
pub(crate) use recovery::{check_departure, give_up_copies};
pub(crate) use requests::register;
pub use stamper::write_stamps;
