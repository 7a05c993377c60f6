//! What this node has received of the files of the jobs whose home it is about to become.

use super::copy::receive::{Allocate, Receiver};
use super::copy::Op;
use super::etc;
use super::kernel_state::transfer::Arriving;
use super::stubs::Renumbered;
use super::JobFiles;
use crate::init::proto::{InitReply, InitRequest};
use crate::job::init_handle::InitHandle;
use crate::rpc::ACTION_TIME;
use anyhow::{bail, Context, Result};
use nix::errno::Errno;
use parking_lot::Mutex;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::{Arc, Weak};

/// What an arriving job has been sent so far.
pub(crate) struct Copies {
    pub(crate) receiver: Receiver,
    pub(crate) state: Option<Arriving>,
    pub(crate) renumbered: Vec<Renumbered>,
    /// Set while it receives a copy of `/etc` that other jobs can share.
    pub(crate) etc: Option<(etc::Version, Weak<InitHandle>)>,
}

/// Has a job's init allocate the pages of its files in memory.
pub(crate) fn allocator(it: &JobFiles, init: Arc<InitHandle>) -> Allocate {
    let time = it.node.time(ACTION_TIME);
    Box::new(move |file: &File, offset, len| {
        let reply = init.call(&InitRequest::Allocate { offset, len }, &[file.as_raw_fd()], time)?;
        match reply {
            InitReply::Failed { errno, .. } => {
                bail!("cannot allocate memory for them: {}", Errno::from_raw(errno).desc())
            }
            _ => Ok(()),
        }
    })
}

pub(crate) fn copies(it: &JobFiles, job: u32) -> Result<Arc<Mutex<Copies>>> {
    let receiver = it.arriving.lock().get(&job).cloned();
    receiver.context("its holond was restarted during the move")
}

/// Applies a batch of the copy.
pub(crate) fn receive(it: &JobFiles, job: u32, ops: &[Op], blob: &[u8]) -> Result<()> {
    let copies = copies(it, job)?;
    let mut copies = copies.lock();
    copies.receiver.apply(ops, blob, &it.digests)?;
    if let Some((version, init)) = copies.etc.take_if(|_| matches!(ops.last(), Some(Op::Finish))) {
        it.etc.add_user(version, init);
    }
    Ok(())
}
