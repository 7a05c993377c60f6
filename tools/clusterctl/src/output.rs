//! Prints results to stdout and errors to stderr, as text or as JSON.

use crate::args::{Args, Format};
use crate::former;
use crate::plain;
use crate::table::Room;
use crate::terminal;
use holon_api::rows::List;
use holon_api::{ApiError, Code};
use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use serde::Serialize;
use std::io::{ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;

/// Writes to stdout; a reader that has gone away ends us quietly.
pub(crate) fn print(text: &str) -> Result<(), ApiError> {
    write(plain::lines(text))
}

/// Writes to stdout without escaping control characters, as for a job's own output.
pub(crate) fn write(text: impl AsRef<[u8]>) -> Result<(), ApiError> {
    match to_stdout(text.as_ref()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(ApiError::new(Code::Failure, "cannot write to stdout", error)),
    }
}

fn to_stdout(bytes: &[u8]) -> std::io::Result<()> {
    write_all(std::io::stdout().lock(), bytes)
}

/// Writes without a buffer. It also waits for a stream that another program has made non-blocking.
pub(crate) fn write_all(stream: impl AsFd, mut bytes: &[u8]) -> std::io::Result<()> {
    while !bytes.is_empty() {
        match nix::unistd::write(&stream, bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(len) => bytes = &bytes[len..],
            Err(Errno::EINTR) => {}
            Err(Errno::EAGAIN) => {
                // The next write reports an error that lasts.
                let mut fds = [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)];
                let _ = poll(&mut fds, PollTimeout::NONE);
            }
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// Returns the error that a file system such as NFS reports only when stdout is closed.
pub(crate) fn flush() -> Result<(), ApiError> {
    let Ok(copy) = std::io::stdout().as_fd().try_clone_to_owned() else { return Ok(()) };
    nix::unistd::close(copy)
        .map_err(|errno| ApiError::new(Code::Failure, "cannot write to stdout", errno.desc()))
}

/// Empties the terminal.
pub(crate) fn clear() -> Result<(), ApiError> {
    write("\x1b[H\x1b[2J")
}

/// Tells a line on stderr. Whether anybody reads it changes nothing about what we do.
pub(crate) fn note(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", plain::lines(text));
}

/// Writes a value as one line of JSON.
pub(crate) fn json<T: Serialize>(value: &T) -> Result<(), ApiError> {
    write(json_line(value)?)
}

fn json_line<T: Serialize>(value: &T) -> Result<String, ApiError> {
    let mut value = serde_json::to_value(value)
        .map_err(|error| ApiError::new(Code::Failure, "cannot encode the output as JSON", error))?;
    former::add_names(&mut value);
    Ok(plain::json(&value.to_string()) + "\n")
}

/// Tells the outcome of something that was done: also when nobody reads it, the exit status is
/// right.
pub(crate) fn outcome<T: Serialize>(
    args: &Args,
    value: &T,
    text: impl FnOnce(&T) -> String,
) -> Result<(), ApiError> {
    let text = match args.output {
        Format::Json => json_line(value)?,
        Format::Table => plain::lines(&text(value)),
    };
    match to_stdout(text.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(ApiError::new(Code::Failure, "cannot write to stdout", error))
        }
        _ => Ok(()),
    }
}

/// Tells an error on stderr.
pub(crate) fn error(args: &Args, error: &ApiError) {
    if args.output == Format::Json {
        let text = serde_json::to_string(&serde_json::json!({ "error": error }));
        return note(&plain::json(&text.unwrap_or_default()));
    }
    let (red, normal) = if colour(&std::io::stderr()) { ("\x1b[31m", "\x1b[0m") } else { ("", "") };
    let (what, why) = (plain::lines(&error.what), plain::lines(&error.why));
    let _ = writeln!(std::io::stderr(), "{red}clusterctl: {what}:{normal} {why}");
    if !error.fix.is_empty() {
        note(&format!("  {}", error.fix));
    }
}

/// Colours only for a terminal, and not against the user's wish.
pub(crate) fn colour(stream: &impl IsTerminal) -> bool {
    let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    set("CLICOLOR_FORCE") || stream.is_terminal() && !set("NO_COLOR")
}

fn warn_missing(missing: &[String]) {
    if !missing.is_empty() {
        let names = missing.join(", ");
        note(&format!("clusterctl: {names} did not respond, so the list may be incomplete"));
    }
}

/// Prints a list as asked for.
pub(crate) fn list<T: Serialize>(
    args: &Args,
    list: &List<T>,
    table: impl FnOnce(&[T], Room) -> String,
) -> Result<(), ApiError> {
    match args.output {
        Format::Json => json(list),
        Format::Table => {
            warn_missing(&list.missing);
            print(&table(&list.items, terminal::room()))
        }
    }
}
