//! The TCP, UDP and routing sockets that a job has in the node's network.

use core::net::{IpAddr, Ipv6Addr};

use rust_alloc::vec::Vec;

use super::address::{dump, raw_parts, raw_state, state_bytes, Socket};
use crate::{
    alloc::collected,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::{current::CurrentTask, Task},
};

/// The length of a bitmap of all ports.
pub const PORT_SET_LEN: usize = raw::KPI_INET_PORT_SET_LEN as usize;

/// Who has one end of a TCP connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Holder {
    /// There is no such socket, or only its `TIME_WAIT` state.
    Nobody,
    /// The open file with this identity.
    Open(usize),
    /// It has been closed, and may have more to send.
    Closed,
    /// A listener has it in its queue.
    Unaccepted,
    /// A listener has yet to complete the handshake.
    HalfOpen,
}

impl FileRef {
    /// Whether it is a TCP, UDP or routing socket in the task's network namespace.
    pub fn is_network_socket_of(&self, task: &Task) -> bool {
        // SAFETY: a live file and a live task.
        unsafe { raw::kpi_inet_is_in_network_of(self.as_raw(), task.as_raw()) }
    }

    /// Whether it is a socket with `SO_BINDTODEVICE`.
    pub fn is_bound_to_device(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_inet_is_bound_to_device(self.as_raw()) }
    }

    /// Whether it is a socket with a port or an option that needs a capability.
    pub fn is_privileged_socket(&self) -> bool {
        // SAFETY: a live file.
        unsafe { raw::kpi_inet_needs_capability(self.as_raw()) }
    }

    /// The [`Socket::state`] of such a socket, without its owner.
    pub fn inet_state(&self) -> Result<Vec<u8>> {
        let mut state = raw::kpi_inet::default();
        // SAFETY: a live file and a writable structure.
        Errno::check(unsafe { raw::kpi_inet_state(self.as_raw(), &raw mut state) })?;
        state_bytes(state)
    }

    /// The state and the connections of a listener.
    pub fn inet_backlog(&self) -> Result<Socket<Vec<u8>>> {
        // SAFETY: a live file; `dump` passes valid buffers.
        dump(&mut [], |out| unsafe { raw::kpi_inet_dump_backlog(self.as_raw(), out) })
    }

    /// Looks for the socket that has the addresses and ports of `state`, in this one's network.
    pub fn find_beside(&self, state: &[u8]) -> Result<Holder> {
        let (names, mut identity) = (raw_state(state)?, 0);
        // SAFETY: a live file, and valid pointers.
        let found =
            unsafe { raw::kpi_inet_find(self.as_raw(), &raw const names, &raw mut identity) };
        Ok(match found {
            raw::KPI_INET_OPEN => Holder::Open(identity as usize),
            raw::KPI_INET_CLOSED => Holder::Closed,
            raw::KPI_INET_UNACCEPTED => Holder::Unaccepted,
            raw::KPI_INET_HALF_OPEN => Holder::HalfOpen,
            _ => Holder::Nobody,
        })
    }

    /// Dumps such a socket without its options. `ESTALE` unless it is closed or unaccepted.
    pub fn dump_beside(&self, state: &[u8]) -> Result<Socket<Vec<u8>>> {
        let names = raw_state(state)?;
        // SAFETY: a live file and a valid pointer; `dump` passes valid buffers.
        dump(&mut [], |out| unsafe {
            raw::kpi_inet_dump_unheld(self.as_raw(), &raw const names, out)
        })
    }
}

fn mapped(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(it) => it.to_ipv6_mapped().octets(),
        IpAddr::V6(it) => it.octets(),
    }
}

impl Task {
    /// Whether a socket of its network can be bound to the address, without `IP_FREEBIND`.
    pub fn has_address(&self, address: IpAddr) -> bool {
        // SAFETY: a live task, and 16 readable bytes.
        unsafe { raw::kpi_inet_has_address(self.as_raw(), mapped(address).as_ptr()) }
    }

    /// The addresses of the interfaces of its network, except link-local ones of IPv6.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        (0..).map_while(|index| {
            let mut bytes = [0; 16];
            // SAFETY: a live task, and 16 writable bytes.
            let exists = unsafe { raw::kpi_inet_address(self.as_raw(), index, bytes.as_mut_ptr()) };
            exists.then(|| Ipv6Addr::from(bytes).to_canonical())
        })
    }

    /// The address of an interface of its network whose subnet contains `other`.
    pub fn address_in_subnet_of(&self, other: IpAddr) -> Option<IpAddr> {
        let mut bytes = mapped(other);
        // SAFETY: a live task, and 16 writable bytes.
        let is_found = unsafe { raw::kpi_inet_address_beside(self.as_raw(), bytes.as_mut_ptr()) };
        is_found.then(|| Ipv6Addr::from(bytes).to_canonical())
    }

    /// The former addresses that [`CurrentTask::set_former_addresses`] has given its job.
    pub fn former_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        (0..).map_while(|index| {
            let mut bytes = [0; 16];
            // SAFETY: a live task, and 16 writable bytes.
            let exists = unsafe { raw::kpi_former_get(self.as_raw(), index, bytes.as_mut_ptr()) };
            exists.then(|| Ipv6Addr::from(bytes).to_canonical())
        })
    }
}

