//! The calls that would keep a socket pair from moving. It would then stay behind at the next
//! return, and a process at home would be left with a proxy whose calls nobody guards.

use super::{calls::Call, int, Caller, Cause, DescriptorChange, FileClass, Verdict};

/// The largest send buffer, as `getsockopt` reports it, whose content any move can carry. The last
/// message can take the content to twice this size.
pub const SEND_BUFFER_MAX: u32 = 512 << 10;
const SOL_SOCKET: u32 = 1;
const MSG_OOB: u64 = 1;
/// The size of a `struct mmsghdr`, and the most of them that a call uses.
const MESSAGE_LEN: u64 = 64;
const MESSAGES_MAX: u32 = 1024;

/// The verdict if a balanced process makes such a call on a pair of this node.
pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Option<Verdict> {
    use Call::*;
    let fd = int(args[0]);
    let applies = matches!(
        call,
        setsockopt | sendto | sendmsg | sendmmsg | connect | fcntl | ioctl | fsetxattr
    );
    let pins = applies
        && caller.is_balanced()
        && caller.file(fd) == FileClass::Local
        && !stays_movable(call, args, caller)
        && caller.is_socket_pair(fd);
    if pins {
        return Some(Verdict::PreferHome(Cause::Pins));
    }
    None
}

fn stays_movable(call: Call, args: &[u64; 6], caller: &dyn Caller) -> bool {
    const SO_SNDBUF: u32 = 7;
    const SO_SNDBUFFORCE: u32 = 32;
    const F_SETOWN: u32 = 8;
    const F_SETOWN_EX: u32 = 15;
    const FIOSETOWN: u32 = 0x8901;
    const SIOCSPGRP: u32 = 0x8902;
    let [_, second, third, ..] = args.map(int);
    let is_plain = |header| is_plain_message(header, caller).unwrap_or(true);
    match call {
        // The kernel doubles the value.
        Call::setsockopt if second == SOL_SOCKET && matches!(third, SO_SNDBUF | SO_SNDBUFFORCE) => {
            number(args[3], caller).is_none_or(|len| len <= SEND_BUFFER_MAX / 2)
        }
        // `SO_REUSEADDR`, `SO_KEEPALIVE`, and the options for the receive buffer and timeouts.
        Call::setsockopt => {
            second != SOL_SOCKET || matches!(third, 2 | 8 | 9 | 20 | 21 | 33 | 66 | 67 | 72)
        }
        Call::sendto => args[3] & MSG_OOB == 0 && args[4] == 0,
        Call::sendmsg => args[2] & MSG_OOB == 0 && is_plain(args[1]),
        Call::sendmmsg => {
            let offsets = (0..u64::from(third.min(MESSAGES_MAX))).map(|it| it * MESSAGE_LEN);
            args[3] & MSG_OOB == 0 && offsets.map(|it| args[1].wrapping_add(it)).all(is_plain)
        }
        // A thread or a group cannot be made the owner again, and another process may leave.
        Call::fcntl if second == F_SETOWN => third == 0 || third == caller.pid(),
        Call::fcntl => second != F_SETOWN_EX,
        Call::ioctl => !matches!(second, FIOSETOWN | SIOCSPGRP),
        _ => false,
    }
}

/// Whether a `struct msghdr` has no address, which this node would look up among its own sockets,
/// and passes only descriptors that a move can carry.
fn is_plain_message(header: u64, caller: &dyn Caller) -> Option<bool> {
    const CONTROL_OFFSET: u64 = 32;
    const CONTROL_LEN_OFFSET: u64 = 40;
    let control = caller.word(header.checked_add(CONTROL_OFFSET)?)?;
    let len = caller.word(header.checked_add(CONTROL_LEN_OFFSET)?)?;
    let pins =
        || caller.is_near_descriptor_limit() || passes_pin(control, len, caller) == Some(true);
    Some(caller.word(header)? == 0 && (len == 0 || !pins()))
}

/// Whether control data passes a descriptor that pins the tree. `None` if the kernel rejects it.
fn passes_pin(control: u64, len: u64, caller: &dyn Caller) -> Option<bool> {
    const HEADER_LEN: u64 = 16;
    const SCM_RIGHTS: u64 = 1;
    /// Enough for the kernel's 253 descriptors, even with a header for each.
    const SEARCHED_MAX: u64 = 8192;
    let (mut at, end) = (control, control.checked_add(len.min(SEARCHED_MAX))?);
    while at.checked_add(HEADER_LEN)? <= end {
        let part_len = caller.word(at).filter(|it| (HEADER_LEN..=end - at).contains(it))?;
        let has_rights = caller.word(at + 8)? == u64::from(SOL_SOCKET) | SCM_RIGHTS << 32;
        let count = if has_rights { (part_len - HEADER_LEN) / 4 } else { 0 };
        for index in 0..count {
            let fd = number(at + HEADER_LEN + 4 * index, caller)?;
            if caller.is_pinned_by(DescriptorChange::Pass(fd)) {
                return Some(true);
            }
        }
        at = at.checked_add(part_len.next_multiple_of(8))?;
    }
    Some(false)
}

