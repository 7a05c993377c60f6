//! Reads a checkpoint file. The digest detects damage, but anyone can compute it, and the owner can
//! change the file at any time. A caller must therefore read each thing once, and check it then.

use crate::content::Content;
use crate::layout::{self, chain, is_zero, Header, Index, Span, Trailer};
use crate::{is_checkpoint, pieces, Commit, BLOCK, BLOCK_LEN};
use anyhow::{ensure, Context, Result};
use serde::de::DeserializeOwned;
use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread;
use zerocopy::FromBytes;

const INDEX_LEN_MAX: u64 = 1 << 20;
/// Small enough for the data to stay in the CPU's cache between the read and its use.
const READ_LEN: usize = 256 << 10;
/// How much one thread verifies at a time.
pub(crate) const SHARE_LEN: usize = 16 << 20;
const THREADS_MAX: usize = 4;

/// What is wrong with a file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    #[error("it is not a checkpoint")]
    Foreign,
    #[error("it has format {0}, which needs a newer release of Holon")]
    Newer(u32),
    #[error("it is truncated, or something was appended to it")]
    Incomplete,
    #[error("it is damaged")]
    Damaged,
    #[error("a part of it is larger than Holon allows")]
    Oversized,
}

/// One checkpoint of a file.
pub struct Reader {
    file: File,
    len: u64,
    index: Index,
    draft: Option<Draft>,
}

/// The sections of a checkpoint that is still being written.
pub(crate) struct Draft {
    pub(crate) json: HashMap<String, Arc<Vec<u8>>>,
    /// Those that the previous checkpoint of its file has too.
    pub(crate) repeated: Vec<String>,
}

impl Reader {
    /// Opens the checkpoint `at`, or else the one with which the file ends. `progress` receives the
    /// bytes that have been verified, and their total.
    pub fn open(file: File, at: Option<&Commit>, progress: &dyn Fn(u64, u64)) -> Result<Self> {
        let (this, header, digest) = Self::with_index(file, at)?;
        ensure!(digest == this.digest(&header, progress)?, Defect::Damaged);
        Ok(this)
    }

    /// Opens a checkpoint that this process has just received in full, into a file that no other
    /// has. Its data is not verified, so the time does not depend on its size.
    pub fn open_received(file: File, at: &Commit) -> Result<Self> {
        Self::with_index(file, Some(at)).map(|(this, ..)| this)
    }

    /// Also returns the digest that the blocks should have.
    fn with_index(file: File, at: Option<&Commit>) -> Result<(Self, Header, u128)> {
        let metadata = file.metadata()?;
        ensure!(metadata.is_file() && is_checkpoint(&file), Defect::Foreign);
        let len = at.map_or(metadata.len(), |commit| commit.len);
        ensure!((BLOCK..=metadata.len()).contains(&len), Defect::Incomplete);
        let mut this = Self { file, len, index: Index::new(), draft: None };
        let (header, _) = this.record::<Header>(0)?;
        ensure!(header.version.get() <= layout::VERSION, Defect::Newer(header.version.get()));
        let last = len / BLOCK - 1;
        let (trailer, is_padded) = this.record::<Trailer>(last)?;
        let is_trailer = trailer.magic == layout::TRAILER_MAGIC && trailer.block == last;
        ensure!(is_trailer && len.is_multiple_of(BLOCK), Defect::Incomplete);
        let is_expected = at.is_none_or(|it| *it == Commit::new(len, trailer.digest.get()));
        ensure!(is_padded && is_expected, Defect::Damaged);
        let index_len = trailer.index_len.get();
        ensure!(index_len <= INDEX_LEN_MAX, Defect::Oversized);
        let block = last.checked_sub(index_len.div_ceil(BLOCK)).ok_or(Defect::Damaged)?;
        let span = Span { block, len: index_len, tree: None };
        this.index = this.parse(span).context(Defect::Damaged)?;
        Ok((this, header, trailer.digest.get()))
    }

    /// See [`crate::Writer::draft`].
    pub(crate) fn of_draft(file: File, len: u64, index: Index, draft: Draft) -> Self {
        Self { file, len, index, draft: Some(draft) }
    }

    /// Whether the checkpoint is still being written, so that its job exists.
    pub fn is_draft(&self) -> bool {
        self.draft.is_some()
    }

