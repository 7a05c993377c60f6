//! The connection to `holond`.

use crate::args::Args;
use crate::output;
use crate::ssh::tunnel::Session;
use holon_api::frame::Connection;
use holon_api::request::{Reply, Request};
use holon_api::{ApiError, Case, Code};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

static SESSION: OnceLock<Session> = OnceLock::new();

/// Sends all later requests of this process to the daemon behind `session`.
pub(crate) fn redirect(session: Session) -> &'static Session {
    SESSION.get_or_init(|| session)
}

/// The connection of `--via`.
pub(crate) fn session() -> Option<&'static Session> {
    SESSION.get()
}

/// The UID under which the daemon sees this process.
pub(crate) fn uid() -> u32 {
    session().map_or_else(|| nix::unistd::getuid().as_raw(), Session::uid)
}

/// Connects.
pub(crate) fn connect(args: &Args) -> Result<Connection, ApiError> {
    connect_to(&args.socket)
}

/// Connects to the daemon at this socket.
pub(crate) fn connect_to(socket: &Path) -> Result<Connection, ApiError> {
    if let Some(session) = session() {
        return session.api();
    }
    UnixStream::connect(socket).map(Connection::new).map_err(|error| unreachable(&error))
}

fn unreachable(error: &io::Error) -> ApiError {
    let (why, case) = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            let why = "only root and members of the group holon may use it";
            return ApiError::new(Code::Permission, "cannot connect to holond", why).fix(
                "ask root to add you to the group holon (`adduser NAME holon`), and log in again",
            );
        }
        io::ErrorKind::NotFound if is_unconfigured() => {
            let why = "it is not running, because this machine belongs to no cluster";
            return ApiError::new(Code::NotReady, "cannot connect to holond", why)
                .fix("as root, run `clusterctl init` or `clusterctl join TOKEN`");
        }
        io::ErrorKind::NotFound if !is_node() => {
            let why = "it is not running, because this machine is not a node";
            return ApiError::new(Code::NotReady, "cannot connect to holond", why)
                .fix("to use a cluster from here, add `--via USER@NODE`");
        }
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
            ("it is not running on this node".to_owned(), Some(Case::DaemonStopped))
        }
        _ => (error.to_string(), None),
    };
    ApiError { case, ..ApiError::new(Code::NotReady, "cannot connect to holond", why) }
        .fix("start it with `systemctl start holond`; its log is `journalctl -u holond`")
}

/// Whether holond is installed on this machine.
pub(crate) fn is_node() -> bool {
    Path::new("/etc/holon").exists()
}

/// Whether holond is installed, but has no configuration.
fn is_unconfigured() -> bool {
    let dir = Path::new("/etc/holon");
    dir.exists() && matches!(dir.join("nodes.toml").try_exists(), Ok(false))
}

/// Sends the request, with descriptors.
pub(crate) fn send(
    connection: &Connection,
    request: &Request,
    fds: &[RawFd],
) -> Result<(), ApiError> {
    connection.send_with(request, &[], fds).map_err(lost)
}

/// The next reply; an error reply as an error.
pub(crate) fn receive(connection: &Connection) -> Result<(Reply, Vec<u8>), ApiError> {
    match connection.receive::<Reply>() {
        Ok(Some(frame)) => match frame.value {
            Reply::Error(error) => Err(error),
            reply => Ok((reply, frame.blob)),
        },
        Ok(None) => Err(lost(io::ErrorKind::UnexpectedEof.into())),
        Err(error) => Err(lost(error)),
    }
}

/// Asks and waits for the one reply.
pub(crate) fn ask(args: &Args, request: &Request) -> Result<Reply, ApiError> {
    ask_at(&args.socket, request, None)
}

/// Like [`ask`], and prints the plan and the progress that come before the reply.
pub(crate) fn ask_with_progress(args: &Args, request: &Request) -> Result<Reply, ApiError> {
    let connection = connect(args)?;
    send(&connection, request, &[])?;
    receive_after_progress(&connection)
}

/// The next reply that is neither a plan nor progress, both of which are printed.
pub(crate) fn receive_after_progress(connection: &Connection) -> Result<Reply, ApiError> {
    loop {
        match receive(connection)?.0 {
            Reply::Plan { lines } => output::note(&lines.join("\n")),
            Reply::Progress { line } => output::note(&line),
            reply => return Ok(reply),
        }
    }
}

/// Asks the daemon at this socket, and waits for at most `limit`.
pub(crate) fn ask_at(
    socket: &Path,
    request: &Request,
    limit: Option<Duration>,
) -> Result<Reply, ApiError> {
    let connection = connect_to(socket)?;
    send(&connection, request, &[])?;
    receive_within(&connection, limit)
}

/// The next reply, if it comes within `limit`.
pub(crate) fn receive_within(
    connection: &Connection,
    limit: Option<Duration>,
) -> Result<Reply, ApiError> {
    connection.socket().set_read_timeout(limit).map_err(lost)?;
    receive(connection).map(|(reply, _)| reply)
}

fn lost(error: io::Error) -> ApiError {
    let why = match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe => {
            "it closed the connection".to_owned()
        }
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "it does not respond".to_owned(),
        _ => error.to_string(),
    };
    ApiError::new(Code::NotReady, "lost the connection to holond", why)
        .fix("see `journalctl -u holond`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_may_not_connect_is_told_what_to_do() {
        let of = |kind: io::ErrorKind| unreachable(&kind.into());
        let refused = of(io::ErrorKind::PermissionDenied);
        assert_eq!(refused.code, Code::Permission);
        assert!(refused.fix.contains("adduser") && refused.fix.contains("log in again"));
        assert_eq!(of(io::ErrorKind::NotFound).code, Code::NotReady);
    }
}
