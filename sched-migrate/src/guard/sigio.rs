//! The calls that set up signal-driven I/O. A proxy sends no signals, so they need the real file.

use super::{calls::Call, files::FileType, int, Caller, Cause, FileClass, Verdict};

/// The status flag that makes a file send signals.
pub const O_ASYNC: u32 = 0o20_000;

const F_SETFL: u32 = 4;
/// `F_SETOWN`, `F_GETOWN`, `F_SETSIG`, `F_GETSIG`, `F_SETOWN_EX` and `F_GETOWN_EX`.
const FCNTLS: [u32; 6] = [8, 9, 10, 11, 15, 16];
const FIOASYNC: u32 = 0x5452;
/// That, `FIOSETOWN`, `SIOCSPGRP`, `FIOGETOWN` and `SIOCGPGRP`.
const IOCTLS: [u32; 5] = [FIOASYNC, 0x8901, 0x8902, 0x8903, 0x8904];

/// The verdict if the call reads or changes how a file on another node sends signals.
pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Option<Verdict> {
    let [first, second, flags, ..] = args.map(int);
    let is_on = |fd| caller.file_flags(fd) & O_ASYNC != 0;
    let required = Verdict::Home(Cause::FileOperation);
    // A proxy is closed asynchronously, so a signal could follow the removal of its handler.
    let preferred = Verdict::PreferHome(Cause::FileOperation);
    let (fd, verdict) = match call {
        Call::fcntl if second == F_SETFL && is_on(first) != (flags & O_ASYNC != 0) => {
            (first, required)
        }
        Call::fcntl if FCNTLS.contains(&second) => (first, required),
        Call::ioctl if IOCTLS.contains(&second) => (first, required),
        Call::close if is_on(first) => (first, preferred),
        Call::dup2 | Call::dup3 if is_on(second) => (second, preferred),
        _ => return None,
    };
    if matches!(caller.file(fd), FileClass::Remote | FileClass::Terminal) {
        return Some(verdict);
    }
    // Of the files that this node has opened, only a socket pair can move with the flag.
    let sets_flag = matches!((call, second), (Call::fcntl, F_SETFL) | (Call::ioctl, FIOASYNC));
    let stays = || caller.descriptor(fd, None).is_some_and(|it| it.kind != FileType::Socket);
    let pins = Verdict::PreferHome(Cause::Pins);
    (sets_flag && caller.is_balanced() && stays()).then_some(pins)
}

/// The verdict if the call gives a file an owner that this node's kernel may not find by its ID.
pub(super) fn check_owner(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Option<Verdict> {
    const F_SETOWN: u32 = 8;
    const F_SETOWN_EX: u32 = 15;
    const F_OWNER_PGRP: i32 = 2;
    const FIOSETOWN: u32 = 0x8901;
    const SIOCSPGRP: u32 = 0x8902;
    let [_, command, argument, ..] = *args;
    let field = |offset: u64| {
        let mut bytes = [0; 4];
        caller.read(argument.wrapping_add(offset), &mut bytes).then(|| i32::from_le_bytes(bytes))
    };
    // A negative owner is a process group.
    let owner = match (call, int(command)) {
        (Call::fcntl, F_SETOWN) => i32::from_le_bytes(int(argument).to_le_bytes()),
        (Call::fcntl, F_SETOWN_EX) if field(0)? == F_OWNER_PGRP => field(4)?.wrapping_neg(),
        (Call::fcntl, F_SETOWN_EX) => field(4)?,
        (Call::ioctl, FIOSETOWN | SIOCSPGRP) => field(0)?,
        _ => return None,
    };
    // Even if another process that leads a group runs here, members may be in a substitute for it.
    let id = owner.unsigned_abs();
    if id == 0 || id == caller.pid() || (owner > 0 && caller.runs_here(id)) {
        return None;
    }
    Some(Verdict::PreferHome(Cause::OtherProcess))
}
