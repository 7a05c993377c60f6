//! `store`: keeps encrypted checkpoints on machines that the user does not trust.

mod command;
mod failure;
mod key;
mod lender;
mod listing;
mod paths;
mod remote;
mod seal;
mod server;
mod space;
#[cfg(test)]
mod tests;
mod transfer;
mod unnamed;
mod wire;

pub(crate) use command::run;
pub(crate) use lender::{offer, serve_offer};
pub(crate) use paths::is_name_used;
pub(crate) use server::serve;
