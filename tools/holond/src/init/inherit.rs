//! Gives a forked command the state that it inherits from its caller.

use crate::host::{attributes, sys};
use holon_api::inherit::{Attributes, Inherited, InputFile, TerminalModes};
use nix::errno::Errno;
use nix::fcntl::{fcntl, open, FcntlArg, OFlag};
use nix::sys::stat::{fstat, Mode};
use nix::sys::termios::{self, InputFlags, LocalFlags, OutputFlags, SetArg};
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};

/// The numbers that the descriptors of a request get. A restarted command may lack the last ones.
pub(super) fn numbers(inherited: &Inherited) -> impl Iterator<Item = RawFd> + '_ {
    (0..3).chain(inherited.descriptors.iter().copied())
}

/// Duplicates a descriptor to a number that the command does not get.
pub(super) fn out_of_the_way(fd: impl AsFd, inherited: &Inherited) -> nix::Result<OwnedFd> {
    let mut lowest = 0;
    loop {
        let copy = fcntl(&fd, FcntlArg::F_DUPFD_CLOEXEC(lowest))?;
        let owned = sys::take_fd(copy).map_err(|_| Errno::EBADF)?;
        if numbers(inherited).all(|number| number != copy) {
            return Ok(owned);
        }
        lowest = copy + 1;
    }
}

/// Puts the descriptors of a request at their numbers.
pub(super) fn place(fds: &[OwnedFd], inherited: &Inherited) -> nix::Result<()> {
    // Copy them all first, because one may have arrived at the number of another.
    let copies: nix::Result<Vec<_>> = fds.iter().map(|fd| out_of_the_way(fd, inherited)).collect();
    numbers(inherited).zip(&copies?).try_for_each(|(at, fd)| sys::place_fd(fd.as_fd(), at))
}

pub(super) fn set_modes(terminal: BorrowedFd<'_>, modes: &TerminalModes) -> nix::Result<()> {
    let mut settings = termios::tcgetattr(terminal)?;
    settings.input_flags = InputFlags::from_bits_truncate(modes.input);
    settings.output_flags = OutputFlags::from_bits_truncate(modes.output);
    settings.local_flags = LocalFlags::from_bits_truncate(modes.local);
    settings.control_chars = modes.characters;
    termios::tcsetattr(terminal, SetArg::TCSANOW, &settings)
}

/// An `oom_score_adj` that is still to be set.
///
/// The value that root writes also becomes the lowest that the process may choose later. Root
/// therefore writes at most 0, and the user writes the rest.
pub(super) struct OomScore(File, i32);

impl OomScore {
    fn write(&self, value: i32) -> nix::Result<()> {
        (&self.0).write_all(value.to_string().as_bytes()).map_err(|_| Errno::EACCES)
    }

    /// Sets the final value, after the change of the user.
    pub(super) fn finish(self) -> nix::Result<()> {
        self.write(self.1)
    }
}

/// Sets the attributes that may need privileges. The daemon has limited them to the caller's own.
pub(super) fn set_attributes(inherited: &Inherited) -> nix::Result<OomScore> {
    let Attributes { priorities, personality, .. } = inherited.attributes;
    attributes::set_policy(priorities.policy.number())?;
    sys::set_nice(priorities.nice)?;
    attributes::set_io_priority(priorities.io_priority)?;
    attributes::set_personality(personality)?;
    if inherited.timer_slack_ns != 0 {
        nix::sys::prctl::set_timerslack(inherited.timer_slack_ns)?;
    }
    if let Some(filter) = inherited.coredump_filter {
        // A kernel without core dumps lacks the file.
        let _ = std::fs::write("/proc/self/coredump_filter", format!("{filter:#x}"));
    }
    attributes::set_memory_options(&inherited.attributes)?;
    let file = File::options().write(true).open("/proc/self/oom_score_adj");
    let score = OomScore(file.map_err(|_| Errno::EACCES)?, priorities.oom_score_adj);
    // The present score is the daemon's, whose protection a job must not get.
    score.write(score.1.min(0)).map(|()| score)
}

/// Opens a file as the standard input, with the rights and the view of the command. Fails with
/// `ESTALE` if the path leads to another file, or the file has changed.
pub(super) fn open_input(input: &InputFile) -> nix::Result<()> {
    // The path may lead to a named pipe, whose open would wait for a writer.
    let flags = OFlag::O_RDONLY | OFlag::O_NOCTTY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let file = open(input.path.as_bytes(), flags, Mode::empty())?;
    let found = fstat(&file)?;
    let is_same = found.st_mode & libc::S_IFMT == libc::S_IFREG
        && (found.st_size.cast_unsigned(), found.st_mtime) == (input.len, input.modified);
    if !is_same {
        return Err(Errno::ESTALE);
    }
    fcntl(&file, FcntlArg::F_SETFL(OFlag::empty()))?;
    sys::place_fd(file.as_fd(), 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn a_copy_avoids_the_numbers_of_the_command() {
        let inherited = Inherited { descriptors: (3..200).collect(), ..Inherited::default() };
        let copy = out_of_the_way(File::open("/dev/null").expect("open"), &inherited);
        assert!(copy.expect("copied").as_raw_fd() >= 200);
    }

    #[test]
    fn another_file_is_no_input() {
        let file = tempfile::NamedTempFile::new().expect("created");
        let input = InputFile { path: file.path().as_os_str().into(), len: 1, modified: 0 };
        assert_eq!(open_input(&input), Err(Errno::ESTALE));
        let missing = InputFile { path: "/nonexistent".into(), ..input };
        assert_eq!(open_input(&missing), Err(Errno::ENOENT));
    }
}
