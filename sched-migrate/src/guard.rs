//! The system call guard: decides where the calls of a process run while it is away from home.
//!
//! Each call either has the same result on every node, is forwarded, or makes the process return
//! home first. One table serves all jobs. It is an allow-list: a call that it does not know takes a
//! process of a balanced job home; see [`Verdict::if_balanced`].
//!
//! This is not a security boundary. A program that changes a path while its call is in progress
//! only gets the answer of the node that it runs on.

pub mod at_home;
mod calls;
mod descriptors;
pub mod displaced;
pub mod files;
mod memory_policy;
mod own_state;
mod pairs;
pub mod paths;
pub mod relatives;
mod ring;
mod sigio;
mod sockets;
pub mod subject;
pub mod sysinfo;
#[cfg(test)]
mod tests;
pub mod uncached;

use calls::{Call, Class};
pub use descriptors::DescriptorChange;
pub use own_state::SHARED_LEN_MAX;
pub use pairs::SEND_BUFFER_MAX;
pub use ring::{RingRequest, MOVABLE_RING_FLAGS};
pub use sigio::O_ASYNC;

/// A system call as the program made it.
#[derive(Clone, Copy, Debug)]
pub struct Syscall {
    /// Its x86-64 number.
    pub number: u32,
    /// Its arguments.
    pub args: [u64; 6],
}

/// Where a call runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// On this node.
    Local,
    /// At home if the process can return, and otherwise on this node.
    PreferHome(Cause),
    /// At home. If the process cannot return, the call fails.
    Home(Cause),
    /// On another node, while the process stays here.
    Forward(Forward),
}

impl Verdict {
    /// Restricts a verdict to balanced jobs, which must not notice moves that nobody has asked for.
    /// In other jobs the call runs on the node where the user has put the process.
    #[must_use]
    pub fn if_balanced(self, caller: &dyn Caller) -> Self {
        if caller.is_balanced() {
            self
        } else {
            Self::Local
        }
    }
}

/// What another node is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forward {
    /// An operation on a file.
    Files(files::Request),
    /// Something that concerns other processes.
    Relatives(relatives::Request),
    /// The tick counter, which `times` returns.
    Ticks,
    /// The memory and the load, which `sysinfo` returns.
    Sysinfo,
}

/// Why a call needs the home. The names appear in events, so they never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It uses a socket in a way that is not forwarded.
    Network,
    /// It uses System V IPC or a POSIX message queue.
    Ipc,
    /// It concerns a process that does not run on this node.
    OtherProcess,
    /// It uses the terminal in a way that may stop it, or changes a process group or session.
    JobControl,
    /// Its path leads to a file of this node's `/proc`, `/sys` or `/dev`.
    NodeFile,
    /// It is an operation that holonfs or remote files do not support.
    FileOperation,
    /// It creates state that cannot migrate.
    Pins,
    /// It reads or changes other state of the machine, or is unknown.
    Node,
}

impl Cause {
    /// All causes, in the order of their numbers.
    const ALL: [(Self, &'static str); 8] = [
        (Self::Network, "network"),
        (Self::Ipc, "ipc"),
        (Self::OtherProcess, "other-process"),
        (Self::JobControl, "job-control"),
        (Self::NodeFile, "node-file"),
        (Self::FileOperation, "file-operation"),
        (Self::Pins, "immovable-state"),
        (Self::Node, "node-state"),
    ];

    /// The number that the module sends to the daemon.
    pub fn number(self) -> u32 {
        (0..).zip(Self::ALL).find(|(_, (cause, _))| *cause == self).map_or(0, |(number, _)| number)
    }

    /// The name of the cause with this number.
    pub fn name_of(number: u32) -> Option<&'static str> {
        Self::ALL.get(usize::try_from(number).ok()?).map(|(_, name)| *name)
    }
}

/// What a descriptor refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileClass {
    /// A terminal on another node.
    Terminal,
    /// A regular file that is forwarded to another node, such as a log shared with the parent.
    RemoteRegular,
    /// Any other remote file, such as a pipe or a socket.
    Remote,
    /// A file of holonfs.
    Holonfs,
    /// An object of this node, or nothing.
    Local,
}

