//! The arguments of `clusterctl store`.

use super::checkpoint::RestoreOptions;
use clap::{Args, Subcommand};
use holon_api::id::JobRef;
use std::fmt;
use std::path::PathBuf;

const NAME_LEN_MAX: usize = 96;
const LENDER: &str = "lender:";

/// The subcommands of `store`.
#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Take a checkpoint of a job, encrypt it and store it
    Save {
        /// The job's number or name
        job: JobRef,
        /// Where to store it.
        #[command(flatten)]
        access: StoreAccess,
        /// The name of the copy; by default, JOB and the time
        #[arg(long = "as", value_name = "NAME", value_parser = name)]
        copy: Option<String>,
        /// End the job at the moment of the checkpoint
        #[arg(long)]
        stop: bool,
        /// Save the job despite connections that leave it; a restored job finds them reset
        #[arg(long)]
        reset_connections: bool,
    },
    /// List the copies at PLACE or, without it, the lenders that offer space
    List {
        /// An ssh destination, or lender:NAME
        #[arg(value_parser = place)]
        place: Option<Place>,
    },
    /// Fetch and verify a copy, and continue it as a new job
    Restore {
        /// The name of the copy
        #[arg(value_name = "NAME", value_parser = name)]
        copy: String,
        /// Where it is.
        #[command(flatten)]
        access: StoreAccess,
        /// The options of `restore FILE`.
        #[command(flatten)]
        options: RestoreOptions,
    },
    /// Encrypt and store a file from `checkpoint --to`
    #[command(hide = true)]
    Put {
        /// The checkpoint file
        file: PathBuf,
        /// Where to store it.
        #[command(flatten)]
        access: StoreAccess,
        /// The name of the copy; by default, that of FILE without its extension
        #[arg(long = "as", value_name = "NAME", value_parser = name)]
        copy: Option<String>,
    },
    /// Fetch and verify a copy, and write it to a checkpoint file
    #[command(hide = true)]
    Get {
        /// The name of the copy
        #[arg(value_name = "NAME", value_parser = name)]
        copy: String,
        /// Where it is.
        #[command(flatten)]
        access: StoreAccess,
        /// The file, which is replaced only when the new one is complete
        file: PathBuf,
    },
    /// Delete a copy
    Remove {
        /// The name of the copy
        #[arg(value_name = "NAME", value_parser = name)]
        copy: String,
        /// An ssh destination, or lender:NAME
        #[arg(value_parser = place)]
        place: Place,
    },
}

/// A place, and the key of the copies there.
#[derive(Debug, Args)]
pub struct StoreAccess {
    /// An ssh destination, or lender:NAME
    #[arg(value_parser = place)]
    pub place: Place,
    /// The age identity to use instead of ~/.config/holon/store.key
    #[arg(long, value_name = "KEYFILE")]
    pub key: Option<PathBuf>,
}

/// Where copies are kept.
#[derive(Clone, Debug)]
pub enum Place {
    /// An account at an ssh destination.
    Host(String),
    /// A lender that is connected to the user's account.
    Lender(String),
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host(destination) => f.write_str(destination),
            Self::Lender(name) => write!(f, "{LENDER}{name}"),
        }
    }
}

fn place(text: &str) -> Result<Place, String> {
    match text.strip_prefix(LENDER) {
        Some(lender) => name(lender).map(Place::Lender),
        None if text.is_empty() || text.starts_with(['-', '/', '.']) => {
            Err("expected an ssh destination such as anna@vault, or lender:NAME".into())
        }
        None => Ok(Place::Host(text.into())),
    }
}

/// The name of a copy or a lender. It is safe to use as a file name.
pub fn name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= NAME_LEN_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._@-".contains(c));
    is_valid.then(|| text.into()).ok_or_else(|| {
        format!(
            "a name has up to {NAME_LEN_MAX} letters, digits and characters of \"._@-\", and \
             starts with a letter or digit"
        )
    })
}
