//! Which node may write to each volume, and which copies of a mirror are current.

use crate::Runs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A file system that one job uses at a time. Nodes are given by their slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// A random number that tells it from earlier volumes with the same name.
    pub id: u32,
    /// Where its data is.
    pub storage: Storage,
    /// The user who may use it, besides root.
    pub uid: u32,
    /// Missing while the volume is being created.
    pub file_system: Option<FileSystem>,
    /// The owner, which has taken it last. No other node may write to it.
    pub node: u32,
    /// The job for which it was taken last.
    pub job: Option<u32>,
    /// Rises each time it is taken.
    pub epoch: u32,
    /// The node whose copy of a mirror may lack writes.
    pub stale: Option<u32>,
    /// Rises with each change, except of `stamps`.
    pub revision: u64,
    /// For each copy of a mirror, a stamp that it is known to have. A copy with an earlier one was
    /// restored from a snapshot, which DRBD cannot tell from a crash.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub stamps: BTreeMap<u32, Stamp>,
    /// Whether the owner has it for an administrator, so that no job can take it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_repair: bool,
}

/// A counter that the owner keeps raising in a block of the volume, so that it dates each copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stamp {
    /// The [`Volume::epoch`] in which it was written.
    pub epoch: u32,
    /// Rises within the epoch.
    pub count: u64,
    /// Where the block is on the device. With 0 there is none, and any content is accepted.
    pub offset: u64,
}

impl Stamp {
    /// Marks a copy whose writes were given up for an older copy. Only `Replace` overwrites it.
    pub const GIVEN_UP: Self = Self { epoch: u32::MAX, count: u64::MAX, offset: 0 };
}

/// The devices of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Storage {
    /// A shared disk with persistent reservations.
    Disk {
        /// Its path on all nodes.
        path: String,
    },
    /// A DRBD resource.
    Mirror(Mirror),
}

/// Two copies that DRBD keeps equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// Its TCP port and device minor.
    pub number: u16,
    /// Authenticates the two nodes to each other.
    pub secret: String,
    /// The size that each copy needs.
    pub bytes: u64,
    /// The copies.
    pub replicas: [Replica; 2],
}

/// One copy of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node that has it.
    pub node: u32,
    /// Its block device. Without one, it is in a file.
    pub path: Option<String>,
}

/// Identifies the content of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileSystem {
    /// Its type, as for `mount`.
    pub kind: String,
    /// The UUID in its superblock.
    pub uuid: String,
}

impl Storage {
    /// The copy on `node` and the other one, if this is a mirror with a copy there.
    pub fn sides(&self, node: u32) -> Option<(&Replica, &Replica)> {
        let Self::Mirror(Mirror { replicas: [a, b], .. }) = self else { return None };
        [(a, b), (b, a)].into_iter().find(|(own, _)| own.node == node)
    }

    fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Disk { .. }, Self::Disk { .. }) => self == other,
            (Self::Disk { path }, Self::Mirror(it)) | (Self::Mirror(it), Self::Disk { path }) => {
                it.replicas.iter().any(|replica| replica.path.as_ref() == Some(path))
            }
            (Self::Mirror(a), Self::Mirror(b)) => {
                a.number == b.number
                    || a.replicas.iter().any(|it| it.path.is_some() && b.replicas.contains(it))
            }
        }
    }
}

/// An entry of the log about one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The volume's name.
    pub name: String,
    /// Its [`Volume::id`].
    pub id: u32,
    /// What happens to it.
    pub action: Action,
}

/// What happens to a volume. An `epoch` or `revision` is the one that the proposer has read, and
/// `by` is the proposer. The variants after `Remove` need cluster version 10.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the other fields are those of `Volume`")]
pub enum Action {
    /// Reserves the name and the devices.
    Create { storage: Storage, uid: u32, node: u32 },
    /// Completes the creation.
    Formatted(FileSystem),
    /// Makes a node the owner, for a run that it was granted.
    Take { epoch: u32, node: u32, job: u32, run: u32 },
    /// Marks the copy on `node` as stale.
    Exclude { by: u32, node: u32 },
    /// Marks both copies as current. The owner must read the revision before it sees them in sync.
    Include { by: u32, revision: u64 },
    /// Gives up the copy on `old` for an empty one. The new secret locks the old copy out.
    Replace { revision: u64, old: u32, new: Replica, secret: String },
    /// Forgets the volume.
    Remove { epoch: u32 },
    /// Records a stamp that the owner's copy has, and the other one too if `is_shared`.
    Stamp { by: u32, epoch: u32, stamp: Stamp, is_shared: bool },
    /// Makes the copy on `node` the only current one, even if it `is_older` than the other.
    Accept { revision: u64, node: u32, is_older: bool },
    /// Raises the size that each copy of a mirror needs.
    Grow { bytes: u64 },
    /// Makes a node the owner without a job.
    Open { epoch: u32, node: u32, is_repair: bool },
    /// Ends a repair.
    Close { epoch: u32 },
}

