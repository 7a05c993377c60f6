//! Copies files into a checkpoint and out of it.

use super::listing::{read_data, Chunks, Form, Listing};
use super::mirror::Supply;
use super::receive::{Allocate, Receiver};
use super::{Kind, Object, Op, CHUNK_LEN};
use crate::init::portable::{Store, SCRATCH};
use crate::job_files::digest::{path_of, Cache};
use anyhow::{ensure, Context, Result};
use holon_checkpoint_file::{Content, Reader, Writer};
use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Temporary files with higher inode numbers get new ones, because each number that is skipped
/// takes some microseconds.
const NUMBER_MAX: u64 = 1 << 20;

/// Adds the content of a file to a checkpoint. This changes the position of `file`.
pub(crate) fn save_content(writer: &mut Writer, file: &File) -> Result<Content> {
    let mut content = Content::default();
    let len = read_data(file, |offset, bytes| writer.add(&mut content, offset, bytes))?;
    content.set_len(len);
    Ok(content)
}

/// Writes stored content to a file in memory that has only zeros.
pub(crate) fn fill(
    reader: &Reader,
    content: &Content,
    file: &File,
    allocate: &Allocate,
) -> Result<()> {
    if file.metadata()?.len() != content.len() {
        file.set_len(content.len())?;
    }
    reader.read(content, &mut |offset, bytes| {
        allocate(file, offset, bytes.len() as u64)?;
        Ok(file.write_all_at(bytes, offset)?)
    })
}

/// A range of a file, and its position in the checkpoint.
struct Range {
    start: u64,
    end: u64,
    position: u64,
}

/// A tree in a checkpoint.
pub(crate) struct StoredTree<'a> {
    reader: &'a Reader,
    listing: &'a Listing<Content>,
    ranges: HashMap<&'a Path, Vec<Range>>,
}

impl<'a> StoredTree<'a> {
    pub(crate) fn new(reader: &'a Reader, listing: &'a Listing<Content>) -> Self {
        let ranges = |content: &Content| {
            let stored = content.extents().filter_map(|it| {
                Some(Range { start: it.offset, end: it.offset + it.len, position: it.position? })
            });
            stored.collect()
        };
        let files = listing.iter().filter_map(|(path, it)| Some((&**path, ranges(it.content()?))));
        Self { reader, listing, ranges: files.collect() }
    }

    /// The listing for a mirror.
    pub(crate) fn hashed(&self) -> Result<Listing> {
        let (mut all, mut buffer) = (Listing::new(), vec![0; CHUNK_LEN as usize]);
        for (path, item) in self.listing {
            let item = item.convert(|content| {
                if let Some(first) = &item.same_as {
                    let first = all.get(path_of(first)).and_then(|it| it.content());
                    return first.cloned().context("invalid hard link");
                }
                let (mut chunks, mut next) =
                    (Chunks { len: content.len(), ..Chunks::default() }, 0);
                for range in &self.ranges[&**path] {
                    next = (range.start / CHUNK_LEN * CHUNK_LEN).max(next);
                    while next < range.end {
                        let bytes = &mut buffer[..chunks.len_at(next)];
                        self.read(path, next, bytes)?;
                        chunks.set(next, bytes);
                        next += CHUNK_LEN;
                    }
                }
                Ok(chunks)
            })?;
            all.insert(path.clone(), item);
        }
        Ok(all)
    }
}

impl Supply for StoredTree<'_> {
    fn read(&self, path: &Path, offset: u64, bytes: &mut [u8]) -> Result<bool> {
        let Some(ranges) = self.ranges.get(path) else { return Ok(false) };
        let (first, end) =
            (ranges.partition_point(|it| it.end <= offset), offset + bytes.len() as u64);
        bytes.fill(0);
        for range in ranges[first..].iter().take_while(|it| it.start < end) {
            let (from, to) = (range.start.max(offset), range.end.min(end));
            let part = &mut bytes[(from - offset) as usize..(to - offset) as usize];
            self.reader.file().read_exact_at(part, range.position + (from - range.start))?;
        }
        Ok(true)
    }
}

impl Receiver {
    fn step(&mut self, op: Op, blob: &[u8]) -> Result<()> {
        self.apply(&[op], blob, &Cache::default())
    }

    fn replay_content(&mut self, object: Object, reader: &Reader, content: &Content) -> Result<()> {
        self.step(Op::SetLen(object, content.len()), &[])?;
        reader.read(content, &mut |offset, bytes| {
            self.step(Op::Write { object, offset, len: bytes.len() }, bytes)
        })
    }

    pub(crate) fn replay_log(&mut self, reader: &Reader, content: &Content) -> Result<()> {
        self.step(Op::SetLen(Object::Log, 0), &[])?;
        self.replay_content(Object::Log, reader, content)
    }

    /// Fills an empty store, given a listing without misplaced entries for each of its directories.
    /// The directories that the init has created stay as they are.
    pub(crate) fn replay(
        &mut self,
        store: &Store,
        reader: &Reader,
        trees: &[Listing<Content>],
    ) -> Result<()> {
        let is_scratch = store.path == SCRATCH.path;
        let object = if is_scratch { Object::Scratch } else { Object::Configuration };
        let mut entries = Vec::new();
        for ((name, _), listing) in store.directories.iter().zip(trees) {
            for (path, item) in listing.iter().skip(1) {
                let first = item.same_as.as_ref().map_or(&**path, path_of);
                let [path, first] = [&**path, first].map(|it| Path::new(name).join(it));
                match self.store(object(0)).join(&path).exists() {
                    true => ensure!(item.is_directory(), "{} is a mount point", path.display()),
                    false => entries.push((path, first, item)),
                }
            }
        }
        let mut inodes: Vec<_> = entries.iter().filter(|it| it.2.same_as.is_none()).collect();
        inodes.sort_by_key(|it| it.2.number);
        let (mut objects, mut next) = (HashMap::new(), self.next_number);
        for (path, _, item) in inodes {
            if is_scratch && (next..NUMBER_MAX).contains(&item.number) {
                next = item.number;
                self.step(Op::SkipTo(next), &[])?;
            }
            let kind = match &item.form {
                Form::File(_) => Kind::File,
                Form::Directory => Kind::Directory,
                Form::Link(target) => Kind::Link(target.clone()),
                Form::Special(kind, device) => Kind::Special(*kind, *device),
                Form::Stub { .. } => anyhow::bail!("{} is a stub", path.display()),
            };
            self.step(Op::Create(object(next), kind), &[])?;
            item.content().map(|it| self.replay_content(object(next), reader, it)).transpose()?;
            objects.insert(path, object(next));
            next += 1;
        }
        for (path, first, _) in &entries {
            self.step(Op::Name(objects[first], path.as_os_str().into()), &[])?;
        }
        for (path, first, item) in entries.iter().rev() {
            let (path, attributes) = (path.as_os_str().into(), item.attributes.clone());
            self.step(Op::Describe(objects[first], path, attributes), &[])?;
        }
        self.step(Op::Finish, &[])
    }
}
