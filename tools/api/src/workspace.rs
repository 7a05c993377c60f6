//! The copy of a client's directory in which a job of `--via` runs.

use crate::arg::Arg;
use serde::{Deserialize, Serialize};

/// Shows a job a directory of its home at the paths that it has on the client. No path here but
/// `pwd` contains a symbolic link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkspaceMount {
    /// The directory.
    pub source: Arg,
    /// Where the job sees it. A command that is to start in `source` starts here.
    pub target: Arg,
    /// A second such path, if the client has reached its directory through a link.
    pub alias: Option<Arg>,
    /// The client's `$PWD`, which compilers record.
    pub pwd: Arg,
}
