//! The file that holds all that a node must remember, and its copy in memory.
//!
//! Each write is one line, which takes effect entirely or not at all: a checksum in hexadecimal, a
//! space, and a list of records in JSON.

use crate::format::{Entry, Position, Snapshot, Vote};
use crate::rollback::Writes;
use crate::{LogName, NodeId};
use parking_lot::Mutex;
use rustix::fs::{fallocate, FallocateFlags};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const FILE: &str = "journal";
/// A separate file, because a line that was never synced could leave a hole in the journal.
pub(crate) const COMMITTED: &str = "committed";
const DRAFT: &str = "journal.new";
/// The space that is allocated beyond the end, so that a node with a full disk stays in the log.
const RESERVE_LEN: u64 = 4 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Record {
    Id(NodeId),
    Log(LogName),
    Vote(Vote),
    Entry(Entry),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to this one, which are in the snapshot.
    Purge(Position),
    Committed(Option<Position>),
    Snapshot(Snapshot),
    Writes(Writes),
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Content {
    pub(crate) id: NodeId,
    pub(crate) log: Option<LogName>,
    pub(crate) vote: Option<Vote>,
    pub(crate) entries: BTreeMap<u64, Entry>,
    pub(crate) purged: Option<Position>,
    pub(crate) committed: Option<Position>,
    pub(crate) snapshot: Option<Snapshot>,
    writes: Writes,
}

impl Content {
    pub(crate) fn last(&self) -> Option<Position> {
        self.entries.values().next_back().map(|entry| entry.at).or(self.purged)
    }

    fn apply(&mut self, records: Vec<Record>) {
        for record in records {
            match record {
                Record::Id(id) => self.id = id,
                Record::Log(log) => self.log = Some(log),
                Record::Vote(vote) => self.vote = Some(vote),
                Record::Entry(entry) => drop(self.entries.insert(entry.at.index, entry)),
                Record::Truncate(index) => drop(self.entries.split_off(&index)),
                Record::Purge(at) => {
                    self.entries.retain(|index, _| *index > at.index);
                    self.purged = Some(at);
                }
                Record::Committed(at) => self.committed = at,
                Record::Snapshot(snapshot) => self.snapshot = Some(snapshot),
                Record::Writes(writes) => self.writes = writes,
            }
        }
    }

    fn records(&self) -> Vec<Record> {
        let mut records = vec![Record::Id(self.id), Record::Committed(self.committed)];
        records.push(Record::Writes(self.writes.clone()));
        records.extend(self.log.map(Record::Log));
        records.extend(self.vote.map(Record::Vote));
        records.extend(self.purged.map(Record::Purge));
        records.extend(self.snapshot.clone().map(Record::Snapshot));
        records.extend(self.entries.values().cloned().map(Record::Entry));
        records
    }
}

pub(crate) struct Journal {
    dir: PathBuf,
    /// `None` if the file may differ from `content`, so that it has to be replaced.
    file: Option<File>,
    pub(crate) content: Content,
    /// Has its own lock, so that messages do not wait for the disk. Each write stores it.
    pub(crate) writes: Arc<Mutex<Writes>>,
}

impl Journal {
    pub(crate) fn open(dir: &Path, slot: u32) -> io::Result<Self> {
        let (content, writes) = Default::default();
        let mut journal = Self { dir: dir.into(), file: None, content, writes };
        match journal.read() {
            Ok(()) => *journal.writes.lock() = journal.content.writes.clone(),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                journal.content.id = NodeId::random(slot);
                // A full disk must not keep the daemon from starting. The first write reports it.
                let _ = journal.repair();
            }
            Err(error) => {
                return Err(io::Error::other(format!(
                    "cannot read {}: {error}; if the other nodes are intact, delete it, and this \
                     node copies theirs",
                    dir.join(FILE).display()
                )));
            }
        }
        Ok(journal)
    }

    fn read(&mut self) -> io::Result<()> {
        let path = self.dir.join(FILE);
        let bytes = fs::read(&path)?;
        let lines: Vec<_> =
            bytes.split_inclusive(|byte| *byte == b'\n').map(verified_json).collect();
        let intact = lines.iter().take_while(|line| line.is_some()).count();
        // The first line is never incomplete, because it is synced before the file gets its name.
        if intact == 0 || lines[intact..].iter().any(Option::is_some) {
            return Err(io::Error::other(format!("line {} is damaged", intact + 1)));
        }
        for json in lines.iter().flatten() {
            self.content.apply(serde_json::from_slice(json)?);
        }
        self.content.committed = self.content.committed.max(self.read_committed());
        // The previous daemon may have exited between a write and its sync.
        File::open(&path)?.sync_data()?;
        File::open(&self.dir)?.sync_all()?;
        if intact == lines.len() {
            self.file = File::options().append(true).open(path).ok();
            self.top_up();
        }
        Ok(())
    }

    /// Makes the records durable. The content changes only if that succeeds.
    pub(crate) fn write(&mut self, mut records: Vec<Record>) -> io::Result<()> {
        let writes = self.writes.lock().clone();
        let own = writes.own.saturating_add(1);
        records.push(Record::Writes(Writes { own, ..writes }));
        self.store(records)?;
        self.writes.lock().own = own;
        Ok(())
    }

    fn store(&mut self, records: Vec<Record>) -> io::Result<()> {
        if self.file.is_none() || matches!(records[..], [Record::Purge(_), ..]) {
            let mut content = self.content.clone();
            content.apply(records.clone());
            match self.replace(content) {
                // The old file still has its reserve, and can shrink later.
                Err(error) if self.file.is_some() && is_full(&error) => {}
                result => return result.inspect_err(|_| self.file = None),
            }
        }
        let mut file = self.file.take().ok_or(ErrorKind::NotFound)?;
        file.write_all(&journal_line(&records)?).map_err(|error| self.failed(&error))?;
        file.sync_data().map_err(|error| self.failed(&error))?;
        self.file = Some(file);
        self.content.apply(records);
        self.top_up();
        Ok(())
    }

    /// Renews the reserve, unless the disk is full.
    fn top_up(&self) {
        if let Some(file) = &self.file {
            let _ = file.metadata().and_then(|it| preallocate(file, it.len(), RESERVE_LEN));
        }
    }

    /// Notes the last committed entry, without a sync: a node that forgets it learns it again.
    pub(crate) fn set_committed(&mut self, at: Option<Position>) -> io::Result<()> {
        let (path, line) = (self.dir.join(COMMITTED), journal_line(&[Record::Committed(at)])?);
        // Truncating it would make ext4 write it out at once.
        let file = File::options().write(true).create(true).truncate(false).open(path);
        let _ = file.and_then(|mut file| file.write_all(&line));
        self.content.committed = at;
        Ok(())
    }

    fn read_committed(&self) -> Option<Position> {
        let bytes = fs::read(self.dir.join(COMMITTED)).ok()?;
        let json = verified_json(bytes.split_inclusive(|byte| *byte == b'\n').next()?)?;
        let [Record::Committed(at)]: [Record; 1] = serde_json::from_slice(json).ok()? else {
            return None;
        };
        at.filter(|at| self.content.entries.get(&at.index).is_some_and(|entry| entry.at == *at))
    }

    /// Writes the file anew if a write has failed.
    pub(crate) fn repair(&mut self) -> io::Result<()> {
        match self.file {
            Some(_) => Ok(()),
            None => self.replace(self.content.clone()),
        }
    }

    /// Makes this node blank. The old file is kept, in case the cause was a wrong configuration.
    pub(crate) fn discard(&mut self, slot: u32) -> io::Result<()> {
        if self.content.log.is_some() {
            let _ = fs::copy(self.dir.join(FILE), self.dir.join("journal.discarded"));
        }
        let writes = self.content.writes.clone();
        self.file = None;
        self.replace(Content { id: NodeId::random(slot), writes, ..Content::default() })
    }

    /// Keeps `file` if the new one cannot be written.
    fn replace(&mut self, content: Content) -> io::Result<()> {
        let draft = self.dir.join(DRAFT);
        let file = self.write_draft(&content).map_err(|error| {
            let _ = fs::remove_file(&draft);
            self.failed(&error)
        })?;
        self.file = None;
        fs::rename(draft, self.dir.join(FILE))
            .and_then(|()| File::open(&self.dir)?.sync_all())
            .map_err(|error| self.failed(&error))?;
        (self.file, self.content) = (Some(file), content);
        Ok(())
    }

    fn write_draft(&self, content: &Content) -> io::Result<File> {
        if !self.dir.exists() {
            // Entries contain the environments of jobs.
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            File::open(self.dir.join(".."))?.sync_all()?;
        }
        let (mut file, line) =
            (File::create(self.dir.join(DRAFT))?, journal_line(&content.records())?);
        file.write_all(&line)?;
        match preallocate(&file, line.len() as u64, RESERVE_LEN) {
            // A file that works is not given up for one without a reserve.
            Err(error) if self.file.is_some() && is_full(&error) => Err(error),
            _ => file.sync_data().map(|()| file),
        }
    }

    fn failed(&self, error: &io::Error) -> io::Error {
        let path = self.dir.join(FILE);
        io::Error::new(error.kind(), format!("cannot write {}: {error}", path.display()))
    }
}

/// Allocates the space for a file of `len` bytes to grow by `reserve`, unless half of that is left.
/// Its length does not change.
pub fn preallocate(file: &File, len: u64, reserve: u64) -> io::Result<()> {
    if file.metadata()?.blocks() * 512 < len + reserve / 2 {
        fallocate(file, FallocateFlags::KEEP_SIZE, 0, len + reserve)?;
    }
    Ok(())
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn checksum(json: &[u8]) -> String {
    format!("{:016x} ", xxh3_64(json))
}

/// A value as a line of a journal.
pub fn journal_line(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let json = serde_json::to_vec(value)?;
    Ok([checksum(&json).as_bytes(), &json, b"\n"].concat())
}

/// The JSON of a complete line with the right checksum.
pub fn verified_json(line: &[u8]) -> Option<&[u8]> {
    let (sum, json) = line.strip_suffix(b"\n")?.split_at_checked(17)?;
    (sum == checksum(json).as_bytes()).then_some(json)
}
