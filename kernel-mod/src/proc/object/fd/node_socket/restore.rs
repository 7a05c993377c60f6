//! Recreates all sockets of a job. The caller has the credentials of the first process with one.

use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ckpt::object::fd::{
    inet::{Inet, Role},
    node_socket::{Connection, End, Holder, Place, Set},
};
use kapi::{
    alloc::zeroed_vec,
    fd::file_ref::FileRef,
    net::{
        address::Socket,
        node_socket::{self, Unfinished, Use, PORT_SET_LEN},
    },
    task::{current::CurrentTask, Task},
    Errno, Result,
};
use sched_migrate::table::Table;

use crate::job;

/// The sockets that processes have yet to take.
pub(crate) type Created = Table<Place, FileRef>;

type Made<'a> = Vec<(Place, Unfinished, &'a Inet)>;

/// Fails with `EADDRINUSE` if another program has one of the ports.
#[inline(never)]
pub(crate) fn create(set: &Set, is_trusted: bool) -> Result<Created> {
    end_time_wait(set, is_trusted)?;
    let own = Task::current()?;
    let mut made = Made::new();
    made.try_reserve_exact(set.singles.len() + 2 * set.connections.len())?;
    let connections = |is_queued| {
        let all = (0..).zip(&set.connections);
        all.filter(move |(_, it)| (it.server.holder == Holder::Listener) == is_queued)
    };
    // Each of these needs a temporary listener on a port that may be that of a real one.
    connections(false).try_for_each(|(index, it)| connect(&own, index, it, &mut made))?;
    for (index, saved) in (0..).zip(&set.singles) {
        let socket = single(&own, saved, &mut made).inspect_err(|it| report(saved, *it))?;
        made.push((Place::Single(index), socket, saved));
    }
    connections(true).try_for_each(|(index, it)| connect(&own, index, it, &mut made))?;
    let mut created = Created::new();
    for (place, socket, saved) in made {
        created.insert(place, socket.finish(&saved.state)?)?;
    }
    Ok(created)
}

/// Applies the same replacements to the addresses that the job uses from now on.
#[inline(never)]
pub(crate) fn keep_addresses(current: &CurrentTask, former: &[IpAddr]) -> Result {
    if former.is_empty() || !job::is_arriving() {
        return Ok(());
    }
    let own = Task::current()?;
    current.set_former_addresses(former, |it| replacement(&own, it))
}

/// An earlier run of the job on this node has left such states on its ports.
fn end_time_wait(set: &Set, is_trusted: bool) -> Result {
    let mut ports = zeroed_vec(PORT_SET_LEN)?;
    let needs_port =
        |it: &&Inet| !matches!(it.role(), Role::Datagram | Role::Ended | Role::Routing);
    let mut wanted = set.sockets().filter(needs_port).map(|it| it.local().port()).peekable();
    if wanted.peek().is_none() {
        return Ok(());
    }
    wanted.for_each(|port| ports[usize::from(port / 8)] |= 1 << (port % 8));
    node_socket::end_time_wait(ports.first_chunk().ok_or(Errno::EIO)?, is_trusted)
}

/// The address that stands for one of the old home: the same if this node has it too, or else this
/// node's in the same subnet. The last resort is the loopback, which exposes the job to nobody new.
fn replacement(own: &Task, old: IpAddr) -> IpAddr {
    let is_original = |it: &IpAddr| it.is_ipv4() && loopback_for(*it) == old;
    let original = old.is_loopback().then(|| own.former_addresses().find(is_original));
    match original.flatten().unwrap_or(old) {
        old if old.is_loopback() || own.has_address(old) => old,
        old => own.address_in_subnet_of(old).unwrap_or_else(|| loopback_for(old)),
    }
}

/// Not 127.0.0.1, on which the job may have the same port. A later home can undo this for IPv4.
fn loopback_for(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(it) => Ipv4Addr::from_bits(0x7f80_0000 | it.to_bits() & 0x7f_ffff).into(),
        IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
    }
}

/// Sockets keep a common port when the options that have let them share it are cleared.
#[inline(never)]
fn single(own: &Task, saved: &Inet, made: &mut Made<'_>) -> Result<Unfinished> {
    let state = saved.state_on_node(|it| replacement(own, it))?;
    match Unfinished::create(parts(saved, &state), false) {
        Err(Errno::EADDRINUSE) if made.iter().any(|it| it.2.shares_port_with(saved)) => {}
        result => return result,
    }
    let singles = made.iter_mut().filter(|it| matches!(it.0, Place::Single(_)));
    singles.filter(|it| it.2.shares_port_with(saved)).for_each(|it| it.1.share_port());
    Unfinished::create(parts(saved, &state), true)
}

#[inline(never)]
fn connect<'a>(own: &Task, index: u32, saved: &'a Connection, made: &mut Made<'a>) -> Result {
    let Connection { client, server } = saved;
    let state = |end: &End| end.socket.state_on_node(|it| replacement(own, it));
    let sockets = Unfinished::connect(end(client, &state(client)?), end(server, &state(server)?))
        .inspect_err(|it| report(&client.socket, *it))?;
    let ends = [(Place::Client(index), client), (Place::Server(index), server)];
    for ((place, end), socket) in ends.into_iter().zip(sockets) {
        if let Some(socket) = socket.filter(|_| end.holder == Holder::Process) {
            made.push((place, socket, &end.socket));
        }
    }
    Ok(())
}

fn end<'a>(End { socket, holder }: &'a End, state: &'a [u8]) -> (Socket<&'a [u8]>, Use) {
    let used = match holder {
        Holder::Process => Use::Open,
        Holder::Nobody => Use::Closed,
        Holder::Listener => Use::Unaccepted,
    };
    (parts(socket, state), used)
}

fn parts<'a>(Inet { options, unread, unsent, .. }: &'a Inet, state: &'a [u8]) -> Socket<&'a [u8]> {
    Socket { state, options, unread, unsent }
}

fn report(socket: &Inet, errno: Errno) {
    let (port, to) = (socket.local().port(), socket.peer().map_or(0, |it| it.port()));
    log::warn!("cannot restore the socket with port {port} and peer port {to}: {errno}");
}
