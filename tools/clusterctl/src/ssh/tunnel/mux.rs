//! Carries many byte streams over one. Each end of a stream is a socket.
//!
//! ```text
//! u8 kind | u32 stream | u32 count | `count` bytes, for OPEN and DATA          (little-endian)
//! ```
//!
//! Each direction of a stream has a window. A stream that is not read therefore neither blocks the
//! others nor takes more memory than that.

use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::signal::{SigSet, SigmaskHow};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock};

/// The bytes say what the stream is for.
pub(super) const OPEN: u8 = 1;
pub(super) const DATA: u8 = 2;
/// The receiver may send `count` more bytes.
const CREDIT: u8 = 3;
/// The sender writes no more.
const END: u8 = 4;
/// The sender reads no more either.
const CLOSE: u8 = 5;

pub(super) const CHUNK_LEN: usize = 64 << 10;
/// The same as the window of ssh's own channel.
pub(super) const WINDOW: usize = 2 << 20;
/// A request takes seven descriptors on the server, whose limit is usually 1024.
const STREAMS_MAX: usize = 128;

/// One end of the connection.
pub(crate) struct Mux {
    output: Mutex<Box<dyn Write + Send>>,
    table: Mutex<Table>,
    loss: OnceLock<String>,
}

#[derive(Default)]
struct Table {
    streams: HashMap<u32, Arc<Stream>>,
    last_id: u32,
}

struct Stream {
    id: u32,
    socket: UnixStream,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Received, and not yet written to the socket.
    queue: Vec<u8>,
    /// The bytes in each direction for which no credit has been returned.
    received: usize,
    sent: usize,
    has_ended: bool,
    is_closed: bool,
}

impl Stream {
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_all();
        result
    }

    /// Also returns when the stream is closed.
    fn wait_for(&self, is_ready: impl Fn(&State) -> bool) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |it| !it.is_closed && !is_ready(it));
        state
    }

    /// What has been received is still delivered.
    fn close(&self) {
        self.change(|it| it.is_closed = true);
        let _ = self.socket.shutdown(Shutdown::Read);
    }

    fn enqueue(&self, bytes: &[u8]) -> io::Result<()> {
        self.change(|it| {
            it.received += bytes.len();
            if it.received > WINDOW {
                return Err(invalid("more data than was allowed"));
            }
            it.queue.extend_from_slice(bytes);
            Ok(())
        })
    }
}

impl Mux {
    pub(crate) fn new(output: impl Write + Send + 'static) -> Arc<Self> {
        let output: Box<dyn Write + Send> = Box::new(output);
        Arc::new(Self {
            output: Mutex::new(output),
            table: Mutex::default(),
            loss: OnceLock::new(),
        })
    }

    /// Why the connection has ended, if it has.
    pub(super) fn loss(&self) -> Option<&str> {
        self.loss.get().map(String::as_str)
    }

    /// Opens a stream, without waiting for the peer.
    pub(super) fn open(self: &Arc<Self>, purpose: &[u8]) -> io::Result<UnixStream> {
        let id = {
            let mut table = self.table.lock();
            table.last_id = table.last_id.wrapping_add(1);
            table.last_id
        };
        let socket = self.add(id)?;
        self.send(OPEN, id, purpose.len(), purpose).map(|()| socket)
    }

    /// Sends a message without effect, so that TCP notices a peer that has vanished.
    pub(crate) fn probe(&self) -> io::Result<()> {
        self.send(CREDIT, 0, 0, &[])
    }

    /// Receives until the connection ends, and then closes all streams. `accept` gets the streams
    /// that the peer opens; an error from it ends the connection.
    pub(crate) fn run(
        self: &Arc<Self>,
        mut input: impl Read,
        mut accept: impl FnMut(&[u8], UnixStream) -> io::Result<()>,
    ) {
        let mut buffer = vec![0; CHUNK_LEN];
        let why = loop {
            match self.receive(&mut input, &mut buffer, &mut accept) {
                Ok(()) => {}
                Err(it) if it.kind() == io::ErrorKind::UnexpectedEof => {
                    break "it was closed".into()
                }
                Err(error) => break error.to_string(),
            }
        };
        self.close(why);
    }

    /// Closes all streams, and refuses new ones.
    pub(super) fn close(&self, why: String) {
        let _ = self.loss.set(why);
        self.table.lock().streams.values().for_each(|stream| stream.close());
    }

