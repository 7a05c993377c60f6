//! Lets a job that uses its home's disk outlive a reboot of that node, its *disk node*.
//!
//! The job's home moves to a node that has [`placeholders`] for the files in use ([`survey`]), and
//! moves back when the disk node takes work again. That node finds the files again
//! ([`disk`]), and restores those that the reboot has deleted ([`temporary`]). [`transfer`] has the
//! requests for both directions. See `docs/internals/drains.md`.

pub(crate) mod disk;
pub(crate) mod placeholders;
pub(crate) mod temporary;

pub(crate) use disk::{persist, require_disk};
pub(crate) use placeholders::{arriving, check, provide_files, register, send_content};
pub(crate) use temporary::Uptime;
