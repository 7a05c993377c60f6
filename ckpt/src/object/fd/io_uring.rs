//! io_uring(7) instances without requests in flight.

use alloc::vec::Vec;

use super::{Description, FileKind, Files};
use crate::bytes::Bytes;
use crate::calls::{Program, Word, Word::Is};
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::id::Pid;
use crate::image::{Reader, Writer};
use crate::limits::{SHARED_LEN_MAX, THREADS_MAX};
use crate::object::creds::flag;

/// The setup flags that every release restores. `IORING_SETUP_CQSIZE`, `CLAMP`, `SUBMIT_ALL`,
/// `COOP_TASKRUN`, `TASKRUN_FLAG`, `SQE128`, `CQE32` and `NO_SQARRAY`.
pub const SETUP_FLAGS: u32 = 0x1_0f98;
/// Those that an image may have. The further ones are `IOPOLL`, `SQPOLL`, `SQ_AFF`, `R_DISABLED`,
/// `SINGLE_ISSUER`, `DEFER_TASKRUN`, `HYBRID_IOPOLL`, `CQE_MIXED`, `SQE_MIXED` and `SQ_REWIND`.
pub const KNOWN_FLAGS: u32 = SETUP_FLAGS | 0x1e_3047;
/// `IORING_SETUP_SQPOLL`.
pub const SQPOLL: u32 = 2;
const SQ_AFF: u32 = 4;
const CQSIZE: u32 = 8;
const R_DISABLED: u32 = 0x40;
const SINGLE_ISSUER: u32 = 0x1000;
/// Among the encoded setup flags: [`Settings`] follow. Release 0.3.0 refuses this unknown flag.
const HAS_SETTINGS: u32 = 1 << 31;
/// The first cluster version that restores more than [`IoUring::is_basic`] instances.
pub const CLUSTER_VERSION: u32 = 11;
/// The issuer of an instance that no thread can use any more.
pub const NO_ISSUER: u32 = u32::MAX;
/// How many instances a thread can register.
const REGISTERED_MAX: usize = 16;

const IO_URING_SETUP: u64 = 425;
const IO_URING_REGISTER: u64 = 427;

/// What an instance may have beyond its flags and queues. Threads are those of the first process
/// that has it open.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// How long its polling thread spins without requests.
    pub poll_idle_ms: u32,
    /// With `IORING_SETUP_SQ_AFF`, the CPU of that thread.
    pub poll_cpu: u32,
    /// The only thread that may submit requests, [`NO_ISSUER`], or 0 if any may.
    pub issuer: u32,
    /// Its timeouts for waiting are on `CLOCK_BOOTTIME`.
    pub uses_boot_time: bool,
    /// The most bounded and unbounded workers, or 0 for the default.
    pub workers_max: [u32; 2],
    /// The threads that have registered it, each with the index that it uses.
    pub registered: Vec<(Pid, u32)>,
}

impl Settings {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        let words = [self.poll_idle_ms, self.poll_cpu, self.issuer];
        words.into_iter().chain(self.workers_max).try_for_each(|it| out.u32(it))?;
        out.u8(self.uses_boot_time.into())?;
        out.list(&self.registered, REGISTERED_MAX * THREADS_MAX, Field::Content, |it, out| {
            out.u32(it.0 .0).and_then(|()| out.u32(it.1))
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            poll_idle_ms: reader.u32()?,
            poll_cpu: reader.u32()?,
            issuer: reader.u32()?,
            workers_max: [reader.u32()?, reader.u32()?],
            uses_boot_time: flag(reader)?,
            registered: reader.list(REGISTERED_MAX * THREADS_MAX, 8, Field::Content, |reader| {
                Ok((Pid(reader.u32()?), reader.u32()?))
            })?,
        })
    }
}

/// An io_uring instance.
#[derive(Debug, PartialEq, Eq)]
pub struct IoUring {
    /// `O_*`.
    pub flags: u32,
    /// `IORING_SETUP_*`.
    pub setup_flags: u32,
    /// The size of the submission queue.
    pub sq_entries: u32,
    /// The size of the completion queue.
    pub cq_entries: u32,
    /// How many submissions the kernel has consumed.
    pub sq_head: u32,
    /// How many completions it has posted.
    pub cq_tail: u32,
    /// The pages of the rings, followed by those of the submission entries. They include entries
    /// that the program has not yet submitted, and completions that it has not yet read.
    pub memory: Bytes,
    /// The rest of its state.
    pub settings: Settings,
}

impl IoUring {
    /// Whether release 0.3.0 can restore it. Only for cluster version 10.
    pub fn is_basic(&self) -> bool {
        self.setup_flags & !SETUP_FLAGS == 0 && self.settings == Settings::default()
    }

    /// Whether the restorer creates it disabled, and the module has to enable it. A polling thread
    /// must take no request before the commit, and the issuer need not be the main thread.
    pub fn is_enabled_late(&self) -> bool {
        self.setup_flags & (SQPOLL | SINGLE_ISSUER) != 0 && self.setup_flags & R_DISABLED == 0
    }

    /// Adds the calls with which a thread registers the instance again, which is open as `fd`.
    pub fn register(&self, calls: &mut Program, fd: u32, thread: Pid) -> Result<(), EncodeError> {
        const REGISTER_RING_FDS: u64 = 20;
        self.settings.registered.iter().filter(|it| it.0 == thread).try_for_each(|(_, index)| {
            register(calls, fd, REGISTER_RING_FDS, &[pair(*index, 0), Is(fd.into())], 1)
        })
    }

