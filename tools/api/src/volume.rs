//! The requests and replies of `clusterctl volume`.

use crate::rows::List;
use serde::{Deserialize, Serialize};

const NAME_LEN_MAX: usize = 32;
/// The types of file system that a volume can have; the first is the default.
pub const FORMATS: [&str; 2] = ["ext4", "xfs"];

/// Checks the name of a volume, which becomes part of paths and of DRBD's configuration.
pub fn name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= NAME_LEN_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    is_valid.then(|| text.into()).ok_or_else(|| {
        format!(
            "a volume's name has 1 to {NAME_LEN_MAX} ASCII letters, digits, hyphens and \
             underscores, and starts with a letter or digit"
        )
    })
}

/// Where a copy of a mirror is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Location {
    /// The node's name.
    pub node: String,
    /// A block device. Without one, the copy is in a file.
    pub path: Option<String>,
}

/// A new volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// Its name.
    pub name: String,
    /// The path of a shared disk.
    pub disk: Option<String>,
    /// Otherwise, the two copies of a mirror.
    pub mirror: Vec<Location>,
    /// The size of the copies that are files.
    pub bytes: Option<u64>,
    /// One of [`FORMATS`], or none to keep the file system of a shared disk.
    pub format: Option<String>,
    /// Whether data on the devices may be destroyed.
    pub overwrite: bool,
    /// The user who may use it, besides root.
    pub user: Option<String>,
}

/// A request about volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum VolumeRequest {
    /// Lists them.
    List,
    /// Creates one.
    Create(VolumeSpec),
    /// Forgets one, and keeps its data.
    Remove {
        /// The volume.
        name: String,
    },
    /// Replaces one copy of a mirror.
    Replace {
        /// The volume.
        name: String,
        /// The node whose copy is given up.
        old: String,
        /// The new copy.
        new: Location,
        /// Whether data on its device may be destroyed.
        overwrite: bool,
    },
    /// Continues a mirror on one copy.
    Accept {
        /// The volume.
        name: String,
        /// The node with that copy.
        node: String,
        /// Whether the copy may lack writes.
        older: bool,
    },
    /// Enlarges one.
    Grow {
        /// The volume.
        name: String,
        /// The new size of the copies that are files.
        bytes: Option<u64>,
    },
    /// Reads an image of this node's copy of a mirror, as a series of [`VolumeReply::Data`].
    Backup {
        /// The volume.
        name: String,
    },
    /// Makes one writable on this node, and keeps services away from it.
    Mount {
        /// The volume.
        name: String,
        /// The absolute path at which it is mounted, if at all.
        directory: Option<String>,
    },
    /// Undoes [`Self::Mount`].
    Unmount {
        /// The volume.
        name: String,
    },
    /// Asks whether this node's copy of a mirror may continue without the other.
    FencePeer {
        /// The volume.
        name: String,
    },
}

/// A reply about volumes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeReply {
    /// All volumes.
    List(List<VolumeRow>),
    /// The answer to [`VolumeRequest::FencePeer`].
    MayContinue(bool),
    /// The frame's blob is the part of an image at this offset.
    Data(u64),
}

/// One volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeRow {
    /// Its name.
    pub name: String,
    /// `disk` or `mirror`.
    pub kind: String,
    /// `creating`, `ok`, `degraded`, `backup`, or `repair` while `volume mount` has it.
    pub state: String,
    /// Why it is not `ok`.
    pub problem: Option<String>,
    /// The node that may write to it.
    pub node: String,
    /// The service that uses it.
    pub job: Option<u32>,
    /// Rises with each mount.
    pub epoch: u32,
    /// The node whose copy is out of date.
    pub stale: Option<String>,
    /// The shared disk, or `NODE:PATH` for each copy.
    pub devices: Vec<String>,
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_is_safe_in_paths_and_shell_commands() {
        assert!(super::name("pg_17-a").is_ok());
        for bad in ["", "..", "a/b", "-a", "a b", "a\"", "a;b", "ä", &"a".repeat(33)] {
            assert!(super::name(bad).is_err(), "{bad}");
        }
    }
}
