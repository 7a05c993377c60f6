//! Relays the standard streams between a job's command and the client that waits for it.
//!
//! ```text
//! clusterctl ── Unix socket ── daemon ──────────────────────────── job      (job's home is here)
//! clusterctl ── Unix socket ── daemon ── transport ── home's daemon ── job  (elsewhere)
//! ```
//!
//! Data is sent one chunk at a time, and the next chunk only after the previous one was accepted,
//! so a slow reader slows the writer instead of filling a buffer.

mod handover;
mod input;
pub(crate) mod record;
mod stops;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use table::Sessions;

use super::{fd_store, DaemonEnds};
use crate::host::{sys, tasks};
use crate::job::Jobs;
use crate::rpc::request;
use handover::InputGate;
use holon_api::frame::Connection;
use holon_api::request::{Reply, WindowSize};
use holon_api::Code;
use input::InputPipe;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{PipeReader, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{sync_channel, SyncSender, TrySendError};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use stops::Stops;

const CHUNK_LEN: usize = 32 << 10;
/// Ctrl-D, the default end-of-file character.
const END_OF_FILE: u8 = 4;
/// The capacity of the input queue. It needs room for one chunk and the terminal's end of file.
const PIECES_MAX: usize = 4;
/// The timeout for delivering a chunk, which takes as long as the client takes to read it. The loss
/// of the peer ends the wait sooner.
const PIECE_TIME: Duration = Duration::from_secs(24 * 3600);

/// The receiver of a session's output.
#[derive(Clone)]
pub(crate) enum Client {
    /// A client of this daemon.
    Local(Arc<Connection>),
    /// A client of another daemon: its slot, and the session's ID there.
    Peer(u32, u64),
    /// No client is attached to the terminal of a detached job.
    Nobody,
}

/// Which command a session belongs to.
pub(crate) enum Purpose {
    /// The first command of a job that is hung up when its client goes.
    Foreground,
    /// The first command of a detached job. Its terminal's output is also written to this log.
    Detached(File),
    /// A command of `clusterctl job exec`.
    Exec,
}

/// The home node's end of a session.
pub(crate) struct Session {
    /// This node's ID of the session.
    pub(crate) id: u64,
    /// The job.
    pub(crate) job: u32,
    pub(crate) purpose: Purpose,
    client: Client,
    input: Mutex<Option<SyncSender<Vec<u8>>>>,
    /// Where that input goes, unless it is a terminal.
    pipe: Option<InputPipe>,
    reports_input: bool,
    gate: InputGate,
    stops: Stops,
    terminal: Option<File>,
    /// Whether what was typed last ended a line.
    at_line_start: AtomicBool,
    pumps: Mutex<Vec<JoinHandle<()>>>,
    /// Closed when the command has ended: pumps then stop as soon as nothing is left to read.
    done: Mutex<Option<PipeWriter>>,
    /// Another session has the terminal: pumps stop at once.
    is_cut: AtomicBool,
    /// The output that is on its way to the client.
    unsent: Mutex<Vec<u8>>,
    /// Some output of a pipe has not reached the client.
    has_lost_output: AtomicBool,
    /// An error in writing to the log, until it is in the job's record.
    log_error: Mutex<Option<std::io::Error>>,
}

/// Starts a session and the threads that relay its streams.
pub(crate) fn begin(
    jobs: &Arc<Jobs>,
    job: u32,
    client: Client,
    ours: DaemonEnds,
    purpose: Purpose,
) -> std::io::Result<Arc<Session>> {
    let (done_seen, done) = std::io::pipe()?;
    let (terminal, pipe) = match ours.input {
        input if ours.is_terminal => (input.map(File::from), None),
        input => (None, input.map(InputPipe::new).transpose()?),
    };
    let session = Arc::new(Session {
        id: jobs.sessions.number(),
        job,
        purpose,
        client,
        input: Mutex::default(),
        pipe,
        reports_input: ours.reports_input,
        gate: InputGate::default(),
        stops: Stops::default(),
        terminal,
        at_line_start: AtomicBool::new(true),
        pumps: Mutex::default(),
        done: Mutex::new(Some(done)),
        is_cut: AtomicBool::new(false),
        unsent: Mutex::new(ours.unsent),
        has_lost_output: AtomicBool::new(false),
        log_error: Mutex::default(),
    });
    jobs.sessions.homes().insert(session.id, session.clone());
    if let Some(terminal) = session.terminal.as_ref().filter(|_| !session.is_exec()) {
        fd_store::keep(job, terminal.as_fd());
    }
    if session.terminal.is_some() || session.pipe.is_some() {
        session.start_input(jobs);
    }
    for (from, output) in
        [(ours.output, SessionOutput::Stdout), (ours.errors, SessionOutput::Stderr)]
    {
        if let Some(from) = from {
            let (jobs, worker) = (jobs.clone(), session.clone());
            let done = done_seen.try_clone()?;
            let pump = std::thread::spawn(move || worker.pump(&jobs, from.into(), &output, &done));
            session.pumps.lock().push(pump);
        }
    }
    Ok(session)
}

impl Session {
    pub(crate) fn is_exec(&self) -> bool {
        matches!(self.purpose, Purpose::Exec)
    }

    pub(crate) fn has_client(&self) -> bool {
        !matches!(self.client, Client::Nobody)
    }

    /// Lets the threads that relay its streams exit, without waiting for them.
    fn stop_threads(&self) {
        self.gate.abandon_if_paused();
        self.done.lock().take();
        self.input.lock().take();
        self.pipe.as_ref().map(InputPipe::close);
    }

    fn start_input(self: &Arc<Self>, jobs: &Arc<Jobs>) {
        let (sender, pieces) = sync_channel::<Vec<u8>>(PIECES_MAX);
        *self.input.lock() = Some(sender);
        let (jobs, session) = (jobs.clone(), self.clone());
        tasks::spawn(move || {
            for piece in pieces {
                let Some(_writing) = session.gate.enter() else { return };
                if session.pipe.as_ref().is_some_and(|pipe| !pipe.pass(&piece)) {
                    break;
                }
                if let Some(mut terminal) = session.terminal.as_ref() {
                    // The data is discarded if the terminal has hung up.
                    let _ = terminal.write_all(&piece);
                }
                session.emit(&jobs, &SessionOutput::StdinTaken, &[]);
            }
            session.pipe.as_ref().map(InputPipe::close);
        });
    }

    /// Queues input for the command. An empty buffer means end of file.
    pub(crate) fn input(&self, bytes: Vec<u8>) {
        let mut input = self.input.lock();
        if let Some(last) = bytes.last() {
            self.at_line_start.store(matches!(last, b'\n' | b'\r'), Ordering::Relaxed);
        }
        if bytes.is_empty() {
            if let (Some(sender), Some(_)) = (&*input, &self.terminal) {
                let at_line_start = self.at_line_start.load(Ordering::Relaxed);
                let _ = sender.try_send(end_of_file(at_line_start));
            }
            *input = None;
        } else if let Some(Err(TrySendError::Full(_))) = input.as_ref().map(|it| it.try_send(bytes))
        {
            // The queue is full only if the client has not waited for `StdinTaken`.
            log::warn!(
                "job {}: closing its stdin, because the client ignored flow control",
                self.job
            );
            *input = None;
        }
    }

    /// Applies a new window size to the job's terminal.
    pub(crate) fn resize(&self, size: WindowSize) {
        if let Some(terminal) = &self.terminal {
            let _ = sys::set_window_size(terminal.as_fd(), size.rows, size.columns);
        }
    }

    fn pump(&self, jobs: &Arc<Jobs>, mut from: File, output: &SessionOutput, done: &PipeReader) {
        let before = self.unsent().clone();
        if !before.is_empty() {
            if !self.emit(jobs, output, &before) {
                return;
            }
            self.unsent().clear();
        }
        let mut buffer = vec![0; CHUNK_LEN];
        loop {
            let (readable, ended) = {
                let mut fds = [
                    PollFd::new(from.as_fd(), PollFlags::POLLIN),
                    PollFd::new(done.as_fd(), PollFlags::POLLIN),
                ];
                if poll(&mut fds, PollTimeout::NONE) == Err(nix::errno::Errno::EINTR) {
                    continue;
                }
                (fds[0].any().unwrap_or(false), fds[1].any().unwrap_or(false))
            };
            match (readable, ended) {
                (true, _) => {}
                (false, true) => return,
                (false, false) => continue,
            }
            let got = self.read(&mut from, &mut buffer);
            let log_error = self.log_error.lock().take();
            if let Some(error) = log_error {
                record::report_unwritten(&jobs.cluster, self.job, &error);
            }
            if got == 0 {
                return;
            }
            if !self.emit(jobs, output, &buffer[..got]) {
                // The next session delivers the output of a terminal.
                self.has_lost_output.fetch_or(self.terminal.is_none(), Ordering::Relaxed);
                return;
            }
            self.unsent().clear();
        }
    }

    /// Reads output, and returns 0 at its end or once another session has the terminal. Terminal
    /// output is saved in `unsent`, so that the next session can deliver it if this one cannot.
    fn read(&self, from: &mut File, buffer: &mut [u8]) -> usize {
        let mut unsent = self.unsent();
        if self.is_cut.load(Ordering::Acquire) {
            return 0;
        }
        // A terminal gives `EIO` when no process has its other end open.
        let got = from.read(buffer).unwrap_or(0);
        if self.terminal.is_some() {
            *unsent = buffer[..got].to_vec();
        }
        if let Purpose::Detached(log) = &self.purpose {
            // A full disk must not block the job's terminal.
            *self.log_error.lock() = (&*log).write_all(&buffer[..got]).err();
        }
        got
    }

    fn unsent(&self) -> MutexGuard<'_, Vec<u8>> {
        self.unsent.lock()
    }

    /// Sends a message to the client, and returns `false` if that fails.
    fn emit(&self, jobs: &Arc<Jobs>, output: &SessionOutput, bytes: &[u8]) -> bool {
        match &self.client {
            Client::Nobody => true,
            Client::Local(connection) => deliver(connection, output, bytes),
            Client::Peer(slot, session) => {
                let request = DeliverOutput { session: *session, output: output.clone() };
                jobs.cluster.call_with_blob(*slot, &request, bytes, PIECE_TIME).is_ok()
            }
        }
    }

    /// Sends the remaining output of a command that has exited, and then its status.
    pub(crate) fn finish(&self, jobs: &Arc<Jobs>, status: i32, note: Option<String>) {
        self.wake_client(jobs);
        self.drain();
        let unread = self.report_input(jobs);
        let outcome = match self.is_exec() {
            true => Some((status, None)),
            false => record::await_outcome(&jobs.cluster, self.job, status),
        };
        let Some((mut status, results)) = outcome else {
            return self
                .lose(jobs, "its home lost the quorum before it had recorded the exit".into());
        };
        let mut notes = Vec::from_iter(note.into_iter().chain(results).chain(unread));
        if self.has_lost_output.load(Ordering::Relaxed) {
            notes.push("some of its output could not be delivered".into());
            status = if status == 0 { Code::RunFailed.status().into() } else { status };
        }
        let note = (!notes.is_empty()).then(|| notes.join("; "));
        self.end(jobs, &SessionOutput::Exited { status, note, again: false });
    }

    /// Tells the client how much the command has read. Input that has reached a terminal cannot be
    /// given back, so a note about it is returned instead.
    fn report_input(&self, jobs: &Arc<Jobs>) -> Option<String> {
        if let Some(len) = self.pipe.as_ref().map(InputPipe::close).filter(|_| self.reports_input) {
            self.emit(jobs, &SessionOutput::StdinRead { len }, &[]);
        }
        let is_attached = !matches!(self.purpose, Purpose::Detached(_));
        let len = input::discard_unread(self.terminal.as_ref().filter(|_| is_attached)?.as_fd());
        (len > 0)
            .then(|| format!("it has left {len} bytes of input in its terminal, which are lost"))
    }

    /// Tells the client why this run of the job was lost, and that it may wait for a restart.
    pub(crate) fn lose(&self, jobs: &Arc<Jobs>, why: String) {
        let status = holon_api::EXIT_NODE_LOST;
        self.end(jobs, &SessionOutput::Exited { status, note: Some(why), again: true });
    }

    /// Waits until the remaining output has been sent.
    fn drain(&self) {
        self.gate.abandon_if_paused();
        self.done.lock().take();
        let pumps: Vec<_> = self.pumps.lock().drain(..).collect();
        for pump in pumps {
            let _ = pump.join();
        }
    }

    fn end(&self, jobs: &Arc<Jobs>, last: &SessionOutput) {
        self.wake_client(jobs);
        self.drain();
        self.emit(jobs, last, &[]);
        self.stop_threads();
        jobs.sessions.remove(self.id);
    }
}

