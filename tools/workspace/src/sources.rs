//! The client's side of a push.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::content::Transfer;
use crate::error::Error;
use crate::link::Link;
use crate::mapped::Mapped;
use crate::report::Report;
use crate::tree::Tree;
use crate::{entry, origin, scan, state, times};

/// Makes a workspace on the server equal to `dir`. The peer calls `Workspaces::receive`.
///
/// `state` is the [`state_directory`](crate::state_directory).
pub fn push(dir: &Path, state: &Path, mut link: Link<'_>) -> Result<Report, Error> {
    let dir = origin::resolve(dir)?;
    let tree = Tree::open(&dir)?;
    let mut report = Report::default();
    state::recover(state, &dir)?.into_iter().for_each(|outcome| report.add(outcome));
    let started = times::now();
    link.put_version()?;
    link.put(origin::key(&dir))?;
    link.put_bytes(dir.file_name().unwrap_or_default().as_bytes())?;
    link.put(started as u64)?;
    // Both sides scan at the same time.
    link.flush()?;

    let mut listing = scan::sources(&dir, &mut report)?;
    let mapped = Mapped::below(&dir);
    for entry in listing.iter_mut().filter(|entry| mapped.contains(entry)) {
        entry.stamp = entry.stamp.unique(started);
    }
    entry::put_listing(&mut link, &listing)?;
    link.flush()?;
    // After this wait, any write is either in the content that is sent, or changes the stamp.
    std::thread::sleep(times::granularity(&listing, started));
    Transfer::new(&mut link, &tree, &listing, &mut report).send()?;
    let files = listing.iter().filter(|entry| entry.kind == entry::Kind::File).count();
    report.is_first = report.files == files as u64;
    // The number of entries that the server has removed.
    link.get()?;
    Ok(report)
}
