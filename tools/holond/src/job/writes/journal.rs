//! Keeps the history of one job in a file, to which each change appends a line in the format
//! of the log's journal.

use super::history::{History, Line};
use holon_raft::{journal_line, verified_json};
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
    has_failed: bool,
}

fn encode(lines: impl Iterator<Item = Line>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for line in lines {
        bytes.extend(journal_line(&line)?);
    }
    Ok(bytes)
}

impl Journal {
    pub(super) fn new(directory: &Path, job: u32, history: History) -> Self {
        let (directory, pending) = (directory.into(), Vec::new());
        Self { history, directory, job, pending, lines: None, has_failed: false }
    }

    /// Reads a file up to the line at which a power cut has torn it.
    pub(super) fn load(directory: &Path, job: u32) -> Self {
        let mut this = Self::new(directory, job, History::default());
        let bytes = fs::read(this.path()).unwrap_or_default();
        // Release 0.3.0 has written no checksums. A line with a wrong one is not JSON.
        let lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let lines = lines.map(|line| verified_json(line).unwrap_or(line));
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

    /// Writes what is pending, so that it survives the daemon.
    pub(super) fn write(&mut self) {
        let len_max = 2 * self.history.count() + SLACK_LINES;
        if self.history.limit() || self.lines.is_some_and(|lines| lines > len_max) {
            self.lines = None;
        }
        let pending = std::mem::take(&mut self.pending);
        if self.has_failed {
            self.lines = None;
        } else if let Err(error) = self.try_write(pending) {
            self.fail(&error);
        }
    }

    fn try_write(&mut self, pending: Vec<Line>) -> io::Result<()> {
        if let Some(lines) = &mut self.lines {
            if !pending.is_empty() {
                *lines += pending.len();
                let bytes = encode(pending.into_iter())?;
                File::options().append(true).open(self.path())?.write_all(&bytes)?;
            }
            return Ok(());
        }
        match DirBuilder::new().mode(0o700).create(&self.directory) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        // A part of the file would pass for all of it.
        let (bytes, draft) = (encode(self.history.lines())?, self.directory.join("draft"));
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&draft)?.write_all(&bytes)?;
        fs::rename(draft, self.path())?;
        self.lines = Some(self.history.count());
        Ok(())
    }

    /// Removes the file, which would pass for complete, until [`Self::retry`].
    fn fail(&mut self, error: &io::Error) {
        if self.lines.is_some() {
            log::warn!("cannot write {}: {error}", self.path().display());
        }
        (self.lines, self.has_failed) = (None, true);
        self.remove();
    }

    pub(super) fn retry(&mut self) {
        if std::mem::take(&mut self.has_failed) {
            self.write();
        }
    }

    pub(super) fn remove(&self) {
        // It need not exist, and one that remains is removed after the next start.
        let _ = holon_filetree::discard::remove_own(self.path());
    }
}
