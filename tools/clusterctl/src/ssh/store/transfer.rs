//! Uploads and downloads one copy.

use super::failure::{Failure, Result};
use super::seal::{self, Label, Seal};
use super::wire::{self, Incoming, Outgoing, Request};
use crate::output;
use crate::table::size;
use holon_api::frame::Connection;
use holon_filetree::discard::Confirmation;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// Returns the size of the file, once the space has confirmed that the copy is on its disk.
pub(super) fn upload(space: &Connection, seal: Seal<'_>, file: &File) -> Result<Uploaded> {
    let metadata = file.metadata()?;
    let len = metadata.len();
    wire::ask::<()>(space, Request::Put { name: seal.name.into(), len_max: seal::len_max(len) })?;
    let label = Label { time: jiff::Timestamp::now().as_second(), uid: metadata.uid() };
    let mut data = Outgoing(space);
    let sent = seal.encrypt(label, Progress::new("sent", file, len), &mut data);
    match sent.and_then(|()| data.finish()) {
        Ok(()) => wire::receive::<()>(space).map(|()| Uploaded { bytes: len }),
        // The space may have given its reason for closing the stream.
        Err(Failure::Lost) => wire::receive::<()>(space).and(Err(Failure::Lost)),
        Err(failure) => Err(failure),
    }
}

pub(super) fn download(space: &Connection, seal: Seal<'_>, to: impl Write) -> Result<Label> {
    let len: u64 = wire::ask(space, Request::Get { name: seal.name.into() })?;
    seal.decrypt(Progress::new("fetched", Incoming::new(space, len), len), to)
}

/// A space has replied that it has synced a copy.
#[derive(Debug)]
pub(super) struct Uploaded {
    pub(super) bytes: u64,
}

impl Confirmation for Uploaded {}

struct Progress<R> {
    verb: &'static str,
    reader: R,
    done: u64,
    total: u64,
    shown: Instant,
}

impl<R> Progress<R> {
    fn new(verb: &'static str, reader: R, total: u64) -> Self {
        Self { verb, reader, done: 0, total, shown: Instant::now() }
    }
}

impl<R: Read> Read for Progress<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.reader.read(buffer)?;
        self.done += len as u64;
        if self.shown.elapsed() >= PROGRESS_INTERVAL {
            output::note(&format!("{} {} of {}", self.verb, size(self.done), size(self.total)));
            self.shown = Instant::now();
        }
        Ok(len)
    }
}
