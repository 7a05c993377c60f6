//! The socket calls that a proxy cannot carry out. Most depend on which process makes them, and
//! through a proxy that would be the job's init or a kernel worker.

use super::{calls::Call, int, Caller, Cause, FileClass, Verdict};

/// The file name of the daemon's socket. The directory is ignored, because it has several names.
const DAEMON_SOCKET: &[u8] = b"holond.sock";
const AF_UNIX: u16 = 1;
const NETLINK_HEADER_LEN: u64 = 16;
/// A call with more netlink messages or buffers than this goes home without being read further.
const PARTS_MAX: u64 = 16;

/// Decides on `socket`, `connect` and `bind`.
pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    if call == Call::socket {
        return create(args, caller);
    }
    let mut family = [0; 2];
    // A proxy forwards the address to the home. One end of a pair would look for it on this node.
    let is_of_node = caller.file(int(args[0])) == FileClass::Local
        && caller.read(args[1], &mut family)
        && u16::from_le_bytes(family) == AF_UNIX;
    if is_of_node {
        Verdict::Home(Cause::Network).if_balanced(caller)
    } else {
        Verdict::Local
    }
}

fn create(args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const TYPE_MASK: u32 = 0xf;
    const AF_NETLINK: u32 = 16;
    const AF_ALG: u32 = 38;
    const NETLINK_AUDIT: u32 = 9;
    const NETLINK_KOBJECT_UEVENT: u32 = 15;
    let [family, kind, protocol, ..] = args.map(int);
    if caller.is_sandboxed() {
        return Verdict::Home(Cause::Network).if_balanced(caller);
    }
    if caller.can_forward_socket(family, kind & TYPE_MASK, protocol)
        || caller.has_own_network(family)
    {
        return Verdict::Local;
    }
    match (family, protocol) {
        // A job that is not balanced sees the devices of the node that it runs on.
        (AF_NETLINK, NETLINK_KOBJECT_UEVENT) => Verdict::Home(Cause::Network).if_balanced(caller),
        // These work on any node, but keep the process there.
        (AF_NETLINK, NETLINK_AUDIT) | (AF_ALG, _) => Verdict::PreferHome(Cause::Pins),
        _ => Verdict::Home(Cause::Network),
    }
}

/// Whether the kernel would apply a socket ioctl to this node without asking the proxy: those for
/// bridges, VLANs, drivers and wireless devices, and `SIOCGSKNS`.
pub(super) fn bypasses_proxy(request: u32) -> bool {
    matches!(
        request,
        0x8940 | 0x8941 | 0x89a0..=0x89a3 | 0x8982 | 0x8983 | 0x89f0..=0x89ff | 0x8b00..=0x8bff
            | 0x894c
    )
}

/// The verdict if the call connects to the daemon, or sends a netlink message that is not a query.
pub(super) fn check_proxy(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Option<Verdict> {
    let [fd, address, len, ..] = *args;
    let is_netlink = || caller.is_netlink_proxy(int(fd));
    let can_forward = match call {
        // The daemon gives a new job the restrictions of the process that has connected.
        Call::connect => !is_daemon(address, int(len), caller)?,
        Call::write | Call::sendto if is_netlink() => has_only_queries(address, len, len, caller)?,
        Call::writev | Call::pwritev2 if is_netlink() => gathers_queries(address, len, caller)?,
        Call::sendmsg if is_netlink() => {
            const IOV_OFFSET: u64 = 16;
            let (vector, count) = pair(address.checked_add(IOV_OFFSET)?, caller)?;
            gathers_queries(vector, count, caller)?
        }
        Call::sendmmsg => !is_netlink(),
        _ => true,
    };
    if can_forward {
        return None;
    }
    Some(Verdict::Home(Cause::Network))
}

/// None for an argument that the kernel will reject, as in the functions below.
fn is_daemon(address: u64, len: u32, caller: &dyn Caller) -> Option<bool> {
    const SOCKADDR_UN_LEN: usize = 110;
    let mut buffer = [0; SOCKADDR_UN_LEN];
    let name = buffer.get_mut(..usize::try_from(len).ok()?)?;
    if !caller.read(address, name) {
        return None;
    }
    let (family, rest) = name.split_first_chunk()?;
    let path = rest.split(|byte| *byte == 0).next()?;
    let file = path.rsplit(|byte| *byte == b'/').next()?;
    Some(u16::from_le_bytes(*family) == AF_UNIX && file == DAEMON_SOCKET)
}

fn pair(address: u64, caller: &dyn Caller) -> Option<(u64, u64)> {
    caller.word(address).zip(caller.word(address.checked_add(8)?))
}

/// Whether an array of `iovec` has only queries.
fn gathers_queries(vector: u64, count: u64, caller: &dyn Caller) -> Option<bool> {
    const IOVEC_LEN: u64 = 16;
    if count > PARTS_MAX {
        return Some(false);
    }
    let buffer = |at: u64| pair(vector.checked_add(at.checked_mul(IOVEC_LEN)?)?, caller);
    let total = (0..count).try_fold(0, |sum: u64, at| sum.checked_add(buffer(at)?.1))?;
    let (address, len) = buffer(0)?;
    has_only_queries(address, len, total, caller)
}

/// Whether a datagram of `total` bytes has only queries, with all headers in its first buffer.
fn has_only_queries(address: u64, len: u64, total: u64, caller: &dyn Caller) -> Option<bool> {
    let mut offset = 0;
    for _ in 0..PARTS_MAX {
        if total.saturating_sub(offset) < NETLINK_HEADER_LEN {
            return Some(true);
        }
        if len.saturating_sub(offset) < NETLINK_HEADER_LEN {
            break;
        }
        let header = caller.word(address.checked_add(offset)?)?;
        let message_len = u64::from(int(header));
        // The kernel stops here too. `ip` pads its requests with zeros.
        if message_len < NETLINK_HEADER_LEN {
            return Some(true);
        }
        if !is_query(header >> 32 & 0xffff, header >> 48) {
            break;
        }
        offset = offset.checked_add(message_len.next_multiple_of(4))?;
    }
    Some(false)
}

/// Other messages can contain PIDs and descriptors.
fn is_query(kind: u64, flags: u64) -> bool {
    const NLMSG_MIN_TYPE: u64 = 16;
    const SOCK_DIAG_BY_FAMILY: u64 = 20;
    const RTM_GETNSID: u64 = 90;
    const NLM_F_CREATE: u64 = 0x400;
    match kind {
        // Control messages reach no handler.
        ..NLMSG_MIN_TYPE => true,
        // `RTM_NEWADDR` has the same number. It names no process, so a mistake does no harm.
        SOCK_DIAG_BY_FAMILY => flags & NLM_F_CREATE == 0,
        RTM_GETNSID => false,
        // Routing messages are numbered in groups of four: new, delete, get and set.
        _ => kind & 3 == 2,
    }
}
