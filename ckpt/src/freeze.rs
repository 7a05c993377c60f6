//! The part of an image that is taken at the freeze.

use alloc::vec::Vec;

use crate::error::{DecodeError, EncodeError, Field};
use crate::id::{AttemptId, Epoch, GlobalPid, JobId, Pid};
use crate::image::record::{PartReader, PartWriter};
use crate::image::{Kind, Part, Reader, Record, Writer};
use crate::object::audit;
use crate::object::change::Change;
use crate::object::contents::Contents;
use crate::object::fd::Files;
use crate::object::former_addresses::FormerAddresses;
use crate::object::hot_pages::HotPages;
use crate::object::locks::Locks;
use crate::object::memory_policy::MemoryPolicies;
use crate::object::pagemap::Pagemap;
use crate::object::ptracer::Ptracer;
use crate::object::regions::Regions;
use crate::object::signal::Signals;
use crate::object::thread::Threads;
use crate::object::timer::Timers;
use crate::object::unix_state::UnixState;
use crate::object::usage::Times;

/// A job's clocks, all read at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Clocks {
    /// `CLOCK_MONOTONIC`.
    pub monotonic_ns: u64,
    /// `CLOCK_BOOTTIME`.
    pub boottime_ns: u64,
    /// `CLOCK_REALTIME`.
    pub realtime_ns: u64,
}

/// Which attempt the part belongs to, and when it was taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Freeze {
    /// The manifest's attempt.
    pub attempt: AttemptId,
    /// The process.
    pub process: GlobalPid,
    /// The epoch at which it is frozen.
    pub epoch: Epoch,
    /// When it was frozen, by the source's clocks.
    pub clocks: Clocks,
    /// Start time and resource usage.
    pub times: Times,
}

impl Record for Freeze {
    const KIND: Kind = Kind::Freeze;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        self.times.check()
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u64(self.attempt.0)?;
        out.u32(self.process.job.0)?;
        out.u32(self.process.pid.0)?;
        out.u64(self.epoch.0)?;
        out.u64(self.clocks.monotonic_ns)?;
        out.u64(self.clocks.boottime_ns)?;
        out.u64(self.clocks.realtime_ns)?;
        self.times.encode(out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            attempt: AttemptId(reader.u64()?),
            process: GlobalPid { job: JobId(reader.u32()?), pid: Pid(reader.u32()?) },
            epoch: Epoch(reader.u64()?),
            clocks: Clocks {
                monotonic_ns: reader.u64()?,
                boottime_ns: reader.u64()?,
                realtime_ns: reader.u64()?,
            },
            times: Times::decode(reader)?,
        })
    }
}

/// The state that can be dumped only from a frozen process. It is sent in FINAL messages.
#[derive(Debug, PartialEq, Eq)]
pub struct FreezeImage {
    /// Which attempt it belongs to.
    pub freeze: Freeze,
    /// The populated pages that are not in the manifest's pagemap, or lie in a mapping that
    /// [`Self::change`] adds.
    pub pagemap: Pagemap,
    /// Signal state.
    pub signals: Signals,
    /// Threads.
    pub threads: Threads,
    /// Timers.
    pub timers: Timers,
    /// All open files.
    pub files: Files,
    /// Changes of the layout since the manifest.
    pub change: Change,
    /// Locked memory and guard regions.
    pub regions: Regions,
    /// Changed pages of shared memory, and the job's address.
    pub contents: Contents,
    /// The NUMA memory policies of its threads and mappings.
    pub memory_policies: MemoryPolicies,
    /// The locks that the process takes again.
    pub locks: Locks,
    /// Descriptors in flight, and further state of its Unix sockets.
    pub unix_state: UnixState,
    /// The pages to fetch before the process resumes.
    pub hot_pages: HotPages,
    /// Who may trace the process.
    pub ptracer: Ptracer,
    /// The addresses that stand for those of the job's next home.
    pub former_addresses: FormerAddresses,
}

impl FreezeImage {
    /// Encodes it. [`Self::decode`] accepts every image that this returns.
    pub fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        let mut part = PartWriter::new(Part::FreezeImage)?;
        part.put(&self.files)?;
        part.put(&self.pagemap)?;
        part.put(&self.freeze)?;
        part.put(&self.signals)?;
        part.put(&self.threads)?;
        part.put(&self.timers)?;
        part.put(&self.change)?;
        part.put(&self.regions)?;
        part.put(&self.contents)?;
        if !self.memory_policies.is_empty() {
            part.put(&self.memory_policies)?;
        }
        if !self.locks.is_empty() {
            part.put(&self.locks)?;
        }
        if !self.unix_state.is_empty() {
            part.put(&self.unix_state)?;
        }
        audit::put(&mut part, self.threads.0.iter().map(|it| &it.attributes))?;
        if !self.hot_pages.0.is_empty() {
            part.put(&self.hot_pages)?;
        }
        if self.ptracer != Ptracer::default() {
            part.put(&self.ptracer)?;
        }
        if !self.former_addresses.0.is_empty() {
            part.put(&self.former_addresses)?;
        }
        part.finish()
    }

    /// Reads and checks it.
    #[inline(never)]
    pub fn decode(image: &[u8]) -> Result<Self, DecodeError> {
        let mut part = PartReader::new(image, Part::FreezeImage)?;
        let (files, pagemap) = (part.require()?, part.require()?);
        let mut this = Self {
            freeze: part.require()?,
            pagemap,
            signals: part.require()?,
            threads: part.require()?,
            timers: part.require()?,
            files,
            change: part.require()?,
            regions: part.require()?,
            contents: part.require()?,
            memory_policies: part.take()?.unwrap_or_default(),
            locks: part.take()?.unwrap_or_default(),
            unix_state: part.take()?.unwrap_or_default(),
            hot_pages: HotPages::default(),
            ptracer: Ptracer::default(),
            former_addresses: FormerAddresses::default(),
        };
        audit::take(&mut part, this.threads.0.iter_mut().map(|it| &mut it.attributes))?;
        this.hot_pages = part.take()?.unwrap_or_default();
        this.ptracer = part.take()?.unwrap_or_default();
        this.former_addresses = part.take()?.unwrap_or_default();
        part.finish()?;
        Ok(this)
    }
}
