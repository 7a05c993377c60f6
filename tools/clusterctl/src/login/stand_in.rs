//! Represents the running shell to sshd and logind.

use super::{report, Order, Report};
use crate::{signals, sys};
use holon_api::frame::Connection;
use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::signal::Signal;
use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::sync::Arc;
use std::thread;

/// A shell that the supervisor has started.
pub(super) struct Login {
    pub(super) supervisor: Connection,
    /// The shell's pidfd.
    pub(super) shell: Option<OwnedFd>,
}

/// Forwards signals to the shell, and ends as it does. `sshd` is a pidfd of this process's parent.
pub(super) fn run(Login { supervisor, shell }: Login, sshd: &OwnedFd) -> ExitCode {
    // sshd must see the end of a stream as soon as the shell closes it.
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
        let _ = (dup2_stdin(&null), dup2_stdout(&null), dup2_stderr(&null));
    }
    if let Some(shell) = shell.map(Arc::new) {
        forward_signals(shell.clone());
        if first_readable([supervisor.socket().as_fd(), sshd.as_fd()]) == Some(1) {
            let _ = supervisor.send(&Order::Orphan);
            // The signals with which logind ends the session must still reach the shell.
            first_readable([shell.as_fd()]);
            return ExitCode::SUCCESS;
        }
    }
    let status = match report(&supervisor).map(|frame| frame.value) {
        Some(Report::Ended(status)) => ExitStatus::from_raw(status),
        _ => ExitStatus::from_raw(Signal::SIGKILL as i32),
    };
    match status.signal() {
        Some(signal) => sys::die_by(signal),
        None => ExitCode::from(status.code().and_then(|it| it.try_into().ok()).unwrap_or(u8::MAX)),
    }
}

fn forward_signals(shell: Arc<OwnedFd>) {
    let blocked = signals::block();
    // Without this thread the login still works, and that is better than ending it.
    let _ = thread::Builder::new().spawn(move || {
        while let Ok(signal) = blocked.wait() {
            let _ = sys::signal_group(shell.as_fd(), signal);
        }
    });
}

/// Waits until one of the descriptors is readable, and returns its index.
fn first_readable<const N: usize>(fds: [BorrowedFd<'_>; N]) -> Option<usize> {
    let mut fds = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    while poll(&mut fds, PollTimeout::NONE) == Err(Errno::EINTR) {}
    fds.iter().position(|fd| fd.any() == Some(true))
}
