//! The client's side of a pull.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::content::{self, Transfer, Want};
use crate::entry::{self, Entry, Kind, Stamp};
use crate::error::{Context, Error};
use crate::ignore::Ignore;
use crate::link::Link;
use crate::report::{Reason, Report};
use crate::staging::Staging;
use crate::tree::Tree;
use crate::{apply, names, origin, scan};

/// Brings a job's changes into `dir`, which is the pushed directory or an empty one. Nothing in it
/// changes until all data has arrived. The peer calls `Workspace::send`.
pub fn pull(dir: &Path, mut link: Link<'_>) -> Result<Report, Error> {
    let dir = origin::resolve(dir)?;
    let tree = Tree::open(&dir)?;
    link.check_version()?;
    let is_origin = link.get()? == origin::key(&dir);
    if !is_origin && fs::read_dir(&dir).context("list", &dir)?.next().is_some() {
        return Err(Error::OtherDirectory(dir));
    }
    let has_rebooted = link.get()? != 0;
    let mut changes = entry::get_listing(&mut link)?;
    let mut report = Report::default();
    if has_rebooted {
        // Damage from a crash looks like a change by the job. Without a stamp, a change can
        // neither replace nor remove a local entry.
        changes.iter_mut().for_each(|change| change.stamp = Stamp::NONE);
        report.note(b".", Reason::Rebooted);
    }
    let mut accepted = select(&dir, &changes, &mut report)?;

    let stamps = if accepted.is_empty() {
        // No staging directory is made, so this works where the user cannot write.
        content::put_wants(&mut link, &[])?;
        vec![Stamp::NONE; changes.len()]
    } else {
        let entries = accepted.iter().map(|at| &changes[*at]);
        let added: Vec<&Entry> = entries.filter(|entry| entry.kind != Kind::Removed).collect();
        let staging = Staging::new(&dir, &added)?;
        let files = accepted.iter().filter(|at| changes[**at].kind == Kind::File);
        let wants: Vec<Want> = files.map(|at| want(&tree, &staging, *at, &changes[*at])).collect();
        let transfer = Transfer::new(&mut link, &tree, &changes, &mut report);
        transfer.receive(&wants, &staging, &mut |position, is_sent| {
            if !is_sent {
                accepted.remove(&position);
            }
            Ok(())
        })?;
        apply::changes(&tree, &staging, &changes, &accepted, &mut report)?
    };
    for note in report.notes.iter_mut().filter(|it| has_rebooted && it.reason == Reason::Conflict) {
        note.reason = Reason::Unverified;
    }
    // The results are in place. Without the confirmation the server merely keeps its copy.
    let _ = confirm(&mut link, &stamps);
    Ok(report)
}

/// Returns the positions of the changes that may be applied.
fn select(dir: &Path, changes: &[Entry], report: &mut Report) -> Result<BTreeSet<usize>, Error> {
    let ignore = Ignore::load(dir)?;
    let exits = match changes.iter().any(|change| matches!(change.kind, Kind::Symlink(_))) {
        true => scan::outside_links(dir, &ignore)?,
        false => BTreeSet::new(),
    };
    // Names are compared, because further links could change what a path resolves to.
    let leaves = |target: &[u8]| {
        names::components(target).any(|name| exits.contains(&name.to_ascii_lowercase()))
    };
    let mut has_ignored = false;
    let (mut accepted, mut protected) = (BTreeSet::new(), BTreeSet::new());
    for (position, change) in changes.iter().enumerate() {
        if ignore.covers(&change.path, change.kind == Kind::Directory) {
            if !std::mem::replace(&mut has_ignored, true) {
                report.note(&change.path, Reason::Ignored);
            }
        } else if let Some(prefix) = names::protected_prefix(&change.path) {
            // Even `git status` rewrites the index, which is not worth a message.
            if !change.path.ends_with(b".git/index") && protected.insert(prefix) {
                report.note(prefix, Reason::Protected);
            }
        } else if let Some(reason) = change.refusal_by_client() {
            report.note(&change.path, reason);
        } else if matches!(&change.kind, Kind::Symlink(target) if leaves(target)) {
            report.note(&change.path, Reason::OutsideLink);
        } else {
            accepted.insert(position);
        }
    }
    Ok(accepted)
}

fn want(tree: &Tree, staging: &Staging, position: usize, change: &Entry) -> Want {
    // Hashes reveal content, so the server gets them only for the version that it was sent.
    let basis = tree.read(&change.path).ok().filter(|(_, meta)| Stamp::of(meta) == change.stamp);
    let allowed = staging.allowed_mode | basis.as_ref().map_or(0, |(_, meta)| meta.mode());
    Want::new(position, change, basis.map(|(file, _)| file), change.permissions() & allowed)
}

/// Tells the server the new stamps, so that the next push need not send the results.
fn confirm(link: &mut Link<'_>, stamps: &[Stamp]) -> Result<(), Error> {
    stamps.iter().try_for_each(|stamp| link.put(stamp.0))?;
    link.get().map(drop)
}
