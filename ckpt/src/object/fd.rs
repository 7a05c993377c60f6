//! The descriptor table of a process, and the open file descriptions that it refers to.
//!
//! The freeze image has the whole table, so descriptors may open and close until the freeze. The
//! manifest lists only those that are slow to open, which the target opens ahead.
//!
//! Each kind of description has a file here, and one of the same name in the module's
//! `proc/object/fd`.

pub mod epoll;
pub mod eventfd;
mod fdinfo;
pub mod fifo;
pub mod handle;
pub mod hung_up;
pub mod inet;
pub mod inotify;
pub mod io_uring;
pub mod kernel_file;
pub mod node_socket;
pub mod path;
pub mod pidfd;
pub mod pipe;
pub mod pty;
pub mod remote;
pub mod signalfd;
pub mod socket;
pub mod timerfd;
pub mod unix;

use alloc::{collections::TryReserveError, vec::Vec};

use super::creds::flag;
use crate::calls::Program;
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{FDS_MAX, FD_NUMBER_MAX};

/// `O_APPEND`, `O_NONBLOCK` and `O_NOATIME`, which the target can change on an open file.
const CHANGEABLE_FLAGS: u32 = 0o2000 | 0o4000 | 0o1_000_000;

/// A kind of open file description.
pub(crate) trait Description: Sized {
    /// Whether [`Self::create`] makes it. The module opens all other kinds.
    const IS_CREATED: bool = false;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError>;

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Adds the system calls that create it. They leave one new descriptor, which is `fd`.
    fn create(&self, _calls: &mut Program, _fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        Ok(())
    }

    /// The `O_*` flags and the position that the module gives the file once it has it.
    fn settings(&self) -> Option<(u32, Option<u64>)> {
        None
    }

    /// Whether a file that was opened for `earlier` can stand for this one.
    fn can_reuse(&self, _earlier: &Self) -> bool {
        false
    }
}

macro_rules! file_kinds {
    ($($(#[$doc:meta])* $number:literal $name:ident($description:ty),)+) => {
        /// How the target gets an open file description.
        #[derive(Debug, PartialEq, Eq)]
        pub enum FileKind {
            $($(#[$doc])* $name($description),)+
        }

        impl FileKind {
            /// Whether the restorer creates it with system calls.
            pub fn is_created(&self) -> bool {
                match self {
                    $(Self::$name(_) => <$description>::IS_CREATED,)+
                }
            }

            /// The `O_*` flags to give the file, and its position if it has one. `None` if opening
            /// it leaves nothing to set.
            pub fn settings(&self) -> Option<(u32, Option<u64>)> {
                match self {
                    $(Self::$name(it) => it.settings(),)+
                }
            }

            fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
                match self {
                    $(Self::$name(it) => out.u8($number).and_then(|()| it.encode(out)),)+
                }
            }

            fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                match reader.u8()? {
                    $($number => <$description>::decode(reader).map(Self::$name),)+
                    _ => Err(DecodeError::Unknown(Field::FileKind)),
                }
            }

            fn create(
                &self,
                calls: &mut Program,
                fd: u32,
                now: &Clocks,
            ) -> Result<(), EncodeError> {
                match self {
                    $(Self::$name(it) => it.create(calls, fd, now),)+
                }
            }

            fn can_reuse(&self, earlier: &Self) -> bool {
                match (self, earlier) {
                    $((Self::$name(it), Self::$name(earlier)) => it.can_reuse(earlier),)+
                    _ => false,
                }
            }
        }
    };
}

file_kinds! {
    /// By opening a path of the job's file system.
    1 Path(path::Path),
    /// Through a proxy: the description stays where it is.
    2 Remote(remote::Remote),
    /// By opening a device that is the same on every node.
    3 Device(path::Device),
    /// By adopting an open file of the job's home, because no path leads to the file any more.
    4 Handle(handle::Handle),
    /// From an earlier process of the tree, which has it open too.
    5 Shared(Earlier),
    /// By creating a pipe, all of whose ends are in the tree.
    6 Pipe(pipe::Pipe),
    /// By opening such a pipe once more.
    7 PipeEnd(pipe::PipeEnd),
    /// By creating an eventfd.
    8 EventFd(eventfd::EventFd),
    /// By creating a timerfd.
    9 TimerFd(timerfd::TimerFd),
    /// By creating a signalfd.
    10 SignalFd(signalfd::SignalFd),
    /// By opening a pidfd for a process of the tree.
    11 PidFd(pidfd::PidFd),
    /// By creating an epoll instance.
    12 Epoll(epoll::Epoll),
    /// By creating a Unix socket pair, both of whose ends are in the tree.
    13 SocketPair(socket::Pair),
    /// From the process that has created the pair.
    14 SocketPairEnd(socket::PairEnd),
    /// By creating an io_uring instance.
    15 IoUring(io_uring::IoUring),
    /// By opening the copy of a named pipe on the job's new home.
    16 Fifo(fifo::Fifo),
    /// By creating a TCP or UDP socket on the job's own address.
    17 Inet(inet::Inet),
    /// By creating a process with a pidfd, and reaping it.
    18 ReapedPidFd(pidfd::Reaped),
    /// By opening a file of `/proc` or `/sys` again. Since cluster version 9.
    24 KernelFile(kernel_file::KernelFile),
    /// By creating a terminal and hanging it up. Since cluster version 9.
    30 HungUpTerminal(hung_up::HungUp),
    /// By creating a Unix socket of a whole job. Since cluster version 9.
    31 UnixSocket(unix::Socket),
    /// By creating an inotify instance. Since cluster version 9.
    32 Inotify(inotify::Inotify),
    /// By creating the sockets that a whole job has in the node's network. Since version 10.
    33 NodeSocket(node_socket::NodeSocket),
    /// By creating a pseudoterminal. Since cluster version 10.
    35 PtyMaster(pty::Master),
    /// By opening the slave of such a terminal. Since cluster version 10.
    36 PtySlave(pty::Slave),
    /// By opening the pidfd of a reaped process once more. Since cluster version 10.
    37 ReopenedPidFd(pidfd::Reopened),
}

/// A description that comes earlier in a tree's image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Earlier {
    /// Which process has it.
    pub member: u16,
    /// Its index there.
    pub group: u32,
}

impl Description for Earlier {
    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u16(self.member)?;
        out.u32(self.group)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { member: reader.u16()?, group: reader.u32()? })
    }
}