/// Reads an `int`.
fn number(address: u64, caller: &dyn Caller) -> Option<u32> {
    let mut bytes = [0; 4];
    caller.read(address, &mut bytes).then(|| u32::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::super::{
        check,
        tests::{syscall, Fake, LOCAL_PIPE, MOVED, PAIR},
    };
    use super::*;

    /// Two headers: at 0 one with control data, and at 64 one with an address.
    fn headers() -> [u8; 128] {
        let mut memory = [0; 128];
        (memory[40], memory[64]) = (24, 1);
        memory
    }

    #[test]
    fn state_that_does_not_move_is_created_at_home() {
        let calls: [(&str, [u64; 4]); 11] = [
            ("setsockopt", [1, 16, 0, 0]),
            ("sendto", [0, 1, MSG_OOB, 0]),
            ("sendto", [0, 1, 0, 8]),
            ("sendmsg", [0, MSG_OOB, 0, 0]),
            ("sendmsg", [64, 0, 0, 0]),
            ("sendmmsg", [0, 2, 0, 0]),
            ("connect", [0, 16, 0, 0]),
            ("fcntl", [8, 21, 0, 0]),
            ("fcntl", [8, (-20i64).cast_unsigned(), 0, 0]),
            ("fcntl", [15, 0, 0, 0]),
            ("fsetxattr", [0, 0, 0, 0]),
        ];
        let caller = Fake { memory: &headers(), ..MOVED };
        for (name, [a, b, c, d]) in calls {
            let on = |fd| syscall(name, &[fd, a, b, c, d]);
            assert_eq!(check(&on(PAIR), &caller), Verdict::PreferHome(Cause::Pins), "{name}");
            assert_eq!(check(&on(PAIR), &Fake { is_balanced: false, ..caller }), Verdict::Local);
            assert!(name == "fcntl" || check(&on(LOCAL_PIPE), &caller) == Verdict::Local, "{name}");
        }
    }

    #[test]
    fn a_buffer_that_can_outgrow_a_move_is_set_at_home() {
        let sizes = [SEND_BUFFER_MAX / 2, SEND_BUFFER_MAX / 2 + 1].map(u32::to_le_bytes);
        let caller = Fake { memory: sizes.as_flattened(), ..MOVED };
        let set = |address| check(&syscall("setsockopt", &[PAIR, 1, 7, address, 4]), &caller);
        assert_eq!((set(0), set(4)), (Verdict::Local, Verdict::PreferHome(Cause::Pins)));
    }

    #[test]
    fn each_passed_descriptor_is_examined() {
        // A header, and two control messages with the descriptors 5, and 6 and 7.
        let rights = 1 | 1 << 32;
        let words = [0, 0, 0, 0, 48, 48, 20, rights, 5 | 8 << 32, 24, rights, 6 | 7 << 32];
        let memory = words.map(u64::to_le_bytes);
        let pins = |fd| {
            let pinned_by = Some(DescriptorChange::Pass(fd));
            let caller = Fake { memory: memory.as_flattened(), pinned_by, ..MOVED };
            check(&syscall("sendmsg", &[PAIR, 0]), &caller) != Verdict::Local
        };
        assert_eq!([5, 6, 7, 8].map(pins), [true, true, true, false]);
    }

    #[test]
    fn descriptors_are_passed_in_place_while_a_move_can_carry_them() {
        let caller = Fake { memory: &headers(), ..MOVED };
        let calls: [(&str, &[u64]); 5] = [
            ("sendmsg", &[PAIR, 0]),
            ("sendmmsg", &[PAIR, 0, 1]),
            ("sendto", &[PAIR, 0, 1]),
            ("setsockopt", &[PAIR, 1, 7]),
            ("fcntl", &[PAIR, 8, 20]),
        ];
        for (name, args) in calls {
            assert_eq!(check(&syscall(name, args), &caller), Verdict::Local, "{name}");
        }
        let full = Fake { is_full: true, ..caller };
        assert_eq!(check(&syscall("sendmsg", &[PAIR, 0]), &full), Verdict::PreferHome(Cause::Pins));
    }
}
