//! The network namespace of a job that has its own IP address, and the sockets in it.

use core::{marker::PhantomData, mem, ptr::NonNull};

use rust_alloc::vec::Vec;

pub use crate::raw::kpi_backlog as Backlog;
use crate::{
    alloc::{copied_vec, zeroed_vec},
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    module::Unloading,
    raw,
    task::Task,
};

/// The length of [`Socket::state`].
pub const STATE_LEN: usize = size_of::<raw::kpi_inet>();
/// How often the queues of a socket are measured. They grow only if the job is thawed.
const DUMP_TRIES: usize = 4;

/// Which packets pass between the namespace and the network. A gate that was open holds those that
/// cannot come in, until it is open again or another node announces the address.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub enum Gate {
    /// None, not even within the namespace.
    Closed = raw::KPI_GATE_CLOSED,
    /// All but new connections and datagrams from outside.
    Draining = raw::KPI_GATE_DRAINING,
    /// All.
    Open = raw::KPI_GATE_OPEN,
}

/// What has happened to a unicast IP packet that could not pass a gate.
#[derive(Clone, Copy)]
#[repr(u32)]
pub enum Fate {
    /// It had to wait, and then has one of the other fates.
    Held = raw::KPI_PACKET_HELD,
    /// It was sent to the node that has the address.
    Forwarded = raw::KPI_PACKET_FORWARDED,
    /// It has passed when the gate was open again.
    Replayed = raw::KPI_PACKET_REPLAYED,
    /// It is lost.
    Dropped = raw::KPI_PACKET_DROPPED,
    /// It has come early because of [`Address::collect_packets`], and has other fates too.
    Collected = raw::KPI_PACKET_COLLECTED,
}

impl Fate {
    /// The number of such packets at all gates.
    pub fn count(self) -> u64 {
        // SAFETY: a valid index.
        unsafe { raw::kpi_address_packets(self as u32) }
    }
}

/// Waits until the packets that have passed a gate have reached their sockets.
pub fn synchronize() {
    // SAFETY: no preconditions.
    unsafe { raw::kpi_address_synchronize() }
}

/// Removes the gates that have been dropped and still hold or forward packets. It has to be
/// followed by [`crate::task::park::quiesce`].
pub fn unload(_token: &Unloading) {
    // SAFETY: no preconditions.
    unsafe { raw::kpi_address_unload() }
}

/// A TCP or UDP socket, with owned or borrowed buffers.
pub struct Socket<B> {
    /// Its addresses, its state and its sequence numbers.
    pub state: B,
    /// The options that differ from those of a new socket.
    pub options: B,
    /// The received data that the program has not read, or the connections of a listener.
    pub unread: B,
    /// The written data that the peer has not acknowledged.
    pub unsent: B,
}

/// The gate of one namespace. It is removed when this is dropped.
pub struct Address(NonNull<raw::kpi_address>);

// SAFETY: the shim synchronizes all access.
unsafe impl Send for Address {}
// SAFETY: as above.
unsafe impl Sync for Address {}

impl Address {
    /// Puts a gate on the network namespace of a job's init, which must not be the caller's.
    pub fn new(init: &Task, gate: Gate) -> Result<Self> {
        let mut address = core::ptr::null_mut();
        // SAFETY: a live task and a writable pointer.
        Errno::check(unsafe {
            raw::kpi_address_new(init.as_raw(), gate as u32, &raw mut address)
        })?;
        NonNull::new(address).map(Self).ok_or(Errno::EIO)
    }

