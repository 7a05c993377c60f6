//! Reads a job's files on its old home.

use super::listing::next_data;
use super::snapshot::Snapshot;
use super::walk::{is_change, Entry, Tree};
use super::{Kind, Object, Op, BLOB_LEN_MAX, CHUNK_LEN, OPS_MAX, PAGE_LEN};
use crate::cluster::record::{log_path, JobRecord};
use crate::init::portable::{below, CONFIGURATION, SCRATCH, STAGING};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::digest::FileDigest;
use anyhow::{Context, Result};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{File, OpenOptions};
use std::mem::take;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use xxhash_rust::xxh3::xxh3_128;

/// The most inode numbers that one batch uses up.
const SKIP_MAX: u64 = 20_000;
/// The most deleted temporary files that are copied while the job runs.
const SPARE_MAX: usize = 32;

/// Sends a batch with its data. The number is that of all bytes so far.
type Send<'a> = &'a dyn Fn(Vec<Op>, &[u8], u64) -> Result<(), Blocked>;

/// What the receiver has of an object.
#[derive(Default)]
struct Sent {
    len: u64,
    /// For each chunk that was written, by its offset, the hashes of its pages.
    chunks: BTreeMap<u64, Vec<u128>>,
}

/// The copy of one job's files.
pub(crate) struct Sender<'a> {
    send: Send<'a>,
    root: PathBuf,
    log: Option<PathBuf>,
    /// The lowest inode number of the job's own temporary files, if they are copied. Every init
    /// creates those below it.
    first_number: Option<u64>,
    sent: HashMap<Object, Sent>,
    /// The inode number that the receiver's next temporary file gets.
    next_number: u64,
    /// How many numbers from that one on are known to belong to no file of the job.
    spare_numbers: usize,
    ops: Vec<Op>,
    blob: Vec<u8>,
    /// The size of the extended attributes in `ops`.
    extended_len: usize,
    copied_bytes: u64,
    is_finished: bool,
    /// Why the copy has ended, if that was not a local error.
    refusal: Option<Blocked>,
}

impl<'a> Sender<'a> {
    /// `root` is the root directory of the job.
    pub(crate) fn new(root: &Path, job: u32, send: Send<'a>) -> Result<Self, Blocked> {
        let staging = below(root, SCRATCH.path).join(STAGING);
        let last = std::fs::metadata(staging).map_err(|error| Blocked::new(Cause::Job, error))?;
        let next_number = last.ino() + 1;
        Ok(Self { next_number, first_number: Some(next_number), ..Self::of_log(root, job, send) })
    }

    /// Copies what the job needs on the node in slot `to`. The temporary files of an ordinary job
    /// are in its carried directories.
    pub(crate) fn for_move(
        root: &Path,
        record: &JobRecord,
        to: u32,
        send: Send<'a>,
    ) -> Result<Self, Blocked> {
        let mut this = match record.is_portable() && record.files_at(to).is_portable() {
            true => Self::new(root, record.job, send)?,
            false => Self::of_log(root, record.job, send),
        };
        this.log.take_if(|_| !record.has_log);
        Ok(this)
    }

    fn of_log(root: &Path, job: u32, send: Send<'a>) -> Self {
        Self {
            send,
            root: root.into(),
            log: Some(below(root, log_path(job))),
            first_number: None,
            sent: HashMap::new(),
            next_number: 0,
            spare_numbers: 0,
            ops: Vec::new(),
            blob: Vec::new(),
            extended_len: 0,
            copied_bytes: 0,
            is_finished: false,
            refusal: None,
        }
    }

    /// Brings the files up to date that the receiver has adopted under these IDs.
    pub(crate) fn send_nameless(&mut self, files: &[(u64, File)]) -> Result<(), Blocked> {
        let sent = files.iter().try_for_each(|(id, it)| self.content(Object::Nameless(*id), it));
        let flushed = sent.and_then(|()| if self.ops.is_empty() { Ok(()) } else { self.flush() });
        flushed.map_err(|error| self.blocked(error))
    }

    pub(crate) fn has_sent_nameless(&self) -> bool {
        self.sent.keys().any(|it| matches!(it, Object::Nameless(_)))
    }

    /// How many nameless files the receiver can adopt among the temporary files after this pass,
    /// without taking the inode number of another one.
    pub(crate) fn take_spare_numbers(&mut self) -> usize {
        if self.is_finished {
            usize::MAX
        } else {
            take(&mut self.spare_numbers)
        }
    }