    /// Like [`Self::section`], but `None` if this is a draft and the section has been checked with
    /// the previous checkpoint.
    pub fn unchecked_section<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        let is_checked = self.draft.iter().flat_map(|it| &it.repeated).any(|it| it == name);
        (!is_checked).then(|| self.section(name)).transpose()
    }

    /// What identifies this checkpoint.
    pub fn commit(&self) -> Result<Commit> {
        let (trailer, _) = self.record::<Trailer>(self.len / BLOCK - 1)?;
        Ok(Commit::new(self.len, trailer.digest.get()))
    }

    /// The file, which may have later checkpoints too.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Parses a section that has to exist.
    pub fn section<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        self.optional_section(name)?.with_context(|| format!("it has no section \"{name}\""))
    }

    /// Parses a section, if it exists. A draft lacks those that the writer has
    /// [repeated](crate::Writer::repeat_section), which were checked with an earlier checkpoint.
    pub fn optional_section<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>> {
        // This is not checked earlier, so that a small node can hold a large job's replica.
        layout::check_sections(&self.index)?;
        let parsed = match &self.draft {
            Some(draft) => {
                let json = draft.json.get(name);
                json.map(|it| serde_json::from_slice(it)).transpose().map_err(anyhow::Error::from)
            }
            None => self.index.get(name).map(|span| self.parse(*span)).transpose(),
        };
        parsed.with_context(|| format!("its section \"{name}\" is invalid"))
    }

    /// Checks that the file has all blocks of `content`.
    pub fn check(&self, content: &Content) -> Result<()> {
        let mut ends = content.extents().filter_map(|it| Some(it.position? + it.len));
        ensure!(ends.all(|end| end < self.len), Defect::Damaged);
        Ok(())
    }

    /// Returns all bytes of `content`, unless they are more than `len_max`.
    pub fn load(&self, content: &Content, len_max: usize) -> Result<Vec<u8>> {
        ensure!(content.len() <= len_max as u64, Defect::Oversized);
        let mut all = vec![0; content.len() as usize];
        self.read(content, &mut |offset, bytes| {
            all[offset as usize..][..bytes.len()].copy_from_slice(bytes);
            Ok(())
        })?;
        Ok(all)
    }

    /// Passes the ranges of `content` that are not zeros to `visit`, with their offsets.
    pub fn read(
        &self,
        content: &Content,
        visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        self.check(content)?;
        for extent in content.extents() {
            let Some(position) = extent.position else { continue };
            let len = extent.len.min(content.len() - extent.offset);
            self.read_range(position, len, &mut |done, bytes| visit(extent.offset + done, bytes))?;
        }
        Ok(())
    }

    fn read_range(
        &self,
        position: u64,
        len: u64,
        visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut buffer = vec![0; READ_LEN.min(len as usize)];
        for done in (0..len).step_by(READ_LEN) {
            buffer.truncate((len - done) as usize);
            self.file.read_exact_at(&mut buffer, position + done).context("cannot read it")?;
            visit(done, &buffer)?;
        }
        Ok(())
    }

    /// Reads the start of a block, and tells whether the rest consists of zeros.
    fn record<T: FromBytes>(&self, block: u64) -> Result<(T, bool)> {
        let mut bytes = [0; BLOCK_LEN];
        self.file.read_exact_at(&mut bytes, block * BLOCK).context("cannot read it")?;
        let (record, rest) = T::read_from_prefix(&bytes).map_err(|_| Defect::Damaged)?;
        Ok((record, is_zero(rest)))
    }

    fn parse<T: DeserializeOwned>(&self, span: Span) -> Result<T> {
        Ok(serde_json::from_slice(&pieces::load(&self.file, self.len, span)?)?)
    }

    /// Nothing is restored before this is known, so several CPUs compute it.
    fn digest(&self, header: &Header, progress: &dyn Fn(u64, u64)) -> Result<u128> {
        let threads = thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
        let (mut starts, mut digest) = ((0..self.len - BLOCK).step_by(SHARE_LEN), 0);
        while let Some(first) = starts.next() {
            progress(first, self.len);
            digest = thread::scope(|scope| {
                let spawn = |start| {
                    thread::Builder::new().spawn_scoped(scope, move || self.hashes(header, start))
                };
                let others = starts.by_ref().take(threads - 1).map(|it| (it, spawn(it)));
                let (others, mut all) = (others.collect::<Vec<_>>(), self.hashes(header, first)?);
                for (start, thread) in others {
                    // A lack of threads must not make the file look damaged.
                    let hashes = thread.ok().and_then(|it| it.join().ok());
                    all.extend(hashes.unwrap_or_else(|| self.hashes(header, start))?);
                }
                anyhow::Ok(all.into_iter().fold(digest, chain))
            })?;
        }
        Ok(digest)
    }

    /// Hashes the blocks in [`SHARE_LEN`] bytes, without the trailer.
    fn hashes(&self, header: &Header, start: u64) -> Result<Vec<u128>> {
        let (len, mut all) = ((self.len - BLOCK - start).min(SHARE_LEN as u64), Vec::new());
        self.read_range(start, len, &mut |_, bytes| {
            for block in bytes.chunks(BLOCK_LEN) {
                // No such block is ever written, and a sparse file could have terabytes of them.
                ensure!(!is_zero(block), Defect::Damaged);
                all.push(header.hash(block));
            }
            Ok(())
        })?;
        Ok(all)
    }
}
