//! `job attach` for a detached job with a terminal. Unlike `run`, it forwards neither signals nor
//! the end of its input, because the job has to outlive this client.

use crate::args::Args;
use crate::commands::odd;
use crate::link::Link;
use crate::run::own_size;
use crate::terminal::Raw;
use crate::{client, job, output, signals};
use holon_api::frame::Connection;
use holon_api::request::{Attach, Reply, Request, RunInput, WindowSize};
use holon_api::{ApiError, Code};
use nix::sys::signal::Signal;
use std::io::Read;
use std::net::Shutdown;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::thread;

/// Ctrl-].
const DETACH_KEY: u8 = 0x1d;
const DEFAULT_SIZE: WindowSize = WindowSize { rows: 24, columns: 80 };

struct Attachment {
    link: Link,
    is_detached: AtomicBool,
}

impl Attachment {
    fn detach(&self) {
        self.is_detached.store(true, Ordering::Release);
        let _ = self.link.connection().socket().shutdown(Shutdown::Both);
    }

    fn forward_input(&self) {
        let (mut stdin, mut buffer) = (std::io::stdin().lock(), [0; 4096]);
        while let Ok(len @ 1..) = stdin.read(&mut buffer) {
            let key = buffer[..len].iter().position(|byte| *byte == DETACH_KEY);
            let typed = &buffer[..key.unwrap_or(len)];
            if !typed.is_empty() {
                self.link.input(typed);
            }
            if key.is_some() {
                return self.detach();
            }
        }
    }
}

/// Connects to the job's terminal; the exit status.
pub(crate) fn run(args: &Args, job: u32) -> Result<u8, ApiError> {
    let (signals, connection) = (signals::block(), connect(args, job)?);
    let attachment =
        Arc::new(Attachment { link: Link::new(connection), is_detached: false.into() });
    let shared = attachment.clone();
    thread::spawn(move || {
        while signals.wait() == Ok(Signal::SIGWINCH) {
            if let Some(size) = own_size() {
                shared.link.say(&RunInput::Resize(size));
            }
        }
        shared.detach();
    });
    output::note(&format!("Attaching to job {job}; type Ctrl-] to detach."));
    let raw = Raw::new().ok();
    let end = relay(args, job, &attachment);
    drop(raw);
    let why = match end {
        _ if attachment.is_detached.load(Ordering::Acquire) => "it keeps running".into(),
        Ok(Reply::Done { note }) => note,
        Ok(Reply::Exited { status, note, .. }) => {
            return output::flush().map(|()| job::ended(job, status, note))
        }
        Ok(Reply::Cut { why }) => {
            return Err(
                ApiError::new(Code::NotReady, "lost contact with the job", why).fix("attach again")
            );
        }
        Ok(other) => return Err(odd(&other)),
        Err(error) => return Err(error),
    };
    output::note(&format!("\nDetached from job {job}: {why}."));
    Ok(0)
}

fn connect(args: &Args, job: u32) -> Result<Connection, ApiError> {
    let (connection, terminal) = (client::connect(args)?, Some(own_size().unwrap_or(DEFAULT_SIZE)));
    let request = Request::Attach(Attach { job, terminal, lost: false, detached: true });
    client::send(&connection, &request, &[]).map(|()| connection)
}

/// Relays input and output, also across moves of the job's home, and returns the reply that ends
/// that.
fn relay(args: &Args, job: u32, attachment: &Arc<Attachment>) -> Result<Reply, ApiError> {
    let (link, input) = (&attachment.link, Once::new());
    loop {
        match client::receive(&link.connection())? {
            (Reply::Started { .. }, _) => {
                link.has_job(true);
                let attachment = attachment.clone();
                input.call_once(|| drop(thread::spawn(move || attachment.forward_input())));
            }
            (Reply::Stdout, bytes) => output::write(bytes)?,
            (Reply::StdinTaken, _) => link.input_taken(),
            // The terminal is in raw mode.
            (Reply::Progress { line }, _) => output::note(&format!("Job {job}: {line}.\r")),
            (Reply::HomeMoved, _) => {
                link.lost();
                link.renew_and_repeat(connect(args, job)?);
                // The user may have detached from the old connection in the meantime.
                if attachment.is_detached.load(Ordering::Acquire) {
                    return Ok(Reply::HomeMoved);
                }
            }
            (last, _) => return Ok(last),
        }
    }
}