/// The terminal input that signals end of file. In the middle of a line it takes two Ctrl-D,
/// because the first only flushes the line.
fn end_of_file(at_line_start: bool) -> Vec<u8> {
    vec![END_OF_FILE; if at_line_start { 1 } else { 2 }]
}

/// Sends a session's output to a client of this daemon.
pub(crate) fn deliver(connection: &Connection, output: &SessionOutput, bytes: &[u8]) -> bool {
    let reply = match output {
        SessionOutput::Stdout => Reply::Stdout,
        SessionOutput::Stderr => Reply::Stderr,
        SessionOutput::StdinTaken => Reply::StdinTaken,
        SessionOutput::StdinRead { len } => Reply::StdinRead { len: *len },
        SessionOutput::Stopped { signal } => Reply::Stopped { signal: *signal },
        SessionOutput::Continued => return stops::wake(connection),
        SessionOutput::Replaced => Reply::Done { note: "another client has attached".into() },
        SessionOutput::HomeMoved => Reply::HomeMoved,
        SessionOutput::Exited { status, note, again } => {
            Reply::Exited { status: *status, note: note.clone(), again: *again }
        }
    };
    connection.send_with(&reply, bytes, &[]).is_ok()
}

/// A message from the home's end of a session to the client's node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "output", rename_all = "kebab-case")]
pub(crate) enum SessionOutput {
    /// The blob was written to stdout.
    Stdout,
    /// The blob was written to stderr.
    Stderr,
    /// The last bytes for stdin were taken.
    StdinTaken,
    /// The command has read this many bytes of its input in all.
    StdinRead { len: u64 },
    /// This signal has stopped a command that is under job control.
    Stopped { signal: i32 },
    /// That command runs again, or has ended.
    Continued,
    /// Another client has the terminal of a detached job now.
    Replaced,
    /// The terminal has moved with the job's home.
    HomeMoved,
    /// The command ended.
    Exited {
        /// Its status, or 128+n.
        status: i32,
        /// Why, if Holon ended it.
        note: Option<String>,
        /// The run was lost, and the job may be restarted elsewhere.
        #[serde(default)]
        again: bool,
    },
}

/// Carries a job's output to the client's node. The data is in the blob.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeliverOutput {
    /// The receiver's ID of the session.
    pub(crate) session: u64,
    pub(crate) output: SessionOutput,
}
request!(DeliverOutput => ());
