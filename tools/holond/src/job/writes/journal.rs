//! Keeps the history of one job in a file, to which each change appends a line of JSON.

use super::history::{History, Line};
use crate::cluster::table::store;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The file is replaced when it has this many lines more than twice what it needs.
const SLACK_LINES: usize = 4096;

pub(super) struct Journal {
    pub(super) history: History,
    directory: PathBuf,
    job: u32,
    pending: Vec<Line>,
    /// How many lines the file has, or `None` if it has to be written anew.
    lines: Option<usize>,
    is_new: bool,
    is_unsynced: bool,
    has_failed: bool,
}

fn encode(lines: impl Iterator<Item = Line>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut bytes, &line)?;
        bytes.push(b'\n');
    }
    Ok(bytes)
}

impl Journal {
    pub(super) fn new(directory: &Path, job: u32, history: History) -> Self {
        let (directory, pending) = (directory.into(), Vec::new());
        let (is_new, is_unsynced, has_failed) = (true, false, false);
        Self { history, directory, job, pending, lines: None, is_new, is_unsynced, has_failed }
    }

    /// Reads a file up to the line at which a power cut has torn it.
    pub(super) fn load(directory: &Path, job: u32) -> Self {
        let mut this = Self { is_new: false, ..Self::new(directory, job, History::default()) };
        let bytes = fs::read(this.path()).unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');
        for line in lines.map_while(|line| serde_json::from_slice(line).ok()) {
            this.history.apply(line);
        }
        this
    }

    pub(super) fn path(&self) -> PathBuf {
        self.directory.join(self.job.to_string())
    }

    pub(super) fn push(&mut self, line: Option<Line>) {
        self.pending.extend(line);
    }

    /// Changes the head, and writes it.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut History)) {
        change(&mut self.history);
        self.pending.push(Line::Head(Box::new(self.history.head.clone())));
        self.write();
    }

    /// Writes what is pending, so that it survives the daemon, though not yet a power cut.
    pub(super) fn write(&mut self) {
        let len_max = 2 * self.history.count() + SLACK_LINES;
        if self.history.limit() || self.lines.is_some_and(|lines| lines > len_max) {
            self.lines = None;
        }
        let pending = std::mem::take(&mut self.pending);
        // A job for which nothing is watched has only what it has happened to be seen writing.
        if self.has_failed || self.history.head.mounts.is_empty() {
            self.lines = None;
        } else if let Err(error) = self.try_write(pending) {
            self.fail(&error);
        }
    }

    fn try_write(&mut self, pending: Vec<Line>) -> io::Result<()> {
        if let Some(lines) = &mut self.lines {
            if !pending.is_empty() {
                (*lines, self.is_unsynced) = (*lines + pending.len(), true);
                let bytes = encode(pending.into_iter())?;
                File::options().append(true).open(self.path())?.write_all(&bytes)?;
            }
            return Ok(());
        }
        match DirBuilder::new().mode(0o700).create(&self.directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let bytes = encode(self.history.lines())?;
        if self.history.head.is_durable && !self.is_new {
            store::put(&self.directory, &self.job.to_string(), &bytes)?;
        } else {
            let mut options = File::options();
            options.write(true).create(true).truncate(true).mode(0o600);
            options.open(self.path())?.write_all(&bytes)?;
        }
        (self.lines, self.is_new, self.is_unsynced) = (Some(self.history.count()), false, true);
        Ok(())
    }

    /// Removes the file, which would pass for complete after a power cut, until [`Self::retry`].
    pub(super) fn fail(&mut self, error: &io::Error) {
        if self.lines.is_some() || self.is_new {
            log::warn!("cannot write {}: {error}", self.path().display());
        }
        (self.lines, self.is_new, self.has_failed) = (None, false, true);
        self.remove();
    }

    pub(super) fn retry(&mut self) {
        if std::mem::take(&mut self.has_failed) {
            self.write();
        }
    }

    /// Whether the file has to be synced, which the caller then does.
    pub(super) fn take_unsynced(&mut self) -> bool {
        self.history.head.is_durable && !self.has_failed && std::mem::take(&mut self.is_unsynced)
    }

    pub(super) fn remove(&self) {
        // It need not exist, and one that remains is removed after the next start.
        let _ = fs::remove_file(self.path());
    }
}
