//! Where the files of a job are.

use super::JobRecord;
use serde::{Deserialize, Serialize};

/// A job that was not started as a portable one is *ordinary*. When its home moves, the node that
/// it has left becomes its *disk node*, to which it returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Fields", into = "Fields")]
pub(crate) enum Location {
    /// An ordinary job uses the disk of its home.
    Local,
    /// The same, but the move or the checkpoint in progress takes some of the files along.
    Leaving,
    /// The job runs in a root file system that any home can recreate.
    Portable,
    /// It has left the disk node in this slot with some files, and is portable until it returns.
    Carried(u32),
    /// It has left the disk node in this slot without any, and has placeholders for its open ones.
    Displaced(u32),
}

/// The encoding in a job's record.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Fields {
    is_portable: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    takes_files: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_node: Option<u32>,
}

impl From<Fields> for Location {
    fn from(fields: Fields) -> Self {
        match (fields.is_portable, fields.disk_node) {
            (false, None) if fields.takes_files => Self::Leaving,
            (false, None) => Self::Local,
            (true, None) => Self::Portable,
            (true, Some(disk)) => Self::Carried(disk),
            (false, Some(disk)) => Self::Displaced(disk),
        }
    }
}

impl From<Location> for Fields {
    fn from(files: Location) -> Self {
        let (is_portable, disk_node) = (files.is_portable(), files.disk_node());
        Self { is_portable, takes_files: files == Location::Leaving, disk_node }
    }
}

impl Location {
    pub(crate) fn is_portable(self) -> bool {
        matches!(self, Self::Portable | Self::Carried(_))
    }

    pub(crate) fn disk_node(self) -> Option<u32> {
        match self {
            Self::Carried(disk) | Self::Displaced(disk) => Some(disk),
            Self::Local | Self::Leaving | Self::Portable => None,
        }
    }

    /// Where they are if the move in progress does not happen.
    pub(crate) fn at_rest(self) -> Self {
        match self {
            Self::Leaving => Self::Local,
            other => other,
        }
    }
}

impl JobRecord {
    pub(crate) fn is_portable(&self) -> bool {
        self.files.is_portable()
    }

    pub(crate) fn disk_node(&self) -> Option<u32> {
        self.files.disk_node()
    }

    pub(crate) fn is_carried_away(&self) -> bool {
        matches!(self.files, Location::Carried(_))
    }

    /// The record keeps `stays_away` after the return, when it has no meaning.
    pub(crate) fn is_away_on_request(&self) -> bool {
        self.is_carried_away() && self.stays_away
    }

    pub(crate) fn is_displaced(&self) -> bool {
        matches!(self.files, Location::Displaced(_))
    }

    pub(crate) fn uses_home_disk(&self) -> bool {
        self.files.at_rest() == Location::Local
    }

    /// Whether its processes open copies of their files after the move of its home.
    pub(crate) fn copies_files(&self) -> bool {
        self.is_portable() || self.files == Location::Leaving
    }

    /// Where its files are once its home is the node in slot `to`.
    pub(crate) fn files_at(&self, to: u32) -> Location {
        match self.files {
            Location::Local if to != self.home => Location::Displaced(self.home),
            Location::Leaving if to != self.home => Location::Carried(self.home),
            Location::Carried(disk) | Location::Displaced(disk) if to == disk => Location::Local,
            files => files,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use serde_json::json;

    #[test]
    fn the_record_has_the_released_fields() {
        for (files, released) in [
            (Location::Local, json!({"is_portable": false})),
            (Location::Leaving, json!({"is_portable": false, "takes_files": true})),
            (Location::Portable, json!({"is_portable": true})),
            (Location::Carried(1), json!({"is_portable": true, "disk_node": 1})),
            (Location::Displaced(1), json!({"is_portable": false, "disk_node": 1})),
        ] {
            let job = JobRecord { files, ..record(3, 0) };
            let encoded = serde_json::to_value(&job).expect("encoded");
            for name in ["is_portable", "takes_files", "disk_node"] {
                assert_eq!(encoded.get(name), released.get(name), "{name} of {files:?}");
            }
            assert_eq!(serde_json::from_str(&encoded.to_string()).ok(), Some(job));
        }
    }

    #[test]
    fn an_ordinary_job_is_portable_only_while_it_is_away_with_its_files() {
        use Location::{Carried, Displaced, Leaving, Local, Portable};
        let at = |files, to| JobRecord { files, ..record(3, 0) }.files_at(to);
        assert_eq!([at(Local, 1), at(Leaving, 1)], [Displaced(0), Carried(0)]);
        assert_eq!([at(Carried(1), 2), at(Displaced(1), 2)], [Carried(1), Displaced(1)]);
        assert_eq!([at(Carried(1), 1), at(Displaced(1), 1)], [Local, Local]);
        assert_eq!(at(Portable, 1), Portable);
    }
}
