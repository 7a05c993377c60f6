//! Dumps the TCP and UDP sockets that move with a job's own address ([`crate::job::address`]).

use alloc::vec::Vec;

use ckpt::{
    object::fd::inet::{self, Inet},
    Bytes,
};
use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    net::address::{self, Dumper, Socket},
    task::Task,
    Errno, Result,
};
use sched_migrate::{eligible::Fact, table::Table};

use super::fd::node_socket;
use crate::proc::types::tree::ProcessTree;

const _: () = assert!(inet::STATE_LEN == address::STATE_LEN);

/// Why a socket of the job's address keeps its tree from moving.
pub(crate) fn blocker(tree: &ProcessTree, file: &FileRef) -> Option<Fact> {
    match () {
        () if !tree.takes_address => Some(Fact::AddressSplit),
        () if !file.is_movable_socket() => Some(Fact::AddressSocket),
        () => tree.is_used_outside(file).then_some(Fact::AddressSocketShared),
    }
}

/// The network sockets that a frozen tree has open and takes along.
#[derive(Default)]
pub(crate) struct Open {
    /// Those of the job's address, by file identity.
    pub(crate) own: Table<usize, Inet>,
    /// All others.
    pub(crate) of_node: node_socket::dump::Dumped,
}

/// The sockets of a frozen tree.
#[derive(Default)]
pub(crate) struct Dumped {
    pub(crate) open: Open,
    /// The connections that have been closed and have more to send. `None` if the address stays.
    pub(crate) orphans: Option<Vec<Inet>>,
}

/// Dumps all sockets, behind the closed gate if the job has an address.
#[inline(never)]
pub(crate) fn dump(tree: &ProcessTree, init: &Task) -> Result<Dumped> {
    let mut dumped = Dumped::default();
    dumped.open.of_node = node_socket::dump::dump(tree, init)?;
    let Some(address) = tree.address.as_ref().filter(|_| tree.takes_address) else {
        return Ok(dumped);
    };
    let mut dumper = Dumper::new(&address.gate, init)?;
    let files = tree.all.iter().flat_map(|it| &it.snapshot.outline.fds).map(|fd| &fd.file);
    // The sockets are large, and inserting them in any other order would keep shifting them.
    let mut sorted = Table::new();
    for file in files.filter(|file| address.has(file)) {
        sorted.insert(file.identity(), file)?;
    }
    dumped.open.own.reserve(sorted.len())?;
    for (identity, file) in sorted.iter() {
        dumped.open.own.insert(identity, inet(dumper.socket(file)?, file.info().flags))?;
    }
    dumped.orphans = Some(collected(dumper.orphans().map(|it| Ok::<_, Errno>(inet(it?, 0))))?);
    Ok(dumped)
}

fn inet(Socket { state, options, unread, unsent }: Socket<Vec<u8>>, flags: u32) -> Inet {
    let [state, options, unread, unsent] = [state, options, unread, unsent].map(Bytes::from);
    Inet { flags, state, options, unread, unsent }
}
