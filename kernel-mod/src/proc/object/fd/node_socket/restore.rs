//! Recreates all sockets of a job. The caller has the credentials of the first process with one.

use alloc::vec::Vec;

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
    Errno, Result,
};
use sched_migrate::table::Table;

/// The sockets that processes have yet to take.
pub(crate) type Created = Table<Place, FileRef>;

type Made<'a> = Vec<(Place, Unfinished, &'a Inet)>;

/// Fails with `EADDRINUSE` if another program has one of the ports.
#[inline(never)]
pub(crate) fn create(set: &Set, is_trusted: bool) -> Result<Created> {
    end_time_wait(set, is_trusted)?;
    let mut made = Made::new();
    made.try_reserve_exact(set.singles.len() + 2 * set.connections.len())?;
    let connections = |is_queued| {
        let all = (0..).zip(&set.connections);
        all.filter(move |(_, it)| (it.server.holder == Holder::Listener) == is_queued)
    };
    // Each of these needs a temporary listener on a port that may be that of a real one.
    connections(false).try_for_each(|(index, it)| connect(index, it, &mut made))?;
    for (index, saved) in (0..).zip(&set.singles) {
        let socket = Unfinished::create(parts(saved)).inspect_err(|it| report(saved, *it))?;
        made.push((Place::Single(index), socket, saved));
    }
    connections(true).try_for_each(|(index, it)| connect(index, it, &mut made))?;
    let mut created = Created::new();
    for (place, socket, saved) in made {
        created.insert(place, socket.finish(&saved.state)?)?;
    }
    Ok(created)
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

#[inline(never)]
fn connect<'a>(index: u32, saved: &'a Connection, made: &mut Made<'a>) -> Result {
    let Connection { client, server } = saved;
    let sockets = Unfinished::connect(end(client), end(server))
        .inspect_err(|it| report(&client.socket, *it))?;
    let ends = [(Place::Client(index), client), (Place::Server(index), server)];
    for ((place, end), socket) in ends.into_iter().zip(sockets) {
        if let Some(socket) = socket.filter(|_| end.holder == Holder::Process) {
            made.push((place, socket, &end.socket));
        }
    }
    Ok(())
}

fn end(End { socket, holder }: &End) -> (Socket<&[u8]>, Use) {
    let used = match holder {
        Holder::Process => Use::Open,
        Holder::Nobody => Use::Closed,
        Holder::Listener => Use::Unaccepted,
    };
    (parts(socket), used)
}

fn parts(Inet { state, options, unread, unsent, .. }: &Inet) -> Socket<&[u8]> {
    Socket { state, options, unread, unsent }
}

fn report(socket: &Inet, errno: Errno) {
    let (port, to) = (socket.local().port(), socket.peer().map_or(0, |it| it.port()));
    log::warn!("cannot restore the socket with port {port} and peer port {to}: {errno}");
}
