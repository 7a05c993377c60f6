//! Lets a job's command be stopped and continued like a job of a shell.
//!
//! The kernel discards `SIGTSTP`, `SIGTTIN` and `SIGTTOU` for an orphaned process group, and the
//! group of a session leader whose parent is the init is always orphaned. A command whose client is
//! under job control therefore leads only a group. The init takes the place of the shell: it leads
//! the session, has the command's terminal, and chooses the foreground group.

use crate::host::{sys, tty};
use holon_api::inherit::JobControl;
use nix::fcntl::{open, OFlag};
use nix::sys::signal::{killpg, Signal};
use nix::sys::stat::Mode;
use nix::unistd::{getpgrp, setpgid, setsid, tcgetpgrp, tcsetpgrp, Pid};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// The state of the init's session.
#[derive(Default)]
pub(super) struct Session {
    /// `None` until the first command under job control. It is kept for a restart of that command.
    in_background: Option<bool>,
    /// The group that has the terminal whenever the client has its own.
    foreground: Option<Pid>,
    /// The command under job control.
    command: Option<i32>,
}

fn controlling_terminal() -> nix::Result<OwnedFd> {
    open("/dev/tty", OFlag::O_RDWR | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC, Mode::empty())
}

impl Session {
    /// Prepares the fork of a command, and returns how that is to [`join`].
    pub(super) fn prepare(
        &mut self,
        wanted: JobControl,
        terminal: Option<BorrowedFd<'_>>,
    ) -> nix::Result<JobControl> {
        if self.in_background.is_none() {
            setsid()?;
        }
        if let Some(terminal) = terminal {
            sys::set_controlling_terminal(terminal.as_raw_fd())?;
        }
        Ok(JobControl { in_background: *self.in_background.get_or_insert(wanted.in_background) })
    }

    /// Records the command that was forked after [`Self::prepare`].
    pub(super) fn forked(&mut self, pid: i32) {
        (self.command, self.foreground) = (Some(pid), Some(Pid::from_raw(pid)));
    }

    /// Whether the stops of this child are of interest to a client.
    pub(super) fn controls(&self, pid: i32) -> bool {
        self.command == Some(pid)
    }

    /// Forgets a child that has exited, because its PID can be reused.
    pub(super) fn exited(&mut self, pid: i32) {
        self.command.take_if(|command| *command == pid);
    }

    /// Gives the terminal to the command, or takes it away. The init has `SIGTTOU` blocked.
    pub(super) fn set_foreground(&mut self, is_wanted: bool) -> nix::Result<()> {
        if self.in_background != Some(is_wanted) {
            return Ok(());
        }
        let terminal = controlling_terminal()?;
        self.in_background = Some(!is_wanted);
        if !is_wanted {
            // The command may be a shell that has passed the terminal on.
            self.foreground = tcgetpgrp(&terminal).ok().filter(|group| *group != getpgrp());
            return tcsetpgrp(&terminal, getpgrp());
        }
        let mut groups = self.foreground.into_iter().chain(self.command.map(Pid::from_raw));
        groups.find_map(|group| tcsetpgrp(&terminal, group).ok()).ok_or(nix::Error::ESRCH)
    }

    /// Passes a hangup on to a foreground group that the command has given the terminal to. The
    /// kernel would do that only at the exit of the session's leader.
    pub(super) fn hang_up(&self, signalled: i32) {
        let group = || tcgetpgrp(controlling_terminal().ok()?).ok();
        let is_other = |it: &Pid| it.as_raw() > 1 && self.command != Some(it.as_raw());
        if let Some(group) = self.controls(-signalled).then(group).flatten().filter(is_other) {
            let _ = (killpg(group, Signal::SIGHUP), killpg(group, Signal::SIGCONT));
        }
    }

    /// Runs in any other child that stays in the init's session, and must not have its terminal.
    pub(super) fn leave_terminal(&self) {
        if let Some(terminal) = self.in_background.and_then(|_| controlling_terminal().ok()) {
            let _ = tty::give_up(terminal.as_fd());
        }
    }
}

/// Runs in the forked command, which still has `SIGTTOU` blocked.
pub(super) fn join(how: JobControl, terminal: Option<BorrowedFd<'_>>) -> nix::Result<()> {
    setpgid(Pid::from_raw(0), Pid::from_raw(0))?;
    terminal.filter(|_| !how.in_background).map_or(Ok(()), |it| tcsetpgrp(it, getpgrp()))
}