    /// Whether the image has the memory of its queues. A few bytes could otherwise make the target
    /// allocate megabytes.
    fn has_memory(&self) -> bool {
        let needed = u64::from(self.sq_entries) * 64 + u64::from(self.cq_entries) * 16;
        usize::try_from(needed).is_ok_and(|needed| needed <= self.memory.len())
    }
}

impl Description for IoUring {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        if self.setup_flags & !KNOWN_FLAGS != 0 {
            return Err(EncodeError::Bound(Field::Flags));
        }
        if !self.has_memory() {
            return Err(EncodeError::Bound(Field::Content));
        }
        let has_settings = self.settings != Settings::default();
        let setup_flags = self.setup_flags | if has_settings { HAS_SETTINGS } else { 0 };
        let sizes = [self.flags, setup_flags, self.sq_entries, self.cq_entries];
        sizes.into_iter().chain([self.sq_head, self.cq_tail]).try_for_each(|it| out.u32(it))?;
        out.string(&self.memory, SHARED_LEN_MAX, Field::Content)?;
        if has_settings {
            self.settings.encode(out)?;
        }
        Ok(())
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (flags, setup_flags) = (reader.u32()?, reader.u32()?);
        if setup_flags & !(KNOWN_FLAGS | HAS_SETTINGS) != 0 {
            return Err(DecodeError::Unknown(Field::Flags));
        }
        let ring = Self {
            flags,
            setup_flags: setup_flags & !HAS_SETTINGS,
            sq_entries: reader.u32()?,
            cq_entries: reader.u32()?,
            sq_head: reader.u32()?,
            cq_tail: reader.u32()?,
            memory: reader.string(SHARED_LEN_MAX, Field::Content)?,
            settings: match setup_flags & HAS_SETTINGS {
                0 => Settings::default(),
                _ => Settings::decode(reader)?,
            },
        };
        if ring.has_memory() {
            Ok(ring)
        } else {
            Err(DecodeError::Bound(Field::Content))
        }
    }

    /// Leaves an empty instance of the same size, which the module fills.
    fn create(&self, calls: &mut Program, fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const REGISTER_IOWQ_MAX_WORKERS: u64 = 19;
        const REGISTER_CLOCK: u64 = 29;
        const CLOCK_BOOTTIME: u64 = 7;
        let Settings { poll_idle_ms, poll_cpu, uses_boot_time, workers_max, .. } = self.settings;
        let added = CQSIZE | if self.is_enabled_late() { R_DISABLED } else { 0 };
        let dropped = match calls.has_cpu {
            _ if calls.omits_pollers => SQPOLL | SQ_AFF,
            Some(has_cpu) if !has_cpu(poll_cpu) => SQ_AFF,
            _ => 0,
        };
        let mut params = [Is(0); 15];
        params[0] = pair(0, self.cq_entries);
        params[1] = pair((self.setup_flags | added) & !dropped, poll_cpu);
        params[2] = pair(poll_idle_ms, 0);
        let params = calls.words(&params)?;
        calls.call(IO_URING_SETUP, &[Is(self.sq_entries.into()), params])?;
        if uses_boot_time {
            register(calls, fd, REGISTER_CLOCK, &[Is(CLOCK_BOOTTIME), Is(0)], 0)?;
        }
        match workers_max {
            [0, 0] => Ok(()),
            [one, two] => register(calls, fd, REGISTER_IOWQ_MAX_WORKERS, &[pair(one, two)], 2),
        }
    }
}

/// Two consecutive fields of 32 bits.
fn pair(first: u32, second: u32) -> Word {
    Is(u64::from(first) | u64::from(second) << 32)
}

fn register(
    calls: &mut Program,
    fd: u32,
    what: u64,
    data: &[Word],
    count: u64,
) -> Result<(), EncodeError> {
    let data = calls.words(data)?;
    calls.call(IO_URING_REGISTER, &[Is(fd.into()), Is(what), data, Is(count)])
}

impl Files {
    /// The io_uring instances that this process creates, each with its first descriptor.
    pub fn rings(&self) -> impl Iterator<Item = (u32, &IoUring)> {
        self.each().filter_map(|(first, kind)| match kind {
            FileKind::IoUring(ring) => Some((first.fd, ring)),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(setup_flags: u32, settings: Settings) -> (IoUring, Vec<u8>) {
        let memory = Bytes::from(alloc::vec![7; 96]);
        let (flags, sq_entries, cq_entries, sq_head, cq_tail) = (2, 1, 2, 5, 5);
        let ring = IoUring {
            flags,
            setup_flags,
            sq_entries,
            cq_entries,
            sq_head,
            cq_tail,
            memory,
            settings,
        };
        let mut out = Writer::default();
        ring.encode(&mut out).expect("a valid ring");
        (ring, out.into_bytes())
    }

    /// Release 0.3.0 reads the same fields up to the memory, and refuses any other flag.
    #[test]
    fn the_previous_release_refuses_what_it_would_misread() {
        let (_, basic) = encoded(SETUP_FLAGS, Settings::default());
        assert!(basic.ends_with(&[7; 96]));
        let limited = Settings { workers_max: [1, 0], ..Settings::default() };
        for (flags, settings) in
            [(SETUP_FLAGS, Settings::default()), (SQPOLL, Settings::default()), (0, limited)]
        {
            let (ring, bytes) = encoded(flags, settings);
            let field = bytes.get(4..).and_then(<[u8]>::first_chunk).expect("its second field");
            let flags = u32::from_le_bytes(*field);
            assert_eq!(flags & !SETUP_FLAGS == 0, bytes == basic);
            assert_eq!(ring.is_basic(), bytes == basic);
        }
    }
}