/// Why a change had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Refusal {
    #[error("the volume does not exist")]
    Unknown,
    #[error("a volume with this name exists")]
    Exists,
    #[error("volume {0} uses the same device or port")]
    Overlaps(String),
    #[error("the volume was changed at the same time; try again")]
    Changed,
    #[error("the creation of the volume has not finished")]
    Unformatted,
    #[error("this run of the job has been superseded")]
    NotGranted,
    #[error("another node has taken the volume")]
    NotOwner,
    #[error("the node has no current copy of the volume")]
    NoCopy,
    #[error("the volume has no other current copy")]
    LastCopy,
    #[error("it is mounted for repair; end that with `clusterctl volume unmount`")]
    InRepair,
    #[error("a volume cannot shrink; copy its files to a smaller one instead")]
    Smaller,
}

fn require(condition: bool, refusal: Refusal) -> Result<(), Refusal> {
    condition.then_some(()).ok_or(refusal)
}

/// The volumes by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volumes(BTreeMap<String, Volume>);

impl Volumes {
    /// The volume with this name.
    pub fn get(&self, name: &str) -> Option<&Volume> {
        self.0.get(name)
    }

    /// All volumes, with their names.
    pub fn all(&self) -> impl Iterator<Item = (&String, &Volume)> {
        self.0.iter()
    }

    /// Applies a change completely, or not at all.
    pub fn apply(&mut self, change: &Change, runs: &Runs) -> Result<(), Refusal> {
        let Change { name, id, action } = change;
        let mut volume = match (self.get(name), action) {
            (Some(volume), _) if volume.id == *id => volume.clone(),
            (Some(_), Action::Create { .. }) => return Err(Refusal::Exists),
            (None, Action::Create { storage, uid, node }) => Volume {
                id: *id,
                storage: storage.clone(),
                uid: *uid,
                file_system: None,
                node: *node,
                job: None,
                epoch: 1,
                stale: None,
                revision: 0,
                stamps: BTreeMap::new(),
                is_in_repair: false,
            },
            _ => return Err(Refusal::Unknown),
        };
        volume.apply(action, runs)?;
        let mut others = self.0.iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, it)| it.storage.overlaps(&volume.storage)) {
            return Err(Refusal::Overlaps(other.clone()));
        }
        match action {
            Action::Remove { .. } => self.0.remove(name),
            _ => self.0.insert(name.clone(), volume),
        };
        Ok(())
    }
}

impl Volume {
    fn apply(&mut self, action: &Action, runs: &Runs) -> Result<(), Refusal> {
        match *action {
            Action::Create { .. } => {}
            Action::Formatted(ref file_system) => self.file_system = Some(file_system.clone()),
            Action::Take { epoch, node, job, run } => {
                require(self.file_system.is_some(), Refusal::Unformatted)?;
                require(is_granted(runs, node, job, run), Refusal::NotGranted)?;
                require(!self.is_in_repair, Refusal::InRepair)?;
                require(self.is_current_on(node), Refusal::NoCopy)?;
                // A proposal that was repeated after a timeout finds its own effect.
                let after = (epoch.checked_add(1), node, Some(job));
                if after != (Some(self.epoch), self.node, self.job) {
                    require(epoch == self.epoch, Refusal::Changed)?;
                    self.pass_to(node, Some(job))?;
                }
            }
            Action::Exclude { by, node } => {
                require(by == self.node, Refusal::NotOwner)?;
                self.survivor_of(node)?;
                self.stale = Some(node);
            }
            Action::Include { by, revision } => {
                require(by == self.node, Refusal::NotOwner)?;
                require(revision == self.revision, Refusal::Changed)?;
                self.stale = None;
                if let Some(latest) =
                    self.stamps.values().copied().filter(|it| *it != Stamp::GIVEN_UP).max()
                {
                    self.record(latest, true);
                }
            }
            Action::Replace { revision, old, ref new, ref secret } => {
                require(revision == self.revision, Refusal::Changed)?;
                self.replace(old, new, secret)?;
            }
            Action::Remove { epoch } => require(epoch == self.epoch, Refusal::Changed)?,
            Action::Stamp { by, epoch, stamp, is_shared } => {
                require((by, epoch) == (self.node, self.epoch), Refusal::NotOwner)?;
                self.record(stamp, is_shared);
                // It comes every few seconds, and must not defeat other proposals.
                return Ok(());
            }
            Action::Accept { revision, node, is_older } => {
                require(revision == self.revision, Refusal::Changed)?;
                self.accept(node, is_older)?;
            }
            Action::Grow { bytes } => {
                if let Storage::Mirror(mirror) = &mut self.storage {
                    require(bytes >= mirror.bytes, Refusal::Smaller)?;
                    mirror.bytes = bytes;
                }
            }
            Action::Open { epoch, node, is_repair } => {
                require(epoch == self.epoch, Refusal::Changed)?;
                self.open(node, is_repair)?;
            }
            Action::Close { epoch } => {
                require(epoch == self.epoch, Refusal::Changed)?;
                self.is_in_repair = false;
            }
        }
        self.revision = self.revision.wrapping_add(1);
        Ok(())
    }

