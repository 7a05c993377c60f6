//! Lets the module learn the kernel's restart functions for sleeping system calls.
//!
//! A `restart_block` points to a static kernel function whose address a module cannot look up. The
//! daemon therefore starts a child that sleeps in each such call, lets the module read the pointer
//! from it, and kills the child.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{bail, Context, Result};
use clap::ValueEnum;
use nix::poll::{poll, PollTimeout};

use super::Device;

/// How long a child sleeps, which is longer than the module needs to inspect it.
const SLEEP: Duration = Duration::from_secs(60);
/// How long a child may take to fall asleep.
const LESSON_MAX: Duration = Duration::from_secs(20);
/// The interval for checking whether it has.
const LOOK: Duration = Duration::from_millis(20);

/// The system call that a child sleeps in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Sleep {
    /// `clock_nanosleep`.
    Nanosleep,
    /// `poll`.
    Poll,
    /// A futex with a time-out.
    Futex,
}

impl Sleep {
    fn bit(self) -> u32 {
        use holon_uapi::proc;
        match self {
            Self::Nanosleep => proc::RESTART_NANOSLEEP,
            Self::Poll => proc::RESTART_POLL,
            Self::Futex => proc::RESTART_FUTEX,
        }
    }
}

/// Runs in the child, and sleeps until it is killed or the time is up.
pub fn sleep_in(kind: Sleep) -> Result<()> {
    match kind {
        Sleep::Nanosleep => std::thread::sleep(SLEEP),
        Sleep::Poll => drop(poll(&mut [], PollTimeout::try_from(SLEEP)?)?),
        Sleep::Futex => std::thread::park_timeout(SLEEP),
    }
    Ok(())
}

/// Lets the module learn all kinds of call. A call of an unknown kind fails with `EINTR` when its
/// process is moved.
pub(crate) fn teach(device: &Device) -> Result<()> {
    for kind in [Sleep::Nanosleep, Sleep::Poll, Sleep::Futex] {
        if device.restart_learn(0)? & kind.bit() == 0 {
            lesson(device, kind).with_context(|| format!("{kind:?}"))?;
        }
    }
    Ok(())
}

/// A sleeping child, which is killed when this is dropped.
struct Sleeper(Child);

impl Drop for Sleeper {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn lesson(device: &Device, kind: Sleep) -> Result<()> {
    let name = kind.to_possible_value().context("a kind without a name")?;
    let mut command = Command::new("/proc/self/exe");
    command.args(["sleep-in", name.get_name()]);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let child = Sleeper(command.spawn().context("cannot start the sleeping child process")?);
    let pid = i32::try_from(child.0.id())?;
    let started = Instant::now();
    while device.restart_learn(pid)? & kind.bit() == 0 {
        if started.elapsed() > LESSON_MAX {
            bail!("the module did not find its restart function within {} s", LESSON_MAX.as_secs());
        }
        std::thread::sleep(LOOK);
    }
    Ok(())
}
