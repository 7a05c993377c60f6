//! The module's lease, the jobs that depend on it, and the silence of peers.

use super::Device;
use crate::host::sys::ioctl_record;
use holon_uapi::base as uapi;
use netproto::lease::VoterSet;
use std::os::fd::AsFd;
use std::time::Duration;
use zerocopy::FromZeros;

/// The state of this node's lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Status {
    pub(crate) is_held: bool,
    pub(crate) counts: Counts,
}

/// How often the module has killed jobs, or would have, since it was loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// The lease has ended.
    pub(crate) lapses: u64,
    /// A peer has asked for the end of one job.
    pub(crate) evictions: u64,
}

/// When the module has last heard from a node.
pub(crate) enum Heard {
    Connected,
    Ago(Duration),
    /// It is not a peer, or has not connected since it became one.
    Never,
}

impl Device {
    /// Replaces the voters that uphold the lease. `departed` has a bit for each node that is off.
    pub(crate) fn set_voters(&self, sets: &[VoterSet], departed: u64) -> nix::Result<Status> {
        let count = u32::try_from(sets.len()).unwrap_or(u32::MAX);
        let mut record = uapi::Lease { departed, count, ..uapi::Lease::new_zeroed() };
        for (to, from) in record.sets.iter_mut().zip(sets) {
            (to.slots, to.size) = (from.slots, from.size);
        }
        ioctl_record(self.as_fd(), uapi::LEASE, &mut record)?;
        let counts = Counts { lapses: record.lapses, evictions: record.evictions };
        Ok(Status { is_held: record.is_held != 0, counts })
    }

    /// Has the module fence a job if its counts are still these, or not at all.
    pub(crate) fn job_fence(&self, job: u32, counts: Option<Counts>) -> nix::Result<()> {
        let flags = if counts.is_some() { uapi::FENCE_ON } else { 0 };
        let Counts { lapses, evictions } = counts.unwrap_or_default();
        let mut record = uapi::JobFence { job, flags, lapses, evictions };
        ioctl_record(self.as_fd(), uapi::JOB_FENCE, &mut record).map(drop)
    }

    /// Asks a peer's module to kill a job. [`super::event::Event::Evicted`] returns the token.
    pub(crate) fn evict(&self, slot: u32, job: u32, token: u64) -> nix::Result<()> {
        ioctl_record(self.as_fd(), uapi::EVICT, &mut uapi::Evict { slot, job, token }).map(drop)
    }

    pub(crate) fn heard(&self, slot: u32) -> anyhow::Result<Heard> {
        Ok(match self.peers()?.into_iter().find(|peer| peer.slot == slot) {
            Some(peer) if peer.state == uapi::PEER_UP => Heard::Connected,
            Some(peer) if peer.silence_ms != u64::MAX => {
                Heard::Ago(Duration::from_millis(peer.silence_ms))
            }
            _ => Heard::Never,
        })
    }
}
