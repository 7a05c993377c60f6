//! Gives the processes of a job whose home moves their controlling terminal, which the daemon has
//! created on the new home. The module restores the foreground group, and the terminals that
//! the job has created itself.

use crate::host::{sys, tty};
use ckpt::object::subject::{Subject, TerminalRole};
use holon_uapi::relocate::TERMINAL_PATH;
use nix::fcntl::{open, OFlag};
use nix::sys::stat::Mode;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

fn open_terminal() -> nix::Result<OwnedFd> {
    open(TERMINAL_PATH, OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC, Mode::empty())
}

/// Runs in the root's helper when it leads its session, and before it forks the other helpers,
/// which inherit the terminal.
pub(super) fn acquire(root: &Subject) -> nix::Result<()> {
    match root.terminal.has_jobs_terminal() {
        true => sys::set_controlling_terminal(open_terminal()?.as_raw_fd()),
        false => Ok(()),
    }
}

/// Runs in each helper when it has forked its children. Its process may have given the terminal up
/// with `TIOCNOTTY`, without leaving the session.
pub(super) fn drop_if_given_up(root: &Subject, own: &Subject) -> nix::Result<()> {
    let has_inherited = root.terminal.has_jobs_terminal() && own.session_pid == root.session_pid;
    match has_inherited && own.terminal == TerminalRole::None {
        true => tty::give_up(open_terminal()?.as_fd()),
        false => Ok(()),
    }
}
