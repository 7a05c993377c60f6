//! The files of holonfs that are in flight to a proxy socket of this node.
//!
//! Such a message carries the home's open file. The node keeps its own open file meanwhile, and the
//! receiver gets that one back, with its position and its right to store through mappings. This is
//! correct only while nobody else can receive the message. Before the socket gets another user, its
//! files are therefore [shared](client::share).

use alloc::vec::Vec;
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use kapi::{fd::file_ref::FileRef, fs::client, lock_class, Errno, Mutex, Result};
use netproto::{FileId, Slot};

/// The most files that a node keeps. Further ones are shared.
const KEPT_MAX: usize = 1024;

/// The holder and the ID of a remote file.
pub(super) type Location = (Slot, FileId);

struct Kept {
    socket: Location,
    /// The home's open file.
    original: Location,
    file: FileRef,
}

pub(super) struct InFlight {
    kept: Mutex<Vec<Kept>>,
    /// The length of `kept`, so that other sockets need not take the lock.
    len: AtomicUsize,
    /// Counts the calls of [`Self::give_up`].
    departures: AtomicU64,
}

impl InFlight {
    pub(super) fn new() -> Result<Self> {
        let kept = Mutex::new(lock_class!(c"holon-file-in-flight"), Vec::new())?;
        Ok(Self { kept, len: 0.into(), departures: 0.into() })
    }

    /// If this is the same before a socket's users are checked and after [`Self::keep`], the socket
    /// has not been exported in between.
    pub(super) fn departures(&self) -> u64 {
        self.departures.load(Ordering::SeqCst)
    }

    /// Keeps a file that is about to be sent to `socket`. `ENOSPC` if there are too many.
    pub(super) fn keep(&self, socket: Location, original: Location, file: &FileRef) -> Result {
        let mut kept = self.kept.lock();
        if kept.len() == KEPT_MAX {
            return Err(Errno::ENOSPC);
        }
        kept.try_reserve(1)?;
        kept.push(Kept { socket, original, file: file.clone() });
        self.len.store(kept.len(), Ordering::SeqCst);
        Ok(())
    }

    /// This node's open file for one that `socket` has received.
    pub(super) fn peek(&self, socket: Location, original: Location) -> Option<FileRef> {
        self.find(|it| it.socket == socket && it.original == original)
    }

    /// The same, for a message that has left the queue.
    pub(super) fn take(&self, socket: Location, original: Location) -> Option<FileRef> {
        self.remove(|it| it.socket == socket && it.original == original)
    }

    /// Shares and releases the files of a socket whose next messages may be received elsewhere.
    pub(super) fn give_up(&self, socket: Location) -> Result {
        self.departures.fetch_add(1, Ordering::SeqCst);
        while let Some(file) = self.find(|it| it.socket == socket) {
            client::share(&file)?;
            self.remove(|it| it.socket == socket && it.file.identity() == file.identity());
        }
        Ok(())
    }

    pub(super) fn has(&self, file: &FileRef) -> bool {
        self.find(|it| it.file.identity() == file.identity()).is_some()
    }

    /// Releases the files of a socket that has been closed.
    pub(super) fn forget(&self, socket: Location) {
        while self.remove(|it| it.socket == socket).is_some() {}
    }

    fn find(&self, matches: impl Fn(&Kept) -> bool) -> Option<FileRef> {
        let kept = (self.len.load(Ordering::SeqCst) != 0).then(|| self.kept.lock())?;
        kept.iter().find(|it| matches(it)).map(|it| it.file.clone())
    }

    fn remove(&self, matches: impl Fn(&Kept) -> bool) -> Option<FileRef> {
        let mut kept = (self.len.load(Ordering::SeqCst) != 0).then(|| self.kept.lock())?;
        let index = kept.iter().position(matches)?;
        self.len.store(kept.len() - 1, Ordering::SeqCst);
        Some(kept.swap_remove(index).file)
    }
}
