//! Errors for users: what failed, why, and what to do about it.

use crate::service::Setting;
use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! codes {
    ($($code:ident $status:literal $text:literal)*) => {
        /// The exit codes of `clusterctl`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum Code {
            $(#[doc = $text] $code,)*
        }

        impl Code {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$code),*];

            /// The exit status.
            pub const fn status(self) -> u8 {
                match self { $(Self::$code => $status,)* }
            }

            /// What it means, for people.
            pub const fn text(self) -> &'static str {
                match self { $(Self::$code => $text,)* }
            }
        }
    };
}

codes! {
    Failure 1 "an error not listed below"
    Usage 2 "invalid command line"
    NotFound 3 "no such node, job or process"
    Partial 4 "partly done; the output lists what remains"
    Refused 5 "refused, for example because the process cannot move or the node is cordoned"
    TimedOut 6 "timed out; the operation may still be in progress"
    NoQuorum 7 "not used"
    NotReady 8 "holond or the module is not running, or their versions differ"
    Permission 9 "permission denied"
    Cancelled 10 "cancelled"
    Unhealthy 11 "status: the cluster has a problem, which the output describes"
    RunFailed 125 "run, service: Holon could not start the command, or lost contact with it"
    RunNotExecutable 126 "run: the command cannot be executed"
    RunNotFound 127 "run: the command was not found"
}

/// A case that a program has to tell from the other errors with the same [`Code`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Case {
    /// holond is set up on this node but is not running, so the request was not sent.
    DaemonStopped,
    /// Every node has answered, and none knows the job.
    UnknownToAll,
    /// A case of a later release.
    #[serde(other)]
    Other,
}

/// An error with its cause and its remedy. Only `code` and `case` are meant for programs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    /// The class of the error, which determines the exit status.
    pub code: Code,
    /// What failed.
    pub what: String,
    /// Why.
    pub why: String,
    /// The remedy; empty if there is none.
    #[serde(default)]
    pub fix: String,
    /// The setting of a service that has caused it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub setting: Option<Setting>,
    /// Which of the errors with this code it is, where that matters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub case: Option<Case>,
}

impl ApiError {
    /// An error with no advice.
    pub fn new(code: Code, what: impl Into<String>, why: impl fmt::Display) -> Self {
        let (what, why) = (what.into(), why.to_string());
        Self { code, what, why, fix: String::new(), setting: None, case: None }
    }

    /// The same with advice.
    #[must_use]
    pub fn fix(mut self, fix: impl Into<String>) -> Self {
        self.fix = fix.into();
        self
    }

    /// The same, caused by a setting of a service.
    #[must_use]
    pub fn about(mut self, setting: impl Into<Option<Setting>>) -> Self {
        self.setting = setting.into();
        self
    }

    /// The same, marked as this case.
    #[must_use]
    pub fn with_case(mut self, case: Case) -> Self {
        self.case = Some(case);
        self
    }

    /// The same in another class.
    #[must_use]
    pub fn with_code(mut self, code: Code) -> Self {
        self.code = code;
        self
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `what` is empty in a peer's refusal, because the caller names the operation.
        let separator = if self.what.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.what, self.why)
    }
}

impl std::error::Error for ApiError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_without_an_operation_shows_only_its_reason() {
        let shown = |what| ApiError::new(Code::Refused, what, "it is full").to_string();
        assert_eq!([shown(""), shown("cannot copy")], ["it is full", "cannot copy: it is full"]);
    }
}
