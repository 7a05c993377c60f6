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
    /// How often it has ended since the module was loaded.
    pub(crate) lapses: u64,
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
        Ok(Status { is_held: record.is_held != 0, lapses: record.lapses })
    }

    /// Has the module fence a job under the lease that follows so many `lapses`, or not at all.
    pub(crate) fn job_fence(&self, job: u32, lapses: Option<u64>) -> nix::Result<()> {
        let flags = if lapses.is_some() { uapi::FENCE_ON } else { 0 };
        let mut record = uapi::JobFence { job, flags, lapses: lapses.unwrap_or(0) };
        ioctl_record(self.as_fd(), uapi::JOB_FENCE, &mut record).map(drop)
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
