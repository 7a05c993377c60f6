//! Appends checkpoints to a file.

use crate::content::{Content, ZEROS};
use crate::layout::{self, chain, is_zero, Header, Index, Span, Trailer};
use crate::pieces::{self, Piece, WHOLE_LEN_MAX};
use crate::read::Draft;
use crate::{Buffer, Commit, Format, Reader, BLOCK, BLOCK_LEN, BUFFER_LEN};
use anyhow::{ensure, Context, Result};
use nix::sys::memfd::{memfd_create, MFdFlags};
use serde::Serialize;
use std::borrow::Cow;
use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use zerocopy::{FromZeros, IntoBytes};

/// From this length on, a write of its own costs less than a copy into the buffer.
const DIRECT_LEN_MIN: usize = BUFFER_LEN / 4;

/// Where a checkpoint file is written to.
pub trait Sink: Send {
    /// Each call continues where the last one has ended.
    fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()>;
    /// The same, but it may exchange the buffer for another one instead of copying it.
    fn write_buffer(&mut self, position: u64, buffer: &mut Buffer) -> Result<()> {
        self.write_at(position, buffer)
    }
    /// See [`Writer::bypass_cache`].
    fn bypass_cache(&mut self) {}
    /// Makes everything durable that has been written.
    fn sync(&mut self) -> Result<()>;
}

impl Sink for File {
    fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        self.write_all_at(bytes, position)?;
        // This overlaps with the hashing. The pages stay cached for the transfer to the replica.
        let (start, len) = (position.cast_signed(), bytes.len() as i64);
        // SAFETY: the call takes no pointer. The next `fsync` reports any error.
        unsafe { libc::sync_file_range(self.as_raw_fd(), start, len, libc::SYNC_FILE_RANGE_WRITE) };
        Ok(())
    }

    fn sync(&mut self) -> Result<()> {
        Ok(self.sync_data()?)
    }
}

/// Writes a checkpoint file. It never overwrites anything, so no failure harms an earlier commit.
pub struct Writer {
    sink: Box<dyn Sink>,
    header: Header,
    /// The bytes that the sink has accepted, and those that follow them.
    written: u64,
    pending: Vec<u8>,
    digest: u128,
    /// The numbers of the data blocks, by hash. A `u128` key would add padding to each entry.
    blocks: HashMap<[u8; 16], u64>,
    is_indexing: bool,
    /// The sections of all checkpoints, by hash.
    sections: HashMap<u128, Span>,
    format: Format,
    /// The positions of the pieces of all sections, by hash.
    pieces: HashMap<[u8; 16], u64>,
    index: Index,
    /// The index of the last commit.
    committed: Index,
    /// The images of the present checkpoint, with their positions in the file, and its sections.
    drafted: Vec<(u64, Vec<u8>)>,
    json: HashMap<String, Arc<Vec<u8>>>,
    defers_sync: bool,
    is_broken: bool,
}

impl Writer {
    /// Begins a file that every release can read.
    pub fn create(sink: Box<dyn Sink>) -> Result<Self> {
        Self::with_format(sink, Format::Whole)
    }

    /// Writes the header at once, so that a scan of the directory recognizes the file.
    pub fn with_format(sink: Box<dyn Sink>, format: Format) -> Result<Self> {
        let (magic, version) = (layout::HEADER_MAGIC, (format as u32).into());
        let mut header = Header { magic, version, ..Header::new_zeroed() };
        File::open("/dev/urandom")?.read_exact(&mut header.secret)?;
        let bytes = header.as_bytes().to_vec();
        let mut this = Self {
            sink,
            header,
            written: 0,
            pending: Vec::new(),
            digest: 0,
            blocks: HashMap::new(),
            is_indexing: true,
            sections: HashMap::new(),
            format,
            pieces: HashMap::new(),
            index: Index::new(),
            committed: Index::new(),
            drafted: Vec::new(),
            json: HashMap::new(),
            defers_sync: false,
            is_broken: false,
        };
        this.append_span(&bytes)?;
        this.flush().map(|()| this)
    }

    /// The length of the file, including the bytes that are still buffered.
    pub fn len(&self) -> u64 {
        self.written + self.pending.len() as u64
    }

    /// Whether the sink has failed. Further checkpoints then need a new file.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Stops remembering new blocks, which takes about 1 % of their size in memory and is of little
    /// use if no further checkpoint follows.
    pub fn stop_indexing(&mut self) {
        self.is_indexing = false;
    }

    /// Allows the sink to wait for the disk in each further write, because only the time until the
    /// sync still matters.
    pub fn bypass_cache(&mut self) {
        self.sink.bypass_cache();
    }

    /// Leaves [`Self::sync`] to the callers of [`Self::commit`], who can do other work meanwhile.
    pub fn defer_sync(&mut self) {
        self.defers_sync = true;
    }

