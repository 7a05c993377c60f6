//! Cluster-wide process identifiers (`JOB.PID`), and the range of PIDs that each node allocates.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// How many PIDs each slot owns in every job's pid namespace.
pub const PIDS_PER_SLOT: u32 = 65_536;
/// How many slots a cluster has at most.
pub const SLOTS_MAX: u32 = 64;
/// The first PIDs of slot 0 stay with the job's init.
const PID_FIRST: u32 = 2;

/// The cluster-wide identifier of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProcessId {
    /// The job's number.
    pub job: u32,
    /// The PID that the program itself sees.
    pub pid: u32,
}

/// The error for text that is not of the form `JOB.PID`.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("`{0}` is not a process ID: expected JOB.PID, such as 3.17")]
pub struct BadProcessId(pub String);

impl ProcessId {
    /// The slot whose node allocated this PID.
    pub fn origin_slot(self) -> u32 {
        self.pid / PIDS_PER_SLOT
    }
}

/// The PIDs that a slot's node may allocate: first and last.
pub fn pid_range(slot: u32) -> (u32, u32) {
    let first = (slot * PIDS_PER_SLOT).max(PID_FIRST);
    (first, slot * PIDS_PER_SLOT + (PIDS_PER_SLOT - 1))
}

/// What to write into `ns_last_pid` so that the next PID is the slot's first.
pub fn pid_cursor_start(slot: u32) -> u32 {
    pid_range(slot).0 - 1
}

/// Whether the cursor stands where the next PIDs would soon leave the slot's range.
///
/// The last quarter is kept free: the job's init, which looks once a second, and ten times while
/// there are many forks, must see the cursor in it before 16,384 more have gone by.
pub fn pid_cursor_must_reset(slot: u32, last_pid: u32) -> bool {
    let (first, last) = pid_range(slot);
    last_pid + 1 < first || last_pid >= last - PIDS_PER_SLOT / 4
}

/// The longest name of a job, in bytes.
pub const JOB_NAME_LEN_MAX: usize = 63;

/// Checks the name of a job, which must not look like a job number, a process ID or an option.
pub fn job_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let is_sized = (1..=JOB_NAME_LEN_MAX).contains(&text.len());
    if !is_sized || text.starts_with('-') || !text.chars().all(is_allowed) {
        return Err(format!(
            "a job's name has 1 to {JOB_NAME_LEN_MAX} ASCII letters, digits, dots, hyphens and \
             underscores, and does not start with a hyphen"
        ));
    }
    if text.splitn(2, '.').all(is_number) {
        return Err("this name looks like a job number or a process ID; add a letter".into());
    }
    Ok(text.into())
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// A job, as a user refers to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobRef {
    /// By its number.
    Number(u32),
    /// By the name that `run --name` has given it.
    Name(String),
}

impl FromStr for JobRef {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let named = |_| job_name(text).map(Self::Name);
        text.parse()
            .map(Self::Number)
            .or_else(named)
            .map_err(|_| "expected a job's number or name".into())
    }
}

/// A process, as a user refers to it: `3.17` or `sim.17`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessRef {
    /// Its job.
    pub job: JobRef,
    /// Its PID in that job.
    pub pid: u32,
}

impl FromStr for ProcessRef {
    type Err = BadProcessId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.rsplit_once('.').and_then(|(job, pid)| job.parse().ok().zip(pid_of(pid)));
        parts.map(|(job, pid)| Self { job, pid }).ok_or_else(|| BadProcessId(text.to_owned()))
    }
}

/// `JOB` or `JOB.PID`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOrProcess {
    /// All of a job. A name may contain dots, so `sim.17` is this too until it is looked up.
    Job(JobRef),
    /// One of its processes.
    Process(ProcessRef),
}

impl FromStr for JobOrProcess {
    type Err = BadProcessId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self::Job).or_else(|_| text.parse().map(Self::Process))
    }
}

fn pid_of(text: &str) -> Option<u32> {
    text.parse().ok().filter(|pid| is_number(text) && (1..PIDS_PER_SLOT * SLOTS_MAX).contains(pid))
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.job, self.pid)
    }
}

impl FromStr for ProcessId {
    type Err = BadProcessId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('.').filter(|(job, _)| is_number(job));
        let parts = parts.and_then(|(job, pid)| job.parse().ok().zip(pid_of(pid)));
        parts.map(|(job, pid)| Self { job, pid }).ok_or_else(|| BadProcessId(text.to_owned()))
    }
}

impl Serialize for ProcessId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ProcessId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_prints() {
        let id: ProcessId = "3.17".parse().expect("a good name");
        assert_eq!(id, ProcessId { job: 3, pid: 17 });
        assert_eq!(id.to_string(), "3.17");
    }

    #[test]
    fn refuses_what_is_no_process() {
        for text in ["", "3", "3.", ".17", "3.0", "a.b", "3.+7", "3.17.1", "-3.7", "3.4194304"] {
            assert!(text.parse::<ProcessId>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_name_is_never_a_number_or_a_process() {
        assert_eq!("17".parse(), Ok(JobRef::Number(17)));
        assert!(job_name("17").is_err());
        for name in ["run-2.b", "2026-01-05_run", "2026-01-05", "2nd", "1.2.3", "_x"] {
            assert_eq!(name.parse(), Ok(JobRef::Name(name.into())));
        }
        for text in ["", "3.17", "99999999999", "-x", "a b", "a\x1b", "é", &"a".repeat(64)] {
            assert!(text.parse::<JobRef>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_process_is_named_by_the_number_or_the_name_of_its_job() {
        assert_eq!("3.17".parse(), Ok(ProcessRef { job: JobRef::Number(3), pid: 17 }));
        assert_eq!("a.b.17".parse(), Ok(ProcessRef { job: JobRef::Name("a.b".into()), pid: 17 }));
        for text in ["sim", "sim.", "sim.0", ".17", "3.17.1", "sim.+7"] {
            assert!(text.parse::<ProcessRef>().is_err(), "{text}");
        }
    }

    #[test]
    fn slots_do_not_overlap() {
        assert_eq!(pid_range(0), (2, 65_535));
        assert_eq!(pid_range(1), (65_536, 131_071));
        assert_eq!(pid_range(63).1, 4_194_303);
        for slot in 1..SLOTS_MAX {
            assert_eq!(pid_range(slot).0, pid_range(slot - 1).1 + 1);
            assert_eq!(ProcessId { job: 1, pid: pid_range(slot).0 }.origin_slot(), slot);
            assert_eq!(ProcessId { job: 1, pid: pid_range(slot).1 }.origin_slot(), slot);
        }
    }

    #[test]
    fn cursor_is_put_back_in_time() {
        assert!(!pid_cursor_must_reset(1, 65_535));
        assert!(!pid_cursor_must_reset(1, 100_000));
        assert!(pid_cursor_must_reset(1, 120_000));
        assert!(pid_cursor_must_reset(1, 300), "wrapped");
        assert!(!pid_cursor_must_reset(0, 1));
        assert!(pid_cursor_must_reset(0, 65_000));
    }
}
