//! The io_uring requests that would bypass the interception of the system calls they stand for.
//!
//! The guard reads the submission queue before the kernel does. A polling thread would take
//! requests without any system call, so a ring has none while it is away from home. It looks as if
//! that thread were asleep, and the call that is to wake it takes the process home.

use super::{calls::Call, check_proxies, descriptors, int, Caller, Cause, FileClass, Verdict};

/// A submission queue entry. The meaning of its fields depends on the operation.
#[derive(Clone, Copy, Debug, Default)]
pub struct RingRequest {
    /// `IORING_OP_*`.
    pub opcode: u8,
    /// A descriptor, or the family of a new socket.
    pub fd: u32,
    /// `fd` is an index into the ring's registered files.
    pub is_fixed_file: bool,
    /// The length of a socket address, or a command.
    pub off: u64,
    /// The address of a buffer.
    pub addr: u64,
    /// The length of that buffer.
    pub len: u32,
}

/// The `IORING_SETUP_*` flags with which a ring can return to a home of any release.
pub const MOVABLE_RING_FLAGS: u32 = 0x1_0f98;

/// Not an operation: the first entry of a ring that lacks its polling thread reads as this.
const WAKE_POLLER: u8 = u8::MAX;
const NOP: u8 = 0;
const WRITEV: u8 = 2;
const WRITE_FIXED: u8 = 5;
const SENDMSG: u8 = 9;
const CONNECT: u8 = 16;
const CLOSE: u8 = 19;
const WRITE: u8 = 23;
const SEND: u8 = 26;
const EPOLL_CTL: u8 = 29;
const SOCKET: u8 = 45;
const URING_CMD: u8 = 46;
const WRITEV_FIXED: u8 = 61;
const URING_CMD128: u8 = 64;
/// The commands that the kernel answers without asking a proxy: `SIOCINQ`, `SIOCOUTQ`,
/// `GETSOCKOPT` and `TX_TIMESTAMP`.
const SOCKET_QUERIES: [u32; 4] = [0, 1, 2, 4];

pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    match call {
        Call::io_uring_setup => setup(args[1], caller),
        _ => enter(args, caller),
    }
}

/// Decides on `io_uring_setup`, given the address of its parameters.
fn setup(params: u64, caller: &dyn Caller) -> Verdict {
    const FLAGS_OFFSET: u64 = 8;
    const SQPOLL: u32 = 2;
    match caller.word(params.wrapping_add(FLAGS_OFFSET)).map(int) {
        Some(flags) if flags & SQPOLL != 0 => Verdict::Home(Cause::Node),
        // With such a ring, the process may be unable to return when a request needs the home.
        Some(flags) if flags & !MOVABLE_RING_FLAGS != 0 => Verdict::PreferHome(Cause::Pins),
        _ => Verdict::Local,
    }
}

/// Decides on `io_uring_enter` by the strictest verdict on the requests that it submits.
fn enter(args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const REGISTERED_RING: u32 = 0x10;
    let [ring, count, _, flags, ..] = args.map(int);
    let queued = |at| caller.queued(ring, flags & REGISTERED_RING != 0, at);
    // A wake-up need not have a count.
    if queued(0).is_some_and(|it| it.opcode == WAKE_POLLER) {
        return Verdict::Home(Cause::Node);
    }
    let requests = (0..count).map_while(queued);
    let verdicts = requests.filter_map(|request| {
        // A ring moves only while it is idle. These requests, which libuv uses, complete at once.
        let pins = !matches!(request.opcode, NOP | EPOLL_CTL) && caller.is_balanced();
        check_request(&request, caller).or(Some(Verdict::PreferHome(Cause::Pins)).filter(|_| pins))
    });
    verdicts.max_by_key(|verdict| matches!(verdict, Verdict::Home(_))).unwrap_or(Verdict::Local)
}

fn check_request(request: &RingRequest, caller: &dyn Caller) -> Option<Verdict> {
    let RingRequest { opcode, fd, is_fixed_file, off, addr, len } = *request;
    let home_if = |is_so: bool| if is_so { Some(Verdict::Home(Cause::Network)) } else { None };
    let like = |call, third| check_proxies(call, &[fd.into(), addr, third, 0, 0, 0], caller);
    match opcode {
        SOCKET => home_if(!caller.has_own_network(fd)),
        URING_CMD | URING_CMD128 if SOCKET_QUERIES.contains(&int(off)) => {
            home_if(is_fixed_file || caller.file(fd) == FileClass::Remote)
        }
        _ if is_fixed_file => None,
        EPOLL_CTL => {
            descriptors::check(Call::epoll_ctl, &[fd.into(), len.into(), off, 0, 0, 0], caller)
        }
        CONNECT => like(Call::connect, off),
        CLOSE => like(Call::close, 0),
        SEND | WRITE | WRITE_FIXED => like(Call::write, len.into()),
        WRITEV | WRITEV_FIXED => like(Call::writev, len.into()),
        SENDMSG => like(Call::sendmsg, 0),
        _ => None,
    }
}
