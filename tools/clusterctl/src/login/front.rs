//! The process that sshd has started. It stands in for the shell, or becomes the plain shell.

use super::shell::Shell;
use super::stand_in::{self, Login};
use super::{report, Order, Report, SUPERVISE};
use crate::args::RunArgs;
use crate::{client, output, sys};
use holon_api::arg::Arg;
use holon_api::frame::{Connection, Frame};
use holon_api::request::{Reply, Request, RunSpec};
use holon_api::{ApiError, Code};
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::{getpid, getsid, getuid, tcgetpgrp};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// How long `holond` may take to show that it responds at all.
const PROBE_TIME: Duration = Duration::from_secs(5);
/// How long it may then take to start the job.
const START_TIME: Duration = Duration::from_secs(20);

/// A job whose supervisor waits for its order.
struct Job {
    supervisor: Connection,
    /// When this is closed, `holond` may send `SIGHUP` to the supervisor's process group. It must
    /// stay open until the shell has left that group.
    daemon: Connection,
}

/// Runs the shell, in a job if possible.
pub(super) fn run(shell: &Shell) -> ExitCode {
    if !is_remote_login() || is_server(shell) {
        return shell.exec();
    }
    let sshd =
        sys::pidfd_open(parent_id()).map_err(|it| failed(format!("cannot watch sshd: {it}")));
    match sshd.and_then(|sshd| Ok((hand_over(start_job(shell)?, shell)?, sshd))) {
        Ok((login, sshd)) => stand_in::run(login, &sshd),
        Err(error) => {
            // An account that may not use the cluster is no fault to report at each login.
            if error.code != Code::Permission {
                let ApiError { what, why, .. } = error;
                output::note(&format!("holon: this login is not a cluster job: {what}: {why}"));
            }
            shell.exec()
        }
    }
}

/// Whether this is an ordinary user's ssh login, outside of any job. Desktops and consoles need
/// their logind session, which a job is not part of. Only the leader of a session can give its
/// terminal away, which also excludes `su`.
fn is_remote_login() -> bool {
    let is_in_job = || std::fs::read("/proc/1/comm").is_ok_and(|name| name == b"holon-init\n");
    let session_type = std::env::var_os("XDG_SESSION_TYPE").unwrap_or_default();
    std::env::var_os("SSH_CONNECTION").is_some()
        && !matches!(session_type.to_str(), Some("x11" | "wayland"))
        && !getuid().is_root()
        && getsid(None) == Ok(getpid())
        && !is_in_job()
}

/// Whether the shell is to run `clusterctl serve`. That starts jobs of its own, which it could not
/// do after the load balancer has moved it.
fn is_server(shell: &Shell) -> bool {
    let [_, flag, line] = &shell.argv[..] else { return false };
    let mut words = line.to_str().unwrap_or_default().split(' ');
    flag == "-c"
        && words.next().is_some_and(|it| Path::new(it).ends_with("clusterctl"))
        && words.next() == Some("serve")
}

fn failed(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::RunFailed, "cannot start the job", why)
}

/// The request for a job that runs the supervisor in this process's environment.
fn job_spec(shell: &Shell) -> Result<RunSpec, ApiError> {
    let program = std::env::current_exe().map_err(failed)?;
    let command = vec![program.into(), SUPERVISE.into()];
    let mut spec = crate::run::spec(&RunArgs { command, balance: true, ..RunArgs::default() })?;
    spec.terminal = None;
    spec.login = true;
    spec.inherited = Some(Box::new(crate::run::inherit::attributes()?));
    spec.env.retain(|entry| !entry.as_bytes().starts_with(b"SHELL="));
    spec.env.push(Arg::Text(format!("SHELL={}", shell.program.display())));
    Ok(spec)
}

/// Starts the job, or gives up in time.
fn start_job(shell: &Shell) -> Result<Job, ApiError> {
    let (spec, socket) = (job_spec(shell)?, Path::new(holon_api::SOCKET_PATH));
    within(PROBE_TIME, || client::ask_at(socket, &Request::Version, None))?;
    within(START_TIME, || request_job(socket, spec))
}