    /// Takes effect at once, and does not sleep.
    pub fn set_gate(&self, gate: Gate) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_set_gate(self.0.as_ptr(), gate as u32) }
    }

    /// Announces the address behind its closed gate, and keeps incoming packets until that opens.
    /// No other node may answer for the address any more. Does not sleep.
    pub fn collect_packets(&self) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_collect(self.0.as_ptr()) }
    }

    /// Keeps the gate closed after that time, whatever it is set to. `None` cancels this.
    pub fn expire(&self, after: Option<core::time::Duration>) {
        // SAFETY: a live address.
        unsafe {
            raw::kpi_address_expire(self.0.as_ptr(), after.map_or(0, crate::task::current::nanos))
        }
    }

    /// Limits how long a closed gate waits for another node to announce the address, also after
    /// this has been dropped. Does not sleep.
    pub fn hold_for(&self, limit: core::time::Duration) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_hold_for(self.0.as_ptr(), crate::task::current::nanos(limit)) }
    }

    /// Holds all outgoing packets from now on, until they are released.
    pub fn plug(&mut self) -> Result {
        // SAFETY: a live address, to which the caller has exclusive access.
        Errno::check(unsafe { raw::kpi_address_plug(self.0.as_ptr()) }).map(drop)
    }

    /// Lets a plugged address resolve its neighbours behind a closed gate. No other node may answer
    /// for the address meanwhile.
    pub fn set_staying(&self, is_staying: bool) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_set_staying(self.0.as_ptr(), is_staying) }
    }

    /// A mark for the packets that were sent before the gate closed, or 0 if it is not closed.
    pub fn mark(&self) -> u64 {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_mark(self.0.as_ptr()) }
    }

    /// Sends the packets before a mark, unless the address is fenced. Returns whether others wait.
    /// After `u64::MAX`, unacknowledged TCP data counts too. May sleep.
    pub fn release_held(&self, mark: u64) -> bool {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_release_held(self.0.as_ptr(), mark) }
    }

    /// Sleeps until an outgoing packet is held, a signal arrives, or the time has passed.
    pub fn wait_held(&self, us: u32) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_wait_held(self.0.as_ptr(), u64::from(us) * 1000) }
    }

    /// Frees the outgoing packets that are held. Does not sleep.
    pub fn discard_held(&self) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_discard_held(self.0.as_ptr()) }
    }

    /// Tells the network, several times, that the address is on this node. Does not sleep.
    pub fn announce(&self) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_announce(self.0.as_ptr()) }
    }

    /// Whether a [`Dumper`] gets all the state of the connections that have not been accepted.
    pub fn backlog_can_move(&self) -> bool {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_backlog_can_move(self.0.as_ptr()) }
    }

    /// Whether a listener has sent a SYN cookie that is still valid. Only this node can verify it.
    pub fn has_sent_cookies(&self) -> bool {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_has_sent_cookies(self.0.as_ptr()) }
    }

    /// Counts the incoming connections and datagrams that the job has yet to take.
    pub fn backlog(&self) -> Backlog {
        let mut backlog = Backlog::default();
        // SAFETY: a live address and a writable structure.
        unsafe { raw::kpi_address_backlog(self.0.as_ptr(), &raw mut backlog) };
        backlog
    }

    /// Whether it may have an open socket for which the tree of `root` has no descriptor.
    pub fn has_strays(&self, root: &Task) -> bool {
        // SAFETY: a live address and a live task.
        unsafe { raw::kpi_address_has_strays(self.0.as_ptr(), root.as_raw()) }
    }

    /// Aborts its TCP connections and forgets its neighbours, if the gate is closed.
    pub fn purge(&self) {
        // SAFETY: a live address.
        unsafe { raw::kpi_address_purge(self.0.as_ptr()) }
    }

    /// Whether the file is an IPv4 or IPv6 socket of the namespace.
    pub fn has(&self, file: &FileRef) -> bool {
        // SAFETY: a live address and a live file.
        unsafe { raw::kpi_address_has(self.0.as_ptr(), file.as_raw()) }
    }

    /// Recreates a socket. The gate must be closed.
    pub fn restore(&self, socket: Socket<&[u8]>) -> Result<FileRef> {
        let parts = raw_parts(&socket)?;
        let mut file = core::ptr::null_mut();
        // SAFETY: a live address, buffers that the shim only reads, and a writable pointer.
        Errno::check(unsafe {
            raw::kpi_inet_restore(self.0.as_ptr(), &raw const parts, &raw mut file)
        })?;
        // SAFETY: it comes with a reference.
        unsafe { FileRef::from_raw(file) }.ok_or(Errno::EIO)
    }
}

impl Drop for Address {
    fn drop(&mut self) {
        // SAFETY: it is not used again.
        unsafe { raw::kpi_address_free(self.0.as_ptr()) }
    }
}

impl Socket<&[u8]> {
    /// Whether a restore accepts its state.
    pub fn is_valid(&self) -> bool {
        // SAFETY: the buffers outlive the call, and the shim only reads them.
        raw_parts(self).is_ok_and(|parts| unsafe { raw::kpi_inet_is_valid(&raw const parts) })
    }
}

pub(super) fn raw_state(state: &[u8]) -> Result<raw::kpi_inet> {
    let state: [u8; STATE_LEN] = state.try_into().map_err(|_| Errno::EINVAL)?;
    // SAFETY: the structure has only integers.
    Ok(unsafe { mem::transmute::<[u8; STATE_LEN], raw::kpi_inet>(state) })
}

pub(super) fn state_bytes(state: raw::kpi_inet) -> Result<Vec<u8>> {
    // SAFETY: the structure has only integers, and no padding.
    copied_vec(&unsafe { mem::transmute::<raw::kpi_inet, [u8; STATE_LEN]>(state) })
}

