//! The system calls that refer to an uncached mapping, whose pages are only at home.
//!
//! The kernel cannot access such memory. Most calls then fail with `EFAULT` before they have any
//! effect, and the module repeats them at home. This file finds the others in advance: those that
//! would lose data, return a short count or another error, or access the memory later.

use super::{calls::Call, int, Syscall};

const FUTEX_WAIT: u32 = 0;
const FUTEX_WAKE: u32 = 1;
const FUTEX_WAIT_BITSET: u32 = 9;
const FUTEX_WAKE_BITSET: u32 = 10;
const FUTEX_WAIT_BITSET_REALTIME: u32 = FUTEX_WAIT_BITSET | 256;
const FUTEX_PRIVATE_FLAG: u32 = 128;
const UIO_MAXIOV: u64 = 1024;

/// The address space of the caller.
pub trait AddressSpace {
    /// Whether any byte of this range is in an uncached mapping.
    fn is_uncached(&self, address: u64, len: u64) -> bool;
    /// Reads a word. `None` if it is not readable here.
    fn word(&self, address: u64) -> Option<u64>;
}

/// The arguments that futex waits and wakes have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Futex {
    /// The address of the futex word.
    pub address: u64,
    /// The value that a wait expects, or the most waiters to wake.
    pub value: u32,
    /// The waits and wakes that match.
    pub bitset: u32,
}

/// The end of a futex wait, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// A time from now.
    After(u64),
    /// A value of the caller's `CLOCK_MONOTONIC`.
    Monotonic(u64),
    /// A value of `CLOCK_REALTIME`.
    Realtime(u64),
}

/// How a call uses uncached memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// It waits on a futex there.
    Wait(Futex, Option<Timeout>),
    /// It wakes the waiters of a futex there.
    Wake(Futex),
    /// It continues an interrupted call, which may be a [`Self::Wait`].
    Restart,
    /// It has a buffer there, and needs the home.
    Buffer,
}

/// Finds out whether a call needs special treatment because of uncached memory.
pub fn check(syscall: &Syscall, space: &dyn AddressSpace) -> Option<Use> {
    match Call::from_number(syscall.number)? {
        Call::futex => futex(&syscall.args, space),
        Call::restart_syscall => Some(Use::Restart),
        call => has_buffer(call, &syscall.args, space).then_some(Use::Buffer),
    }
}

/// Whether a call that [`check`] reports as [`Use::Buffer`] may store to that buffer.
pub fn may_store(syscall: &Syscall) -> bool {
    use Call::{pwrite64, pwritev, pwritev2, sendmsg, sendto, write, writev};
    let call = Call::from_number(syscall.number);
    !matches!(call, Some(write | pwrite64 | writev | pwritev | pwritev2 | sendto | sendmsg))
}

/// Whether such a call has had no effect if it fails with `EFAULT`, unlike a read from a stream.
/// `is_seekable` tells whether a descriptor's data stays unread if it cannot be stored.
pub fn can_repeat(syscall: &Syscall, is_seekable: &dyn Fn(u32) -> bool) -> bool {
    match Call::from_number(syscall.number) {
        Some(Call::pread64 | Call::preadv) => true,
        Some(Call::read | Call::readv | Call::preadv2 | Call::getdents | Call::getdents64) => {
            is_seekable(int(syscall.args[0]))
        }
        _ => false,
    }
}

/// Whether such a call can wait for any time before it stores to its buffer. A cached mapping may
/// have become contested by then.
#[rustfmt::skip]
pub fn stores_late(syscall: &Syscall) -> bool {
    use Call::*;
    matches!(
        Call::from_number(syscall.number),
        Some(read | readv | preadv2 | vmsplice | recvfrom | recvmsg | recvmmsg | accept | accept4
            | epoll_wait | epoll_pwait | epoll_pwait2 | wait4 | waitid | rt_sigtimedwait
            | nanosleep | clock_nanosleep)
    )
}

