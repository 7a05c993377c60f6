//! The process that writes the stamps of a volume which a service has mounted.
//!
//! A write to a suspended mirror cannot be interrupted, and ends only after the daemon has answered
//! the fence-peer handler. In a thread of the daemon, it would keep that from ever restarting.

use super::{mount, stamp};
use crate::init::portable::below;
use anyhow::{Context, Result};
use holon_cluster_state::volumes::Stamp;
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// Asks for the stamp that follows `last`. It is sent as a line of JSON, as is its [`Answer`].
#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) init_pid: i32,
    pub(super) name: String,
    pub(super) device: String,
    pub(super) id: u32,
    pub(super) last: Stamp,
    /// The [`stamp::logged_offsets`] of a mirror. A shared disk has none.
    pub(super) logged: Option<Vec<u64>>,
}

/// The stamp if the job has the volume mounted, or the number of an error.
pub(super) type Answer = Result<Option<Stamp>, i32>;

/// The daemon's side. The process starts with the first order, and exits at the end of its input.
#[derive(Default)]
pub(super) struct Stamper {
    child: Option<Child>,
    has_failed: bool,
}

impl Stamper {
    /// Waits for the write. After a failure of the process, the next call starts another one.
    pub(super) fn write(&mut self, order: &Order) -> Answer {
        let result = self.ask(order);
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        result.unwrap_or_else(|error| {
            if !had_failed {
                log::warn!("volume {}: cannot run `holond stamp`: {error:#}", order.name);
            }
            self.stop();
            Ok(None)
        })
    }

    fn ask(&mut self, order: &Order) -> Result<Answer> {
        if self.child.is_none() {
            let mut command = Command::new("/proc/self/exe");
            command.arg0("holond").arg("stamp").stdin(Stdio::piped()).stdout(Stdio::piped());
            self.child = Some(command.spawn()?);
        }
        let pipes = self.child.as_mut().and_then(|it| it.stdin.as_mut().zip(it.stdout.as_mut()));
        let (input, output) = pipes.context("it has no pipes")?;
        input.write_all(format!("{}\n", serde_json::to_string(order)?).as_bytes())?;
        let line = BufReader::new(output).lines().next().context("it has exited")??;
        Ok(serde_json::from_str(&line)?)
    }

    fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // This closes its input first.
            let _ = child.wait();
        }
    }
}

impl Drop for Stamper {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Carries out the orders of the daemon, until that has gone.
pub fn write_stamps() -> Result<()> {
    serve(io::stdin().lock(), io::stdout().lock())
}

fn serve(input: impl BufRead, mut output: impl Write) -> Result<()> {
    for line in input.lines() {
        let order: Order = serde_json::from_str(&line?)?;
        let write = |top: File| match &order.logged {
            Some(logged) => stamp::write(top.as_fd(), &order.device, order.id, order.last, logged),
            None => stamp::check_disk(top.as_fd(), &order.device).map(|()| order.last),
        };
        let result = top(&order).and_then(|top| top.map(write).transpose());
        let answer: Answer = result.map_err(|it| it.raw_os_error().unwrap_or(libc::EINVAL));
        writeln!(output, "{}", serde_json::to_string(&answer)?)?;
        output.flush()?;
    }
    Ok(())
}

/// The top directory of the volume in a job, if it is mounted there.
fn top(order: &Order) -> io::Result<Option<File>> {
    let root = PathBuf::from(format!("/proc/{}/root", order.init_pid));
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let top = rustix::fs::open(below(&root, mount::mount_point(&order.name)), flags, Mode::empty());
    let (Ok(top), Ok(device)) = (top.map(File::from), fs::metadata(&order.device)) else {
        return Ok(None);
    };
    Ok((top.metadata()?.dev() == device.rdev()).then_some(top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_order_gets_one_answer_even_if_the_job_has_gone() {
        let (name, device) = ("data".into(), "/dev/null".into());
        let order =
            Order { init_pid: 0, name, device, id: 9, last: Stamp::default(), logged: None };
        let input = format!("{}\n", serde_json::to_string(&order).expect("encoded")).repeat(2);
        let mut output = Vec::new();
        serve(input.as_bytes(), &mut output).expect("served");
        let text = String::from_utf8(output).expect("text");
        let answers: Vec<Answer> =
            text.lines().map(|it| serde_json::from_str(it).expect("an answer")).collect();
        assert_eq!(answers, [Ok(None), Ok(None)]);
    }
}
