//! Reads `/proc/PID/status` with the `procfs` crate, for any process name.
//!
//! Use this instead of `procfs::process::Process::status`, which fails if the name is not UTF-8
//! and cuts it at a colon. Any user can choose such a name, and the kernel produces one when it
//! truncates a name within a character. `Process::cmdline` and `Process::mountinfo` also reject
//! bytes that are not UTF-8, so the daemon parses those files itself.

use procfs::process::Status;
use procfs::FromBufRead;
use std::{fs, io};

/// The status of a process or thread. Unparsable content is [`io::ErrorKind::InvalidData`].
pub(crate) fn read(pid: i32) -> io::Result<Status> {
    parse(&fs::read(format!("/proc/{pid}/status"))?)
}

/// Parses the content of a status file. Invalid bytes in the name become U+FFFD.
pub(crate) fn parse(bytes: &[u8]) -> io::Result<Status> {
    let text = String::from_utf8_lossy(bytes);
    let mut status = Status::from_buf_read(text.as_bytes())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    if let Some(name) = text.lines().find_map(|line| line.strip_prefix("Name:")) {
        status.name = name.trim().to_owned();
    }
    Ok(status)
}

/// From a list such as `NSpid`, the ID in the job's PID namespace, which is one level below ours.
pub(crate) fn in_job(ids: Option<&[i32]>) -> Option<u32> {
    u32::try_from(*ids?.get(1)?).ok()
}

/// The PID of a process in its job, for a caller that would have to [`read`] many for this alone.
pub(crate) fn pid_in_job(pid: i32) -> Option<u32> {
    number(&fs::read(format!("/proc/{pid}/status")).ok()?, b"NSpid:", 1)
}

/// The real UID and GID of a process, which cost far less than a [`read`].
pub(crate) fn real_ids(pid: i32) -> Option<(u32, u32)> {
    let bytes = fs::read(format!("/proc/{pid}/status")).ok()?;
    number(&bytes, b"Uid:", 0).zip(number(&bytes, b"Gid:", 0))
}

/// One of the numbers in the line that begins with `key`.
fn number(status: &[u8], key: &[u8], index: usize) -> Option<u32> {
    let values = status.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(key))?;
    std::str::from_utf8(values).ok()?.split_whitespace().nth(index)?.parse().ok()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// This process's status file, with some of its lines replaced.
    pub(crate) fn sample(lines: &[u8]) -> Vec<u8> {
        let split = |text: &[u8]| -> Vec<Vec<u8>> {
            text.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect()
        };
        let key = |line: &[u8]| line.split(|byte| *byte == b':').next().map(<[u8]>::to_vec);
        let mut all = split(&fs::read("/proc/self/status").expect("readable"));
        for line in split(lines) {
            all.retain(|old| key(old) != key(&line));
            all.push(line);
        }
        all.concat()
    }

    #[test]
    fn any_name_is_read_although_the_crate_alone_would_fail() {
        let invalid = sample(b"Name:\ta\xd0\n");
        assert!(Status::from_buf_read(&invalid[..]).is_err());
        assert_eq!(parse(&invalid).expect("parsed").name, "a\u{fffd}");
        let colon = sample(b"Name:\tsshd: joe\n");
        assert_eq!(Status::from_buf_read(&colon[..]).expect("parsed").name, "sshd");
        assert_eq!(parse(&colon).expect("parsed").name, "sshd: joe");
        assert_eq!(parse(&sample(b"Name:\t\n")).expect("parsed").name, "");
    }

    #[test]
    fn a_zombie_has_a_status() {
        use nix::sys::wait::{waitid, Id, WaitPidFlag};
        let mut child = std::process::Command::new("true").spawn().expect("started");
        let pid = child.id().cast_signed();
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(nix::unistd::Pid::from_raw(pid)), flags).expect("exited");
        let status = read(pid);
        child.wait().expect("reaped");
        assert!(status.expect("parsed").state.starts_with('Z'));
    }

    #[test]
    fn the_real_ids_are_those_of_a_full_read() {
        let pid = std::process::id().cast_signed();
        assert_eq!(real_ids(pid), read(pid).ok().map(|it| (it.ruid, it.rgid)));
        let status = sample(b"Name:\tUid: 7\nUid:\t5\t6\t6\t6\n");
        assert_eq!(number(&status, b"Uid:", 0), Some(5));
    }

    #[test]
    fn the_id_in_the_job_is_the_second() {
        assert_eq!(in_job(Some(&[812, 65_540, 1])), Some(65_540));
        assert_eq!(in_job(Some(&[812])), None);
        assert_eq!(in_job(None), None);
    }
}
