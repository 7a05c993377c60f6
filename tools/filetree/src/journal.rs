//! The steps of a commit, and how far it has come.

use crate::change::{Attributes, Outcome, Problem};
use crate::codec::{record, Codec, Input, LIST_LEN_MAX};
use crate::fs::{Identity, Stat};
use crate::names;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};

/// The name in an area of the staged content with this number.
pub(crate) fn data_name(number: usize) -> String {
    format!("d{number}")
}

/// The name in the undo log of the old version that this staged content edits.
pub(crate) fn log_name(number: usize) -> String {
    number.to_string()
}

/// The same once it must not be written back, because another program has changed the file.
pub(crate) fn closed_log_name(number: usize) -> String {
    format!("k{number}")
}

/// The name that release 0.3.0 gave that old version, in an area.
pub(crate) fn copy_name(number: usize) -> String {
    format!("c{number}")
}

/// The name of the link that shows whether a file system has hard links.
pub(crate) const PROBE: &str = "probe";

/// Whether an area can have an entry of this name. NFS renames a file that is removed while open.
pub(crate) fn is_name_in_area(name: &[u8]) -> bool {
    match name {
        [b'c' | b'd' | b'm' | b's', number @ ..] => {
            !number.is_empty() && number.iter().all(u8::is_ascii_digit)
        }
        _ => name == PROBE.as_bytes() || name.starts_with(b".nfs"),
    }
}

/// Exchanges the entry at a path with a slot, which is a name in an area. Either may be absent.
#[derive(Clone)]
pub(crate) struct Move {
    pub(crate) path: PathBuf,
    pub(crate) area: usize,
    pub(crate) slot: usize,
    /// The moves of one round are durable before those of the next begin.
    pub(crate) round: u32,
    pub(crate) old: Option<Stat>,
    pub(crate) new: Option<Stat>,
}

impl Move {
    pub(crate) fn slot_name(&self) -> String {
        format!("m{}", self.slot)
    }

    /// The third name of an exchange that takes three renames.
    pub(crate) fn spare_name(&self) -> String {
        format!("s{}", self.slot)
    }

    pub(crate) fn removes_directory(&self) -> bool {
        self.new.is_none() && self.old.is_some_and(|it| it.is_directory())
    }

    pub(crate) fn is_valid(&self, areas: usize) -> bool {
        self.area < areas && is_valid_path(&self.path)
    }
}

/// Changes the content of an inode in place.
pub(crate) struct Patch {
    /// Its names.
    pub(crate) paths: Vec<PathBuf>,
    pub(crate) area: usize,
    /// The staged content, which has the new bytes at their offsets.
    pub(crate) data: usize,
    pub(crate) old: Stat,
    /// The new bytes are those in `ranges`, and all from `kept_len` to `len`.
    pub(crate) ranges: Vec<(u64, u64)>,
    pub(crate) kept_len: u64,
    pub(crate) len: u64,
    pub(crate) attributes: Attributes,
    /// The attributes of the old version.
    pub(crate) before: Attributes,
    /// Whether the undo log has all old bytes, and not only those that are lost.
    pub(crate) is_whole: bool,
}

impl Patch {
    /// Whether there is a previous version to keep. An append to a large file has none.
    pub(crate) fn is_kept(&self) -> bool {
        self.is_whole || !self.ranges.is_empty() || self.kept_len < self.old.len
    }
}

/// Sets the attributes of an entry that stays.
pub(crate) struct Description {
    pub(crate) path: PathBuf,
    pub(crate) old: Stat,
    /// `None` only restores the mode of a directory that had to be unlocked.
    pub(crate) attributes: Option<Attributes>,
}

#[derive(Default)]
pub(crate) struct Journal {
    pub(crate) moves: Vec<Move>,
    pub(crate) patches: Vec<Patch>,
    /// Each directory comes before its entries.
    pub(crate) descriptions: Vec<Description>,
    /// They undo `descriptions`, in the same order, and also have the removed directories.
    pub(crate) before: Vec<Description>,
    /// The inodes of the user's that get a further name, each with the one that it has.
    pub(crate) linked: Vec<(Identity, PathBuf)>,
    pub(crate) withheld: Vec<PathBuf>,
    pub(crate) sets_aside: bool,
    pub(crate) is_all_or_nothing: bool,
}

record!(Move { path, area, slot, round, old, new });
record!(Patch { paths, area, data, old, ranges, kept_len, len, attributes, before, is_whole });
record!(Description { path, old, attributes });
record!(Journal {
    moves,
    patches,
    descriptions,
    before,
    linked,
    withheld,
    sets_aside,
    is_all_or_nothing
});

pub(crate) fn is_valid_path(path: &Path) -> bool {
    let path = names::as_bytes(path);
    names::is_plain(path) && !names::components(path).any(names::is_staging)
}

