//! The UDP transport between nodes.

mod burst;
mod driver;
mod pages;
mod paths;
mod receive;
#[cfg(feature = "selftest")]
pub(crate) mod selftest;
pub(crate) mod session;
mod stock;
mod transport;
mod urgent;

pub(crate) use transport::*;
