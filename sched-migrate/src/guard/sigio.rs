//! The calls that set up signal-driven I/O. A proxy sends no signals, so they need the real file.

use super::{calls::Call, int, Caller, FileClass};

/// The status flag that makes a file send signals.
pub const O_ASYNC: u32 = 0o20_000;

const F_SETFL: u32 = 4;
/// `F_SETOWN`, `F_GETOWN`, `F_SETSIG`, `F_GETSIG`, `F_SETOWN_EX` and `F_GETOWN_EX`.
const FCNTLS: [u32; 6] = [8, 9, 10, 11, 15, 16];
/// `FIOASYNC`, `FIOSETOWN`, `SIOCSPGRP`, `FIOGETOWN` and `SIOCGPGRP`.
const IOCTLS: [u32; 5] = [0x5452, 0x8901, 0x8902, 0x8903, 0x8904];

/// Whether the call reads or changes how a file on another node sends signals.
pub(super) fn needs_home(call: Call, args: &[u64; 6], caller: &dyn Caller) -> bool {
    let [fd, command, flags, ..] = args.map(int);
    let is_about_signals = match call {
        Call::fcntl if command == F_SETFL => (flags ^ caller.file_flags(fd)) & O_ASYNC != 0,
        Call::fcntl => FCNTLS.contains(&command),
        Call::ioctl => IOCTLS.contains(&command),
        _ => false,
    };
    is_about_signals && matches!(caller.file(fd), FileClass::Remote | FileClass::Terminal)
}