/// Socket timeouts would not cover `connect`. The exec of the plain shell ends a late thread.
fn within<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let (sender, receiver) = mpsc::channel();
    let worker = thread::Builder::new().spawn(move || drop(sender.send(work()))).map_err(failed)?;
    let late = |_| failed(format!("holond did not respond within {} s", limit.as_secs()));
    let result = receiver.recv_timeout(limit).map_err(late)?;
    // It must not be there to receive the signals that this thread blocks later.
    let _ = worker.join();
    result
}

fn request_job(socket: &Path, spec: RunSpec) -> Result<Job, ApiError> {
    let (ours, theirs) = UnixStream::pair().map_err(failed)?;
    let null = File::create("/dev/null").map_err(failed)?;
    let daemon = client::connect_to(socket)?;
    let streams = [theirs.as_raw_fd(), null.as_raw_fd(), null.as_raw_fd()];
    client::send(&daemon, &Request::Run(Box::new(spec)), &streams)?;
    drop(theirs);
    while matches!(client::receive(&daemon)?.0, Reply::Progress { .. }) {}
    let supervisor = Connection::new(ours);
    match report(&supervisor).map(|frame| frame.value) {
        Some(Report::Ready) => Ok(Job { supervisor, daemon }),
        _ => Err(failed("its first process exited at once")),
    }
}

/// Has the supervisor start the shell. After an error it has certainly not run.
fn hand_over(Job { supervisor, daemon }: Job, shell: &Shell) -> Result<Login, ApiError> {
    let terminal = tcgetpgrp(io::stdin()).is_ok();
    if terminal {
        sys::release_terminal().map_err(failed)?;
    }
    let order = Order::Start {
        program: shell.program.as_os_str().into(),
        argv: shell.argv.iter().map(|word| word.as_os_str().into()).collect(),
        terminal,
    };
    let why = match supervisor.send_with(&order, &[], &[0, 1, 2]).map(|()| report(&supervisor)) {
        Err(error) => error.to_string(),
        Ok(Some(Frame { value: Report::Failed(why), .. })) => why,
        // Without a report the supervisor was killed, and the shell may have run.
        Ok(started) => {
            drop(daemon);
            return Ok(Login { supervisor, shell: started.and_then(|mut it| it.fds.pop()) });
        }
    };
    if terminal && sys::acquire_terminal() == Err(Errno::EIO) {
        // The terminal has hung up while it had no session to notify.
        sys::die_by(Signal::SIGHUP as i32);
    }
    Err(failed(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_daemon_that_never_responds_is_given_up() {
        let (_held, never) = mpsc::channel::<()>();
        let result = within(Duration::ZERO, move || never.recv().map_err(failed));
        assert!(result.expect_err("too late").why.contains("did not respond"));
    }

    #[test]
    fn the_server_of_via_is_recognized() {
        let is_it = |line: &str| {
            is_server(&Shell {
                program: "sh".into(),
                argv: ["sh", "-c", line].map(Into::into).into(),
            })
        };
        assert!(is_it("clusterctl serve") && is_it("/usr/bin/clusterctl serve --borrow"));
        assert!(!is_it("clusterctl ps") && !is_it("make serve"));
    }

    #[test]
    fn the_job_is_balanced_and_has_the_real_shell() {
        let shell = Shell { program: "/bin/dash".into(), argv: vec!["-dash".into()] };
        let spec = job_spec(&shell).expect("a request");
        let shells = spec.env.iter().map(Arg::to_lossy).filter(|it| it.starts_with("SHELL="));
        assert_eq!(shells.collect::<Vec<_>>(), ["SHELL=/bin/dash"]);
        assert_eq!((spec.balance, spec.terminal, spec.detach), (Some(true), None, false));
    }
}