/// The shim may only read its buffers.
pub(super) fn raw_parts(socket: &Socket<&[u8]>) -> Result<raw::kpi_inet_parts> {
    Ok(raw::kpi_inet_parts {
        state: raw_state(socket.state)?,
        options: bytes(socket.options.as_ptr().cast_mut(), socket.options.len())?,
        unread: bytes(socket.unread.as_ptr().cast_mut(), socket.unread.len())?,
        unsent: bytes(socket.unsent.as_ptr().cast_mut(), socket.unsent.len())?,
    })
}

fn bytes(at: *mut u8, len: usize) -> Result<raw::kpi_bytes> {
    Ok(raw::kpi_bytes { at, len: u32::try_from(len).map_err(|_| Errno::E2BIG)? })
}

/// Dumps the sockets of a frozen job. It works only in a kernel thread, which uses the address
/// space of the job's init until this is dropped.
pub struct Dumper<'a> {
    raw: NonNull<raw::kpi_inet_dumper>,
    /// Room for the options of one socket.
    options: Vec<u8>,
    address: PhantomData<&'a Address>,
}

impl<'a> Dumper<'a> {
    /// Finds the connections that have been closed, and have more to send.
    pub fn new(address: &'a Address, init: &'a Task) -> Result<Self> {
        Self::with(Some(address), init)
    }

    /// For a job that uses the node's network.
    pub fn of_node(init: &'a Task) -> Result<Self> {
        Self::with(None, init)
    }

    fn with(address: Option<&'a Address>, init: &'a Task) -> Result<Self> {
        let address = address.map_or(core::ptr::null_mut(), |it| it.0.as_ptr());
        let options = zeroed_vec(raw::KPI_INET_OPTIONS_MAX as usize)?;
        let mut dumper = core::ptr::null_mut();
        // SAFETY: the address and the task outlive it.
        Errno::check(unsafe { raw::kpi_inet_dumper_new(address, init.as_raw(), &raw mut dumper) })?;
        NonNull::new(dumper)
            .map(|raw| Self { raw, options, address: PhantomData })
            .ok_or(Errno::EIO)
    }

    /// Dumps an open socket. `ESTALE` unless [`FileRef::is_movable_socket`] holds.
    pub fn socket(&mut self, file: &FileRef) -> Result<Socket<Vec<u8>>> {
        let (dumper, file) = (self.raw.as_ptr(), file.as_raw());
        // SAFETY: a live dumper and a live file; `dump` passes valid buffers.
        dump(&mut self.options, |parts| unsafe { raw::kpi_inet_dump(dumper, file, parts) })
    }

    /// Dumps the connections that have been closed.
    pub fn orphans(&mut self) -> impl Iterator<Item = Result<Socket<Vec<u8>>>> + '_ {
        let dumper = self.raw.as_ptr();
        // SAFETY: a live dumper.
        let count = unsafe { raw::kpi_inet_orphans(dumper) };
        (0..count).map(move |at| {
            // SAFETY: a live dumper; `dump` passes valid buffers.
            dump(&mut [], |out| unsafe { raw::kpi_inet_dump_orphan(dumper, at, out) })
        })
    }
}

impl Drop for Dumper<'_> {
    fn drop(&mut self) {
        // SAFETY: it is not used again, and cannot have left the thread that made it.
        unsafe { raw::kpi_inet_dumper_free(self.raw.as_ptr()) }
    }
}

#[inline(never)]
pub(super) fn dump(
    options: &mut [u8],
    mut fill: impl FnMut(&mut raw::kpi_inet_parts) -> i32,
) -> Result<Socket<Vec<u8>>> {
    let mut parts = raw::kpi_inet_parts::default();
    for _ in 0..DUMP_TRIES {
        let mut unread = zeroed_vec(parts.unread.len as usize)?;
        let mut unsent = zeroed_vec(parts.unsent.len as usize)?;
        parts.options = bytes(options.as_mut_ptr(), options.len())?;
        (parts.unread.at, parts.unsent.at) = (unread.as_mut_ptr(), unsent.as_mut_ptr());
        match Errno::check(fill(&mut parts)) {
            Err(Errno::ENOSPC) => continue,
            other => other?,
        };
        unread.truncate(parts.unread.len as usize);
        unsent.truncate(parts.unsent.len as usize);
        let options = options.get(..parts.options.len as usize).ok_or(Errno::EIO)?;
        let (state, options) = (state_bytes(parts.state)?, copied_vec(options)?);
        return Ok(Socket { state, options, unread, unsent });
    }
    Err(Errno::EBUSY)
}

impl FileRef {
    /// Whether it is a TCP, UDP or routing socket all of whose state a [`Dumper`] gets.
    pub fn is_movable_socket(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_inet_can_move(self.as_raw()) }
    }
}

impl Task {
    /// Whether its job has a process on this node that is not part of its tree.
    pub fn has_others_in_job(&self) -> bool {
        // SAFETY: a live task.
        unsafe { raw::kpi_job_has_others(self.as_raw()) }
    }
}
