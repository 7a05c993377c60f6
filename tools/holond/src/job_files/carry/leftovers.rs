//! Keeps a restored job's versions of the entries that a merge leaves alone.
//!
//! The lost run may have damaged or removed such an entry. The job's copy then has the only intact
//! version, so the merge alone is no receipt for that copy.

use super::destination::{Id, ListDoubtful};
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

/// Whether the receiver of the job's directory with this index may leave entries alone.
pub(super) fn are_possible(record: &JobRecord, index: usize, to: u32) -> bool {
    record.restarts() > record.moves && record.carried[index].node == Some(to)
}

/// Puts these versions into the user's store. It must follow a pass with this `listing` of the
/// copy, and precede the one that commits, so that nothing changes if the store is full.
pub(super) fn keep(
    it: &JobFiles,
    (record, index): (&JobRecord, usize),
    (to, id): (u32, Id),
    (tree, listing): (&Tree, &Listing),
) -> Result<()> {
    let doubtful = match it.cluster.call(to, &ListDoubtful(id), ACTION_TIME) {
        // Release 0.3.0 does not know the request, and undoes the lost run's changes.
        Err(CallError::Refused(_)) => return Ok(()),
        reply => reply?,
    };
    let place = Place::of(&it.node, record, index);
    // A return can fail many times, and each attempt would store the same files.
    let note = place.copy().with_extension("deposited");
    let mut stored: HashSet<(Arg, u128)> = baseline::load(&note)?.unwrap_or_default();
    let mut wanted = Listing::new();
    for path in doubtful {
        let Some(item) = listing.get(path_of(&path)).filter(|it| !it.is_directory()) else {
            continue;
        };
        if stored.insert((path.clone(), item.fingerprint())) {
            let entry = |it| listing.get_key_value(it).map(|(at, it)| (at.clone(), it.clone()));
            wanted.extend(path_of(&path).ancestors().filter_map(entry));
        }
    }
    let given = replaced::give(&it.node, record.job, (tree, &wanted), &record.account);
    let what = "cannot keep its versions of the files that have changed since its checkpoint";
    let Some((entry, files)) = given.context(what)? else { return Ok(()) };
    displaced::remember((record.job, &place), displaced::of_leftovers(&it.node, &entry, &files));
    baseline::put(&place, &note, &stored)?;
    displaced::forward(it, record, index, to);
    Ok(())
}
