//! Turns restore helpers into the processes that an image describes.

pub(crate) mod incoming;
pub(crate) mod layout;
pub(crate) mod load;
pub(crate) mod pages;
pub(crate) mod restorer;
pub(crate) mod syscalls;
