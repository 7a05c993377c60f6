//! The ioctl that samples the load of this node and its balanced jobs.

use super::Device;
use crate::host::sys::{address, ioctl_record};
use holon_uapi::load::{LoadList, ProcessLoad, LOAD_ENTRIES_MAX, LOAD_LIST};
use nix::Result;
use std::os::fd::AsFd;

impl Device {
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
