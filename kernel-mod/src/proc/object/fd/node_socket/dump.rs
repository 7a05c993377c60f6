//! Dumps the sockets of a frozen job.
//!
//! No gate stops the kernel from passing data between them meanwhile. A sender keeps each byte
//! until the receiver has it, so nothing is missed if the receiver is dumped later. For the other
//! direction of a connection, the sequence numbers show whether the dump has to be repeated.

use ckpt::object::{
    fd::{
        inet::{Inet, Role},
        node_socket::{Connection, End, Holder, NodeSocket, Place, Set, Source},
        FileKind,
    },
    former_addresses::FormerAddresses,
};
use kapi::{fd::file_ref::FileRef, net::address::Dumper, task::Task, Errno, Result};
use sched_migrate::table::Table;

use super::{all, client_of, inet, is_privileged, peer_of, sends_outside, state_of, Peer};
use crate::proc::types::tree::{Member, ProcessTree};

/// How often a connection is dumped while its data keeps flowing. Its buffers soon stop that.
const TRIES_MAX: usize = 16;

/// The sockets of a job, until they are described.
#[derive(Default)]
pub(crate) struct Dumped {
    set: Set,
    /// By file identity.
    places: Table<usize, Place>,
    /// The index of the process whose description has the set.
    creator: Option<u16>,
}

impl Dumped {
    /// Describes a file of the process with the index `member`, if it is one of these sockets.
    pub(crate) fn describe(&mut self, file: &FileRef, member: u16) -> Option<FileKind> {
        let place = *self.places.get(file.identity())?;
        let source = match self.creator {
            Some(creator) => Source::Member(creator),
            None => Source::Here(core::mem::take(&mut self.set)),
        };
        self.creator.get_or_insert(member);
        Some(FileKind::NodeSocket(NodeSocket { flags: file.info().flags, place, source }))
    }
}

/// Fails with `ESTALE` if the next inspection may find a blocker.
#[inline(never)]
pub(crate) fn dump(tree: &ProcessTree, init: &Task) -> Result<Dumped> {
    let mut open = Table::new();
    all(tree).try_for_each(|file| open.insert(file.identity(), file))?;
    if open.is_empty() {
        return Ok(Dumped::default());
    }
    let (dumper, dumped) = (Dumper::of_node(init)?, Dumped::default());
    let mut survey = Survey { tree, open: &open, dumper, dumped };
    // These come first, so that their connections keep the order of their queues.
    for (_, file) in open.iter() {
        if state_of(file)?.role() == Role::Listener {
            survey.add_listener(file)?;
        }
    }
    open.iter().try_for_each(|(_, file)| survey.add(file))?;
    if !is_privileged(tree) {
        survey.dumped.set.sockets_mut().for_each(Inet::drop_privileges);
    }
    Ok(survey.dumped)
}

/// The addresses that the job's sockets have on this home, and have had on earlier ones.
#[inline(never)]
pub(crate) fn addresses(tree: &ProcessTree, member: &Member) -> Result<FormerAddresses> {
    let mut known = FormerAddresses::default();
    if !tree.copies_state || tree.all.first().is_none_or(|root| root.process != member.process) {
        return Ok(known);
    }
    member.task.former_addresses().try_for_each(|it| known.add(it))?;
    for file in all(tree) {
        let socket = state_of(file)?;
        if socket.role() != Role::Routing {
            known.add(socket.local().ip())?;
        }
        // Its clients in the job may have been told any of them, and connect only later.
        if socket.role() == Role::Listener && socket.local().ip().is_unspecified() {
            member.task.addresses().try_for_each(|it| known.add(it))?;
        }
    }
    Ok(known)
}

struct Survey<'a> {
    tree: &'a ProcessTree,
    /// By file identity.
    open: &'a Table<usize, &'a FileRef>,
    dumper: Dumper<'a>,
    dumped: Dumped,
}