    fn receive(
        self: &Arc<Self>,
        input: &mut impl Read,
        buffer: &mut [u8],
        accept: &mut impl FnMut(&[u8], UnixStream) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut header = [0; 9];
        input.read_exact(&mut header)?;
        let [kind, a, b, c, d, count @ ..] = header;
        let (id, count) = (u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes(count) as usize);
        let len = if matches!(kind, OPEN | DATA) { count } else { 0 };
        let bytes = buffer.get_mut(..len).ok_or_else(|| invalid("an oversized message"))?;
        input.read_exact(bytes)?;
        let stream = self.table.lock().streams.get(&id).cloned();
        match (kind, stream) {
            (OPEN, None) => accept(bytes, self.add(id)?)?,
            (DATA, Some(stream)) => stream.enqueue(bytes)?,
            (CREDIT, Some(stream)) => stream.change(|it| it.sent = it.sent.saturating_sub(count)),
            (END, Some(stream)) => stream.change(|it| it.has_ended = true),
            (CLOSE, Some(stream)) => stream.close(),
            // This side has closed the stream in the meantime.
            (DATA | CREDIT | END | CLOSE, None) => {}
            _ => return Err(invalid("an invalid message")),
        }
        Ok(())
    }

    pub(super) fn send(&self, kind: u8, id: u32, count: usize, bytes: &[u8]) -> io::Result<()> {
        let count = u32::try_from(count).map_err(io::Error::other)?;
        let parts: [&[u8]; 4] = [&[kind], &id.to_le_bytes(), &count.to_le_bytes(), bytes];
        self.output.lock().write_all(&parts.concat())
    }

    fn add(self: &Arc<Self>, id: u32) -> io::Result<UnixStream> {
        let (socket, theirs) = UnixStream::pair()?;
        let stream =
            Arc::new(Stream { id, socket, state: Mutex::default(), changed: Condvar::new() });
        let mut table = self.table.lock();
        if let Some(why) = self.loss() {
            return Err(io::Error::other(why));
        }
        if table.streams.len() >= STREAMS_MAX {
            return Err(io::Error::other("too many streams are open"));
        }
        for pump in [Self::transmit, Self::deliver] {
            let (mux, stream) = (self.clone(), stream.clone());
            spawn(move || pump(&mux, &stream))?;
        }
        table.streams.insert(id, stream);
        Ok(theirs)
    }

    /// Sends what is written to a stream. [`Self::run`] notices if the connection is broken.
    fn transmit(&self, stream: &Stream) {
        let mut buffer = vec![0; CHUNK_LEN];
        while let Ok(len @ 1..) = (&stream.socket).read(&mut buffer) {
            let mut state = stream.wait_for(|it| it.sent + len <= WINDOW);
            if state.is_closed {
                break;
            }
            state.sent += len;
            drop(state);
            let _ = self.send(DATA, stream.id, len, &buffer[..len]);
        }
        let _ = self.send(END, stream.id, 0, &[]);
        wait_for_hangup(&stream.socket);
        let _ = self.send(CLOSE, stream.id, 0, &[]);
        self.table.lock().streams.remove(&stream.id);
        stream.close();
    }

    /// Writes what has been received to the stream's socket.
    fn deliver(&self, stream: &Stream) {
        let mut owed = 0;
        loop {
            let is_ready = |it: &State| it.has_ended || !it.queue.is_empty();
            let bytes = std::mem::take(&mut stream.wait_for(is_ready).queue);
            if bytes.is_empty() {
                break;
            }
            // Data without a reader is discarded, so that the peer goes on to read the last reply.
            let _ = (&stream.socket).write_all(&bytes);
            owed += bytes.len();
            if owed >= WINDOW / 4 {
                stream.change(|it| it.received -= owed);
                let _ = self.send(CREDIT, stream.id, std::mem::take(&mut owed), &[]);
            }
        }
        let _ = stream.socket.shutdown(Shutdown::Write);
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it has sent {what}"))
}

/// Waits until both directions of a socket are shut down.
fn wait_for_hangup(socket: &UnixStream) {
    let mut fds = [PollFd::new(socket.as_fd(), PollFlags::empty())];
    while poll(&mut fds, PollTimeout::NONE) == Err(Errno::EINTR) {}
}

/// Copies from one socket to another in a new thread. A half-close is passed on as such, because
/// it asks `holond` to finish a request.
pub(crate) fn forward(from: &UnixStream, to: &UnixStream) -> io::Result<()> {
    let (mut from, mut to) = (from.try_clone()?, to.try_clone()?);
    spawn(move || {
        if io::copy(&mut from, &mut to).is_err() {
            let _ = from.shutdown(Shutdown::Read);
        }
        let _ = to.shutdown(Shutdown::Write);
        wait_for_hangup(&from);
        let _ = to.shutdown(Shutdown::Both);
    })
}

/// Starts a thread with all signals blocked, because commands wait for them in their own threads.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let before = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let spawned = std::thread::Builder::new().spawn(work);
    before.thread_set_mask()?;
    spawned.map(drop)
}
