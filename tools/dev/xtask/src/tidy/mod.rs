//! Checks that need only the text of the files: sizes, leftovers, licences and links.

mod changelog;
mod expiry;
mod forwarded;
mod kernel;
mod leftovers;
mod licence;
mod links;
mod manual;
mod modules;
mod removals;
mod shims;
mod sizes;
mod unused;

pub use sizes::COLUMNS_MAX;

use std::path::Path;

use crate::tree::{self, File};
use crate::Offence;

/// Checks the whole tree.
pub fn check(root: &Path) -> Result<Vec<Offence>, String> {
    Ok(check_files(&tree::files(root)?))
}

/// Checks some files as if they were a tree.
pub fn check_files(files: &[File]) -> Vec<Offence> {
    let mut offences = Vec::new();
    for file in files {
        sizes::check(file, &mut offences);
        changelog::check(file, &mut offences);
        leftovers::check(file, &mut offences);
        licence::check(file, &mut offences);
        kernel::check(file, &mut offences);
        removals::check(file, &mut offences);
    }
    expiry::check(files, &mut offences);
    forwarded::check(files, &mut offences);
    links::check(files, &mut offences);
    manual::check(files, &mut offences);
    modules::check(files, &mut offences);
    shims::check(files, &mut offences);
    unused::check(files, &mut offences);
    offences.sort();
    offences
}