    /// Makes the committed checkpoints durable.
    pub fn sync(&mut self) -> Result<()> {
        self.with_sink(|this| this.sink.sync())
    }

    /// Starts a checkpoint. Every [`Content`] of this writer stays valid.
    pub fn begin(&mut self) {
        self.index.clear();
        self.drafted.clear();
        self.json.clear();
    }

    /// Adds data to `content`, after all that it has. Only its last block may be incomplete.
    pub fn add(&mut self, content: &mut Content, offset: u64, bytes: &[u8]) -> Result<()> {
        ensure!(offset.is_multiple_of(BLOCK), "data was added in the middle of a block");
        let (whole, tail) = bytes.split_at(bytes.len() - bytes.len() % BLOCK_LEN);
        let mut numbers = self.find_or_append(whole)?;
        if !tail.is_empty() {
            numbers.extend(self.find_or_append(&padded(tail))?);
        }
        extend(content, offset, bytes.len(), numbers)
    }

    /// Like [`Self::add`], but `buffer` may have any length and content afterwards.
    pub fn add_buffer(
        &mut self,
        content: &mut Content,
        offset: u64,
        buffer: &mut Buffer,
    ) -> Result<()> {
        let len = buffer.len();
        if len != BUFFER_LEN || !offset.is_multiple_of(BLOCK) {
            return self.add(content, offset, buffer);
        }
        let (numbers, new) = self.find(buffer)?;
        if new.len() == len {
            self.flush()?;
            self.with_sink(|this| this.sink.write_buffer(this.written, buffer))?;
            self.written += len as u64;
        } else {
            self.append(&buffer[new])?;
        }
        extend(content, offset, len, numbers)
    }

    /// Adds data as a content of its own.
    pub fn store(&mut self, bytes: &[u8]) -> Result<Content> {
        let mut content = Content::default();
        self.add(&mut content, 0, bytes).map(|()| content)
    }

    /// Like [`Self::store`], for data that a [draft](Self::draft) has too.
    pub fn store_image(&mut self, bytes: &[u8]) -> Result<Content> {
        let content = self.store(bytes)?;
        for extent in content.extents() {
            let end = bytes.len().min((extent.offset + extent.len) as usize);
            let part = &bytes[extent.offset as usize..end];
            self.drafted.extend(extent.position.map(|position| (position, part.to_vec())));
        }
        Ok(content)
    }

    /// Adds a section. It takes no space if an earlier checkpoint has the same one.
    pub fn section(&mut self, name: &str, value: &impl Serialize) -> Result<()> {
        let json = serde_json::to_vec(value)?;
        let hash = self.header.hash(&json);
        let span = self.sections.get(&hash).copied().map_or_else(|| self.append_tree(&json), Ok)?;
        self.sections.insert(hash, span);
        self.index.insert(name.into(), span);
        self.json.insert(name.into(), Arc::new(json));
        Ok(())
    }

    /// Adds a section as the previous checkpoint has it. Returns `false` if that has none.
    pub fn repeat_section(&mut self, name: &str) -> bool {
        let Some(span) = self.committed.get(name) else { return false };
        self.index.insert(name.into(), *span);
        true
    }

    /// The present checkpoint as a restore would see it after the commit, but without the content
    /// of files and memory. The sink may be on another node, so this is a sparse copy in memory.
    pub fn draft(&self) -> Result<Reader> {
        let file = File::from(memfd_create(c"holond-draft", MFdFlags::MFD_CLOEXEC)?);
        let len = self.len() + BLOCK;
        file.set_len(len)?;
        for (position, bytes) in &self.drafted {
            file.write_all_at(bytes, *position)?;
        }
        let repeated =
            self.index.iter().filter(|(name, it)| self.committed.get(*name) == Some(*it));
        let repeated = repeated.map(|(name, _)| name.clone()).collect();
        let draft = Draft { json: self.json.clone(), repeated };
        Ok(Reader::of_draft(file, len, self.index.clone(), draft))
    }

    /// Completes the checkpoint, and makes it durable unless that is deferred.
    pub fn commit(&mut self) -> Result<Commit> {
        layout::check_sections(&self.index)?;
        self.committed = std::mem::take(&mut self.index);
        let index = serde_json::to_vec(&self.committed)?;
        let index_len = self.append_span(&index)?.len.into();
        let (block, digest) = ((self.len() / BLOCK).into(), self.digest.into());
        let trailer = Trailer { magic: layout::TRAILER_MAGIC, block, index_len, digest };
        self.append_span(trailer.as_bytes())?;
        self.flush()?;
        // A writer is idle for most of its life.
        (self.pending, self.drafted, self.json) = Default::default();
        if !self.defers_sync {
            self.sync()?;
        }
        Ok(Commit::new(self.written, digest.get()))
    }

