//! The persistent reservations of a shared disk, through the ioctls of `linux/pr.h`.

use super::device;
use crate::host::sys;
use anyhow::{anyhow, bail, ensure, Context, Result};
use holon_cluster_state::volumes::{next_step, Step};
use std::fs::File;
use std::os::fd::AsFd;

/// The ioctl numbers without the size of their argument.
const REGISTER: u32 = 0x4000_70c8;
const RESERVE: u32 = 0x4000_70c9;
const PREEMPT_ABORT: u32 = 0x4000_70cc;
const CLEAR: u32 = 0x4000_70cd;
const READ_KEYS: u32 = 0xc000_70ce;
const READ_RESERVATION: u32 = 0x8000_70cf;

const WRITE_EXCLUSIVE_REGISTRANTS_ONLY: u64 = 3;
const IGNORE_KEY: u64 = 1;
const KEYS_MAX: usize = 256;
/// A step fails if another node changes the keys at the same time, and is then chosen anew.
const STEPS_MAX: usize = 16;

pub(super) struct Disk(File);

impl Disk {
    pub(super) fn open(path: &str) -> Result<Self> {
        device::open(path).map(Self)
    }

    /// Each argument consists of 64-bit words. Of two 32-bit fields, the first is the lower half.
    fn call<const N: usize>(&self, request: u32, mut words: [u64; N]) -> Result<[u64; N]> {
        let request = request | ((size_of_val(&words) as u32) << 16);
        let status = sys::ioctl_record(self.0.as_fd(), request, &mut words)?;
        ensure!(status == 0, "the disk has answered with status {status:#x}");
        Ok(words)
    }

    pub(super) fn keys(&self) -> Result<Vec<u64>> {
        let mut keys = [0u64; KEYS_MAX];
        let argument = [(KEYS_MAX as u64) << 32, sys::address(keys.as_mut_ptr())];
        let [counts, _] = self.call(READ_KEYS, argument).context("cannot read the disk's keys")?;
        Ok(keys.get(..(counts >> 32) as usize).context("the disk has too many keys")?.to_vec())
    }

    fn register(&self, key: u64) -> Result<()> {
        self.call(REGISTER, [0, key, IGNORE_KEY]).map(drop)
    }

    /// Makes this node the only one that can write. It must not have the disk mounted.
    pub(super) fn take(&self, own: u64) -> Result<()> {
        let kind = WRITE_EXCLUSIVE_REGISTRANTS_ONLY;
        let mut failure = anyhow!("its keys keep changing");
        for _ in 0..STEPS_MAX {
            let step = next_step(own, &self.keys()?);
            let result = match step {
                Step::Register => self.register(own),
                Step::Preempt(old) => self.call(PREEMPT_ABORT, [own, old, kind]).map(drop),
                Step::Reserve => self.call(RESERVE, [own, kind]).map(drop),
                Step::GiveUp(other) => {
                    // If the holder of the reservation left, every node could write.
                    if self.call(READ_RESERVATION, [0, 0])?[0] != own {
                        // This fails if the key is not registered.
                        let _ = self.call(REGISTER, [own, 0, 0]);
                    }
                    bail!("a later owner or another program has registered the key {other:#x}");
                }
            };
            match result {
                Ok(()) if step == Step::Reserve => return Ok(()),
                Ok(()) => {}
                Err(error) => failure = error.context(format!("{step:x?}")),
            }
        }
        Err(failure.context("cannot reserve the disk"))
    }

    /// Removes the reservation and the keys of all nodes.
    pub(super) fn clear(&self, own: u64) -> Result<()> {
        let cleared = self.register(own).and_then(|()| self.call(CLEAR, [own, 0]));
        cleared.map(drop).context("cannot clear the disk's reservation")
    }
}
