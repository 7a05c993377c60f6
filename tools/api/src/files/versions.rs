//! Answers requests about previous versions. `holond` has a store of them for each user, and
//! `clusterctl` has one for the files that `--via` has replaced.

use super::{FilesReply, FilesRequest, Item, KeptEntry, KeptRow};
use crate::arg::Arg;
use crate::rows::List;
use crate::{ApiError, Code};
use holon_filetree::names::as_path;
use holon_filetree::{Error, Kept, Origin, Outcome, Retention, Store, Time};
use jiff::Timestamp;
use std::path::{Path, PathBuf};

/// The most bytes in the list of one item's files, which has to fit into a reply.
const ENTRIES_LEN_MAX: usize = 8 << 20;
/// What an entry takes in a reply, apart from its path.
const ENTRY_LEN: usize = 80;

/// One user's previous versions on one machine. The calling thread must have that user's rights.
pub struct Versions<'a> {
    /// The store.
    pub store: &'a Store,
    /// The name of the machine.
    pub node: &'a str,
}

fn rfc3339((seconds, _): Time) -> String {
    Timestamp::from_second(seconds).map(|it| it.to_string()).unwrap_or_default()
}

fn failed(request: &FilesRequest, error: &Error) -> ApiError {
    match error {
        Error::Unknown(_) => request.not_found(),
        Error::Busy(_) => request.error(Code::Refused, error).fix("try again later"),
        _ => request.error(Code::Failure, error),
    }
}

impl Versions<'_> {
    /// Carries out a request. A directory that it names must exist, and its path must have no
    /// symbolic links.
    ///
    /// `turn` keeps recoveries of the store waiting, which would pass over a transaction that is
    /// being examined. It is dropped before files are copied.
    pub fn answer<T>(&self, request: &FilesRequest, turn: T) -> Result<FilesReply, ApiError> {
        let failed = |error| failed(request, &error);
        let all = self.store.list().map_err(failed)?;
        let named = || {
            let found = all.iter().find(|it| request.id() == Some(&it.id));
            found.ok_or_else(|| request.not_found())
        };
        let note = match request {
            FilesRequest::List => {
                let rows = all.iter().map(|it| self.row(it)).collect();
                return Ok(FilesReply::Kept(List::new("KeptList", rows)));
            }
            FilesRequest::Show { .. } => return self.show(request, named()?),
            FilesRequest::Recover { paths, to, .. } => {
                self.recover(request, named()?, paths, to.as_ref(), turn)?
            }
            FilesRequest::Free { id, .. } => {
                self.store.free(&named()?.id).map_err(failed)?;
                format!("freed {id} on {}", self.node)
            }
        };
        Ok(FilesReply::Done { note })
    }

    fn row(&self, kept: &Kept) -> KeptRow {
        let Retention { age, bytes, .. } = Retention::DEFAULT;
        let end = kept.time.0.saturating_add_unsigned(age.as_secs());
        let label = kept.origin.as_ref().map_or("kept by release 0.2.0", |it| &it.label);
        let state = if kept.is_unfinished { ", which has not finished" } else { "" };
        let is_held = kept.origin.as_ref().is_some_and(Origin::is_held);
        KeptRow {
            node: self.node.into(),
            job: kept.job,
            directories: kept.origin.iter().map(|it| it.top.display().to_string()).collect(),
            bytes: Some(kept.bytes),
            time: Some(rfc3339(kept.time)),
            expires: (!kept.is_unfinished && !is_held).then(|| rfc3339((end, 0))),
            limit_bytes: (!is_held).then_some(bytes),
            note: format!("{label}{state}"),
            ..Item::Versions(&kept.id).row()
        }
    }

    fn show(&self, request: &FilesRequest, kept: &Kept) -> Result<FilesReply, ApiError> {
        let mut files = self.store.files(&kept.id).map_err(|it| failed(request, &it))?;
        files.retain(|(_, stat)| !stat.is_directory());
        let len: usize = files.iter().map(|(path, _)| path.as_os_str().len() + ENTRY_LEN).sum();
        if len > ENTRIES_LEN_MAX {
            let fix = format!("look at them after `clusterctl files recover {} --to DIR`", kept.id);
            return Err(request.error(Code::Refused, "there are too many").fix(fix));
        }
        let entries = files.into_iter().map(|(path, stat)| KeptEntry {
            path: path.display().to_string(),
            bytes: stat.len,
            modified: rfc3339(stat.modified),
        });
        Ok(FilesReply::Entries(List::new("KeptFileList", entries.collect())))
    }

    fn recover<T>(
        &self,
        request: &FilesRequest,
        kept: &Kept,
        paths: &[Arg],
        to: Option<&Arg>,
        turn: T,
    ) -> Result<String, ApiError> {
        let failed = |error| failed(request, &error);
        let top = kept.origin.as_ref().map(|it| it.top.as_path());
        let into = to.map(|it| as_path(it.as_bytes())).or(top).ok_or_else(|| {
            request.error(Code::Usage, "its directory is not known").fix("name one with --to DIR")
        })?;
        let mut is_whole = !kept.is_unfinished;
        if kept.is_unfinished {
            // Otherwise the rest of that update would be applied to the recovered files.
            for recovered in self.store.recover(top).map_err(failed)? {
                is_whole |= recovered.id == kept.id;
                drop(recovered.result.map_err(failed)?);
            }
        }
        // It is running, or its directory is gone. In that case, a copy is all that can be had.
        if !is_whole && to.is_none() {
            return Err(failed(Error::Busy(kept.id.clone())));
        }
        let files = self.store.files(&kept.id).map_err(failed)?;
        let only: Vec<_> = paths.iter().map(|it| relative(as_path(it.as_bytes()), top)).collect();
        let is_missing = |it: &&PathBuf| !files.iter().any(|(path, _)| path.starts_with(it));
        if let Some(path) = only.iter().find(is_missing) {
            let error = request.error(Code::NotFound, format!("it has no {}", path.display()));
            return Err(error.fix(format!("see `clusterctl files list {}`", kept.id)));
        }
        drop(turn);
        let outcome = self.store.restore(&kept.id, into, &only, to.is_none()).map_err(failed)?;
        let note = self.describe(request, into, &outcome)?;
        if !is_whole {
            let why = "its update has not finished, so files may be missing";
            return Err(request.error(Code::Partial, why).fix("try again later"));
        }
        Ok(note)
    }

    fn describe(
        &self,
        request: &FilesRequest,
        into: &Path,
        outcome: &Outcome,
    ) -> Result<String, ApiError> {
        let displaced = outcome
            .kept
            .as_ref()
            .map(|id| format!("\nthe files that this has replaced are kept as {id}"));
        let displaced = displaced.unwrap_or_default();
        if let Some((path, problem)) = outcome.problems.first() {
            let (count, path) = (outcome.problems.len(), into.join(path));
            let why = format!("{} {problem}; files left out: {count}{displaced}", path.display());
            return Err(request
                .error(Code::Partial, why)
                .fix("name a new directory with --to DIR"));
        }
        let id = request.id().unwrap_or_default();
        Ok(format!("recovered {id} to {} on {}{displaced}", into.display(), self.node))
    }
}

/// A path as the store has it, whether the user has typed `a`, `./a` or the absolute one.
fn relative(path: &Path, top: Option<&Path>) -> PathBuf {
    let path = top.and_then(|top| path.strip_prefix(top).ok()).unwrap_or(path);
    path.strip_prefix(".").unwrap_or(path).components().collect()
}
