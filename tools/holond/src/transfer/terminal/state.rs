//! Reads the state of a pseudo-terminal, and gives it to another one.
//!
//! No interface shows unread input without consuming it, so [`State::of`] reads it and puts it
//! back. No process may use the terminal meanwhile.

use crate::host::tty::{self, Settings, Size};
use crate::host::users::Account;
use anyhow::{bail, ensure, Result};
use nix::errno::Errno;
use nix::sys::stat::{fchmod, fstat, Mode};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::fchown;

/// The capacity of a terminal's input buffer.
const INPUT_LEN_MAX: usize = 4095;
/// With more input the buffer may be full, and what is queued behind it could not be put back.
const READABLE_LEN_MAX: u32 = 2048;
/// The end-of-file and quoting characters while input is put back.
const EOF: u8 = 0x04;
const QUOTE: u8 = 0x16;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    settings: Settings,
    size: Size,
    /// The slave's permissions, which `mesg` changes, and its owner and group.
    mode: u32,
    uid: u32,
    gid: u32,
    /// In canonical mode, what each of the next reads returns. A line that was ended by the
    /// end-of-file character has no delimiter, and may be empty.
    lines: Vec<Vec<u8>>,
    /// The input after the last complete line, or all of it in noncanonical mode.
    rest: Vec<u8>,
}

impl State {
    pub(super) fn of(master: BorrowedFd<'_>) -> Result<Self> {
        let slave = tty::open_slave(master, libc::O_NONBLOCK)?;
        let slave = slave.as_fd();
        ensure!(tty::is_ordinary(slave)?, "it is in exclusive mode or has another line discipline");
        ensure!(
            tty::readable_len(slave)? <= READABLE_LEN_MAX,
            "it has more than {READABLE_LEN_MAX} bytes of unread input"
        );
        let (settings, size) = (tty::settings(slave)?, tty::size(slave)?);
        let libc::stat { st_mode: mode, st_uid: uid, st_gid: gid, .. } = fstat(slave)?;
        let mut state = Self { settings, size, mode, uid, gid, lines: vec![], rest: vec![] };
        let taken = state.take_input(slave);
        let input = [state.lines.concat().as_slice(), &state.rest].concat();
        if input.len() > INPUT_LEN_MAX {
            // More has arrived since the check. Only the master can queue that much, and echoes it.
            tty::set_settings(slave, &settings)?;
            File::from(master.try_clone_to_owned()?).write_all(&input)?;
            bail!("it has more than {READABLE_LEN_MAX} bytes of unread input");
        }
        state.put_input(slave).and(taken)?;
        Ok(state)
    }

    /// Checks an untrusted state, and gives the terminal to a user.
    pub(crate) fn confine(&mut self, account: &Account) -> Result<()> {
        /// The group `tty`, which the job's devpts instance gives to every terminal.
        const TTY_GID: u32 = 5;
        let len = self.lines.iter().map(|line| line.len().max(1)).sum::<usize>() + self.rest.len();
        ensure!(len <= INPUT_LEN_MAX, "its terminal has too much unread input");
        (self.uid, self.mode) = (account.uid, self.mode & 0o666);
        if self.gid != TTY_GID {
            self.gid = account.gid;
        }
        Ok(())
    }

    /// The terminal must be new.
    pub(super) fn apply(&self, master: BorrowedFd<'_>) -> Result<()> {
        let slave = tty::open_slave(master, 0)?;
        tty::set_size(slave.as_fd(), &self.size)?;
        fchown(&slave, Some(self.uid), Some(self.gid))?;
        fchmod(&slave, Mode::from_bits_truncate(self.mode))?;
        self.put_input(slave.as_fd())
    }

    fn is_canonical(&self) -> bool {
        self.settings.local & (libc::ICANON | libc::EXTPROC) == libc::ICANON
    }

    fn take_input(&mut self, slave: BorrowedFd<'_>) -> Result<()> {
        if self.is_canonical() {
            while let Some(line) = read(slave)? {
                self.lines.push(line);
            }
            // This makes an incomplete line readable.
            let mut noncanonical = self.settings;
            noncanonical.local &= !libc::ICANON;
            tty::set_settings(slave, &noncanonical)?;
        }
        while let Some(bytes) = read(slave)?.filter(|bytes| !bytes.is_empty()) {
            self.rest.extend(bytes);
        }
        Ok(())
    }

    /// Types the input with settings that neither echo nor interpret it, and then applies the real
    /// ones.
    fn put_input(&self, slave: BorrowedFd<'_>) -> Result<()> {
        let type_with = |local: u32, keys: &[u8]| {
            tty::set_settings(slave, &self.literal(local))?;
            keys.iter().try_for_each(|key| tty::inject(slave, *key))
        };
        let (raw, canonical) = self.keys();
        let mode = self.settings.local & (libc::ICANON | libc::EXTPROC);
        let typed = type_with(0, raw).and_then(|()| type_with(mode, &canonical));
        // A change of `ICANON` or `EXTPROC` at this point would join the lines.
        Ok(tty::set_settings(slave, &self.settings).and(typed)?)
    }

    fn literal(&self, local: u32) -> Settings {
        let mut literal = self.settings;
        // Clearing this flag would restart output that Ctrl-S has stopped.
        literal.input &= libc::IXON;
        literal.local = local | libc::IEXTEN;
        literal.characters.fill(libc::_POSIX_VDISABLE);
        for delimiter in [libc::VEOL, libc::VEOL2] {
            literal.characters[delimiter] = self.settings.characters[delimiter];
        }
        literal.characters[libc::VEOF] = EOF;
        literal.characters[libc::VLNEXT] = QUOTE;
        literal
    }

