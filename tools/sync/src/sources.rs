//! The client's side of a push.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::content::Transfer;
use crate::error::Error;
use crate::link::Link;
use crate::report::Report;
use crate::tree::Tree;
use crate::{entry, origin, scan, times};

/// Makes a workspace on the server equal to `dir`. The peer calls `Workspaces::receive`.
pub fn push(dir: &Path, mut link: Link<'_>) -> Result<Report, Error> {
    let dir = origin::resolve(dir)?;
    let tree = Tree::open(&dir)?;
    let started = times::now();
    link.put_version()?;
    link.put(origin::key(&dir))?;
    link.put_bytes(dir.file_name().unwrap_or_default().as_bytes())?;
    link.put(started as u64)?;
    // Both sides scan at the same time.
    link.flush()?;

    let mut report = Report::default();
    let listing = scan::sources(&dir, &mut report)?;
    entry::put_listing(&mut link, &listing)?;
    link.flush()?;
    // After this wait, any write is either in the content that is sent, or changes the stamp.
    std::thread::sleep(times::granularity(&listing, started));
    Transfer::new(&mut link, &tree, &listing, &mut report).send()?;
    report.removed = link.get()?;
    Ok(report)
}
