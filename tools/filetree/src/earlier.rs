//! Completes the transactions of release 0.3.0, whose journals start with `holon-filetree 1`.
//!
//! They have no undo log, so they only go forward. They move first, and patch a file while a copy
//! of its old version, a *cover*, stands in at its names.

use crate::change::{Attributes, Problem};
use crate::codec::record;
use crate::commit::{note, Commit};
use crate::entry::{Entry, JOURNAL, PROGRESS};
use crate::error::{Context, Result};
use crate::fs::{Access, Fs, Stat};
use crate::journal::{self, copy_name, Description, Move, Phase};
use crate::patch::{self, Patched};
use crate::swap::{self, settle};
use crate::tree::found;
use std::io;
use std::path::PathBuf;

const MOVE: usize = 0;
const COVER: usize = 1;
const PATCH: usize = 2;
const DONE: usize = 4;

struct Patch {
    paths: Vec<PathBuf>,
    area: usize,
    data: usize,
    old: Stat,
    covers: Vec<Move>,
    ranges: Vec<(u64, u64)>,
    kept_len: u64,
    len: u64,
    attributes: Attributes,
}

struct Journal {
    moves: Vec<Move>,
    patches: Vec<Patch>,
    descriptions: Vec<Description>,
    withheld: Vec<PathBuf>,
    sets_aside: bool,
}

struct Progress {
    phase: usize,
    problems: Vec<(PathBuf, Problem)>,
    covered: Vec<usize>,
}

record!(Patch { paths, area, data, old, covers, ranges, kept_len, len, attributes });
record!(Journal { moves, patches, descriptions, withheld, sets_aside });
record!(Progress { phase, problems, covered });

/// What such a transaction has beyond the present records.
pub(crate) struct Earlier {
    /// For each patch. An append to a large file has none.
    pub(crate) covers: Vec<Vec<Move>>,
    phase: usize,
    /// The slots of the covers that were put in place.
    covered: Vec<usize>,
}

pub(crate) type Records = (journal::Journal, journal::Progress, Option<Earlier>);

/// Returns `None` if a record is missing or invalid.
pub(crate) fn read<F: Fs>(entry: &Entry<F>, areas: usize) -> io::Result<Option<Records>> {
    let records = entry.read::<Journal>(JOURNAL)?.zip(entry.read::<Progress>(PROGRESS)?);
    let Some((old, Progress { phase, problems, covered })) = records else { return Ok(None) };
    let Journal { moves, patches, descriptions, withheld, sets_aside } = old;
    let convert = |it: Patch| {
        let Patch { paths, area, data, old, covers, ranges, kept_len, len, attributes } = it;
        let (before, is_whole) = (Attributes::default(), !covers.is_empty());
        use journal::Patch as Present;
        let patch =
            Present { paths, area, data, old, ranges, kept_len, len, attributes, before, is_whole };
        (patch, covers)
    };
    let (patches, covers): (_, Vec<_>) = patches.into_iter().map(convert).unzip();
    let rest = journal::Journal::default();
    let journal = journal::Journal { moves, patches, descriptions, withheld, sets_aside, ..rest };
    let progress = journal::Progress {
        phase: if phase == DONE { Phase::Done } else { Phase::Move },
        problems: problems.into_iter().collect(),
        patched: Vec::new(),
    };
    let is_valid = phase <= DONE && covers.iter().flatten().all(|it: &Move| it.is_valid(areas));
    Ok(is_valid.then_some((journal, progress, Some(Earlier { covers, phase, covered }))))
}

pub(crate) fn complete<F: Fs>(commit: &mut Commit<F>, earlier: &mut Earlier) -> Result<()> {
    commit.unlock().context("change the modes in", &commit.site.path)?;
    while earlier.phase < DONE {
        match earlier.phase {
            MOVE => commit.move_all()?,
            COVER => cover(commit, earlier)?,
            PATCH => patch(commit, earlier)?,
            _ => {
                uncover(commit, earlier)?;
                commit.describe_all()?;
            }
        }
        // A patch needs no cover, so none is put in place unless that had begun.
        earlier.phase = if earlier.phase == MOVE { PATCH } else { earlier.phase + 1 };
        let problems = commit.progress.problems.clone().into_iter().collect();
        let progress =
            Progress { phase: earlier.phase, problems, covered: earlier.covered.clone() };
        let site = &mut commit.site;
        site.unsynced.sync().context("sync", &site.path)?;
        site.entry.write(PROGRESS, &progress).context("write the journal for", &site.path)?;
    }
    commit.progress.phase = Phase::Done;
    Ok(())
}

fn cover<F: Fs>(commit: &mut Commit<F>, earlier: &mut Earlier) -> Result<()> {
    let Commit { site, progress, .. } = commit;
    for step in earlier.covers.iter().flatten() {
        if !progress.problems.contains_key(&step.path) {
            let verdict = match settle(swap::run(site, step)) {
                // The user may write to the file, but not to its directory.
                Ok(Some(Problem::Refused(_) | Problem::InUse)) => continue,
                verdict => verdict,
            };
            earlier.covered.extend(matches!(verdict, Ok(None)).then_some(step.slot));
            note(progress, &site.path, &step.path, verdict)?;
        }
    }
    Ok(())
}

fn patch<F: Fs>(commit: &mut Commit<F>, earlier: &Earlier) -> Result<()> {
    let Commit { site, journal, progress, .. } = commit;
    for (patch, covers) in journal.patches.iter().zip(&earlier.covers) {
        let path = site.path.join(&patch.paths[0]);
        let mut run = || {
            if patch.paths.iter().any(|it| progress.problems.contains_key(it)) {
                return Ok(Patched::Untouched(Problem::Conflict));
            }
            let old = found(site.area(patch.area)?.open(copy_name(patch.data), Access::Read))?;
            patch::run(site, (patch, covers), old, true)
        };
        if let Patched::Untouched(it) | Patched::Mixed(it) = run().context("write", &path)? {
            patch.paths.iter().try_for_each(|at| note(progress, &path, at, Ok(Some(it))))?;
        }
    }
    Ok(())
}

fn uncover<F: Fs>(commit: &mut Commit<F>, earlier: &Earlier) -> Result<()> {
    let Commit { site, progress, .. } = commit;
    let covered: std::collections::HashSet<_> = earlier.covered.iter().collect();
    for step in earlier.covers.iter().flatten().filter(|it| covered.contains(&it.slot)) {
        let verdict = swap::uncover(site, step);
        note(progress, &site.path, &step.path, verdict)?;
    }
    Ok(())
}
