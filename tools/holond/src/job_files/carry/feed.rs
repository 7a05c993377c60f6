//! Sends a carried directory to a node, which may be this one.

use super::destination::{
    Changes, CloseDirectory, CopyDirectory, Id, OpenDirectory, Purpose, Step,
};
use super::{ancestor, displaced, leftovers};
use crate::cluster::record::JobRecord;
use crate::job_files::copy::listing::{Chunks, Listing};
use crate::job_files::copy::mirror::Supply;
use crate::job_files::copy::scan::{Scan, Scanner};
use crate::job_files::copy::walk::Tree;
use crate::job_files::copy::BLOB_LEN_MAX;
use crate::job_files::JobFiles;
use crate::rpc::{CallError, Request, QUERY_TIME};
use anyhow::Result;
use holon_api::arg::Arg;
use holon_api::Code;
use std::time::Duration;

/// In one step, the receiver may have to read or to sync the whole directory.
const STEP_TIME: Duration = Duration::from_secs(600);

/// A failure of the receiver.
#[derive(Debug, thiserror::Error)]
#[error("{node}: {why}")]
pub(super) struct Rejected {
    node: String,
    why: String,
    /// Whether the original has changed.
    pub(super) is_conflict: bool,
}

pub(super) struct Feed<'a> {
    it: &'a JobFiles,
    to: u32,
    id: Id,
    tree: Tree,
    scanner: Scanner<Chunks>,
    /// The job and the directory's index, until [`leftovers::keep`] has run, if that is needed.
    unkept: Option<(JobRecord, usize)>,
    /// The listing of the last pass.
    pub(super) sent: Listing,
}

fn call<R: Request>(it: &JobFiles, to: u32, request: &R, blob: &[u8]) -> Result<R::Reply> {
    it.cluster.call_with_blob(to, request, blob, STEP_TIME).map_err(|error| {
        let (why, is_conflict) = match error {
            CallError::Refused(error) => (error.why, error.code == Code::Refused),
            other => (other.to_string(), false),
        };
        Rejected { node: it.node.config.name(to), why, is_conflict }.into()
    })
}

impl<'a> Feed<'a> {
    /// `tree` is the job's directory with this index.
    pub(super) fn open(
        it: &'a JobFiles,
        (record, index): (&JobRecord, usize),
        tree: Tree,
        to: u32,
        purpose: Purpose,
    ) -> Result<Self> {
        let request = OpenDirectory { record: record.clone(), index, purpose, is_asked: false };
        Self::request(it, &request, tree, to)
    }

    pub(super) fn request(
        it: &'a JobFiles,
        request: &OpenDirectory,
        tree: Tree,
        to: u32,
    ) -> Result<Self> {
        let is_fetch = matches!(request.purpose, Purpose::Fetch(..));
        if !is_fetch {
            ancestor::forward(it, &request.record, request.index, to)?;
        }
        let id = call(it, to, request, &[])?;
        if !is_fetch {
            // From now on, the receiver does not take them for garbage.
            displaced::forward(it, &request.record, request.index, to);
        }
        let OpenDirectory { record, index, purpose, .. } = request;
        let is_merged = matches!(purpose, Purpose::Arrival | Purpose::WriteBack);
        let (scanner, sent) = Default::default();
        let mut this = Self { it, to, id, tree, scanner, unkept: None, sent };
        if is_merged && record.carried[*index].node == Some(to) {
            this.unkept = leftovers::ask(it, to, id)?.map(|_| (record.clone(), *index));
        }
        Ok(this)
    }

    /// Brings the receiver up to date. `progress` gets the size of each batch.
    pub(super) fn pass(
        &mut self,
        scan: Scan<'_>,
        in_use: Vec<Arg>,
        progress: &dyn Fn(u64),
    ) -> Result<()> {
        let Some((record, index)) = self.unkept.clone() else {
            return self.send(scan, in_use, progress);
        };
        self.send(Scan { is_frozen: false, ..scan }, in_use.clone(), progress)?;
        leftovers::keep(self.it, (&record, index), (self.to, self.id), (&self.tree, &self.sent))?;
        self.unkept = None;
        match scan.is_frozen {
            true => self.send(scan, in_use, progress),
            false => Ok(()),
        }
    }

    fn send(&mut self, scan: Scan<'_>, in_use: Vec<Arg>, progress: &dyn Fn(u64)) -> Result<()> {
        let listing = self.scanner.scan(&self.tree, scan, &mut Chunks::of)?;
        let removed = self.sent.keys().filter(|it| !listing.contains_key(*it));
        let changed = listing.keys().filter(|it| self.sent.get(*it) != listing.get(*it));
        let changes: Changes = removed
            .chain(changed)
            .map(|path| (path.as_os_str().into(), listing.get(path).cloned()))
            .collect();
        self.sent = listing;
        let send = |step, blob: &[u8]| call(self.it, self.to, &CopyDirectory(self.id, step), blob);
        let encoded = serde_json::to_vec(&changes)?;
        let mut parts = encoded.chunks(BLOB_LEN_MAX);
        let last = parts.next_back().unwrap_or_default();
        parts.try_for_each(|part| send(Step::List, part).map(drop))?;
        let mut needs = send(Step::Begin { is_exact: scan.is_frozen, in_use }, last)?;
        while !needs.is_empty() {
            let (found, blob) = self.tree.collect(&needs)?;
            needs = send(Step::Data(found), &blob)?;
            progress(blob.len() as u64);
        }
        Ok(())
    }
}

impl Drop for Feed<'_> {
    fn drop(&mut self) {
        // If this fails, the destination expires.
        let _ = self.it.cluster.call(self.to, &CloseDirectory(self.id), QUERY_TIME);
    }
}
