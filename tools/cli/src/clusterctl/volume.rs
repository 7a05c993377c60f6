//! The arguments of `clusterctl volume`.

use super::values::memory_bytes;
use clap::{ArgGroup, Args, Subcommand};
use holon_api::volume::{name, Location, FORMATS};
use std::path::PathBuf;

/// The subcommands of `volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes
    List,
    /// Create a volume on a shared disk, or mirrored between two nodes (root only)
    Create(CreateArgs),
    /// Remove a volume from the cluster, and leave its data in place (root only)
    Remove {
        /// The volume
        name: String,
    },
    /// Replace one copy of a mirror with a new one (root only)
    Replace {
        /// The volume
        name: String,
        /// The node whose copy is given up
        old: String,
        /// The new copy, as NODE for a file or NODE:DEVICE
        #[arg(value_parser = location)]
        new: Location,
        /// Destroy any data on the new device
        #[arg(long)]
        overwrite: bool,
    },
    /// Continue a mirror on one copy, because the other one is lost (root only)
    Accept {
        /// The volume
        name: String,
        /// The node with the remaining copy
        node: String,
        /// Accept it although it is known to lack writes
        #[arg(long)]
        older: bool,
    },
    /// Enlarge a volume, even while it is in use (root only)
    Grow {
        /// The volume
        name: String,
        /// The new size of a mirror's files, such as 20G; devices are used to their end
        #[arg(long, value_parser = memory_bytes)]
        size: Option<u64>,
    },
    /// Save an image of a mirror at one instant, on the node with its standby copy (root only)
    Backup {
        /// The volume
        name: String,
        /// The new file
        file: PathBuf,
    },
    /// Mount the volume of a stopped service on this node, for repair (root only)
    Mount {
        /// The volume
        name: String,
        /// The mount point
        #[arg(required_unless_present = "device")]
        directory: Option<PathBuf>,
        /// Only make its device writable and print the path, as for fsck
        #[arg(long, conflicts_with = "directory")]
        device: bool,
    },
    /// End a repair, so that a service can use the volume again (root only)
    Unmount {
        /// The volume
        name: String,
    },
}

/// The arguments of `volume create`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("storage").required(true).args(["disk", "mirror"])))]
pub struct CreateArgs {
    /// Its name; a service sees it at /vol/NAME
    #[arg(value_parser = name)]
    pub name: String,
    /// A disk that several nodes can reach, and that supports persistent reservations
    #[arg(long, value_name = "DEVICE")]
    pub disk: Option<String>,
    /// The two copies, each as NODE for a file or NODE:DEVICE
    #[arg(long, value_name = "COPY,COPY", value_delimiter = ',', value_parser = location)]
    pub mirror: Vec<Location>,
    /// The size of a mirror's files, such as 10G
    #[arg(long, value_parser = memory_bytes, conflicts_with = "disk")]
    pub size: Option<u64>,
    /// The type of the new file system
    #[arg(long, value_name = "TYPE", value_parser = FORMATS, default_value = FORMATS[0])]
    pub format: String,
    /// Destroy any data on the devices
    #[arg(long)]
    pub overwrite: bool,
    /// Use the ext4 or XFS file system that is on the shared disk
    #[arg(long, conflicts_with_all = ["mirror", "format", "overwrite"])]
    pub keep: bool,
    /// Let this user start services with the volume, besides root
    #[arg(long, value_name = "USER")]
    pub uid: Option<String>,
}

fn location(text: &str) -> Result<Location, String> {
    let (node, path) = text.split_once(':').map_or((text, None), |(node, it)| (node, Some(it)));
    if node.is_empty() || node.contains('/') || path.is_some_and(|it| !it.starts_with('/')) {
        return Err("expected NODE or NODE:DEVICE, such as node1:/dev/vdb".into());
    }
    Ok(Location { node: node.into(), path: path.map(Into::into) })
}