    fn replace(&mut self, old: u32, new: &Replica, secret: &str) -> Result<(), Refusal> {
        require(self.file_system.is_some(), Refusal::Unformatted)?;
        let kept = self.survivor_of(old)?;
        require(kept.node != new.node, Refusal::LastCopy)?;
        // The new copy would inherit a waived stamp, with which any old content passes.
        require(!self.is_in_repair || self.node == old, Refusal::InRepair)?;
        if self.node == old {
            self.pass_to(kept.node, None)?;
        }
        self.stale = Some(new.node);
        self.stamps.remove(&old);
        // What is in the new copy's place must not pass for it, if its node fails before the wipe.
        self.stamps.extend(self.stamps.get(&kept.node).map(|stamp| (new.node, *stamp)));
        if let Storage::Mirror(mirror) = &mut self.storage {
            (mirror.replicas, mirror.secret) = ([kept, new.clone()], secret.into());
        }
        Ok(())
    }

    /// A copy that has missed the first stamp gets it too, because nothing is known about its age.
    fn record(&mut self, stamp: Stamp, is_shared: bool) {
        let Some((own, peer)) = self.storage.sides(self.node) else { return };
        for (node, has_it) in [(own.node, true), (peer.node, is_shared)] {
            let known = self.stamps.entry(node).or_insert(stamp);
            if has_it {
                *known = stamp.max(*known);
            }
        }
    }

    fn accept(&mut self, node: u32, is_older: bool) -> Result<(), Refusal> {
        require(self.file_system.is_some(), Refusal::Unformatted)?;
        let other = self.storage.sides(node).ok_or(Refusal::NoCopy)?.1.node;
        require(is_older || self.is_current_on(node), Refusal::NoCopy)?;
        self.pass_to(node, None)?;
        self.stale = Some(other);
        if is_older {
            let any = Stamp { epoch: self.epoch, ..Stamp::default() };
            self.stamps = [(node, any), (other, Stamp::GIVEN_UP)].into();
        }
        Ok(())
    }

    fn open(&mut self, node: u32, is_repair: bool) -> Result<(), Refusal> {
        require(self.file_system.is_some(), Refusal::Unformatted)?;
        require(self.is_current_on(node), Refusal::NoCopy)?;
        require(!self.is_in_repair || (is_repair && node == self.node), Refusal::InRepair)?;
        self.pass_to(node, None)?;
        self.is_in_repair = is_repair;
        if is_repair {
            // The administrator may move the stamp, or write a backup over it.
            self.record(Stamp { epoch: self.epoch, ..Stamp::default() }, self.stale.is_none());
        }
        Ok(())
    }

    fn pass_to(&mut self, node: u32, job: Option<u32>) -> Result<(), Refusal> {
        self.epoch = self.epoch.checked_add(1).ok_or(Refusal::Changed)?;
        (self.node, self.job, self.is_in_repair) = (node, job, false);
        Ok(())
    }

    /// The copy that remains without the one on `node`, if it is current.
    pub fn survivor_of(&self, node: u32) -> Result<Replica, Refusal> {
        let (_, other) = self.storage.sides(node).ok_or(Refusal::NoCopy)?;
        require(self.stale != Some(other.node), Refusal::LastCopy).map(|()| other.clone())
    }

    /// Whether a node would read every completed write.
    pub fn is_current_on(&self, node: u32) -> bool {
        matches!(self.storage, Storage::Disk { .. })
            || (self.storage.sides(node).is_some() && self.stale != Some(node))
    }
}

/// Whether a node may take volumes for this run of a job.
pub fn is_granted(runs: &Runs, node: u32, job: u32, run: u32) -> bool {
    runs.get(job).is_some_and(|it| run >= it.at.run && it.holders().any(|slot| slot == node))
}

/// The reservation key of a shared disk's owner.
pub fn key(id: u32, epoch: u32) -> u64 {
    (u64::from(id) << 32) | u64::from(epoch)
}

/// The [`Volume::id`] in a key.
pub fn id_of(key: u64) -> u32 {
    (key >> 32) as u32
}

/// A step towards being the only writer of a shared disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Register the own key.
    Register,
    /// Remove this older key, and abort the commands of its node.
    Preempt(u64),
    /// Reserve the disk. This is the last step.
    Reserve,
    /// This key belongs to a later owner, or to something else than the volume.
    GiveUp(u64),
}

/// What the node with the key `own` does after it has read the disk's keys.
pub fn next_step(own: u64, keys: &[u64]) -> Step {
    if let Some(key) = keys.iter().find(|key| **key > own || id_of(**key) != id_of(own)) {
        Step::GiveUp(*key)
    } else if keys.contains(&own) {
        keys.iter().find(|key| **key != own).map_or(Step::Reserve, |key| Step::Preempt(*key))
    } else {
        Step::Register
    }
}

#[cfg(test)]
mod tests;
