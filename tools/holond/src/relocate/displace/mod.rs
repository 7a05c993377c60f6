//! Lets a job that uses its home's disk outlive a reboot of that node, its *disk node*.
//!
//! The job's home moves to a node that has [`placeholders`] for the files in use ([`survey`]), and
//! moves back when the disk node takes work again ([`periodic`]). That node finds the files again
//! ([`disk`]), and restores those that the reboot has deleted ([`temporary`]). [`transfer`] has the
//! requests for both directions. See `docs/internals/homes.md`.

mod disk;
mod identity;
mod periodic;
pub(super) mod placeholders;
mod survey;
mod temporary;
mod transfer;

pub(super) use disk::{persist, require_disk};
pub(super) use periodic::State;
pub(crate) use periodic::{save_temporary_files, tick, unsaved_temporary_files, warnings};
pub(super) use survey::UsedFile;
pub(super) use temporary::Uptime;
pub(super) use transfer::{arriving, check, provide_files, register, send_content};
