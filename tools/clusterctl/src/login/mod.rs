//! The login shell: `/usr/lib/holon/bash` and the like are links to this program, which runs the
//! real shell in a balanced job. All of a user's logins on a node share that job.
//!
//! ```text
//! sshd ── front (this module) ══ socket pair ══ supervisor ── shell
//!         outside the job                       inside the job
//! ```
//!
//! `holond` only starts the supervisor. The front then hands it the login's own standard streams
//! and controlling terminal, so no data is relayed, and the login survives a stop of the daemon.
//! The shell starts only on the front's request. A job that starts after the front has given up
//! therefore cannot run the user's command a second time.
//!
//! The supervisor takes sshd's place as the shell's parent, so it exits when sshd does.

mod front;
mod shell;
mod stand_in;
mod supervisor;

use holon_api::arg::Arg;
use holon_api::frame::{Connection, Frame};
use serde::{Deserialize, Serialize};
use shell::Shell;
use std::ffi::OsString;
use std::process::ExitCode;

/// The first argument of the supervisor.
const SUPERVISE: &str = "--supervise-login";

/// A message from the front to the supervisor.
#[derive(Debug, Serialize, Deserialize)]
enum Order {
    /// Start the shell. Its three standard streams come with the frame.
    Start {
        program: Arg,
        argv: Vec<Arg>,
        /// Whether stdin is to become its controlling terminal.
        terminal: bool,
    },
    /// Exit and leave the shell running, as sshd has done.
    Orphan,
}

/// A message from the supervisor to the front.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Report {
    /// The supervisor runs, and waits for [`Order::Start`].
    Ready,
    /// The shell runs. Its pidfd comes with the frame.
    Started,
    /// The shell was not executed, for this reason.
    Failed(String),
    /// The shell has ended with this wait status.
    Ended(i32),
}

fn report(supervisor: &Connection) -> Option<Frame<Report>> {
    supervisor.receive().ok()?
}

/// Acts as the login shell or as its supervisor, if the program was called as one of them.
pub(crate) fn intercept() -> Option<ExitCode> {
    let argv: Vec<OsString> = std::env::args_os().collect();
    if let Some(shell) = Shell::called_as(&argv) {
        return Some(front::run(&shell));
    }
    argv.get(1).is_some_and(|word| word == SUPERVISE).then(supervisor::run)
}