/// The process that makes a call. The guard asks only what the call depends on.
pub trait Caller {
    /// Whether its job is balanced.
    fn is_balanced(&self) -> bool;
    /// Whether it could move to its home with a NUMA memory policy of this mode and node mask.
    fn can_return_with_policy(&self, mode: u32, nodes: u64) -> bool;
    /// Whether this node has all of these CPUs, and it could still return if it were bound to them.
    fn can_bind_to(&self, cpus: &[u8]) -> bool;
    /// Its process ID in the job.
    fn pid(&self) -> u32;
    /// What one of its descriptors refers to.
    fn file(&self, fd: u32) -> FileClass;
    /// The status flags of one of its descriptors, or 0 if that is not open.
    fn file_flags(&self, fd: u32) -> u32;
    /// More about one of its descriptors, if that is open. `ioctl` is the request of such a call.
    fn descriptor(&self, fd: u32, ioctl: Option<u32>) -> Option<files::Descriptor>;
    /// Whether the process or thread with this ID runs on this node. The job's init does not count.
    fn runs_here(&self, id: u32) -> bool;
    /// Whether its parent on this node is its real one.
    fn has_parent_here(&self) -> bool;
    /// Whether this step would take a process out of its tree, although they share state with
    /// which neither could then move.
    fn splits_shared_state(&self, step: relatives::Detachment) -> bool;
    /// Whether one of its descriptors is an end of a socket pair of this node that can still move.
    fn is_socket_pair(&self, fd: u32) -> bool;
    /// Whether one of its descriptors is a proxy for a netlink socket.
    fn is_netlink_proxy(&self, fd: u32) -> bool;
    /// The magic number of the home's file system that has a file of holonfs, if the home tells it.
    fn home_fs_type(&self, fd: u32) -> Option<u64>;
    /// Whether its sockets of this family belong to an address of its job, and so to this node.
    fn has_own_network(&self, family: u32) -> bool;
    /// Whether a proxy can stand for a socket of this family, type and protocol.
    fn can_forward_socket(&self, family: u32, kind: u32, protocol: u32) -> bool;
    /// Whether it is confined or has namespaces of its own, so that it gets no new proxies.
    fn is_sandboxed(&self) -> bool;
    /// Whether it has almost as many descriptors as a move can carry, with those in flight.
    fn is_near_descriptor_limit(&self) -> bool;
    /// The same for the processes or the threads of its tree.
    fn is_near_task_limit(&self) -> bool;
    /// Counts this much further anonymous shared memory, if a move can still copy its tree's.
    fn reserve_shared(&self, len: u64) -> bool;
    /// Whether this change would keep its tree from moving.
    fn is_pinned_by(&self, change: DescriptorChange) -> bool;
    /// Whether it is the main thread of a process that has others.
    fn leads_other_threads(&self) -> bool;
    /// Whether its process has further threads.
    fn has_other_threads(&self) -> bool;
    /// The user and group IDs with which it accesses files, unless it is in a sandbox.
    fn file_ids(&self) -> Option<(u32, u32)>;
    /// Whether it has children.
    fn has_children(&self) -> bool;
    /// Whether the process with this ID has children in its process group, and does not lead that.
    fn would_leave_children(&self, pid: u32) -> bool;
    /// A request that one of its io_uring instances has queued, counted from the queue's head.
    fn queued(&self, ring: u32, is_registered: bool, index: u32) -> Option<RingRequest>;
    /// Fills a buffer from its memory. Returns false if that is not readable.
    fn read(&self, address: u64, buffer: &mut [u8]) -> bool;
    /// Reads a word of its memory.
    fn word(&self, address: u64) -> Option<u64> {
        let mut bytes = [0; 8];
        self.read(address, &mut bytes).then(|| u64::from_le_bytes(bytes))
    }
}

/// Decides where a call runs, when it enters the kernel.
pub fn check(syscall: &Syscall, caller: &dyn Caller) -> Verdict {
    let (args, unknown) = (&syscall.args, Verdict::Home(Cause::Node));
    let Some(call) = Call::from_number(syscall.number) else { return unknown.if_balanced(caller) };
    if let Some(verdict) = check_proxies(call, args, caller) {
        return verdict;
    }
    let verdict = match call.class() {
        Class::Sysinfo if !caller.is_sandboxed() => {
            Verdict::Forward(Forward::Sysinfo).if_balanced(caller)
        }
        Class::Local | Class::Sysinfo => Verdict::Local,
        Class::Files => files::check(call, args, caller),
        Class::OwnState => own_state::check(call, args, caller),
        Class::Relatives => relatives::check(call, args, caller),
        Class::Ring => ring::check(call, args, caller),
        Class::Sockets => sockets::check(call, args, caller),
        Class::Ticks => Verdict::Forward(Forward::Ticks),
        Class::IfBalanced(verdict) => verdict.if_balanced(caller),
        Class::PreferHome(cause) => Verdict::PreferHome(cause),
        Class::Home(cause) => Verdict::Home(cause),
    };
    match verdict {
        Verdict::Local => own_state::check_descriptors(call, caller)
            .or_else(|| sigio::check_owner(call, args, caller))
            .or_else(|| pairs::check(call, args, caller))
            .or_else(|| descriptors::check(call, args, caller))
            .unwrap_or(verdict),
        _ => verdict,
    }
}

/// The verdict on a call that a proxy cannot carry out.
fn check_proxies(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Option<Verdict> {
    sigio::check(call, args, caller).or_else(|| sockets::check_proxy(call, args, caller))
}

/// The name of a system call, if the guard knows it.
pub fn call_name(number: u32) -> Option<&'static str> {
    Call::from_number(number).map(Call::name)
}

/// An argument of type `int`. The kernel ignores the upper half of its register.
fn int(argument: u64) -> u32 {
    u32::try_from(argument & u64::from(u32::MAX)).unwrap_or(u32::MAX)
}