impl<'a> Survey<'a> {
    fn file(&self, identity: usize) -> Result<&'a FileRef> {
        self.open.get(identity).copied().ok_or(Errno::ESTALE)
    }

    fn require_reset(&self) -> Result {
        self.tree.sockets.resets_connections.then_some(()).ok_or(Errno::ESTALE)
    }

    #[inline(never)]
    fn add_listener(&mut self, file: &FileRef) -> Result {
        let listener = inet(self.dumper.socket(file)?);
        for pending in listener.pending() {
            let pending = pending?;
            match client_of(self.tree, file, &pending)? {
                Peer::Open(identity) => self.add(self.file(identity)?)?,
                Peer::Closed => self.add_unaccepted(file, pending.socket, true)?,
                Peer::Gone => self.add_unaccepted(file, pending.socket, false)?,
                _ if pending.is_connected => self.require_reset()?,
                // Its client will send the SYN again.
                _ => {}
            }
        }
        self.add_single(file, listener)
    }

    /// Adds a connection whose client has closed it before it was accepted.
    #[inline(never)]
    fn add_unaccepted(&mut self, listener: &FileRef, mut server: Inet, has_more: bool) -> Result {
        let mut client = server.opposite()?;
        if has_more {
            client = inet(listener.dump_beside(&client.state)?);
            // A half-open connection cannot be dumped like this, and has received nothing.
            server = listener.dump_beside(&server.state).map_or(server, inet);
        }
        let client = End { socket: client, holder: Holder::Nobody };
        let joined = Connection::of(client, End { socket: server, holder: Holder::Listener })?;
        self.push(joined.ok_or(Errno::ESTALE)?.0).map(drop)
    }

    /// Adds a socket and its peer, unless it has been added.
    #[inline(never)]
    fn add(&mut self, file: &FileRef) -> Result {
        if self.dumped.places.get(file.identity()).is_some() {
            return Ok(());
        }
        for _ in 0..TRIES_MAX {
            let own = inet(self.dumper.socket(file)?);
            let peer = match own.role() {
                Role::Connecting | Role::Connection => peer_of(self.tree, file, &own)?,
                Role::Datagram if sends_outside(self.tree, &own) => Peer::Outside,
                // Its own address shows the restore that the peer is the job's.
                Role::Datagram if !own.is_on_loopback() => return self.push_single(file, own),
                _ => return self.add_single(file, own),
            };
            if peer != Peer::Outside {
                match self.add_connection(file, own, peer) {
                    Err(Errno::EAGAIN) => continue,
                    result => return result,
                }
            }
            // The peer may have vanished because its last segment has arrived since the dump.
            let now = state_of(file)?;
            if (now.role(), now.has_fin()) == (own.role(), own.has_fin()) {
                return self.require_reset().and_then(|()| self.add_single(file, own));
            }
        }
        Err(Errno::ESTALE)
    }

    fn add_single(&mut self, file: &FileRef, mut socket: Inet) -> Result {
        socket.isolate();
        self.push_single(file, socket)
    }

    fn push_single(&mut self, file: &FileRef, socket: Inet) -> Result {
        let singles = &mut self.dumped.set.singles;
        singles.try_reserve(1)?;
        self.dumped.places.insert(file.identity(), Place::Single(singles.len() as u32))?;
        singles.push(socket);
        Ok(())
    }

    /// Fails with `EAGAIN` if `own` is outdated.
    #[inline(never)]
    fn add_connection(&mut self, file: &FileRef, own: Inet, peer: Peer) -> Result {
        let opposite = own.opposite()?;
        let unheld = || match file.dump_beside(&opposite.state) {
            Err(Errno::ESTALE) => Err(Errno::EAGAIN),
            dumped => dumped.map(inet),
        };
        let (socket, holder) = match peer {
            Peer::Open(identity) => {
                (inet(self.dumper.socket(self.file(identity)?)?), Holder::Process)
            }
            Peer::Unaccepted => (unheld()?, Holder::Listener),
            Peer::Closed => (unheld()?, Holder::Nobody),
            Peer::Expected => (opposite, Holder::Listener),
            Peer::Gone | Peer::Outside => (opposite, Holder::Nobody),
        };
        if socket.role() != Role::Connection {
            return Err(Errno::EAGAIN);
        }
        let own = End { socket: own, holder: Holder::Process };
        let (joined, is_client) =
            Connection::of(own, End { socket, holder })?.ok_or(Errno::EAGAIN)?;
        let index = self.push(joined)?;
        let (client, server) = (Place::Client(index), Place::Server(index));
        let (own, other) = if is_client { (client, server) } else { (server, client) };
        if let Peer::Open(identity) = peer {
            self.dumped.places.insert(identity, other)?;
        }
        Ok(self.dumped.places.insert(file.identity(), own)?)
    }

    /// Returns its index.
    fn push(&mut self, connection: Connection) -> Result<u32> {
        let all = &mut self.dumped.set.connections;
        all.try_reserve(1)?;
        all.push(connection);
        Ok(all.len() as u32 - 1)
    }
}
