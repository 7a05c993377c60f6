//! Transfers regular files, in either direction. The receiver names the files that it wants, with
//! a hash of each block that it has, and the sender answers with the blocks that differ.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;

use holon_filetree::names::as_path;
use xxhash_rust::xxh3::xxh3_128;

use crate::entry::{Entry, Kind};
use crate::error::{Context, Error, Result};
use crate::link::Link;
use crate::report::{Reason, Report};
use crate::tree::Tree;

pub(crate) const BLOCK: usize = 128 << 10;

/// The file is complete.
pub(crate) const END: u64 = 0;
/// A block follows.
pub(crate) const DATA: u64 = 1;
/// The receiver has this block.
const SAME: u64 = 2;
/// The sender cannot read the file.
const UNREADABLE: u64 = 3;

type Hash = [u8; 16];

fn hash(block: &[u8]) -> Hash {
    xxh3_128(block).to_le_bytes()
}

/// Returns false at the end of the file.
pub(crate) fn read_block(file: &mut dyn Read, block: &mut Vec<u8>) -> io::Result<bool> {
    block.clear();
    Ok(Read::take(file, BLOCK as u64).read_to_end(block)? > 0)
}

/// Hashes the blocks in the first `size` bytes.
fn hashes(file: File, size: u64) -> io::Result<Vec<Hash>> {
    let (mut file, mut block) = (file.take(size), Vec::with_capacity(BLOCK));
    let mut hashes = Vec::new();
    while read_block(&mut file, &mut block)? {
        hashes.push(hash(&block));
    }
    Ok(hashes)
}

/// A request for the file at a position of the listing.
pub(crate) struct Want {
    pub(crate) position: usize,
    hashes: Vec<Hash>,
}

impl Want {
    /// `basis` is the receiver's version of `entry`.
    pub(crate) fn new(position: usize, entry: &Entry, basis: Option<File>) -> Self {
        let hashes = basis.and_then(|file| hashes(file, entry.size).ok()).unwrap_or_default();
        Self { position, hashes }
    }
}

pub(crate) fn put_wants(link: &mut Link<'_>, wants: &[Want]) -> Result<()> {
    link.put(wants.len() as u64)?;
    for want in wants {
        link.put(want.position as u64)?;
        link.put(want.hashes.len() as u64)?;
        want.hashes.iter().try_for_each(|hash| link.put_raw(hash))?;
    }
    link.flush()
}

fn get_wants(link: &mut Link<'_>, listing: &[Entry]) -> Result<Vec<Want>> {
    let mut wants: Vec<Want> = Vec::new();
    for _ in 0..link.get_at_most(listing.len())? {
        let position = link.get_at_most(listing.len() - 1)?;
        let entry = &listing[position];
        if entry.kind != Kind::File || wants.last().is_some_and(|last| last.position >= position) {
            return Err(Error::Malformed("a request for a file that was not offered"));
        }
        let blocks = link.get_at_most(entry.size.div_ceil(BLOCK as u64) as usize)?;
        let mut hashes = vec![Hash::default(); blocks];
        hashes.iter_mut().try_for_each(|hash| link.get_raw(hash))?;
        wants.push(Want { position, hashes });
    }
    Ok(wants)
}

/// Where received files go, one after the other.
pub(crate) trait Sink {
    fn begin(&mut self, entry: &Entry) -> Result<()>;
    /// Blocks of zeros are left out, so that they become holes.
    fn write(&mut self, entry: &Entry, offset: u64, block: &[u8]) -> Result<()>;
    /// `len` is `None` if the peer could not read the file.
    fn end(&mut self, position: usize, len: Option<u64>) -> Result<()>;
}

/// One side of the transfer of the files in a listing.
pub(crate) struct Transfer<'a, 'l> {
    link: &'a mut Link<'l>,
    tree: &'a Tree,
    listing: &'a [Entry],
    report: &'a mut Report,
    block: Vec<u8>,
    done: u64,
    total: u64,
}

