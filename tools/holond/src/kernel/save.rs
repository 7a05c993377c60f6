//! The module's part in taking a checkpoint.

use super::blockers::Refusal;
use super::process::{pid_of, room_for, PATHS_LEN_MAX};
use super::Device;
use crate::host::sys::{address, ioctl_record};
use anyhow::{anyhow, Context, Result};
use holon_api::ProcessId;
use holon_uapi::save as uapi;
use nix::errno::Errno;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// A checkpoint in progress. The job resumes when this is dropped, or when the daemon dies.
pub(crate) struct Saving(Device);

/// A job that the module has frozen.
pub(crate) struct Frozen {
    pub(crate) manifests: Vec<u8>,
    pub(crate) freeze_image: Vec<u8>,
    /// The approximate size of its private memory.
    pub(crate) memory_len: u64,
    pub(crate) since: Instant,
    pub(crate) packets: PacketMark,
}

/// Stands for the packets that a tandem job has sent before a freeze. The default stands for none.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PacketMark(u64);

impl PacketMark {
    /// All packets, including future ones.
    pub(crate) const END: Self = Self(u64::MAX);
}

impl Device {
    /// Sends the held packets of a job, if its address is on this node.
    pub(crate) fn release_packets(&self, job: u32, upto: PacketMark) -> nix::Result<()> {
        self.release_before(job, upto, Duration::ZERO).map(drop)
    }

    /// Whether any packet of a job waits for a checkpoint or, after [`PacketMark::END`], for its
    /// acknowledgement. The call waits at most for `time` until one is held.
    pub(crate) fn has_held_packets(&self, job: u32, time: Duration) -> bool {
        self.release_before(job, PacketMark::default(), time) == Ok(true)
    }

    fn release_before(&self, job: u32, upto: PacketMark, wait: Duration) -> nix::Result<bool> {
        let wait_us = u32::try_from(wait.as_micros()).unwrap_or(u32::MAX);
        let mut call = uapi::Release { job, wait_us, mark: upto.0 };
        ioctl_record(self.as_fd(), uapi::RELEASE, &mut call).map(|others| others != 0)
    }
}

/// Consecutive pages of one process.
pub(crate) struct Pages<'a> {
    /// The index of its manifest.
    pub(crate) member: usize,
    pub(crate) address: u64,
    pub(crate) bytes: &'a [u8],
    /// If `bytes` is empty, the length of pages that the previous checkpoint has at this place.
    pub(crate) unchanged: u64,
}

impl Saving {
    /// Keeps the job's processes from leaving this node.
    pub(crate) fn begin(job: u32) -> Result<Self> {
        Self(Device::open()?).start(uapi::BEGIN, job)
    }

    /// Like [`Self::begin`], but reads only the pages that have changed since `previous`. The
    /// snapshot is kept for the next call, so each page that the job writes meanwhile exists twice.
    pub(crate) fn track(job: u32, previous: Option<Self>) -> Result<Self> {
        previous.map_or_else(|| Device::open().map(Self), Ok)?.start(uapi::TRACK, job)
    }

    fn start(self, ioctl: u32, mut job: u32) -> Result<Self> {
        match ioctl_record(self.0.as_fd(), ioctl, &mut job) {
            Err(Errno::ENOENT) => Err(anyhow!("it has ended")),
            Err(Errno::EBUSY) => Err(anyhow!("its home is moving")),
            other => other.map(|_| self).context("the module cannot begin a checkpoint"),
        }
    }

    /// Freezes the job with the rights of the user `requester`.
    pub(crate) fn freeze(
        &self,
        root: ProcessId,
        requester: u32,
        writes_to_nfs: bool,
        reset_connections: bool,
    ) -> Result<Result<Frozen, Refusal>> {
        let mut paths = vec![0; PATHS_LEN_MAX];
        let flags = if writes_to_nfs { uapi::FREEZE_WRITE_BACK } else { 0 }
            | if reset_connections { uapi::FREEZE_RESET } else { 0 };
        let (pid, why) = (pid_of(root), room_for(&mut paths));
        let mut call = uapi::Freeze { pid, requester, flags, why, ..Default::default() };
        ioctl_record(self.0.as_fd(), uapi::FREEZE, &mut call).context("cannot freeze it")?;
        if let Some(why) = Refusal::from_reply(&call.why, &paths) {
            return Ok(Err(why));
        }
        let now = Instant::now();
        let since = now.checked_sub(Duration::from_nanos(call.frozen_ns)).unwrap_or(now);
        let mut manifests = vec![0; usize::try_from(call.manifests_len + call.freeze_image_len)?];
        ioctl_record(self.0.as_fd(), uapi::IMAGES, &mut buffer_of(&mut manifests))
            .context("cannot read its images")?;
        let freeze_image = manifests.split_off(call.manifests_len.try_into()?);
        let packets = PacketMark(call.packets);
        Ok(Ok(Frozen { manifests, freeze_image, memory_len: call.memory_len, since, packets }))
    }

    /// Reads the next pages into `buffer`.
    pub(crate) fn read<'a>(&self, buffer: &'a mut [u8]) -> Result<Option<Pages<'a>>> {
        let mut call = uapi::Read { buffer: buffer_of(buffer), ..Default::default() };
        let len = ioctl_record(self.0.as_fd(), uapi::READ, &mut call).map_err(memory_error)?;
        let len = usize::try_from(len)?;
        let (copied, unchanged) = if call.is_unchanged == 0 { (len, 0) } else { (0, len as u64) };
        let (member, bytes) = (call.member.try_into()?, &buffer[..copied]);
        Ok((len != 0).then_some(Pages { member, address: call.address, bytes, unchanged }))
    }

    /// Takes a snapshot of the unread memory, and lets the job resume. Returns `false` if the job
    /// has to stay frozen until its memory has been read.
    pub(crate) fn thaw(&self) -> Result<bool> {
        match ioctl_record(self.0.as_fd(), uapi::THAW, &mut ()) {
            Ok(_) => Ok(true),
            Err(Errno::EOPNOTSUPP | Errno::ENOMEM) => Ok(false),
            Err(errno) => Err(memory_error(errno)),
        }
    }

    /// Kills the frozen processes without ending their connections.
    pub(crate) fn leave(self) -> Result<()> {
        ioctl_record(self.0.as_fd(), uapi::LEAVE, &mut ()).map(drop).context("cannot stop it")
    }

    /// Returns a function with which another thread can free the snapshot, or end the freeze. All
    /// further calls then fail.
    pub(crate) fn discarder(&self) -> Result<impl FnOnce() + Send + 'static> {
        let device = self.0.as_fd().try_clone_to_owned()?;
        Ok(move || discard(device.as_fd()))
    }
}

fn discard(device: BorrowedFd<'_>) {
    let _ = ioctl_record(device, uapi::END, &mut ());
}

impl Drop for Saving {
    fn drop(&mut self) {
        // Closing the file is not enough while a child that is about to exec still shares it.
        discard(self.0.as_fd());
    }
}

fn buffer_of(bytes: &mut [u8]) -> uapi::Buffer {
    uapi::Buffer { address: address(bytes.as_mut_ptr()), len: bytes.len() as u64 }
}

fn memory_error(errno: Errno) -> anyhow::Error {
    match errno {
        Errno::ESRCH => anyhow!("one of its processes was killed meanwhile"),
        Errno::EIO => anyhow!("part of its memory was lost with a node or a swap device"),
        other => anyhow!("cannot read its memory: {}", other.desc()),
    }
}
