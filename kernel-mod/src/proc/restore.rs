//! Turns restore helpers into the processes that an image describes.

pub(crate) mod check;
pub(crate) mod checkpoint;
mod confined;
pub(crate) mod files;
pub(crate) mod incoming;
pub(crate) mod load;
mod pages;
mod restorer;
mod syscalls;
mod terminals;