impl CurrentTask {
    /// Makes each of these addresses stand for `present(address)` in the later calls of its job.
    pub fn set_former_addresses(
        &self,
        former: &[IpAddr],
        present: impl Fn(IpAddr) -> IpAddr,
    ) -> Result {
        let pair =
            |it| raw::kpi_former_address { former: mapped(it), present: mapped(present(it)) };
        let all = collected(former.iter().map(|it| Ok::<_, Errno>(pair(*it))))?;
        // SAFETY: that many readable structures.
        Errno::check(unsafe { raw::kpi_former_set(all.as_ptr(), all.len() as u32) }).map(drop)
    }

    /// Makes the close of each of its TCP sockets reset the connection.
    pub fn reset_connections_on_close(&self) {
        // SAFETY: no preconditions.
        unsafe { raw::kpi_inet_reset_on_close() }
    }
}

/// Ends the `TIME_WAIT` states of these local ports in the caller's network. Unless `is_trusted`,
/// that concerns only unprivileged ports and peers on the loopback.
pub fn end_time_wait(ports: &[u8; PORT_SET_LEN], is_trusted: bool) -> Result {
    // SAFETY: the bitmap has the length that the shim expects.
    Errno::check(unsafe { raw::kpi_inet_end_time_wait(ports.as_ptr(), is_trusted) }).map(drop)
}

/// A restored socket that still lets the other sockets of its job share its port and connect to it.
pub struct Unfinished {
    file: FileRef,
    later: raw::kpi_inet_later,
}

/// What becomes of one end of a restored connection.
#[derive(Clone, Copy)]
#[repr(u32)]
pub enum Use {
    /// A process gets it.
    Open = raw::KPI_INET_OPEN,
    /// The caller drops it. It gets another port if its own is taken.
    Closed = raw::KPI_INET_CLOSED,
    /// It stays in the queue of a listener, which must exist. Only for the server's end.
    Unaccepted = raw::KPI_INET_UNACCEPTED,
}

impl Unfinished {
    /// Recreates a socket that is not an end of a live TCP connection, in the caller's network.
    /// With `shares_port`, it is as after [`Self::share_port`] from the start.
    #[inline(never)]
    pub fn create(socket: Socket<&[u8]>, shares_port: bool) -> Result<Self> {
        let (parts, mut file) = (raw_parts(&socket)?, core::ptr::null_mut());
        let mut later = raw::kpi_inet_later::default();
        // SAFETY: buffers that the shim only reads, and writable pointers.
        Errno::check(unsafe {
            raw::kpi_inet_create(&raw const parts, shares_port, &raw mut later, &raw mut file)
        })?;
        // SAFETY: it comes with a reference.
        let file = unsafe { FileRef::from_raw(file) }.ok_or(Errno::EIO)?;
        Ok(Self { file, later })
    }

    /// Gives it the options with which its user could bind another socket to its port.
    pub fn share_port(&mut self) {
        // SAFETY: a live socket that the shim has created, and a writable structure.
        unsafe { raw::kpi_inet_share_port(self.file.as_raw(), &raw mut self.later) }
    }

    /// Recreates a connection within the node, and returns its client and its accepted server.
    #[inline(never)]
    pub fn connect(
        client: (Socket<&[u8]>, Use),
        server: (Socket<&[u8]>, Use),
    ) -> Result<[Option<Self>; 2]> {
        let end = |(socket, used): &(Socket<&[u8]>, Use)| {
            let file = core::ptr::null_mut();
            raw_parts(socket).map(|parts| raw::kpi_inet_end { parts, holder: *used as u64, file })
        };
        let (mut client, mut server) = (end(&client)?, end(&server)?);
        // SAFETY: writable structures, with buffers that the shim only reads.
        let result = unsafe { raw::kpi_inet_connect(&raw mut client, &raw mut server) };
        // SAFETY: each is null or comes with a reference, even after a failure.
        let files = [client.file, server.file].map(|it| unsafe { FileRef::from_raw(it) });
        Errno::check(result)?;
        Ok(files.map(|it| it.map(|file| Self { file, later: raw::kpi_inet_later::default() })))
    }

    /// Gives it the rest of its [`Socket::state`].
    pub fn finish(self, state: &[u8]) -> Result<FileRef> {
        let state = raw_state(state)?;
        // SAFETY: a live socket that the shim has created, and valid pointers.
        unsafe {
            raw::kpi_inet_finish(self.file.as_raw(), &raw const state, &raw const self.later)
        };
        Ok(self.file)
    }
}
