//! The state that a command inherits from the process that asks for it.
//!
//! A job's init forks the command, so nothing reaches it from the caller unless it is described
//! here or in [`RunSpec`](crate::request::RunSpec). `docs/reference/inheritance.md` lists every
//! item that a child process inherits, and what becomes of it.

use crate::arg::Arg;
use crate::sys;
use nix::libc;
use serde::{Deserialize, Serialize};
use std::io;

/// The most descriptors that a command inherits besides its standard streams.
pub const DESCRIPTORS_MAX: usize = sys::FDS_MAX - 3;

/// What a command inherits besides its environment, directory, umask and limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inherited {
    /// The state that needs no descriptor or terminal.
    pub attributes: Attributes,
    /// `PR_GET_TIMERSLACK`, or 0 for the default.
    pub timer_slack_ns: u64,
    /// `/proc/PID/coredump_filter`.
    pub coredump_filter: Option<u32>,
    /// The numbers of the last descriptors in the request's frame. The standard streams precede
    /// these, unless the command gets a terminal.
    pub descriptors: Vec<i32>,
    /// The file that a run opens as its standard input if it cannot have the client's descriptor.
    pub input: Option<InputFile>,
    /// Set if the client can be stopped and continued from a terminal.
    pub job_control: Option<JobControl>,
    /// The modes of the client's terminal, for the one that the command gets.
    pub terminal_modes: Option<TerminalModes>,
}

/// The attributes of a process that an exec keeps. The default is an ordinary process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attributes {
    /// The ignored signals; bit 0 is signal 1.
    pub ignored: u64,
    /// The blocked signals.
    pub blocked: u64,
    /// Its claims on the CPU, the disks and memory.
    pub priorities: Priorities,
    /// `personality(2)`.
    pub personality: u32,
    /// `PR_GET_THP_DISABLE`.
    pub thp_disable: u32,
    /// `PR_GET_MEMORY_MERGE`.
    pub memory_merge: bool,
    /// `PR_GET_MDWE`.
    pub deny_write_execute: u32,
    /// `PR_SPEC_DISABLE`, `PR_SPEC_FORCE_DISABLE` or 0, for the store bypass and for indirect
    /// branches.
    pub speculation: [u32; 2],
}

impl Attributes {
    /// Whether this signal is ignored or blocked, so that it does not end a new command.
    pub fn withstands(&self, signal: i32) -> bool {
        (self.ignored | self.blocked) & signal_bit(signal) != 0
    }
}

/// A signal's bit in a mask, or 0 for an invalid number.
pub fn signal_bit(signal: i32) -> u64 {
    u32::try_from(signal.wrapping_sub(1)).ok().and_then(|it| 1_u64.checked_shl(it)).unwrap_or(0)
}

/// Whether the default action of a signal ends a process.
pub fn is_fatal(signal: i32) -> bool {
    !is_stop(signal)
        && ![libc::SIGCHLD, libc::SIGCONT, libc::SIGURG, libc::SIGWINCH].contains(&signal)
}

/// Whether the default action of a signal stops a process.
pub fn is_stop(signal: i32) -> bool {
    [libc::SIGSTOP, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU].contains(&signal)
}

/// The settings that any process may lower, and only a privileged one may raise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Priorities {
    /// The nice value.
    pub nice: i32,
    /// The scheduling policy.
    pub policy: Policy,
    /// `ioprio_get(2)`.
    pub io_priority: u16,
    /// `/proc/PID/oom_score_adj`.
    pub oom_score_adj: i32,
}

/// The scheduling policies with which a process can move, from the highest to the lowest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// `SCHED_OTHER`.
    #[default]
    Normal,
    /// `SCHED_BATCH`.
    Batch,
    /// `SCHED_IDLE`.
    Idle,
}

impl Policy {
    /// The policy of a process, or `None` if that is a real-time one.
    pub fn of(pid: i32) -> io::Result<Option<Self>> {
        let number = sys::scheduler(pid)? & !libc::SCHED_RESET_ON_FORK;
        Ok([Self::Normal, Self::Batch, Self::Idle].into_iter().find(|it| it.number() == number))
    }

