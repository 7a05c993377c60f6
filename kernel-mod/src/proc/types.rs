//! The data that the other folders pass to each other. Nothing here uses a table or the driver.

pub(crate) mod cause;
pub(crate) mod copies;
pub(crate) mod file;
pub(crate) mod ids;
pub(crate) mod outcome;
pub(crate) mod process;
pub(crate) mod queues;
pub(crate) mod saved_exec;
pub(crate) mod sharing;
pub(crate) mod streams;
pub(crate) mod terminals;
pub(crate) mod tree;
