//! Decides how the files of a message on a proxy socket reach their receiver.
//!
//! A process at home is not guarded, so it must never get a proxy for a file of a balanced job's
//! guest node. A regular file of holonfs is passed as the home's open file. For any other file of
//! this node, the sender returns home first.

use alloc::vec::Vec;

use kapi::{
    alloc::collected,
    fd::{file_ref::FileRef, proxy},
    fs::client,
    task::syscall_guard,
    Errno, Result,
};
use netproto::{msg::socket::PassedFile, FileId};

use super::rights::{describe, pass};
use crate::job;
use crate::remote_fd::{
    client::Client,
    handover::{slot_of, ExportedFile},
    in_flight::Location,
    state::files,
};

/// How often the peer is looked up again if some socket of this node has been exported meanwhile.
const TRIES_MAX: usize = 3;

/// The files of a message that is being sent.
#[derive(Default)]
pub(super) struct Outgoing {
    pub(super) passed: Vec<PassedFile>,
    _exported: Vec<ExportedFile>,
    kept: Kept,
}

/// The entries that a message has added to the table of files in flight. Dropping removes them.
#[derive(Default)]
struct Kept(Vec<(Location, Location)>);

impl Drop for Kept {
    fn drop(&mut self) {
        if let Ok(files) = files() {
            self.0.iter().for_each(|(socket, file)| drop(files.in_flight.take(*socket, *file)));
        }
    }
}

/// Whether it is a regular file of holonfs that only this node uses.
fn is_unshared(file: &FileRef) -> bool {
    client::regular_of(file).is_some() && client::proxy_of(file).is_none()
}

fn original_of(file: &FileRef) -> Result<Location> {
    let open = client::regular_of(file).ok_or(Errno::EINVAL)?;
    Ok((slot_of(open.home())?, FileId(open.export()?)))
}

impl Outgoing {
    /// `find_peer` returns the socket that receives the message, if only this node uses that.
    #[inline(never)]
    pub(super) fn new(
        socket: &Client,
        all: &[FileRef],
        find_peer: &dyn Fn() -> Option<FileId>,
    ) -> Result<Self> {
        let is_of_node =
            |file| proxy::operations_of(file).is_none() && client::regular_of(file).is_none();
        if all.iter().any(is_of_node) && syscall_guard::returns_for_socket() {
            return Err(Errno::ERESTARTNOINTR);
        }
        let kept = keep(socket, all, find_peer)?;
        // Until its mappers had returned, they would see the receiver's stores too late.
        let is_stored_to = |file| is_unshared(file) && file.writable_mappings() != 0;
        if kept.0.is_empty() && all.iter().any(is_stored_to) && syscall_guard::returns_for_socket()
        {
            return Err(Errno::ERESTARTNOINTR);
        }
        let (mut passed, mut exported) = (Vec::new(), Vec::new());
        passed.try_reserve_exact(all.len())?;
        exported.try_reserve_exact(all.len())?;
        for file in all {
            if !kept.0.is_empty() && is_unshared(file) {
                passed.push(describe(file, original_of(file)?));
                continue;
            }
            let (described, reference) = pass(file)?;
            passed.push(described);
            exported.push(reference);
        }
        Ok(Self { passed, _exported: exported, kept })
    }

    /// The message is in the receiver's queue, or may be.
    pub(super) fn confirm(mut self) {
        self.kept.0.clear();
    }
}

/// Keeps all unshared files of a message, or none.
#[inline(never)]
fn keep(socket: &Client, all: &[FileRef], find_peer: &dyn Fn() -> Option<FileId>) -> Result<Kept> {
    let unshared = all.iter().filter(|it| is_unshared(it));
    let unshared = collected(unshared.map(|it| Ok((it, original_of(it)?))))?;
    // The open file belongs to the mount of the sender's job, and ends with that.
    let (files, Some((job, _))) = (files()?, job::current_job()) else {
        return Ok(Kept::default());
    };
    for _ in (0..TRIES_MAX).filter(|_| !unshared.is_empty()) {
        let (before, mut kept) = (files.in_flight.departures(), Kept::default());
        let Some(peer) = find_peer().map(|id| (socket.session.slot, id)) else { break };
        kept.0.try_reserve_exact(unshared.len())?;
        let added = unshared.iter().try_for_each(|(file, original)| {
            files.in_flight.keep(peer, *original, file).map(|()| kept.0.push((peer, *original)))
        });
        if added.is_err() || !files.clients.is_staying(peer, job) {
            break;
        }
        if files.in_flight.departures() == before {
            return Ok(kept);
        }
    }
    Ok(Kept::default())
}