    /// What to type in noncanonical mode, and what to type after that in canonical mode.
    ///
    /// A change to canonical mode turns the unread input into a line without a delimiter. The first
    /// line is recreated in that way, because an end-of-file character would leave a NUL in the
    /// buffer, which a later read in noncanonical mode returns.
    fn keys(&self) -> (&[u8], Vec<u8>) {
        if !self.is_canonical() {
            return (&self.rest, Vec::new());
        }
        let quoted = |bytes: &[u8]| bytes.iter().flat_map(|it| [QUOTE, *it]).collect::<Vec<_>>();
        let others = [libc::VEOL, libc::VEOL2].map(|index| self.settings.characters[index]);
        let is_delimiter =
            |byte: u8| byte == b'\n' || byte != libc::_POSIX_VDISABLE && others.contains(&byte);
        let line = |line: &Vec<u8>| match line.split_last() {
            Some((last, text)) if is_delimiter(*last) => [quoted(text), vec![*last]].concat(),
            _ => [quoted(line), vec![EOF]].concat(),
        };
        let (raw, lines) = match self.lines.split_first() {
            Some((first, others)) if first.last().is_some_and(|it| !is_delimiter(*it)) => {
                (first.as_slice(), others)
            }
            _ => (&[][..], self.lines.as_slice()),
        };
        (raw, lines.iter().flat_map(line).chain(quoted(&self.rest)).collect())
    }
}

/// One read, or `None` if it would block.
fn read(slave: BorrowedFd<'_>) -> nix::Result<Option<Vec<u8>>> {
    let mut buffer = [0; INPUT_LEN_MAX + 1];
    match nix::unistd::read(slave, &mut buffer) {
        Err(Errno::EAGAIN) => Ok(None),
        other => other.map(|len| Some(buffer[..len].to_vec())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::pty::{openpty, OpenptyResult};
    use nix::unistd::write;

    /// A terminal on which `keys` were typed, and a copy of it.
    fn pair(local_off: u32, keys: &[u8]) -> [OpenptyResult; 2] {
        let [old, new] = [(); 2].map(|()| openpty(None, None).expect("a terminal"));
        let mut settings = tty::settings(old.slave.as_fd()).expect("settings");
        settings.local &= !local_off;
        tty::set_settings(old.slave.as_fd(), &settings).expect("set");
        tty::set_size(old.slave.as_fd(), &[30, 90, 7, 8]).expect("set");
        keys.iter().for_each(|key| tty::inject(old.slave.as_fd(), *key).expect("typed"));
        let state = State::of(old.master.as_fd()).expect("read");
        state.apply(new.master.as_fd()).expect("applied");
        for pty in [&old, &new] {
            assert_eq!(tty::settings(pty.slave.as_fd()), Ok(settings));
            assert_eq!(tty::size(pty.slave.as_fd()), Ok([30, 90, 7, 8]));
        }
        [old, new]
    }

    fn reads(pty: &OpenptyResult) -> Vec<Vec<u8>> {
        let slave = tty::open_slave(pty.master.as_fd(), libc::O_NONBLOCK).expect("opened");
        std::iter::from_fn(|| read(slave.as_fd()).expect("read")).collect()
    }

    #[test]
    fn unread_input_is_copied_and_kept() {
        holon_simkit::needs_root!();
        // A quoted Ctrl-C and erase character, both kinds of end of file, and an incomplete line.
        let terminals = pair(0, b"one\rt\x16\x03\x16\x7fo\n\x04end\x04half");
        assert_eq!(tty::readable_len(terminals[1].master.as_fd()), Ok(0), "nothing is echoed");
        for pty in terminals {
            write(&pty.master, b"\x7ft\n").expect("typed");
            // A read that finds nothing waits for the write to be processed.
            let expected: [&[u8]; 5] = [b"one\n", b"t\x03\x7fo\n", b"", b"end", b"halt\n"];
            assert_eq!(reads(&pty), expected);
        }
        for pty in pair(libc::ICANON | libc::ISIG, b"a\x03\x04\x16\0b\r") {
            assert_eq!(reads(&pty), [b"a\x03\x04\x16\0b\n"]);
        }
    }

    #[test]
    fn input_from_before_a_change_of_mode_gains_no_nul() {
        holon_simkit::needs_root!();
        let set_canonical = |pty: &OpenptyResult, is_on: bool| {
            let mut settings = tty::settings(pty.slave.as_fd()).expect("settings");
            settings.local = settings.local & !libc::ICANON | if is_on { libc::ICANON } else { 0 };
            tty::set_settings(pty.slave.as_fd(), &settings).expect("set");
        };
        let [pty, _] = pair(libc::ICANON, b"abc");
        set_canonical(&pty, true);
        assert_eq!(State::of(pty.master.as_fd()).expect("read").lines, [b"abc"]);
        set_canonical(&pty, false);
        assert_eq!(reads(&pty), [b"abc"]);
    }

    #[test]
    fn a_terminal_with_much_input_is_left_alone() {
        let pty = openpty(None, None).expect("a terminal");
        let line = [[b'x'; 2500].as_slice(), b"\n"].concat();
        write(&pty.master, &line).expect("typed");
        let mut slave = [nix::poll::PollFd::new(pty.slave.as_fd(), nix::poll::PollFlags::POLLIN)];
        nix::poll::poll(&mut slave, nix::poll::PollTimeout::NONE).expect("readable");
        assert!(State::of(pty.master.as_fd()).is_err());
        assert_eq!(reads(&pty), [line]);
    }
}
