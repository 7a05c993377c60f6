//! Keeps a job's versions of the files that a merge leaves alone, if they are *at risk*.
//!
//! A lost run or a failed sync may have damaged such a file in the original. The job's copy then
//! has the only intact version, so the merge alone is no receipt for that copy.

use super::destination::{Id, ListAtRisk};
use super::{baseline, displaced, replaced};
use crate::cluster::record::JobRecord;
use crate::job::carried::Place;
use crate::job_files::copy::listing::Listing;
use crate::job_files::copy::walk::Tree;
use crate::job_files::digest::path_of;
use crate::job_files::JobFiles;
use crate::rpc::{CallError, ACTION_TIME};
use anyhow::{Context, Result};
use holon_api::arg::Arg;
use std::collections::HashSet;

/// The cluster version that has added [`ListAtRisk`].
const VERSION: u32 = 11;

/// Returns `None` if the destination's merge cannot put any file at risk.
pub(super) fn ask(it: &JobFiles, to: u32, id: Id) -> Result<Option<Vec<Arg>>> {
    let version = it.cluster.state().versions.get(&to).and_then(|it| it.parse::<u32>().ok());
    match it.cluster.call(to, &ListAtRisk(id), ACTION_TIME) {
        // Release 0.3.0 does not know the request, and undoes the lost run's changes.
        // Only for cluster version 10.
        Err(CallError::Refused(_)) if version.is_some_and(|it| it < VERSION) => Ok(None),
        reply => Ok(reply?),
    }
}

/// Puts these versions into the user's store. It must follow a pass with this `listing` of the
/// copy, and precede the one that commits, so that nothing changes if the store is full.
pub(super) fn keep(
    it: &JobFiles,
    (record, index): (&JobRecord, usize),
    (to, id): (u32, Id),
    (tree, listing): (&Tree, &Listing),
) -> Result<()> {
    let at_risk = ask(it, to, id)?.context("the copy was given up")?;
    let place = Place::of(&it.node, record, index);
    // A return can fail many times, and each attempt would store the same files.
    let note = place.copy().with_extension("deposited");
    let mut stored: HashSet<(Arg, u128)> = baseline::load(&note)?.unwrap_or_default();
    let mut wanted = Listing::new();
    for path in at_risk {
        let Some(item) = listing.get(path_of(&path)) else { continue };
        if stored.insert((path.clone(), item.fingerprint())) {
            let entry = |it| listing.get_key_value(it).map(|(at, it)| (at.clone(), it.clone()));
            wanted.extend(path_of(&path).ancestors().filter_map(entry));
        }
    }
    let given = replaced::give(&it.node, record.job, (tree, &wanted), &record.account);
    let what = "cannot keep its versions of the files that differ in the original";
    let Some((entry, files)) = given.context(what)? else { return Ok(()) };
    displaced::remember((record.job, &place), displaced::of_leftovers(&it.node, &entry, &files));
    baseline::put(&place, &note, &stored)?;
    displaced::forward(it, record, index, to);
    Ok(())
}
