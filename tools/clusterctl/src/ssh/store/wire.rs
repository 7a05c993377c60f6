//! The messages between a user and a space. Each stream carries one operation.

use super::failure::{Failure, Result};
use holon_api::frame::{Connection, Frame, BLOB_LEN_MAX};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, Cursor, Read, Write};
use std::time::Duration;

/// How long one frame may take.
pub(super) const PATIENCE: Duration = Duration::from_secs(120);
/// Enough for the listing of a full space.
const JSON_LEN_MAX: usize = 2 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Request {
    /// The reply is a [`Listing`].
    List,
    /// After an empty reply, the data follows. A second reply confirms that it is on disk.
    Put { name: String, len_max: u64 },
    /// The reply is the size, and the data follows.
    Get { name: String },
    /// The reply is empty.
    Remove { name: String },
    /// The reply is a list of [`LenderRow`].
    Lenders,
    /// After an empty reply, the stream leads to this lender's space.
    Lender { name: String },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Listing {
    pub(super) copies: Vec<CopyRow>,
    pub(super) free_bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CopyRow {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// In RFC 3339 format.
    pub(super) stored: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LenderRow {
    pub(super) name: String,
    pub(super) connected: bool,
}

/// Formats seconds since 1970.
pub(super) fn time(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds).unwrap_or_default().to_string()
}

/// Every frame is a `Result`, so that either side can report a failure at any step.
pub(super) fn send(connection: &Connection, value: impl Serialize, blob: &[u8]) -> Result<()> {
    connection.socket().set_write_timeout(Some(PATIENCE))?;
    Ok(connection.send_with(&Ok::<_, Failure>(value), blob, &[])?)
}

/// Tells the other side about a failure, unless it has gone.
pub(super) fn report(connection: &Connection, outcome: Result<()>) {
    if outcome.is_err() {
        let _ = connection.send(&outcome);
    }
}

pub(super) fn receive<T: DeserializeOwned>(connection: &Connection) -> Result<T> {
    frame(connection, Some(PATIENCE)).map(|(value, _)| value)
}

pub(super) fn frame<T: DeserializeOwned>(
    connection: &Connection,
    limit: Option<Duration>,
) -> Result<(T, Vec<u8>)> {
    connection.socket().set_read_timeout(limit)?;
    match connection.receive_within::<Result<T>>(JSON_LEN_MAX) {
        Ok(Some(Frame { value, blob, .. })) => Ok((value?, blob)),
        Ok(None) => Err(Failure::Lost),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Failure::Protocol),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn ask<T: DeserializeOwned>(connection: &Connection, what: impl Serialize) -> Result<T> {
    send(connection, what, &[])?;
    receive(connection)
}

/// Sends data as blobs. An empty one marks the end, so a broken connection never looks like it.
pub(super) struct Outgoing<'a>(pub(super) &'a Connection);

impl Outgoing<'_> {
    pub(super) fn finish(self) -> Result<()> {
        send(self.0, (), &[])
    }
}

impl Write for Outgoing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(BLOB_LEN_MAX);
        if len > 0 {
            send(self.0, (), &bytes[..len]).map_err(io::Error::other)?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Receives what an [`Outgoing`] sends.
pub(super) struct Incoming<'a> {
    connection: &'a Connection,
    blob: Cursor<Vec<u8>>,
    /// How much more may arrive; `None` after the end.
    left: Option<u64>,
}

impl<'a> Incoming<'a> {
    pub(super) fn new(connection: &'a Connection, len_max: u64) -> Self {
        Self { connection, blob: Cursor::default(), left: Some(len_max) }
    }

    /// The next blob, or `None` at the end.
    pub(super) fn next_blob(&mut self) -> Result<Option<Vec<u8>>> {
        let Some(left) = self.left else { return Ok(None) };
        let ((), blob) = frame::<()>(self.connection, Some(PATIENCE))?;
        let left = left.checked_sub(blob.len() as u64).ok_or(Failure::Protocol)?;
        self.left = (!blob.is_empty()).then_some(left);
        Ok(self.left.map(|_| blob))
    }
}

impl Read for Incoming<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.blob.position() == self.blob.get_ref().len() as u64 {
            self.blob =
                Cursor::new(self.next_blob().map_err(io::Error::other)?.unwrap_or_default());
        }
        self.blob.read(buffer)
    }
}
