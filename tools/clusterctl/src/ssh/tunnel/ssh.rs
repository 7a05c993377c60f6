//! The `ssh` process.

use super::mux;
use super::protocol::COMMAND;
use crate::{output, sys};
use holon_api::{ApiError, Code};
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Read};
use std::process::{Child, Command};
use std::sync::mpsc;
use std::time::Duration;

/// The server is not trusted with the user's agent, Kerberos tickets, display or ports, whatever
/// the configuration gives to logins on that host.
const OPTIONS: [&str; 8] = [
    "-T",
    "-a",
    "-k",
    "-x",
    "-oClearAllForwardings=yes",
    // Other logins must not depend on a process that ignores SIGTERM and ends with the command.
    "-oControlMaster=no",
    "-oRemoteCommand=none",
    "-oServerAliveInterval=15",
];
const LINE_LEN_MAX: u64 = 4096;
/// The master of a shared connection can keep stderr open after ssh has exited.
const LAST_WORDS_TIME: Duration = Duration::from_secs(1);

pub(super) struct Ssh {
    child: Child,
    /// Disconnected when all of stderr has been printed.
    printed: mpsc::Receiver<()>,
    /// Keeps the parent thread alive, with which the process is killed.
    _parent: mpsc::Sender<()>,
}

impl Ssh {
    /// Returns the process with its stdout and stdin.
    pub(super) fn start(destination: &str) -> io::Result<(Self, PipeReader, PipeWriter)> {
        let ((stdin, input), (output, stdout)) = (io::pipe()?, io::pipe()?);
        let (messages, stderr) = io::pipe()?;
        let mut command = Command::new("ssh");
        command.args(OPTIONS).args(["--", destination, COMMAND]);
        command.stdin(stdin).stdout(stdout).stderr(stderr);
        sys::end_only_with_parent(&mut command);
        let (report, spawned) = mpsc::channel();
        let ((printing, printed), (_parent, dropped)) = (mpsc::channel(), mpsc::channel());
        mux::spawn(move || {
            let _ = report.send(command.spawn());
            drop(command);
            print(messages);
            drop(printing);
            let _ = dropped.recv();
        })?;
        let child = spawned.recv().map_err(io::Error::other)??;
        Ok((Self { child, printed, _parent }, output, input))
    }

    /// Explains why its output has ended before the greeting.
    pub(super) fn failure(mut self, what: &str) -> ApiError {
        let status = self.child.wait().ok().and_then(|status| status.code());
        let _ = self.printed.recv_timeout(LAST_WORDS_TIME);
        let (code, why, fix) = match status.and_then(|status| u8::try_from(status).ok()) {
            Some(255) | None => (
                Code::NotReady,
                "ssh has failed",
                "check the host, and that your key was added there with `clusterctl key add`",
            ),
            Some(status) if status == Code::Permission.status() => {
                (Code::Permission, "it has refused this login", "")
            }
            Some(_) => (
                Code::NotReady,
                "`clusterctl serve` does not run there",
                "name a node of the cluster, and upgrade Holon on it if necessary",
            ),
        };
        ApiError::new(code, what, why).fix(fix)
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// Prints stderr without the control characters that the server may send. Prompts for passwords
/// and host keys use the terminal directly.
fn print(messages: PipeReader) {
    let (mut messages, mut line) = (BufReader::new(messages), Vec::new());
    while let Ok(1..) = messages.by_ref().take(LINE_LEN_MAX).read_until(b'\n', &mut line) {
        output::note(&String::from_utf8_lossy(line.trim_ascii_end()).replace('\t', " "));
        line.clear();
    }
}