impl<'a, 'l> Transfer<'a, 'l> {
    pub(crate) fn new(
        link: &'a mut Link<'l>,
        tree: &'a Tree,
        listing: &'a [Entry],
        report: &'a mut Report,
    ) -> Self {
        Self { link, tree, listing, report, block: Vec::with_capacity(BLOCK), done: 0, total: 0 }
    }

    /// Answers the peer's requests.
    pub(crate) fn send(mut self) -> Result<()> {
        let listing = self.listing;
        let wants = get_wants(self.link, listing)?;
        self.set_total(&wants);
        for want in &wants {
            let entry = &listing[want.position];
            let is_sent = self.send_file(entry, want)?;
            self.link.put(if is_sent { END } else { UNREADABLE })?;
            self.count(entry, is_sent);
        }
        self.link.flush()
    }

    fn send_file(&mut self, entry: &Entry, want: &Want) -> Result<bool> {
        let Ok((file, meta)) = self.tree.read(&entry.path) else {
            return Ok(false);
        };
        // A file that keeps growing must not make the transfer endless.
        let mut file = file.take(meta.len());
        let mut known = want.hashes.iter();
        while read_block(&mut file, &mut self.block).context("read", as_path(&entry.path))? {
            if known.next().is_some_and(|known| *known == hash(&self.block)) {
                self.link.put(SAME)?;
            } else {
                self.link.put(DATA)?;
                self.link.put_bytes(&self.block)?;
                self.report.bytes += self.block.len() as u64;
            }
            self.advance();
        }
        Ok(true)
    }

    /// Requests files, which may have `room` bytes in all.
    pub(crate) fn receive(mut self, wants: &[Want], room: u64, sink: &mut dyn Sink) -> Result<()> {
        let listing = self.listing;
        put_wants(self.link, wants)?;
        self.set_total(wants);
        for want in wants {
            let entry = &listing[want.position];
            sink.begin(entry)?;
            let len = self.receive_file(want, room, sink)?;
            self.count(entry, len.is_some());
            sink.end(want.position, len)?;
        }
        Ok(())
    }

    fn receive_file(&mut self, want: &Want, room: u64, sink: &mut dyn Sink) -> Result<Option<u64>> {
        let entry = &self.listing[want.position];
        let path = as_path(&entry.path);
        let basis = want.hashes.first().and_then(|_| self.tree.read(&entry.path).ok());
        let (mut offset, mut known) = (0, want.hashes.iter());
        loop {
            match (self.link.get()?, known.next()) {
                (END, _) => return Ok(Some(offset)),
                (UNREADABLE, _) => return Ok(None),
                (DATA, _) => {
                    self.block = self.link.get_bytes(BLOCK)?;
                    self.report.bytes += self.block.len() as u64;
                }
                (SAME, Some(known)) => {
                    let changed = || Error::Changed(path.to_path_buf());
                    let (old, meta) = basis.as_ref().ok_or_else(changed)?;
                    let rest = meta.len().min(entry.size).saturating_sub(offset);
                    self.block.resize(rest.min(BLOCK as u64) as usize, 0);
                    old.read_exact_at(&mut self.block, offset).context("read", path)?;
                    if hash(&self.block) != *known {
                        return Err(changed());
                    }
                }
                _ => return Err(Error::Malformed("an unknown block")),
            }
            if self.block.is_empty() {
                return Err(Error::Malformed("an empty block"));
            }
            self.advance();
            if self.done > room {
                return Err(Error::TooLarge(room));
            }
            if self.block.iter().any(|byte| *byte != 0) {
                sink.write(entry, offset, &self.block)?;
            }
            offset += self.block.len() as u64;
        }
    }

    fn set_total(&mut self, wants: &[Want]) {
        let sizes = wants.iter().map(|want| self.listing[want.position].size);
        self.total = sizes.fold(0, u64::saturating_add);
    }

    fn advance(&mut self) {
        self.done += self.block.len() as u64;
        self.link.show_progress(self.done, self.total);
    }

    fn count(&mut self, entry: &Entry, is_sent: bool) {
        match is_sent {
            true => self.report.files += 1,
            false => self.report.note(&entry.path, Reason::Unreadable),
        }
    }
}
