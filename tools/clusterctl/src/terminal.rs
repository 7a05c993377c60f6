//! The user's terminal: its width, and raw mode while a job has it.

use crate::sys;
use crate::table::Room;
use nix::sys::termios::{
    cfmakeraw, tcgetattr, tcsetattr, SetArg, SpecialCharacterIndices, Termios,
};
use nix::unistd::{getpgrp, tcgetpgrp};
use std::io::Stdin;
use std::os::fd::AsFd;

/// How wide what is printed may be: a pipe or a file gets all.
pub(crate) fn room() -> Room {
    let size = sys::window_size(std::io::stdout().as_fd()).ok()?;
    Some(usize::from(size.columns)).filter(|columns| *columns > 0)
}

/// False if stdin is the controlling terminal, and another process group has it.
pub(crate) fn is_foreground() -> bool {
    tcgetpgrp(std::io::stdin()).ok().is_none_or(|group| group == getpgrp())
}

/// Raw as long as it lives.
pub(crate) struct Raw {
    stdin: Stdin,
    before: Termios,
}

impl Raw {
    /// Makes stdin's terminal raw.
    pub(crate) fn new() -> nix::Result<Self> {
        let stdin = std::io::stdin();
        let before = tcgetattr(&stdin)?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(&stdin, SetArg::TCSADRAIN, &raw)?;
        Ok(Self { stdin, before })
    }

    /// The character that sent `SIGINT` before.
    pub(crate) fn interrupt_key(&self) -> u8 {
        self.before.control_chars[SpecialCharacterIndices::VINTR as usize]
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // In the background, the modes are another program's.
        if is_foreground() {
            // The terminal may be gone; there is nobody left to tell.
            let _ = tcsetattr(&self.stdin, SetArg::TCSADRAIN, &self.before);
        }
    }
}