/// The local kernel rejects invalid arguments, and fails the other operations with `EFAULT`.
fn futex(args: &[u64; 6], space: &dyn AddressSpace) -> Option<Use> {
    let [address, op, value, timespec, _, bitset] = *args;
    if int(op) & FUTEX_PRIVATE_FLAG != 0 || address % 4 != 0 || !space.is_uncached(address, 4) {
        return None;
    }
    let bitset = if matches!(int(op), FUTEX_WAIT | FUTEX_WAKE) { u32::MAX } else { int(bitset) };
    let futex = Some(Futex { address, value: int(value), bitset }).filter(|_| bitset != 0)?;
    let timeout = match int(op) {
        FUTEX_WAKE | FUTEX_WAKE_BITSET => return Some(Use::Wake(futex)),
        FUTEX_WAIT => Timeout::After,
        FUTEX_WAIT_BITSET => Timeout::Monotonic,
        FUTEX_WAIT_BITSET_REALTIME => Timeout::Realtime,
        _ => return None,
    };
    let nanos = if timespec == 0 { None } else { Some(nanos_at(timespec, space)?) };
    Some(Use::Wait(futex, nanos.map(timeout)))
}

fn nanos_at(timespec: u64, space: &dyn AddressSpace) -> Option<u64> {
    const SECOND: u64 = 1_000_000_000;
    let seconds = space.word(timespec).filter(|it| i64::try_from(*it).is_ok())?;
    let nanos = space.word(timespec.wrapping_add(8)).filter(|it| *it < SECOND)?;
    Some(seconds.saturating_mul(SECOND).saturating_add(nanos))
}

fn has_buffer(call: Call, args: &[u64; 6], space: &dyn AddressSpace) -> bool {
    const CLONE_STORES_ID: u64 = 0x1000 | 0x10_0000 | 0x20_0000 | 0x100_0000;
    const MADV_POPULATE: [u32; 2] = [22, 23];
    const MMSGHDR_LEN: u64 = 64;
    let [a, b, c, d, e, f] = *args;
    let range = |address, len| space.is_uncached(address, len);
    let any = |pointers: &[u64]| pointers.iter().any(|it| *it != 0 && range(*it, 1));
    match call {
        Call::read | Call::write | Call::pread64 | Call::pwrite64 | Call::sendto => range(b, c),
        Call::getdents | Call::getdents64 => range(b, int(c).into()),
        Call::recvfrom => range(b, c) || any(&[e, f]),
        Call::getrandom | Call::mlock | Call::mlock2 | Call::mincore => range(a, b),
        Call::madvise => MADV_POPULATE.contains(&int(c)) && range(a, b),
        Call::readv | Call::preadv | Call::preadv2 | Call::vmsplice => in_vectors(b, c, space),
        Call::writev | Call::pwritev | Call::pwritev2 => in_vectors(b, c, space),
        Call::sendmsg | Call::recvmsg => in_message(b, space),
        Call::sendmmsg | Call::recvmmsg => (0..u64::from(int(c)).min(UIO_MAXIOV))
            .any(|index| in_message(b.wrapping_add(index * MMSGHDR_LEN), space)),
        Call::set_tid_address | Call::set_robust_list | Call::rseq => any(&[a]),
        Call::nanosleep | Call::rt_sigtimedwait => any(&[b]),
        Call::epoll_wait | Call::epoll_pwait | Call::epoll_pwait2 => any(&[b]),
        Call::rt_sigaction | Call::rt_sigprocmask | Call::setitimer | Call::ioctl => any(&[c]),
        Call::timer_settime | Call::timerfd_settime | Call::prlimit64 => any(&[d]),
        Call::clock_nanosleep | Call::getsockopt => any(&[d]),
        Call::accept | Call::accept4 => any(&[b, c]),
        Call::wait4 => any(&[b, d]),
        Call::waitid => any(&[c, e]),
        Call::sigaltstack => any(&[field(a, 0, space), b]),
        Call::clone => a & CLONE_STORES_ID != 0 && any(&[c, d]),
        Call::clone3 => any(&[1, 2, 3].map(|index| field(a, index, space))),
        // Their buffers are not worth searching for.
        Call::io_uring_enter | Call::io_submit => range(0, u64::MAX),
        _ => false,
    }
}

/// A word of a structure. If that is unreadable, the call fails before it has an effect.
fn field(structure: u64, index: u64, space: &dyn AddressSpace) -> u64 {
    space.word(structure.wrapping_add(8 * index)).unwrap_or(0)
}

fn in_vectors(iovecs: u64, count: u64, space: &dyn AddressSpace) -> bool {
    let word = |index| field(iovecs, index, space);
    let count = count.min(UIO_MAXIOV);
    space.is_uncached(iovecs, 16 * count)
        || (0..count).any(|index| space.is_uncached(word(2 * index), word(2 * index + 1)))
}

