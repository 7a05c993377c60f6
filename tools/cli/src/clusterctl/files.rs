//! The subcommands of `clusterctl files`.

use clap::Subcommand;
use std::path::PathBuf;

/// The subcommands of `files`.
#[derive(Debug, Subcommand)]
pub enum FilesCommand {
    /// List what is kept for you, where, and until when
    List {
        /// List the files of this item instead
        id: Option<String>,
    },
    /// Put previous versions back, or deliver the results of a job
    ///
    /// The files that this replaces are kept in turn. For the results of a job, it tries the
    /// write-back again, which fails for as long as the original has a conflicting change.
    Recover {
        /// The item, as `files list` shows it
        id: String,
        /// Recover only these previous versions, as `files list ID` shows them
        #[arg(value_name = "PATH")]
        paths: Vec<PathBuf>,
        /// Put the files into the new directory DIR, and leave the originals alone
        #[arg(long, value_name = "DIR")]
        to: Option<PathBuf>,
    },
    /// Delete what is kept for you
    Free {
        /// The items, as `files list` shows them
        #[arg(required = true, value_name = "ID")]
        ids: Vec<String>,
        /// Also delete results that are nowhere else
        #[arg(long)]
        only_copy: bool,
    },
}
