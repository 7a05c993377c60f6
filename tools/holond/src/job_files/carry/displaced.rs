//! Makes a wrong guess about the author of a change harmless. What a merge displaces after a
//! restore is named, and its entry in the store is [held](Origin::is_held).

use super::baseline;
use super::merge::Merged;
use super::replaced::{self, names, note_event};
use crate::cluster::record::JobRecord;
use crate::host::planted::{self, Bug};
use crate::host::rights;
use crate::job::carried::Place;
use crate::job_files::blocked::refusal;
use crate::job_files::copy::walk::Tree;
use crate::job_files::JobFiles;
use crate::node::Node;
use crate::rpc::{request, ACTION_TIME};
use anyhow::{Context, Result};
use holon_filetree::{Origin, Outcome};
use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

/// How many files of each kind a report names. `files list` has all that are kept.
const NAMES_MAX: usize = 20;
const INPUT_NAMES_MAX: usize = 5;
/// How many reports about held entries the job's record repeats.
const REPORTS_MAX: usize = 4;

/// The label of a transaction. A write-back `is_doubtful` if it may displace another's change.
pub(super) fn label(is_rollback: bool, is_doubtful: bool) -> &'static str {
    match (is_rollback, is_doubtful) {
        _ if planted::has_bug(Bug::ExpireDisplaced) => "write-back",
        (true, _) => Origin::ROLLBACK,
        (false, true) => Origin::AFTER_RESTORE,
        (false, false) => "write-back",
    }
}

/// Fails unless the store has room for what a rollback displaces. On its own file system, that is
/// only renamed, or else the transaction checks for room.
pub(super) fn check_room(node: &Node, tree: &Tree, merged: &Merged) -> Result<()> {
    let store = node.state_dir.with_file_name(replaced::DIR);
    let device = store.metadata()?.dev();
    let space = |path: &PathBuf| {
        let data = tree.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW).ok()?.metadata().ok()?;
        let is_copied = data.is_file() && data.dev() != device;
        is_copied.then(|| ((data.dev(), data.ino()), data.blocks().saturating_mul(512)))
    };
    let measure = || Ok(merged.changed.iter().filter_map(space).collect::<HashMap<_, _>>());
    let needed = rights::with(tree.user.as_ref(), measure)?.values().sum();
    replaced::require_room(node, "the files that a rollback displaces", needed)
}

/// The reports about held entries. Unlike that of [`replaced::report`], no later one replaces them.
fn reports(place: &Place) -> PathBuf {
    place.copy().with_extension("displaced")
}

fn remembered(place: &Place) -> Vec<String> {
    baseline::load(&reports(place)).ok().flatten().unwrap_or_default()
}

/// Gives the receiver of the job's directory with this index the sender's [`reports`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct AddReports(pub(super) JobRecord, pub(super) usize, pub(super) Vec<String>);
request!(AddReports => ());

pub(super) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |it, AddReports(record, index, sent), _| {
        let add = || {
            let path = record.carried.get(index).context("invalid request")?.path();
            let place = Place::at(&it.node, &record, path);
            let mut all = remembered(&place);
            all.retain(|text| !sent.contains(text));
            all.extend(sent);
            // The latest ones of both nodes have to stay.
            all.drain(..all.len().saturating_sub(2 * REPORTS_MAX));
            baseline::put(&place, &reports(&place), &all)
        };
        add().map_err(refusal)
    });
}

/// Sends the [`reports`] after a directory, because its write-back renews the job's record from
/// those of the original's node.
pub(super) fn forward(it: &JobFiles, record: &JobRecord, index: usize, to: u32) {
    let all = remembered(&Place::of(&it.node, record, index));
    if to != it.node.own() && !all.is_empty() {
        // Release 0.3.0 does not know the request, and `files list` has the entries in any case.
        // Only for cluster version 10.
        let _ = it.cluster.call(to, &AddReports(record.clone(), index, all), ACTION_TIME);
    }
}

fn inputs(place: &Place) -> PathBuf {
    place.copy().with_extension("inputs")
}

fn count(all: &[PathBuf]) -> String {
    format!("{} {}", all.len(), if all.len() == 1 { "file" } else { "files" })
}

/// Reports what a transaction has done. `revived` has the files that a rollback has created again.
pub(super) fn report(
    node: &Node,
    (job, place): (u32, &Place),
    origin: &Origin,
    outcome: &Outcome,
    revived: &[PathBuf],
) {
    if !origin.is_held() {
        replaced::report(node, (job, place), "write-back", outcome);
        return;
    }
    outcome.leftover.iter().for_each(|why| log::warn!("job {job}: {why}"));
    let revived = if outcome.is_applied { revived } else { &[] };
    let kinds = [
        ("replaced", &outcome.replaced[..]),
        ("removed", &outcome.removed[..]),
        ("brought back", revived),
    ];
    let text = |has_names: bool| {
        let parts = kinds.iter().filter(|it| !it.1.is_empty()).map(|(verb, all)| {
            let names = if has_names { names(all, NAMES_MAX) } else { String::new() };
            format!("{verb} {}{names}", count(all))
        });
        let summary = parts.reduce(|one, other| format!("{one} and {other}"))?;
        let what = if origin.label == Origin::ROLLBACK { "rollback" } else { "write-back" };
        let advice = outcome.kept.as_ref().map(|id| {
            format!(
                "; `clusterctl files recover {id}` brings the previous versions back, which are \
                 kept until `clusterctl files free {id}`"
            )
        });
        Some(format!("a {what} {summary}{}", advice.unwrap_or_default()))
    };
    // Every user can read events, so this names no file.
    let Some((event, text)) = text(false).zip(text(true)) else { return };
    note_event(node, job, event);
    remember((job, place), text);
}

/// The report about the `files` of a copy that have become the entry `id` of the store.
pub(super) fn of_copy(node: &Node, id: &str, files: &[PathBuf]) -> String {
    let files = count(files) + &names(files, NAMES_MAX);
    format!("a rollback displaced {files} in the job's copy; {}", way_back(node, id))
}

/// The same for those that a merge leaves alone in the original.
pub(super) fn of_leftovers(node: &Node, id: &str, files: &[PathBuf]) -> String {
    let files = count(files) + &names(files, NAMES_MAX);
    format!("the job had other versions of {files}; {}", way_back(node, id))
}

fn way_back(node: &Node, id: &str) -> String {
    format!(
        "`clusterctl files recover {id} --to DIR` writes those versions to DIR on {}, which keeps \
         them until `clusterctl files free {id}`",
        node.name()
    )
}

/// Adds a report about a held entry.
pub(super) fn remember((job, place): (u32, &Place), text: String) {
    let mut all = remembered(place);
    all.push(text);
    all.drain(..all.len().saturating_sub(REPORTS_MAX));
    if let Err(error) = baseline::put(place, &reports(place), &all) {
        log::warn!("job {job}: {error:#}");
    }
}

/// Reports the files that others have changed while the job had their old versions.
pub(super) fn report_inputs((job, place): (u32, &Place), changed: &[PathBuf]) {
    if changed.is_empty() {
        return;
    }
    let text = format!(
        "{}{} changed while the job worked in a copy, so its results may be out of date",
        count(changed),
        names(changed, INPUT_NAMES_MAX)
    );
    if let Err(error) = baseline::put(place, &inputs(place), &text) {
        log::warn!("job {job}: {error:#}");
    }
}

/// The results of [`report`] and [`report_inputs`] for a place.
pub(super) fn reported(place: &Place) -> Vec<String> {
    let mut all = remembered(place);
    all.extend(baseline::load::<String>(&inputs(place)).ok().flatten());
    all
}