impl Journal {
    pub(crate) fn is_valid(&self, areas: usize) -> bool {
        let is_patch = |it: &Patch| {
            it.area < areas
                && !it.paths.is_empty()
                && it.paths.iter().all(|path| is_valid_path(path))
                && it.kept_len <= it.len.min(it.old.len)
                && it.ranges.len() <= LIST_LEN_MAX
                && it.ranges.iter().all(|(start, end)| start < end && *end <= it.kept_len)
        };
        let is_described = |path: &Path| path.as_os_str().is_empty() || is_valid_path(path);
        self.moves.iter().all(|it| it.is_valid(areas))
            && self.patches.iter().all(is_patch)
            && self.linked.iter().all(|it| is_valid_path(&it.1))
            && self.descriptions.iter().chain(&self.before).all(|it| is_described(&it.path))
    }

    /// The inodes of the user's whose writers can follow them to a name that they keep or get. A
    /// name that a removal has to free first comes too late.
    pub(crate) fn staying(&self, problems: &Problems) -> Vec<Identity> {
        let linked: HashSet<_> = self.linked.iter().map(|it| it.0).collect();
        let first =
            self.moves.iter().filter(|it| it.round == 0 && !problems.contains_key(&it.path));
        let moved = first.filter_map(|it| Some(it.new?.identity)).filter(|it| linked.contains(it));
        moved.chain(self.patches.iter().map(|it| it.old.identity)).collect()
    }

    /// The first or the next phase in which there is work.
    pub(crate) fn phase_after(&self, last: Option<Phase>) -> Phase {
        let has_work = |phase: &Phase| match phase {
            Phase::Patch => !self.patches.is_empty(),
            Phase::Move => !self.moves.is_empty(),
            Phase::Describe => !self.descriptions.is_empty(),
            Phase::Done => true,
        };
        Phase::ALL.into_iter().filter(has_work).find(|it| Some(*it) > last).unwrap_or(Phase::Done)
    }

    /// For the inodes that have got a name or were patched, by area, one such name.
    pub(crate) fn placed(&self, problems: &Problems) -> HashMap<(usize, Identity), &Path> {
        let moved = self.moves.iter().filter_map(|it| Some((it.area, it.new?, &it.path)));
        let patched = self.patches.iter().map(|it| (it.area, it.old, &it.paths[0]));
        let done = moved.chain(patched).filter(|(_, _, path)| !problems.contains_key(*path));
        done.map(|(area, stat, path)| ((area, stat.identity), path.as_path())).collect()
    }

    pub(crate) fn outcome(&self, problems: &Problems) -> Outcome {
        let placed = self.placed(problems);
        let mut outcome = Outcome {
            is_applied: true,
            problems: problems.clone().into_iter().collect(),
            withheld: self.withheld.clone(),
            ..Outcome::default()
        };
        for step in self.moves.iter().filter(|it| !problems.contains_key(&it.path)) {
            let is_gone = |old: &Stat| {
                !old.is_directory() && !placed.contains_key(&(step.area, old.identity))
            };
            match (step.old.filter(is_gone), step.new) {
                (Some(_), Some(_)) => outcome.replaced.push(step.path.clone()),
                (Some(_), None) => outcome.removed.push(step.path.clone()),
                (None, _) => {}
            }
        }
        let patched = self.patches.iter().filter(|it| it.is_kept()).flat_map(|it| &it.paths);
        outcome.replaced.extend(patched.filter(|it| !problems.contains_key(*it)).cloned());
        outcome.replaced.sort();
        outcome.replaced.dedup();
        outcome.removed.sort();
        outcome
    }
}

pub(crate) type Problems = BTreeMap<PathBuf, Problem>;

/// A part of a commit. It can be repeated from any point, provided that the earlier ones are
/// durable and no later one has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Patch,
    Move,
    Describe,
    /// Only the areas are left to be emptied.
    Done,
}

impl Phase {
    pub(crate) const ALL: [Self; 4] = [Self::Patch, Self::Move, Self::Describe, Self::Done];
}

/// Nothing of the user's changes before this record exists.
pub(crate) struct Progress {
    pub(crate) phase: Phase,
    pub(crate) problems: Problems,
    /// For each patch that has run, the state in which it has left its file, if it has succeeded.
    pub(crate) patched: Vec<Option<Stat>>,
}

impl Codec for Progress {
    fn put(&self, out: &mut Vec<u8>) {
        (self.phase as usize, Vec::from_iter(self.problems.clone())).put(out);
        self.patched.put(out);
    }

    fn get(input: &mut Input<'_>) -> Option<Self> {
        let (phase, problems) = <(usize, Vec<(PathBuf, Problem)>)>::get(input)?;
        let (phase, problems) = (*Phase::ALL.get(phase)?, problems.into_iter().collect());
        Some(Self { phase, problems, patched: Vec::get(input)? })
    }
}
