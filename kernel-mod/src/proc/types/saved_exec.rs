//! The state that the origin keeps for a placed exec.

use alloc::vec::Vec;
use core::sync::atomic::{AtomicU8, Ordering};

use ckpt::{object::exec::Exec, Bytes};
use kapi::{fd::file_ref::FileRef, task::binfmt::Strings, Errno, Result};
use netproto::Slot;

use super::{process::Outline, streams::Streams};

/// The saved state of a placed exec, from which it can be restarted if its node dies.
pub(crate) struct SavedExec {
    pub(crate) outline: Outline,
    pub(crate) path: Vec<u8>,
    /// The name it was invoked by. Empty for a script and for an exec through a descriptor.
    pub(crate) name: Vec<u8>,
    pub(crate) strings: Strings,
    pub(crate) blocked: u64,
    pub(crate) ignored: u64,
    pub(crate) is_set_id: bool,
    /// The program is not listed, so nobody has declared it safe to run twice.
    pub(crate) is_learned: bool,
    pub(crate) streams: Streams,
    pub(crate) charge: LoadCharge,
}

impl SavedExec {
    /// Whether it is safe to restart. A set-ID program may already have used its privileges.
    pub(crate) fn is_repeatable(&self) -> bool {
        !self.is_learned && !self.is_set_id && !self.streams.may_be_used()
    }

    /// How many references to a file the saved descriptors hold.
    pub(crate) fn refs_of(&self, file: &FileRef) -> u64 {
        self.outline.fds.iter().filter(|fd| fd.file.identity() == file.identity()).count() as u64
    }

    /// The exec as the image describes it.
    pub(crate) fn exec(&self) -> Result<Exec> {
        let mut strings = self.strings.bytes.split(|byte| *byte == 0);
        let argv = take(&mut strings, self.strings.argc)?;
        let envp = take(&mut strings, self.strings.envc)?;
        Ok(Exec {
            path: Bytes::copy_of(&self.path)?,
            name: Bytes::copy_of(&self.name)?,
            argv,
            envp,
            blocked: self.blocked,
            ignored: self.ignored,
        })
    }
}

fn take<'a>(strings: &mut impl Iterator<Item = &'a [u8]>, count: usize) -> Result<Vec<Bytes>> {
    let mut list = Vec::new();
    list.try_reserve_exact(count)?;
    for _ in 0..count {
        list.push(Bytes::copy_of(strings.next().ok_or(Errno::EINVAL)?)?);
    }
    Ok(list)
}

/// The node whose load includes a placed exec: its slot plus one, or 0 for none. It changes only
/// under the lock of the tables.
pub(crate) struct LoadCharge(AtomicU8);

impl LoadCharge {
    /// For a learned program, which is counted by its run instead.
    pub(crate) fn nowhere() -> Self {
        Self(AtomicU8::new(0))
    }

    /// After `Placement::begin`.
    pub(crate) fn at(slot: Slot) -> Self {
        Self(AtomicU8::new(slot.get() + 1))
    }

    /// Changes the node, and returns the previous one.
    pub(crate) fn replace(&self, to: Option<Slot>) -> Option<Slot> {
        let number = to.map_or(0, |slot| slot.get() + 1);
        self.0.swap(number, Ordering::Relaxed).checked_sub(1).and_then(Slot::new)
    }
}
