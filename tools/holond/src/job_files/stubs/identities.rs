//! Chooses the aliases under which a job's open files keep their device and inode numbers.
//!
//! The aliases are a permutation. A file that really has one of the old numbers, or gets it later,
//! is shown with a number that has become free, so no two files ever look like the same.

use super::{check_path, open_below};
use crate::job::carried::is_temporary;
use crate::job_files::candidate::{pin, Candidate};
use crate::job_files::digest::path_of;
use crate::kernel::continuity::{Aliases, FileId};
use anyhow::{ensure, Result};
use holon_api::arg::Arg;
use holon_uapi::continuity::ALIASES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file takes at most two aliases for its device, and two for itself.
const FILES_MAX: usize = ALIASES_MAX / 4;

/// The real identity of a copy, and the one that the job has seen for the original.
pub(crate) type Renumbered = (FileId, FileId);

/// A file that a job uses, as the job sees it. Checkpoints store this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OpenFile {
    pub(super) path: Arg,
    device: u64,
    inode: u64,
}

/// The copied files and directories that a frozen job has open or mapped, or works in.
pub(super) fn of_open_files(job: &Candidate, carried: &[PathBuf]) -> Result<Vec<OpenFile>> {
    let aliases = job.device.aliases(job.record.job)?;
    // The first directory has the first claim to its old device number.
    let rank = |path: &Path| {
        let temporary = || path.ancestors().any(is_temporary).then_some(carried.len());
        carried.iter().position(|top| path.starts_with(top)).or_else(temporary)
    };
    let mut all = BTreeMap::new();
    for link in job.links_to(|path| rank(path).is_some()).map_err(|blocked| blocked.error)? {
        let Some((path, file)) = pin(&link, |path| rank(path).is_some()) else { continue };
        let data = file.metadata()?;
        if data.nlink() > 0 {
            let [device, inode] = shown(&aliases, [data.dev(), data.ino()]);
            let file = OpenFile { path: path.as_os_str().into(), device, inode };
            all.insert((rank(&path), path), file);
        }
    }
    ensure!(all.len() <= FILES_MAX, "it uses more than {FILES_MAX}");
    Ok(all.into_values().collect())
}

pub(super) fn check(files: &[OpenFile]) -> Result<()> {
    ensure!(files.len() <= FILES_MAX, "too many files");
    files.iter().try_for_each(|file| check_path(path_of(&file.path)))
}

/// The aliases for a job with this root directory. A missing file fails its restore later.
pub(super) fn aliases(root: &File, files: &[OpenFile], unnamed: &[Renumbered]) -> Aliases {
    let pair = |file: &OpenFile| {
        let data = open_below(root, path_of(&file.path)).ok()?.metadata().ok()?;
        (file.inode != 0).then(|| ([data.dev(), data.ino()], [file.device, file.inode]))
    };
    covering(&files.iter().filter_map(pair).chain(unnamed.iter().copied()).collect::<Vec<_>>())
}

/// Aliases that show the first identity of each pair as the second.
pub(super) fn covering(pairs: &[(FileId, FileId)]) -> Aliases {
    // The other files follow, or `find -xdev` would take them for another file system.
    let devices = permutation(pairs.iter().map(|(real, old)| ([real[0], 0], [old[0], 0])));
    let mut all = permutation(pairs.iter().map(|(real, old)| (shown(&devices, *real), *old)));
    all.extend(devices);
    all
}

/// What the module makes of a real identity.
pub(crate) fn shown(aliases: &Aliases, [device, inode]: FileId) -> FileId {
    let replace = |id| aliases.get(&id).copied().unwrap_or(id);
    replace([replace([device, 0])[0], inode])
}

/// The smallest permutation with these pairs, except those that contradict an earlier one.
fn permutation(pairs: impl Iterator<Item = (FileId, FileId)>) -> Aliases {
    let (mut forward, mut backward) = (Aliases::new(), Aliases::new());
    for (from, to) in pairs {
        if !forward.contains_key(&from) && !backward.contains_key(&to) {
            forward.insert(from, to);
            backward.insert(to, from);
        }
    }
    // Close each chain to a cycle.
    for &end in backward.keys() {
        let chain = std::iter::successors(Some(end), |id| backward.get(id).copied());
        forward.entry(end).or_insert_with(|| chain.last().unwrap_or(end));
    }
    forward.retain(|from, to| from != to);
    forward
}