    /// Its number in `sched_setscheduler(2)`.
    pub fn number(self) -> i32 {
        match self {
            Self::Normal => libc::SCHED_OTHER,
            Self::Batch => libc::SCHED_BATCH,
            Self::Idle => libc::SCHED_IDLE,
        }
    }
}

impl Priorities {
    /// Those of the main thread of a process, or of the calling thread if `pid` is 0.
    pub fn of(pid: i32) -> io::Result<Self> {
        let name = if pid == 0 { "self".into() } else { pid.to_string() };
        let score = std::fs::read_to_string(format!("/proc/{name}/oom_score_adj"))?;
        Ok(Self {
            nice: sys::nice(pid)?,
            policy: Policy::of(pid)?.unwrap_or_default(),
            io_priority: sys::io_priority(pid)?,
            oom_score_adj: score.trim().parse().map_err(io::Error::other)?,
        })
    }

    /// Each of these, or that of `limit` if it is lower.
    pub fn at_most(self, limit: Self) -> Self {
        let is_lower = io_rank(self.io_priority) >= io_rank(limit.io_priority);
        Self {
            nice: self.nice.max(limit.nice),
            policy: self.policy.max(limit.policy),
            io_priority: if is_lower { self.io_priority } else { limit.io_priority },
            oom_score_adj: self.oom_score_adj.max(limit.oom_score_adj),
        }
    }
}

/// The class and the level of an I/O priority, which both grow as it falls.
fn io_rank(priority: u16) -> (u16, u16) {
    const BEST_EFFORT: (u16, u16) = (2, 4);
    match priority >> 13 {
        0 => BEST_EFFORT,
        class => (class, priority & 7),
    }
}

/// A regular file that is to be read from its start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputFile {
    /// Its path, which is relative to the command's working directory if it is inside that.
    pub path: Arg,
    /// Its size. This and the time tell it from another file that has the path on the job's home.
    pub len: u64,
    /// Its modification time, in seconds.
    pub modified: i64,
}

/// How a command begins that is stopped and continued together with its client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobControl {
    /// It is a background job on its terminal, if it gets one.
    pub in_background: bool,
}

/// The parts of `termios` that matter for a pseudo-terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalModes {
    /// `c_iflag`.
    pub input: u32,
    /// `c_oflag`.
    pub output: u32,
    /// `c_lflag`.
    pub local: u32,
    /// `c_cc`.
    pub characters: [u8; libc::NCCS],
}

/// The parts of [`Inherited`] that a command has received. A home of release 0.3.0 grants none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Granted {
    /// Its attributes.
    pub attributes: bool,
    /// The descriptors.
    pub descriptors: bool,
    /// The input file.
    pub input: bool,
    /// Job control.
    pub job_control: bool,
}

impl Inherited {
    /// What a command has received that was started with this.
    pub fn granted(&self) -> Granted {
        Granted {
            attributes: true,
            descriptors: !self.descriptors.is_empty(),
            input: self.input.is_some(),
            job_control: self.job_control.is_some(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_priority_exceeds_the_limit() {
        let real_time = 1 << 13;
        let greedy = Priorities {
            nice: -20,
            policy: Policy::Normal,
            io_priority: real_time,
            oom_score_adj: -1000,
        };
        let modest =
            Priorities { nice: 19, policy: Policy::Idle, io_priority: 3 << 13, oom_score_adj: 500 };
        for limit in [Priorities::default(), modest, greedy] {
            assert_eq!(greedy.at_most(limit), limit);
            assert_eq!(modest.at_most(limit), modest);
        }
    }

    #[test]
    fn a_process_reads_the_priorities_that_others_see() {
        let own = std::process::id().cast_signed();
        assert_eq!(Priorities::of(0).expect("read"), Priorities::of(own).expect("read"));
    }

    #[test]
    fn an_invalid_signal_is_in_no_mask() {
        let bits = [i32::MIN, 0, 1, 64, 65].map(signal_bit);
        assert_eq!(bits, [0, 0, 1, 1 << 63, 0]);
    }
}
