//! The messages between a client and `clusterctl serve`, apart from those of `holond`.

use holon_api::arg::Arg;
use holon_api::request::{CheckpointRequest, Request, RunSpec};
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, Read, Write};

/// What the client asks sshd to run.
pub(crate) const COMMAND: &str = "clusterctl serve";
pub(crate) const VERSION: u32 = 1;

const GREETING_PREFIX: &str = "holon-serve ";
/// This includes what the account's shell prints at its start.
const GREETING_LEN_MAX: u64 = 64 << 10;

/// What a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Service {
    /// One request to `holond`.
    Api,
    /// One [`Order`].
    Workspace,
    /// The client keeps checkpoints on the server.
    Store,
    /// The server's account keeps checkpoints on the client.
    Shelf,
    /// A service of a later release.
    #[serde(other)]
    Unknown,
}

impl Service {
    /// The error for a key that may not use it.
    pub(crate) fn refusal(self) -> ApiError {
        let role = match self {
            Self::Api | Self::Workspace | Self::Unknown => "borrow",
            Self::Store => "store",
            Self::Shelf => "lend",
        };
        ApiError::new(Code::Permission, "access denied", format!("this key may not {role}"))
            .fix(format!("have it added with `clusterctl key add --{role}`, or use another key"))
    }
}

/// The part of a request that has the caller's directory and environment.
pub(crate) fn spec_of(request: &mut Request) -> Option<&mut RunSpec> {
    match request {
        Request::Run(spec)
        | Request::JobExec { spec, .. }
        | Request::Checkpoint(CheckpointRequest::Import { spec, .. }) => Some(spec.as_mut()),
        _ => None,
    }
}

/// The server's first line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Greeting {
    /// The versions of this protocol that the server supports.
    pub(crate) versions: Vec<u32>,
    pub(crate) uid: u32,
    /// What the client's key may use.
    pub(crate) services: Vec<Service>,
    /// Whether it accepts `RunSpec::inherited`, which release 0.3.0 would refuse.
    #[serde(default)]
    pub(crate) inherits: bool,
}

impl Greeting {
    pub(crate) fn write(&self, output: &mut impl Write) -> io::Result<()> {
        let line = format!("\n{GREETING_PREFIX}{}\n", serde_json::to_string(self)?);
        output.write_all(line.as_bytes())
    }

    /// Returns `None` if the input ends first.
    pub(super) fn read(input: &mut impl BufRead) -> io::Result<Option<Self>> {
        let (mut input, mut line) = (Read::take(input, GREETING_LEN_MAX), Vec::new());
        while input.read_until(b'\n', &mut line)? > 0 {
            if let Some(json) = line.strip_prefix(GREETING_PREFIX.as_bytes()) {
                return Ok(Some(serde_json::from_slice(json)?));
            }
            line.clear();
        }
        match input.limit() {
            0 => Err(io::Error::other("its output is not that of `clusterctl serve`")),
            _ => Ok(None),
        }
    }
}

/// A request about the workspace of this connection. Each ends with a `Reply`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "kebab-case")]
pub(crate) enum Order {
    /// Receive a directory, which follows.
    Push(Origin),
    /// Select the workspace of a job that has ended.
    Find { job: u32 },
    /// Fill the empty workspace with the results that `holond` keeps of a job.
    Collect { job: u32 },
    /// Send the changes. Release 0.2.0 neither sends nor reads `version`, the latest version of
    /// that transfer which the client supports.
    Pull {
        #[serde(default)]
        version: u64,
    },
    /// Give up the changes.
    Discard,
    /// Report why a transfer has failed. Its own stream was in the middle of the data.
    Problem,
}

/// Where the user has typed `run`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The client's working directory.
    pub(crate) directory: Arg,
    /// The same as `$PWD` names it, which is what a compiler records.
    pub(crate) logical: Arg,
    /// The entries of `--env`.
    pub(crate) env: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_to_pull_works_with_the_previous_release() {
        #[derive(Deserialize)]
        #[serde(tag = "order", rename_all = "kebab-case")]
        enum Earlier {
            Pull,
        }
        let sent = serde_json::to_string(&Order::Pull { version: 2 }).expect("JSON");
        assert!(matches!(serde_json::from_str(&sent), Ok(Earlier::Pull)));
        let received = serde_json::from_str(r#"{"order": "pull"}"#);
        assert!(matches!(received, Ok(Order::Pull { version: 0 })));
    }

    #[test]
    fn the_greeting_is_found_after_a_bounded_amount_of_other_output() {
        let greeting = Greeting {
            versions: vec![VERSION],
            uid: 7,
            services: vec![Service::Api],
            inherits: true,
        };
        let mut bytes = b"Welcome\nno newline".to_vec();
        assert_eq!(Greeting::read(&mut &bytes[..]).expect("read"), None);
        greeting.write(&mut bytes).expect("written");
        assert_eq!(Greeting::read(&mut &bytes[..]).expect("read"), Some(greeting));
        assert!(Greeting::read(&mut io::BufReader::new(io::repeat(b'x'))).is_err());
    }
}