    /// Returns the number of each block, and appends consecutive new ones together.
    fn find_or_append(&mut self, blocks: &[u8]) -> Result<Vec<u64>> {
        let (numbers, new) = self.find(blocks)?;
        self.append(&blocks[new]).map(|()| numbers)
    }

    /// The same, but the caller has to append the range of new blocks at the end.
    fn find(&mut self, blocks: &[u8]) -> Result<(Vec<u64>, Range<usize>)> {
        let (mut numbers, mut new) = (Vec::with_capacity(blocks.len() / BLOCK_LEN), 0..0);
        for block in blocks.chunks(BLOCK_LEN) {
            let (next, end) = ((self.len() + new.len() as u64) / BLOCK, new.end + BLOCK_LEN);
            let number = if is_zero(block) { ZEROS } else { self.find_or_register(block, next) };
            numbers.push(number);
            if number != next {
                self.append(&blocks[new.clone()])?;
                new.start = end;
            }
            new.end = end;
        }
        Ok((numbers, new))
    }

    /// Returns `number` for a new block, which the caller then has to append.
    fn find_or_register(&mut self, block: &[u8], number: u64) -> u64 {
        let hash = self.header.hash(block);
        if let Some(known) = self.blocks.get(&hash.to_ne_bytes()) {
            return *known;
        }
        if self.is_indexing {
            self.blocks.insert(hash.to_ne_bytes(), number);
        }
        self.digest = chain(self.digest, hash);
        number
    }

    /// Appends a section. If the format allows, that is its new pieces and its top list.
    fn append_tree(&mut self, json: &[u8]) -> Result<Span> {
        if self.format == Format::Whole || json.len() <= BLOCK_LEN {
            return self.append_span(json);
        }
        // The new pieces of all levels are packed, and the top list gets a block of its own.
        let (start, mut packed) = (self.len(), Vec::new());
        let (mut level, mut depth) = (Cow::Borrowed(json), 0);
        while level.len() > WHOLE_LEN_MAX {
            let mut list = Vec::new();
            for piece in pieces::cut(&level) {
                let hash = self.header.hash(piece).to_ne_bytes();
                let position = *self.pieces.entry(hash).or_insert_with(|| {
                    packed.extend_from_slice(piece);
                    start + (packed.len() - piece.len()) as u64
                });
                let piece = Piece { position: position.into(), len: (piece.len() as u32).into() };
                list.extend_from_slice(piece.as_bytes());
            }
            (level, depth) = (Cow::Owned(list), depth + 1);
        }
        // A list may end with zeros, and the file must have no block that consists of them.
        packed.resize(packed.len().next_multiple_of(BLOCK_LEN), b' ');
        self.append_span(&packed)?;
        let top = self.append_span(&level)?;
        Ok(Span { len: json.len() as u64, tree: Some((depth, top.len)), ..top })
    }

    fn append_span(&mut self, bytes: &[u8]) -> Result<Span> {
        let span = Span { block: self.len() / BLOCK, len: bytes.len() as u64, tree: None };
        for block in bytes.chunks(BLOCK_LEN).map(padded) {
            self.digest = chain(self.digest, self.header.hash(&block));
            self.append(&block)?;
        }
        Ok(span)
    }

    fn append(&mut self, blocks: &[u8]) -> Result<()> {
        for part in blocks.chunks(BUFFER_LEN) {
            let is_direct = part.len() >= DIRECT_LEN_MIN;
            if is_direct || self.pending.len() + part.len() > BUFFER_LEN {
                self.flush()?;
            }
            if is_direct {
                self.with_sink(|this| this.sink.write_at(this.written, part))?;
                self.written += part.len() as u64;
            } else {
                self.pending.extend_from_slice(part);
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        self.with_sink(|this| this.sink.write_at(this.written, &this.pending))?;
        self.written = self.len();
        self.pending.clear();
        Ok(())
    }

    /// Nothing is retried, because a second `fsync` would succeed although the data is lost.
    fn with_sink(&mut self, step: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        ensure!(!self.is_broken, "an earlier write to the checkpoint has failed");
        step(self).inspect_err(|_| self.is_broken = true).context("cannot write the checkpoint")
    }
}

/// Records that the blocks with these numbers hold the `len` bytes at `offset`.
fn extend(content: &mut Content, offset: u64, len: usize, numbers: Vec<u64>) -> Result<()> {
    for (index, number) in (offset / BLOCK..).zip(numbers) {
        content.push(index, number, 1)?;
    }
    content.set_len(offset + len as u64);
    Ok(())
}

fn padded(bytes: &[u8]) -> Cow<'_, [u8]> {
    let mut block = Cow::Borrowed(bytes);
    if bytes.len() != BLOCK_LEN {
        block.to_mut().resize(BLOCK_LEN, 0);
    }
    block
}