/// A descriptor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fd {
    /// Its number.
    pub fd: u32,
    /// The index of its description. Descriptors with the same one share its position.
    pub group: u32,
    /// Whether an exec closes it.
    pub cloexec: bool,
}

/// Open files of a process.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Files {
    /// The open file descriptions, in the order of their first descriptors.
    pub descriptions: Vec<FileKind>,
    /// The descriptors in ascending order.
    pub fds: Vec<Fd>,
}

impl Files {
    /// Each description with its first descriptor.
    pub fn each(&self) -> impl Iterator<Item = (&Fd, &FileKind)> {
        let mut next = 0;
        let first = self.fds.iter().filter(move |fd| {
            let is_first = fd.group == next;
            next += u32::from(is_first);
            is_first
        });
        first.zip(&self.descriptions)
    }

    /// The first descriptor of a description.
    pub fn number_of(&self, group: u32) -> Option<u32> {
        // Each earlier description has a descriptor before it.
        self.fds
            .iter()
            .skip(usize::try_from(group).ok()?)
            .find(|fd| fd.group == group)
            .map(|fd| fd.fd)
    }

    /// Whether the number is a descriptor.
    pub fn has(&self, fd: u32) -> bool {
        self.group_of(fd).is_some()
    }

    /// The lowest number that is not a descriptor.
    pub fn first_unused(&self) -> u32 {
        (0..).zip(&self.fds).take_while(|(number, it)| it.fd == *number).map(|_| 1).sum()
    }

    /// All numbers that are not descriptors, ascending.
    pub(crate) fn unused(&self) -> impl Iterator<Item = u32> + '_ {
        (0..u32::MAX).filter(|fd| self.group_of(*fd).is_none())
    }

    /// In a manifest's table: the index of the description that was opened ahead for the descriptor
    /// `fd`, if it can stand for what that descriptor is now.
    pub fn prepared(&self, fd: u32, now: &FileKind) -> Option<usize> {
        let group = self.group_of(fd)?;
        now.can_reuse(self.descriptions.get(group)?).then_some(group)
    }

    fn group_of(&self, fd: u32) -> Option<usize> {
        let index = self.fds.binary_search_by_key(&fd, |it| it.fd).ok()?;
        usize::try_from(self.fds.get(index)?.group).ok()
    }

    /// For each description, the events for which [`Self::connect`] adds it to epoll instances.
    pub fn watched_events(&self) -> Result<Vec<u32>, TryReserveError> {
        let mut all = Vec::new();
        all.try_reserve_exact(self.descriptions.len())?;
        all.resize(self.descriptions.len(), 0);
        for kind in &self.descriptions {
            let FileKind::Epoll(epoll) = kind else { continue };
            for item in epoll.items.iter().filter(|it| it.source.is_none()) {
                if let Some(events) = self.group_of(item.fd).and_then(|group| all.get_mut(group)) {
                    *events |= item.events;
                }
            }
        }
        Ok(all)
    }

    /// Adds the calls that create the descriptions for which [`FileKind::is_created`] holds. They
    /// get consecutive descriptors from `first` on, so all of those must be free.
    pub fn create(&self, calls: &mut Program, first: u32, now: &Clocks) -> Result<(), EncodeError> {
        let created = self.descriptions.iter().filter(|kind| kind.is_created());
        (first..).zip(created).try_for_each(|(fd, kind)| kind.create(calls, fd, now))
    }
}

impl Record for Files {
    const KIND: Kind = Kind::Files;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        let mut used = 0;
        let mut next_fd = 0;
        for fd in &self.fds {
            if fd.fd < next_fd || fd.fd >= FD_NUMBER_MAX {
                return Err(Field::Fd);
            }
            next_fd = fd.fd + 1;
            // Groups are numbered in the order of their first descriptors.
            match fd.group {
                group if group < used => {}
                group if group == used => used += 1,
                _ => return Err(Field::FdGroup),
            }
        }
        match usize::try_from(used) == Ok(self.descriptions.len()) {
            true => Ok(()),
            false => Err(Field::FdGroup),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.descriptions, FDS_MAX, Field::FdGroup, FileKind::encode)?;
        out.list(&self.fds, FDS_MAX, Field::Fd, |fd, out| {
            out.u32(fd.fd)?;
            out.u32(fd.group)?;
            out.u8(u8::from(fd.cloexec))
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let descriptions = reader.list(FDS_MAX, 7, Field::FdGroup, FileKind::decode)?;
        let fds = reader.list(FDS_MAX, 9, Field::Fd, |reader| {
            Ok(Fd { fd: reader.u32()?, group: reader.u32()?, cloexec: flag(reader)? })
        })?;
        Ok(Self { descriptions, fds })
    }
}

/// Reads a file position, which the kernel keeps in a signed number.
fn position(reader: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let position = reader.u64()?;
    i64::try_from(position).map(|_| position).map_err(|_| DecodeError::Bound(Field::Position))
}
