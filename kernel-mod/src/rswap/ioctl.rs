//! The ioctls of remote swap.

use holon_uapi::memory as uapi;
use kapi::{thread::CAP_SYS_ADMIN, Errno, Result};
use netproto::{Incarnation, Slot};
use vm_remote::rswap::Peer;

use super::{membership, peers, report, stall};
use crate::base::ioctl::{must_be_zero, read_arg, Ioctl, OpenFile};

const ADMIN: Option<u32> = Some(CAP_SYS_ADMIN);

pub(super) static RECORDS: &[Ioctl] = &[
    Ioctl::new(uapi::MEM_PEER_DEAD, "mem_peer_dead", ADMIN, peer_dead),
    Ioctl::new(uapi::MEM_STATUS, "mem_status", ADMIN, report::status),
    Ioctl::new(uapi::MEM_PEERS, "mem_peers", ADMIN, report::peers),
    Ioctl::new(uapi::MEM_IMPACT, "mem_blast", ADMIN, report::impact),
    Ioctl::new(uapi::MEM_STALL, "mem_stall", ADMIN, stall::set),
];

fn peer_dead(_file: &OpenFile, arg: u64) -> Result<u64> {
    let request: uapi::PeerDead = read_arg(arg)?;
    must_be_zero(&[request.reserved])?;
    let slot = u8::try_from(request.slot).ok().and_then(Slot::new).ok_or(Errno::EINVAL)?;
    let peer = Peer { slot, incarnation: Incarnation(request.incarnation) };
    if !membership::declare_dead(peers::get()?, peer) {
        return Err(Errno::ESRCH);
    }
    log::info!("slot {slot} declared dead: freed its pages; pages swapped only to it are lost");
    Ok(0)
}
