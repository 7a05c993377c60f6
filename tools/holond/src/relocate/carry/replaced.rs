//! Keeps the files that a rollback replaces or removes. Nobody can tell whether the job or another
//! program has written them since the checkpoint.

use super::empty_tree;
use crate::host::users::Account;
use crate::node::Node;
use crate::relocate::copy::listing::{Form, Item, Listing};
use crate::relocate::copy::mirror::Mirror;
use crate::relocate::copy::walk::Tree;
use anyhow::{Context, Result};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Beside the state directory, which users cannot enter. Its entries are named `JOB-MILLISECONDS`.
const DIR: &str = "holon-replaced";
const KEPT_DAYS: u64 = 7;

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Copies these entries of an original to a directory of their user, and reports it in an event.
pub(super) fn keep<'a>(
    node: &Node,
    job: u32,
    original: &Mirror,
    paths: impl Iterator<Item = &'a PathBuf>,
) -> Result<()> {
    let (tree, user) = (&original.tree, original.tree.user.as_ref());
    give(node, job, (tree, &original.present), paths, user, "the previous files")
        .context("cannot save the files that would be replaced")
}

/// Does the same for any tree, given its listing. The event calls the entries `what`.
pub(super) fn give<'a>(
    node: &Node,
    job: u32,
    (tree, present): (&Tree, &Listing),
    paths: impl Iterator<Item = &'a PathBuf>,
    user: Option<&Account>,
    what: &str,
) -> Result<()> {
    let has_data = |it: &Item| matches!(it.form, Form::File(_) | Form::Link(_));
    let files = paths.filter(|path| present.get(*path).is_some_and(has_data));
    let entry = |path: &Path| (path.into(), Item { same_as: None, ..present[path].clone() });
    let mut listing: Listing = files.flat_map(|path| path.ancestors()).map(entry).collect();
    let Some(top) = listing.get_mut(Path::new("")) else { return Ok(()) };
    // The parents of the original may have kept other users out.
    (top.attributes.mode, top.attributes.extended) = (0o700, Vec::new());
    top.attributes.uid = user.map_or(0, |it| it.uid);
    let parent = node.state_dir.with_file_name(DIR);
    let mut names = (now().as_millis()..).map(|ms| parent.join(format!("{job}-{ms}")));
    let path = names.find(|it| !it.exists()).context("no name is free")?;
    DirBuilder::new().recursive(true).mode(0o755).create(&parent)?;
    let mut mirror = Mirror::new(empty_tree(&path, &path, user)?, true);
    mirror
        .begin(listing, true)
        .and_then(|()| mirror.fill(tree, &|_| ()))
        .and_then(|()| mirror.finish())
        .inspect_err(|_| drop(fs::remove_dir_all(&path)))?;
    node.note(EventRow {
        kind: EventKind::FilesReplaced.into(),
        job: Some(job),
        reason: Some(format!("{what} are in {} for {KEPT_DAYS} days", path.display())),
        ..EventRow::default()
    });
    Ok(())
}

pub(super) fn remove_expired(node: &Node) {
    for entry in fs::read_dir(node.state_dir.with_file_name(DIR)).into_iter().flatten().flatten() {
        let made = entry.file_name().to_str().and_then(|it| it.split_once('-')?.1.parse().ok());
        let age = made.map(|ms| now().saturating_sub(Duration::from_millis(ms)));
        if age.is_some_and(|age| age.as_secs() > KEPT_DAYS * 86_400) {
            super::remove_logged(&entry.path());
        }
    }
}
