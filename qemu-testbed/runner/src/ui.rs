//! Prints the results of commands to stdout, and progress to stderr. A long step is named when it
//! starts, mentioned again while it lasts, and timed when it ends.

use std::io::{self, ErrorKind, Write};
use std::sync::mpsc::{channel, RecvTimeoutError, Sender};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// The longest silence during a step.
const REMINDER_TIME: Duration = Duration::from_secs(30);

/// Steps that have ended, and how long they took.
static STEPS: Mutex<Vec<(String, Duration)>> = Mutex::new(Vec::new());

/// A step under way.
#[derive(Debug)]
pub(crate) struct Step {
    what: String,
    started: Instant,
    _reminders: Sender<()>,
}

/// Calls `remind` once in each period, until the result is dropped.
fn repeat(period: Duration, remind: impl Fn() + Send + 'static) -> Sender<()> {
    let (sender, dropped) = channel();
    std::thread::spawn(move || {
        while dropped.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
            remind();
        }
    });
    sender
}

impl Step {
    /// Announces a step.
    pub(crate) fn start(what: impl Into<String>) -> Self {
        let what = what.into();
        eprintln!("testbed: {what} …");
        let (name, started) = (what.clone(), Instant::now());
        let remind = move || eprintln!("testbed: {name} … {} s", started.elapsed().as_secs());
        Self { what, started, _reminders: repeat(REMINDER_TIME, remind) }
    }

    /// Reports its end.
    pub(crate) fn done(self) {
        let took = self.started.elapsed();
        eprintln!("testbed: {} took {:.1} s", self.what, took.as_secs_f64());
        STEPS.lock().unwrap_or_else(PoisonError::into_inner).push((self.what, took));
    }
}

/// The steps that have ended so far.
pub(crate) fn steps() -> Vec<(String, Duration)> {
    STEPS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Tells something that happened at once.
pub(crate) fn note(text: impl AsRef<str>) {
    eprintln!("testbed: {}", text.as_ref());
}

/// Prints the result of a command and a newline. Unlike `println!` it does not panic if the reader
/// has exited, as `head` does.
pub(crate) fn print(text: &str) -> Result<()> {
    write_line(io::stdout().lock(), text).context("cannot write to stdout")
}

fn write_line(mut out: impl Write, text: &str) -> io::Result<()> {
    match writeln!(out, "{text}") {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reminders_repeat_until_their_step_is_dropped() {
        let (sender, reminders) = channel();
        let step = repeat(Duration::from_millis(1), move || drop(sender.send(String::new())));
        assert_eq!(reminders.iter().take(2).count(), 2);
        drop(step);
        // This ends only when the thread has.
        reminders.iter().for_each(drop);
    }

    #[test]
    fn a_closed_pipe_is_no_error_but_a_full_disk_is() {
        let (reader, writer) = io::pipe().expect("a pipe");
        drop(reader);
        assert!(write_line(writer, "node1").is_ok());
        let full = std::fs::File::options().write(true).open("/dev/full").expect("opened");
        assert!(write_line(full, "node1").is_err());
    }
}
