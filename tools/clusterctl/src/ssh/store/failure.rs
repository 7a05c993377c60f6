//! The ways in which storing or fetching a copy fails.

use crate::table::size;
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};
use std::path::Path;

pub(super) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Failure {
    #[error("there is no copy of this name")]
    Missing,
    #[error("a copy of this name exists, or is being stored")]
    Exists,
    #[error("it needs {}, and only {} are free there", size(*.needed), size(*.free))]
    Full { needed: u64, free: u64 },
    #[error("the space has reached its maximum number of copies")]
    TooMany,
    #[error("{0}")]
    Name(String),
    #[error("your ssh key does not give access to this space")]
    Denied,
    #[error("this lender is not connected to your account on this node")]
    Absent,
    #[error("the copy has been altered or truncated")]
    Altered,
    #[error("the copy is not one that was stored under this name with your key")]
    Forged,
    #[error("the copy was encrypted with another key, or has been altered")]
    OtherKey,
    #[error("the other side has sent an unexpected message, or more data than it announced")]
    Protocol,
    #[error("the connection was lost")]
    Lost,
    #[error("the other side does not respond")]
    Silent,
    #[error("{0}")]
    Io(String),
    #[error("{0}")]
    #[serde(skip)]
    Api(#[from] ApiError),
}

impl Failure {
    /// Converts an error that concerns a local file.
    pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> Self + '_ {
        move |error| Self::Io(format!("{}: {error}", path.display()))
    }

    pub(super) fn explain(self, what: impl Into<String>) -> ApiError {
        let (code, fix) = match self {
            Self::Api(error) => return error,
            Self::Missing => (Code::NotFound, "see `clusterctl store list PLACE`"),
            Self::Exists => (Code::Refused, "choose another name with --as"),
            Self::Full { .. } | Self::TooMany => {
                (Code::Refused, "delete old copies with `clusterctl store remove`")
            }
            Self::Name(_) => (Code::Usage, "choose another name with --as"),
            Self::Denied => (
                Code::Permission,
                "the key must be added with `clusterctl key add --store SIZE`, or with --borrow \
                 for the account's lenders",
            ),
            Self::Absent => (
                Code::NotFound,
                "see `clusterctl store list`; add `--via NODE` if it connects to another node",
            ),
            Self::Altered | Self::Forged => (Code::Refused, "use another copy"),
            Self::OtherKey => (Code::Refused, "give the key that it was stored with, with --key"),
            Self::Lost => (Code::Failure, "try again"),
            Self::Silent => (Code::TimedOut, "try again"),
            Self::Protocol | Self::Io(_) => (Code::Failure, ""),
        };
        ApiError::new(code, what, self).fix(fix)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        error.downcast::<Self>().unwrap_or_else(|error| match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
                Self::Lost
            }
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Self::Silent,
            _ => Self::Io(error.to_string()),
        })
    }
}
