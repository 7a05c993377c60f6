//! The steps of moving a job's home that the module takes part in.

use super::Device;
use crate::host::sys::ioctl_record;
use holon_api::ProcessId;
use holon_uapi::proc::{CAUSE_PLAIN_RELOCATION, CAUSE_RELOCATION, CAUSE_RESETTING_RELOCATION};
use holon_uapi::relocate as uapi;
use nix::errno::Errno;
use nix::Result;
use sched_migrate::guard::call_name;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use zerocopy::FromZeros;

/// Where a job's processes are at the end of a relocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relocation {
    Here,
    Left,
    /// The migration is still in progress.
    Undecided,
}

/// The copy of a file that has no name. See the `PROVIDE_*` constants.
#[derive(Clone, Copy)]
pub(crate) enum Provided<'a> {
    Created(BorrowedFd<'a>),
    Linked(BorrowedFd<'a>),
    Mapped(u64),
}

/// The cause of a relocation that does or does not take locks, shared memory and the like along.
pub(crate) fn cause(copies_state: bool, reset_connections: bool) -> u32 {
    match copies_state {
        true if reset_connections => CAUSE_RESETTING_RELOCATION,
        true => CAUSE_RELOCATION,
        false => CAUSE_PLAIN_RELOCATION,
    }
}

impl Device {
    /// Gives an arriving job a file in place of the one with this inode number and birth time.
    pub(crate) fn provide_file(
        &self,
        job: u32,
        (number, born_ns): (u64, u64),
        file: Provided<'_>,
    ) -> Result<()> {
        let wide = |fd: BorrowedFd<'_>| fd.as_raw_fd().unsigned_abs().into();
        let (kind, source) = match file {
            Provided::Created(fd) => (uapi::PROVIDE_CREATED, wide(fd)),
            Provided::Linked(fd) => (uapi::PROVIDE_LINKED, wide(fd)),
            Provided::Mapped(address) => (uapi::PROVIDE_MAPPED, address),
        };
        let mut call = uapi::ProvideFile { job, kind, source, number, born_ns };
        ioctl_record(self.as_fd(), uapi::PROVIDE_FILE, &mut call).map(drop)
    }

    /// Keeps the job's processes from leaving this node, except by a relocation.
    pub(crate) fn begin_relocation(&self, job: u32) -> Result<()> {
        self.relocation_step(job, uapi::STEP_BEGIN).map(drop)
    }

    /// Lets the module send the tree that it has frozen.
    pub(crate) fn proceed_with_relocation(&self, job: u32) -> Result<()> {
        self.relocation_step(job, uapi::STEP_PROCEED).map(drop)
    }

    /// Ends a relocation, or cancels its migration if that is still possible.
    pub(crate) fn end_relocation(&self, job: u32) -> Result<Relocation> {
        match self.relocation_step(job, uapi::STEP_END)? {
            uapi::END_HERE => Ok(Relocation::Here),
            uapi::END_LEFT => Ok(Relocation::Left),
            uapi::END_UNDECIDED => Ok(Relocation::Undecided),
            _ => Err(Errno::EPROTO),
        }
    }

    /// The name and the path of a call with which a process of a displaced job waits.
    pub(crate) fn waiting_call(&self, process: ProcessId) -> Option<(String, Option<String>)> {
        let ProcessId { job, pid } = process;
        let mut call = uapi::WaitingCall { job, pid, ..FromZeros::new_zeroed() };
        ioctl_record(self.as_fd(), uapi::WAITING_CALL, &mut call).ok()?;
        let name =
            call_name(call.number).map_or_else(|| format!("call {}", call.number), Into::into);
        let path = call.path.split(|byte| *byte == 0).next().filter(|path| !path.is_empty());
        Some((name, path.map(|path| String::from_utf8_lossy(path).into_owned())))
    }

    fn relocation_step(&self, job: u32, step: u32) -> Result<u64> {
        let result = ioctl_record(self.as_fd(), uapi::RELOCATE, &mut uapi::Relocate { job, step })?;
        u64::try_from(result).map_err(|_| Errno::EPROTO)
    }
}