    pub(crate) fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    /// Whether [`Self::finish`] has been called. It cannot be repeated.
    pub(crate) fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Copies `/etc`, before anything else. The job cannot write to it, so one pass is enough.
    ///
    /// Its many small files take both nodes about equally long, so another thread reads the next
    /// batch while the receiver stores one.
    pub(crate) fn send_configuration(&self, etc: &Snapshot) -> Result<(), Blocked> {
        let (queue, batches) = mpsc::sync_channel::<(Vec<Op>, Vec<u8>, u64)>(1);
        let (root, failed) = (self.root.as_path(), |why: &str| Blocked::new(Cause::Job, why));
        let read = move || {
            let enqueue = |ops: Vec<Op>, blob: &[u8], len: u64| {
                queue.send((ops, blob.to_vec(), len)).map_err(|_| failed("the copy has failed"))
            };
            // It sends no log, so the job's number does not matter.
            let mut reader = Sender::of_log(root, 0, &enqueue);
            let result = reader.configuration(&etc.entries).and_then(|()| reader.flush());
            result.map_err(|error| reader.blocked(error))
        };
        std::thread::scope(|scope| {
            let reader = std::thread::Builder::new().spawn_scoped(scope, read);
            let reader = reader.map_err(|it| failed(&format!("cannot create a thread: {it}")))?;
            // A failure drops the queue, which ends the reader.
            let sent =
                batches.into_iter().try_for_each(|(ops, blob, len)| (self.send)(ops, &blob, len));
            sent.and(reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// The first pass. `files` are compared too, so that the receiver has their digests later.
    pub(crate) fn send_ahead(&mut self, files: Vec<FileDigest>) -> Result<(), Blocked> {
        self.pass(files, |this| {
            if this.first_number.is_none() {
                return Ok(());
            }
            // The walk may miss a file that is created during it. Its number is then above this
            // one, and so is still available in the second pass.
            let limit = this.unused_number()?;
            let is_next = |number: &u64| this.unused_number().is_ok_and(|it| it == *number);
            this.spare_numbers = 1 + (limit + 1..).take(SPARE_MAX - 1).take_while(is_next).count();
            this.scratch(Some(limit)).map(drop)?;
            this.skip_to(limit)
        })
    }

    /// The second pass, for which the job must be frozen.
    pub(crate) fn finish(&mut self, files: Vec<FileDigest>) -> Result<(), Blocked> {
        self.is_finished = true;
        self.pass(files, |this| {
            if this.first_number.is_none() {
                return Ok(());
            }
            let all = this.scratch(None)?;
            all.iter().try_for_each(|(tree, entries)| {
                this.name(tree, entries, |_, entry| Object::Scratch(entry.stat.st_ino))
            })?;
            this.push(Op::Finish)
        })
    }

    fn pass(
        &mut self,
        files: Vec<FileDigest>,
        trees: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<(), Blocked> {
        let result = trees(self).and_then(|()| {
            if let Some(path) = &self.log {
                let log = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path);
                self.content(Object::Log, &log.context("its log")?)?;
            }
            self.ops.push(Op::Compare(files));
            self.flush()
        });
        result.map_err(|error| self.blocked(error))
    }

    fn blocked(&mut self, error: anyhow::Error) -> Blocked {
        let local = || Blocked::new(Cause::Job, error.context("cannot copy its files"));
        self.refusal.take().unwrap_or_else(local)
    }

    fn unused_number(&self) -> Result<u64> {
        let staging = below(&self.root, SCRATCH.path).join(STAGING);
        let file = OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).open(staging)?;
        Ok(file.metadata()?.ino())
    }

    fn configuration(&mut self, entries: &[Entry]) -> Result<()> {
        for tree in Tree::of_store(&self.root, &CONFIGURATION)? {
            for (index, entry) in (0..).zip(entries).skip(1) {
                self.push(Op::Create(Object::Configuration(index), entry.kind.clone()))?;
                if entry.kind == Kind::File {
                    self.content(Object::Configuration(index), &tree.open(entry)?)?;
                }
            }
            self.name(&tree, entries, |index, _| Object::Configuration(index))?;
        }
        self.push(Op::Finish)
    }

    /// Creates and fills the inodes of the temporary files. With a `limit` the job is running, and
    /// only the inodes below that number are sent.
    fn scratch(&mut self, limit: Option<u64>) -> Result<Vec<(Tree, Vec<Entry>)>> {
        let listed = |tree: Tree| tree.entries(limit.is_none()).map(|entries| (tree, entries));
        let all = Tree::of_store(&self.root, &SCRATCH)?
            .into_iter()
            .map(listed)
            .collect::<Result<Vec<_>>>()?;
        let below_tops =
            all.iter().flat_map(|(tree, all)| all[1..].iter().map(move |it| (tree, it)));
        let by_number: BTreeMap<u64, _> = below_tops.map(|it| (it.1.stat.st_ino, it)).collect();
        for (&number, (tree, entry)) in
            by_number.range(self.first_number.unwrap_or(0)..limit.unwrap_or(u64::MAX))
        {
            let object = Object::Scratch(number);
            if !self.sent.contains_key(&object) {
                if number < self.next_number {
                    let why = format!("{} was renamed during the copy", tree.shown(entry));
                    return Err(self.refuse(Blocked::new(Cause::Change, why).fix("try again")));
                }
                self.skip_to(number)?;
                self.push(Op::Create(object, entry.kind.clone()))?;
                self.sent.insert(object, Sent::default());
                self.next_number = number + 1;
            }
            if entry.kind == Kind::File {
                match tree.open(entry) {
                    Err(error) if limit.is_some() && is_change(&error) => {}
                    file => self.content(object, &file?)?,
                }
            }
        }
        Ok(all)
    }

    fn skip_to(&mut self, number: u64) -> Result<()> {
        while self.next_number < number {
            let is_far = number - self.next_number > SKIP_MAX;
            self.next_number = number.min(self.next_number + SKIP_MAX);
            self.push(Op::SkipTo(self.next_number))?;
            if is_far {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Sends the names of a tree, and then its attributes. A directory comes after its entries,
    /// whose creation changes its times.
    fn name(
        &mut self,
        tree: &Tree,
        entries: &[Entry],
        object: impl Fn(u64, &Entry) -> Object,
    ) -> Result<()> {
        let path = |entry: &Entry| Path::new(tree.name).join(&entry.path).as_os_str().into();
        for (index, entry) in (0..).zip(entries).skip(1) {
            match object(index, entry) {
                Object::Scratch(number) if Some(number) < self.first_number => {}
                object => self.push(Op::Name(object, path(entry)))?,
            }
        }
        let mut described = HashSet::new();
        for (index, entry) in entries.iter().enumerate().rev() {
            let object = object(index as u64, entry);
            if described.insert(object) {
                let has_more = matches!(entry.kind, Kind::File | Kind::Directory);
                let file = has_more.then(|| tree.open(entry)).transpose()?;
                let attributes = entry.attributes(file.as_ref())?;
                self.extended_len += attributes.extended.iter().map(|it| it.1.len()).sum::<usize>();
                self.push(Op::Describe(object, path(entry), attributes))?;
            }
        }
        Ok(())
    }

    /// Sends the pages of a file that the receiver does not have yet. Holes are not read.
    fn content(&mut self, object: Object, file: &File) -> Result<()> {
        let (len, mut sent) =
            (file.metadata()?.len(), self.sent.remove(&object).unwrap_or_default());
        if len != sent.len {
            self.push(Op::SetLen(object, len))?;
            sent.chunks.retain(|offset, _| *offset < len);
            sent.len = len;
        }
        let (mut offset, mut bytes) = (0, Vec::new());
        while offset < len {
            let data = next_data(file, offset)?;
            // A chunk that has become a hole has to be overwritten.
            let written = sent.chunks.range(offset..).next().map(|(offset, _)| *offset);
            let next = data.into_iter().chain(written).min();
            let Some(start) = next.filter(|start| *start < len) else { break };
            bytes.resize(CHUNK_LEN.min(len - start) as usize, 0);
            let got = file.read_at(&mut bytes, start)?;
            // The running job may have truncated the file.
            bytes[got..].fill(0);
            for range in changes(sent.chunks.entry(start).or_default(), &bytes) {
                let (offset, len) = (start + range.start as u64, range.len());
                self.copied_bytes += len as u64;
                self.blob.extend_from_slice(&bytes[range]);
                self.push(Op::Write { object, offset, len })?;
            }
            offset = start + CHUNK_LEN;
        }
        self.sent.insert(object, sent);
        Ok(())
    }

    fn push(&mut self, op: Op) -> Result<()> {
        self.ops.push(op);
        let is_full =
            self.ops.len() >= OPS_MAX || self.blob.len() + self.extended_len >= BLOB_LEN_MAX;
        if is_full {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> Result<()> {
        let sent = (self.send)(take(&mut self.ops), &self.blob, self.copied_bytes);
        self.blob.clear();
        self.extended_len = 0;
        sent.map_err(|stays| self.refuse(stays))
    }

    fn refuse(&mut self, stays: Blocked) -> anyhow::Error {
        self.refusal.insert(stays).error.clone().into()
    }
}

/// Updates the hashes of a chunk's pages, and returns the ranges in which they have changed.
fn changes(hashes: &mut Vec<u128>, chunk: &[u8]) -> Vec<Range<usize>> {
    let before = std::mem::replace(hashes, chunk.chunks(PAGE_LEN).map(xxh3_128).collect());
    let mut ranges = Vec::<Range<usize>>::new();
    for page in (0..hashes.len()).filter(|page| before.get(*page) != hashes.get(*page)) {
        let (start, end) = (page * PAGE_LEN, chunk.len().min((page + 1) * PAGE_LEN));
        match ranges.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => ranges.push(start..end),
        }
    }
    ranges
}
