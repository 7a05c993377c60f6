//! The description of a job's kernel state. Checkpoints store it, so fields can only be added.

use crate::host::users::Account;
use crate::job_files::copy::Attributes;
use anyhow::{ensure, Result};
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::fmt;

pub(super) const FILES_MAX: usize = 4096;
/// The daemon has to map shared memory for a moment to create it.
const LEN_MAX: u64 = 1 << 44;
/// Semaphores and messages are charged to the daemon that recreates them, and fit in one request.
pub(super) const OBJECTS_MAX: usize = 4096;
pub(super) const ITEMS_MAX: usize = 1 << 16;
pub(super) const TEXT_LEN_MAX: usize = 2 << 20;
const EXTENDED_LEN_MAX: usize = 1 << 20;

/// A UID and a GID.
pub(super) type Owner = (u32, u32);

/// Everything but the content of the files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) files: Vec<Unnamed>,
    pub(super) semaphores: Vec<Semaphores>,
    pub(super) queues: Vec<Queue>,
}

/// A file that cannot be opened by the path that the job's image has for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Unnamed {
    pub(super) identity: Identity,
    /// The device and inode number that the job sees.
    pub(super) shown: [u64; 2],
    pub(super) len: u64,
    pub(super) mode: u32,
    pub(super) owner: Owner,
    /// In seconds and nanoseconds.
    pub(super) accessed: (i64, i64),
    pub(super) modified: (i64, i64),
    /// The name and value of each extended attribute that its owner could set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) extended: Vec<(Arg, Vec<u8>)>,
}

/// A copy that was made while the job ran is used only if all of this is still the same.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Identity {
    /// The inode number and birth time, by which the image refers to the file.
    pub(super) number: u64,
    pub(super) born_ns: u64,
    pub(super) origin: Origin,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Origin {
    Deleted {
        path: Arg,
    },
    /// The name by which it was opened is gone, but it has this other one. `sem_open` creates its
    /// files in that way.
    Linked {
        path: Arg,
    },
    Memfd {
        name: Arg,
        seals: i32,
    },
    Anonymous,
    Segment {
        header: Header,
        is_removed: bool,
    },
}

/// What all System V objects have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) id: i32,
    pub(super) key: i32,
    pub(super) mode: u16,
    pub(super) owner: Owner,
    pub(super) creator: Owner,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Semaphores {
    pub(super) header: Header,
    pub(super) values: Vec<u16>,
    /// Whether `sem_otime` is set, which programs take as the sign of an initialized set.
    pub(super) was_used: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Queue {
    pub(super) header: Header,
    /// `msg_qbytes`.
    pub(super) capacity: u64,
    /// The type and the text of each, oldest first.
    pub(super) messages: Vec<(i64, Vec<u8>)>,
}

impl Unnamed {
    /// Whether its content is part of this state, and not of a copied directory.
    pub(super) fn has_content(&self) -> bool {
        !matches!(self.identity.origin, Origin::Linked { .. })
    }

    /// The mode of its copy in a job of this account. The original may have been on a `nosuid`
    /// mount, so the copy keeps a set-ID bit only if the user could set that.
    pub(super) fn mode_for(&self, account: &Account) -> u32 {
        let ((uid, gid), mut mode) = (self.owner, self.mode & 0o7777);
        if account.uid != 0 && uid != account.uid {
            mode &= !(libc::S_ISUID | libc::S_ISGID);
        }
        if account.uid != 0 && gid != account.gid && !account.groups.contains(&gid) {
            mode &= !libc::S_ISGID;
        }
        mode
    }
}

impl fmt::Display for Unnamed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.identity.origin {
            Origin::Deleted { path } => write!(f, "the deleted file {:?}", path.to_lossy()),
            Origin::Linked { path } => write!(f, "the file {:?}", path.to_lossy()),
            Origin::Memfd { name, .. } => write!(f, "the memfd {:?}", name.to_lossy()),
            Origin::Anonymous => f.write_str("its shared anonymous memory"),
            Origin::Segment { header, .. } => write!(f, "the System V segment {}", header.id),
        }
    }
}

impl State {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check_limits(&self) -> Result<()> {
        let messages = || self.queues.iter().flat_map(|it| &it.messages);
        at_most(self.files.len(), FILES_MAX, "deleted files and areas of shared memory")?;
        at_most(self.semaphores.len() + self.queues.len(), OBJECTS_MAX, "System V objects")?;
        at_most(self.semaphores.iter().map(|it| it.values.len()).sum(), ITEMS_MAX, "semaphores")?;
        at_most(messages().count(), ITEMS_MAX, "queued messages")?;
        at_most(messages().map(|it| it.1.len()).sum(), TEXT_LEN_MAX, "bytes of queued messages")?;
        let extended = self.files.iter().flat_map(|it| &it.extended);
        let len = extended.map(|(name, value)| name.as_bytes().len() + value.len()).sum();
        at_most(len, EXTENDED_LEN_MAX, "bytes in the extended attributes of deleted files")?;
        let mut seen = HashSet::new();
        for file in &self.files {
            let has_times =
                [file.accessed, file.modified].iter().all(|it| (0..1_000_000_000).contains(&it.1));
            let is_valid = has_times
                && file.extended.iter().all(|(name, _)| Attributes::is_users(name.as_bytes()));
            ensure!(is_valid && seen.insert(&file.identity), "the entry of {file} is invalid");
            ensure!(file.len <= LEN_MAX, "{file} is larger than {} TiB", LEN_MAX >> 40);
        }
        Ok(())
    }

    pub(super) fn headers(&mut self) -> impl Iterator<Item = &mut Header> {
        let segments = self.files.iter_mut().filter_map(|it| match &mut it.identity.origin {
            Origin::Segment { header, .. } => Some(header),
            _ => None,
        });
        let semaphores = self.semaphores.iter_mut().map(|it| &mut it.header);
        segments.chain(semaphores).chain(self.queues.iter_mut().map(|it| &mut it.header))
    }

    /// Reduces it to what a user could have created. `capacity_max` is `kernel.msgmnb`.
    pub(super) fn confine(&mut self, account: &Account, capacity_max: u64) -> Result<()> {
        let own = |(_, gid): Owner| {
            (account.uid, if account.groups.contains(&gid) { gid } else { account.gid })
        };
        self.files
            .iter_mut()
            .for_each(|it| (it.mode, it.owner) = (it.mode_for(account), own(it.owner)));
        self.headers().for_each(|it| (it.owner, it.creator) = (own(it.owner), own(it.creator)));
        for Queue { header: Header { id, .. }, capacity, .. } in &self.queues {
            ensure!(*capacity <= capacity_max, "the message queue {id} exceeds kernel.msgmnb");
        }
        Ok(())
    }
}

pub(super) fn at_most(count: usize, limit: usize, what: &str) -> Result<()> {
    ensure!(count <= limit, "it has more than {limit} {what}");
    Ok(())
}
