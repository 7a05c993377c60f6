//! Keeps the content of the encrypted files that a job uses from being copied one by one: as a
//! program, a library or a deleted file.

use super::blocked::{Blocked, Cause};
use super::candidate::{pin, Candidate};
use super::links::is_deleted;
use crate::cluster::record::carried::Carried;
use crate::host::encryption::{is_encrypted, is_file_encrypted, Encrypted};
use crate::init::portable::below;
use std::fs::File;
use std::path::Path;

/// Fails if a file that the job knows by this path must not be copied.
pub(super) fn check(job: &Candidate, path: &Path, file: &File) -> Result<(), Blocked> {
    let has_consent =
        |it: &Carried| path.starts_with(it.path()) && is_encrypted(&below(&job.root(), it.path()));
    if is_file_encrypted(file) && !job.record.carried.iter().any(has_consent) {
        let error = Encrypted::new(format_args!("it uses {}: it", path.display()));
        return Err(Blocked::new(Cause::Job, error));
    }
    Ok(())
}

/// Checks the job's deleted files, whose content is part of its image.
pub(super) fn check_deleted(job: &Candidate) -> Result<(), Blocked> {
    let links = job.links_to(is_deleted)?;
    let mut all = links.iter().filter_map(|link| pin(link, is_deleted));
    all.try_for_each(|(path, file)| check(job, &path, &file))
}
