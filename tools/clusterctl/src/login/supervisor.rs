//! A login's first process in its job. It starts the shell, and reports how that ends.

use super::{Order, Report};
use crate::sys;
use holon_api::frame::{Connection, Frame};
use nix::sys::signal::{kill, SigSet, Signal};
use nix::unistd::Pid;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::sync::{mpsc, Arc};
use std::thread;

const SIGNAL_BASE: i32 = 128;
/// What ssh reports for a lost connection.
const EXIT_DISCONNECTED: i32 = 255;

/// Serves the front at the other end of stdin, and exits with the shell's status.
pub(super) fn run() -> ExitCode {
    // Signals to the whole job are meant for the shell, which may well survive them.
    let _ = SigSet::all().thread_block();
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let status = socket.ok().and_then(|socket| supervise(Connection::new(socket.into())));
    let code = status.and_then(|it| it.code().or(it.signal().map(|signal| SIGNAL_BASE + signal)));
    code.and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from)
}

/// Returns `None` if no shell has run.
fn supervise(front: Connection) -> Option<ExitStatus> {
    let front = Arc::new(front);
    front.send(&Report::Ready).ok()?;
    let order = front.receive::<Order>().ok()??;
    // The thread comes first, because nothing may fail once the shell runs.
    let (link, (sender, pid)) = (front.clone(), mpsc::channel());
    let watcher = thread::Builder::new().spawn(move || pid.recv().map(|it| watch(&link, it)));
    let mut shell = match watcher.and_then(|_| start(order)) {
        Ok(shell) => shell,
        Err(error) => {
            let _ = front.send(&Report::Failed(error.to_string()));
            return None;
        }
    };
    let _ = match sys::pidfd_open(shell.id()) {
        Ok(pidfd) => front.send_with(&Report::Started, &[], &[pidfd.as_raw_fd()]),
        Err(_) => front.send(&Report::Started),
    };
    let _ = sender.send(Pid::from_raw(shell.id().cast_signed()));
    let status = shell.wait().ok()?;
    let _ = front.send(&Report::Ended(status.into_raw()));
    Some(status)
}

fn start(order: Frame<Order>) -> io::Result<Child> {
    let (Order::Start { program, argv, terminal }, Ok([stdin, stdout, stderr])) =
        (order.value, <[OwnedFd; 3]>::try_from(order.fds))
    else {
        return Err(io::Error::other("the request to start the shell is invalid"));
    };
    let mut argv = argv.into_iter().map(OsString::from);
    let mut command = Command::new(OsString::from(program));
    command.arg0(argv.next().unwrap_or_default()).args(argv);
    command.stdin(stdin).stdout(stdout).stderr(stderr);
    sys::in_new_session(&mut command, terminal);
    command.spawn()
}

/// Waits for the loss of the connection. If the front is killed instead, the shell is hung up on.
fn watch(front: &Connection, shell: Pid) {
    if let Ok(Some(Frame { value: Order::Orphan, .. })) = front.receive() {
        // sshd sends no signal either. A shell with a terminal gets `SIGHUP` from the kernel.
        std::process::exit(EXIT_DISCONNECTED);
    }
    // Not the group: the front also exits at a normal logout, which background commands survive.
    let _ = (kill(shell, Signal::SIGHUP), kill(shell, Signal::SIGCONT));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{PipeReader, Read};
    use std::os::unix::net::UnixStream;
    use std::thread::JoinHandle;

    type Supervisor = JoinHandle<Option<ExitStatus>>;

    fn report(front: &Connection) -> Report {
        front.receive().expect("valid").expect("a report").value
    }

    fn ready() -> (Connection, Supervisor) {
        let (ours, theirs) = UnixStream::pair().expect("a socket pair");
        let supervisor = thread::spawn(move || {
            SigSet::all().thread_block().expect("blocked");
            supervise(Connection::new(theirs))
        });
        let front = Connection::new(ours);
        assert_eq!(report(&front), Report::Ready);
        (front, supervisor)
    }

    /// Returns the shell's output.
    fn order(front: &Connection, program: &str, script: &str) -> PipeReader {
        let (output, writer) = io::pipe().expect("a pipe");
        let argv = ["name", "-c", script].map(Into::into).into();
        let order = Order::Start { program: program.into(), argv, terminal: false };
        front.send_with(&order, &[], &[writer.as_raw_fd(); 3]).expect("sent");
        output
    }

    #[test]
    fn the_shell_has_its_name_its_streams_and_its_status() {
        let (front, _) = ready();
        let mut output = order(&front, "/bin/sh", "printf '%s\\0\\377' $0; exit 143");
        let mut bytes = Vec::new();
        output.read_to_end(&mut bytes).expect("read");
        assert_eq!(bytes, b"name\0\xff");
        assert_eq!([report(&front), report(&front)], [Report::Started, Report::Ended(143 << 8)]);
    }

    #[test]
    fn a_forwarded_signal_kills_the_shell() {
        sys::default_action_in_children(Signal::SIGTERM).expect("set");
        let (front, _) = ready();
        let _output = order(&front, "/bin/sh", "exec sleep 600");
        let started = front.receive::<Report>().expect("valid").expect("a report");
        match sys::signal_group(started.fds[0].as_fd(), Signal::SIGTERM) {
            Err(nix::errno::Errno::EINVAL) => {
                return holon_simkit::privileges::skip("it needs Linux 6.9 or newer");
            }
            sent => sent.expect("sent"),
        }
        assert_eq!(report(&front), Report::Ended(libc::SIGTERM));
    }

    #[test]
    fn the_loss_of_the_front_is_a_hangup() {
        // A real supervisor has the signal actions of sshd's child.
        sys::default_action_in_children(Signal::SIGHUP).expect("set");
        let (front, supervisor) = ready();
        let _output = order(&front, "/bin/sh", "exec sleep 600");
        assert_eq!(report(&front), Report::Started);
        drop(front);
        let status = supervisor.join().expect("ended").expect("a status");
        assert_eq!(status.signal(), Some(libc::SIGHUP));
    }

    #[test]
    fn nothing_runs_if_the_front_has_given_up() {
        let (front, supervisor) = ready();
        drop(front);
        assert_eq!(supervisor.join().expect("ended"), None);
    }

    #[test]
    fn a_failed_exec_is_reported() {
        let (front, _) = ready();
        let _output = order(&front, "/nonexistent", "");
        assert!(matches!(report(&front), Report::Failed(_)));
    }
}
