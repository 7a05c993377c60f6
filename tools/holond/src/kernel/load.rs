//! The ioctls that sample the load of this node and its balanced jobs, and steer learned placement.

use super::process::millis;
use super::Device;
use crate::host::sys::{address, ioctl_record};
use holon_api::ProcessId;
use holon_uapi::load::{Hold, HoldSet, RoomEntry, RoomSet, HOLDS_MAX, HOLD_SET, ROOM_SET};
use holon_uapi::load::{LoadList, ProcessLoad, LOAD_ENTRIES_MAX, LOAD_LIST};
use nix::Result;
use std::os::fd::AsFd;
use std::time::Duration;

impl Device {
    /// Sets the nodes on which a job may place learned programs, and fills in their limits.
    pub(crate) fn room_set(
        &self,
        job: u32,
        nodes: &mut [RoomEntry],
        valid: Duration,
    ) -> Result<()> {
        let (entries, count) = (address(nodes.as_mut_ptr()), nodes.len().try_into().unwrap_or(0));
        let mut record = RoomSet { entries, count, job, valid_ms: millis(valid), reserved: 0 };
        ioctl_record(self.as_fd(), ROOM_SET, &mut record).map(drop)
    }

    /// Tells learned placement about the pause and the pins. Too many pins count as a pause.
    pub(crate) fn hold_set(
        &self,
        paused: bool,
        pins: impl Iterator<Item = ProcessId>,
    ) -> Result<()> {
        let mut all: Vec<Hold> = pins.map(|ProcessId { job, pid }| Hold { job, pid }).collect();
        let paused = u32::from(paused || all.len() > HOLDS_MAX);
        all.truncate(HOLDS_MAX);
        let (pins, count) = (address(all.as_ptr()), all.len().try_into().unwrap_or(0));
        ioctl_record(self.as_fd(), HOLD_SET, &mut HoldSet { pins, count, paused }).map(drop)
    }

    /// The counters of the node, and those of each process of a balanced job.
    pub(crate) fn load(&self) -> Result<(LoadList, Vec<ProcessLoad>)> {
        let mut count_max = 128;
        loop {
            let mut entries = vec![ProcessLoad::default(); count_max as usize];
            let mut node = LoadList {
                entries: address(entries.as_mut_ptr()),
                count_max,
                ..Default::default()
            };
            ioctl_record(self.as_fd(), LOAD_LIST, &mut node)?;
            if node.count <= count_max || count_max == LOAD_ENTRIES_MAX {
                entries.truncate(node.count as usize);
                return Ok((node, entries));
            }
            count_max = node.count.saturating_add(64).min(LOAD_ENTRIES_MAX);
        }
    }
}
