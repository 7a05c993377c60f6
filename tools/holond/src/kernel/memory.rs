//! The ioctls for remote memory.

use super::Device;
use crate::host::sys::{address, ioctl_record};
use holon_api::id::SLOTS_MAX;
use holon_uapi::base;
use holon_uapi::memory as uapi;
use nix::errno::Errno;
use nix::Result;
use std::collections::HashMap;
use std::os::fd::AsFd;
use zerocopy::FromZeros;

/// The number of slots in a cluster.
const PEERS_MAX: usize = SLOTS_MAX as usize;
/// The most processes that the module lists.
const PROCESSES_MAX: usize = 4096;

fn count_of(count: u32, room: usize) -> usize {
    usize::try_from(count).unwrap_or(room).min(room)
}

impl Device {
    /// The statistics of this node's remote memory.
    pub(crate) fn memory(&self) -> Result<Box<uapi::MemStatus>> {
        let mut record = Box::new(uapi::MemStatus::new_zeroed());
        ioctl_record(self.as_fd(), uapi::MEM_STATUS, &mut *record)?;
        Ok(record)
    }

    /// The nodes that memory is shared with.
    pub(crate) fn memory_peers(&self) -> Result<Vec<uapi::MemPeer>> {
        let mut peers = vec![uapi::MemPeer::new_zeroed(); PEERS_MAX];
        let mut list = base::List { ptr: address(peers.as_mut_ptr()), count: SLOTS_MAX, flags: 0 };
        ioctl_record(self.as_fd(), uapi::MEM_PEERS, &mut list)?;
        peers.truncate(count_of(list.count, PEERS_MAX));
        Ok(peers)
    }

    /// The numbers of remote pages of the local processes, by host PID. With `only_at`, it counts
    /// just the pages whose only copy is on that node.
    pub(crate) fn memory_of(&self, only_at: Option<u32>) -> Result<HashMap<u32, u64>> {
        let mut entries = vec![uapi::MemProcess::new_zeroed(); PROCESSES_MAX];
        let mut record = uapi::MemImpact {
            ptr: address(entries.as_mut_ptr()),
            count: u32::try_from(PROCESSES_MAX).unwrap_or(0),
            slot: only_at.unwrap_or(uapi::MEM_ANYWHERE),
        };
        ioctl_record(self.as_fd(), uapi::MEM_IMPACT, &mut record)?;
        entries.truncate(count_of(record.count, PROCESSES_MAX));
        Ok(entries.into_iter().map(|entry| (entry.pid, entry.pages)).collect())
    }

    /// Reports the share of the last interval in which tasks stalled on memory, in hundredths of a
    /// percent.
    pub(crate) fn memory_stall(&self, share: u32) -> Result<()> {
        let mut record = uapi::MemStall { share, reserved: 0 };
        ioctl_record(self.as_fd(), uapi::MEM_STALL, &mut record).map(drop)
    }

    /// Declares a disconnected node dead for remote memory. Returns `false` if it has reconnected,
    /// or was never connected.
    pub(crate) fn give_up(&self, slot: u32) -> Result<bool> {
        let Some((incarnation, base::PEER_DOWN)) = self.incarnation_of(slot)? else {
            return Ok(false);
        };
        self.give_up_incarnation(slot, incarnation)
    }

    /// Like [`Self::give_up`], for one incarnation of the node, even if that is connected.
    pub(crate) fn give_up_incarnation(&self, slot: u32, incarnation: [u8; 16]) -> Result<bool> {
        let mut record = uapi::PeerDead { slot, reserved: 0, incarnation };
        match ioctl_record(self.as_fd(), uapi::MEM_PEER_DEAD, &mut record) {
            Ok(_) => Ok(true),
            Err(Errno::ESRCH) => Ok(false),
            Err(errno) => Err(errno),
        }
    }

    /// The incarnation of a node that was declared dead, unless a newer one is known.
    pub(crate) fn given_up(&self, slot: u32) -> Result<Option<[u8; 16]>> {
        let peers = self.memory_peers()?;
        let incarnation =
            peers.iter().find(|peer| peer.slot == slot).map(|peer| peer.declared_dead);
        Ok(incarnation.filter(|it| *it != [0; 16]))
    }

    /// The present or last incarnation of a peer, and its state (`PEER_*`).
    pub(crate) fn incarnation_of(&self, slot: u32) -> Result<Option<([u8; 16], u32)>> {
        let mut peers = vec![base::Peer::new_zeroed(); PEERS_MAX];
        let mut list = base::List { ptr: address(peers.as_mut_ptr()), count: SLOTS_MAX, flags: 0 };
        ioctl_record(self.as_fd(), base::PEER_LIST, &mut list)?;
        peers.truncate(count_of(list.count, PEERS_MAX));
        let known = peers.iter().find(|peer| peer.slot == slot && peer.incarnation != [0; 16]);
        Ok(known.map(|peer| (peer.incarnation, peer.state)))
    }
}
