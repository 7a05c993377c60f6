//! The descriptors that are sent with a command.
//!
//! An output stream that is a socket, like the journal's, is replaced by a pipe that this process
//! relays. A program that inherits a socket is not placed on another node, and journald files each
//! line under the unit of the process that writes it.

use crate::{output, sys};
use holon_api::request::RunSpec;
use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::socket::{getsockopt, sockopt, SockType};
use nix::sys::stat::fstat;
use std::fs::File;
use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::process::{Command, Stdio};
use std::thread::{self, JoinHandle};

/// The most that an ordinary user can put into a pipe, so that one read empties it.
const PIPE_LEN_MAX: usize = 1 << 20;

pub(super) struct Streams {
    /// The standard streams unless the command gets a terminal, and then its other descriptors.
    pub(super) fds: Vec<RawFd>,
    /// Where the output of the command's terminal goes, if it has our stdout besides.
    pub(super) terminal: Option<File>,
    relays: Vec<Relay>,
}

struct Relay {
    /// The command's end, which is sent again after a restart of the daemon.
    writer: PipeWriter,
    /// Closed when the command has ended.
    running: PipeWriter,
    thread: JoinHandle<io::Result<()>>,
}

impl Streams {
    pub(super) fn of(spec: &RunSpec) -> io::Result<Self> {
        let mut streams = Self { fds: Vec::new(), terminal: None, relays: Vec::new() };
        if spec.detach {
            return Ok(streams);
        }
        if spec.terminal.is_none() {
            let (stdout, stderr) = (io::stdout(), io::stderr());
            let output = streams.for_output(stdout.as_fd())?;
            // Two pipes for one socket would reorder the lines.
            let errors = match output != 1 && is_same(stdout.as_fd(), stderr.as_fd()) {
                true => output,
                false => streams.for_output(stderr.as_fd())?,
            };
            streams.fds = vec![0, output, errors];
        }
        streams.fds.extend(spec.inherited.iter().flat_map(|it| &it.descriptors));
        if spec.terminal.is_some() && streams.fds.contains(&1) {
            streams.terminal = Some(File::options().write(true).open("/dev/tty")?);
        }
        Ok(streams)
    }

    /// The descriptor that the command gets for one of our output streams.
    fn for_output(&mut self, stream: BorrowedFd<'_>) -> io::Result<RawFd> {
        // A program that also reads from the socket, as under inetd, may need it to be one.
        let is_socket = getsockopt(&stream, sockopt::SockType) == Ok(SockType::Stream);
        if !is_socket || is_same(stream, io::stdin().as_fd()) {
            return Ok(stream.as_raw_fd());
        }
        let ((reader, writer), (ended, running)) = (io::pipe()?, io::pipe()?);
        let socket = stream.try_clone_to_owned()?;
        let thread = thread::Builder::new().spawn(move || relay(reader, socket, &ended))?;
        let fd = writer.as_raw_fd();
        self.relays.push(Relay { writer, running, thread });
        Ok(fd)
    }

    /// Passes on the rest of the output of a command that has ended.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.fds.clear();
        let ends = self.relays.drain(..).map(|Relay { writer, running, thread }| {
            drop((writer, running));
            thread.join().unwrap_or(Ok(()))
        });
        ends.fold(Ok(()), Result::and)
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        // The caller is reporting another error.
        let _ = self.finish();
    }
}

fn is_same(one: BorrowedFd<'_>, other: BorrowedFd<'_>) -> bool {
    let id = |fd| fstat(fd).map(|it| (it.st_dev, it.st_ino));
    id(one) == id(other)
}

fn relay(mut reader: PipeReader, socket: OwnedFd, ended: &PipeReader) -> io::Result<()> {
    let mut buffer = vec![0; PIPE_LEN_MAX];
    loop {
        let mut fds = [ended.as_fd(), reader.as_fd()].map(|it| PollFd::new(it, PollFlags::POLLIN));
        match poll(&mut fds, PollTimeout::NONE) {
            Err(Errno::EINTR) => continue,
            other => other?,
        };
        let [has_ended, is_readable] = fds.map(|it| it.any() == Some(true));
        if is_readable {
            let len = reader.read(&mut buffer)?;
            match output::write_all(&socket, &buffer[..len]) {
                // Closing the pipe gives the command the same error.
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
                other => other?,
            }
            if len == 0 {
                return Ok(());
            }
        }
        if has_ended {
            return leave_to_cat(reader, socket);
        }
    }
}

/// Lets the processes that outlive the command, if there are any, go on writing.
fn leave_to_cat(reader: PipeReader, socket: OwnedFd) -> io::Result<()> {
    let mut fds = [PollFd::new(reader.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::ZERO)?;
    if fds[0].revents() == Some(PollFlags::POLLHUP) {
        return Ok(());
    }
    let mut cat = Command::new("/bin/cat");
    cat.stdin(reader).stdout(socket).stderr(Stdio::null()).current_dir("/");
    sys::in_new_session(&mut cat, false);
    sys::with_standard_streams_only(&mut cat);
    cat.spawn().map(drop)
}
