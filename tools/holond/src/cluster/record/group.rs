//! What a job's record says about the jobs with which it shares one copy of its directories.

use super::JobRecord;
use serde::{Deserialize, Serialize};

/// Ordinary jobs that leave their disk node together, and work in one copy until they return.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    /// The name of the directory that has the copy on the host, and its baseline on the disk node.
    pub(crate) id: String,
    /// The slot of the node with the originals.
    pub(crate) disk: u32,
    /// The slot of the node with the copy.
    pub(crate) host: u32,
    /// Set while the daemon keeps this member stopped. It has the PIDs, in the job, of the
    /// processes that were stopped before and stay so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) held: Option<Vec<u32>>,
}

const PREFIX: &str = "shared-";

fn digits(time: &str) -> String {
    time.chars().filter(char::is_ascii_digit).collect()
}

impl Group {
    /// A group of the job `first` and others, which is formed at `time`, in RFC 3339.
    pub(crate) fn new(first: u32, time: &str, disk: u32, host: u32) -> Self {
        Self { id: format!("{PREFIX}{first}-{}", digits(time)), disk, host, held: None }
    }

    pub(crate) fn is_id(name: &str) -> bool {
        name.starts_with(PREFIX)
    }

    /// Whether the group with this ID was formed after `time`.
    pub(crate) fn is_younger(id: &str, time: &str) -> bool {
        id.rsplit_once('-').is_some_and(|(_, formed)| formed >= digits(time).as_str())
    }

    /// The other one of its two nodes, if this is one of them.
    pub(crate) fn opposite(&self, slot: u32) -> Option<u32> {
        (slot == self.disk).then_some(self.host).or((slot == self.host).then_some(self.disk))
    }
}

impl JobRecord {
    pub(crate) fn is_member_of(&self, id: &str) -> bool {
        self.group.as_ref().is_some_and(|it| it.id == id)
    }

    /// Whether it is stopped until all members of its group are on one node.
    pub(crate) fn is_held(&self) -> bool {
        self.group.as_ref().is_some_and(|it| it.held.is_some())
    }

    /// Whether it has not gone on since its group has moved, or has tried to.
    pub(crate) fn awaits_group(&self) -> bool {
        self.is_held() || self.group.is_some() && self.uses_home_disk()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_tells_when_a_group_was_formed() {
        let group = Group::new(12, "2026-11-21T03:08:29.120Z", 0, 2);
        assert!(Group::is_id(&group.id) && !Group::is_id("12-20261121030829120"));
        assert!(Group::is_younger(&group.id, "2026-11-21T03:08:29.119Z"));
        assert!(!Group::is_younger(&group.id, "2026-11-21T03:08:30.000Z"));
        assert_eq!([0, 1, 2].map(|slot| group.opposite(slot)), [Some(2), None, Some(0)]);
    }
}