fn in_message(msghdr: u64, space: &dyn AddressSpace) -> bool {
    let [name, name_len, iovecs, count, control, control_len] =
        [0, 1, 2, 3, 4, 5].map(|index| field(msghdr, index, space));
    space.is_uncached(msghdr, 1)
        || space.is_uncached(name, int(name_len).into())
        || space.is_uncached(control, control_len)
        || in_vectors(iovecs, count, space)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARED: u64 = 0x1000;

    /// These words are at address 8, and one uncached page is at [`SHARED`].
    impl AddressSpace for &[u64] {
        fn is_uncached(&self, address: u64, len: u64) -> bool {
            address.max(SHARED) < address.saturating_add(len).min(2 * SHARED)
        }

        fn word(&self, address: u64) -> Option<u64> {
            self.get(usize::try_from(address / 8).ok()?.checked_sub(1)?).copied()
        }
    }

    fn use_of(call: Call, args: [u64; 6], memory: &[u64]) -> Option<Use> {
        let number = (0..1000).find(|it| Call::from_number(*it) == Some(call)).expect("known");
        check(&Syscall { number, args }, &memory)
    }

    #[test]
    fn only_a_read_from_a_file_stores_without_consuming() {
        let [read, write, pread, recvmsg] =
            [0, 1, 17, 47].map(|number| Syscall { number, args: [0; 6] });
        assert_eq!([&read, &write, &pread, &recvmsg].map(may_store), [true, false, true, true]);
        let repeats = |is_so| [&read, &pread, &recvmsg].map(|it| can_repeat(it, &|_| is_so));
        assert_eq!((repeats(false), repeats(true)), ([false, true, false], [true, true, false]));
        assert_eq!([&read, &write, &pread, &recvmsg].map(stores_late), [true, false, false, true]);
    }

    #[test]
    fn shared_waits_and_wakes_are_forwarded() {
        let of = |op, timespec| use_of(Call::futex, [SHARED, op, 3, timespec, 0, 6], &[0, 5]);
        let some = Futex { address: SHARED, value: 3, bitset: 6 };
        let all = Futex { bitset: u32::MAX, ..some };
        assert_eq!(of(0, 0), Some(Use::Wait(all, None)));
        assert_eq!(of(0, 8), Some(Use::Wait(all, Some(Timeout::After(5)))));
        assert_eq!(of(9, 8), Some(Use::Wait(some, Some(Timeout::Monotonic(5)))));
        assert_eq!(of(265, 8), Some(Use::Wait(some, Some(Timeout::Realtime(5)))));
        assert_eq!((of(1, 99), of(10, 99)), (Some(Use::Wake(all)), Some(Use::Wake(some))));
    }

    #[test]
    fn other_futex_calls_are_left_to_the_kernel() {
        let cases = [
            ("local memory", [8, 0, 0, 0, 0, 0]),
            ("private", [SHARED, 128, 0, 0, 0, 0]),
            ("misaligned", [SHARED + 2, 0, 0, 0, 0, 0]),
            ("empty bitset", [SHARED, 9, 0, 0, 0, 0]),
            ("negative time", [SHARED, 0, 0, 8, 0, 0]),
            ("too many nanoseconds", [SHARED, 0, 0, 16, 0, 0]),
            ("requeue", [SHARED, 4, 0, 0, 0, 1]),
        ];
        for (name, args) in cases {
            assert_eq!(use_of(Call::futex, args, &[u64::MAX, 0, 1_000_000_000]), None, "{name}");
        }
    }

    #[test]
    fn finds_buffers_but_ignores_unused_registers() {
        let read = |len| use_of(Call::read, [0, SHARED - 4, len, SHARED, SHARED, SHARED], &[]);
        assert_eq!((read(4), read(5)), (None, Some(Use::Buffer)));
        assert_eq!(use_of(Call::writev, [0, SHARED, 1, 0, 0, 0], &[]), Some(Use::Buffer));
        let receive = |count| {
            use_of(Call::recvmsg, [0, 8, 0, 0, 0, 0], &[0, 0, 56, count, 0, 0, 8, 1, SHARED, 1])
        };
        assert_eq!((receive(1), receive(2)), (None, Some(Use::Buffer)));
    }
}
