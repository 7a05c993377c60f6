//! The results of inspecting and migrating a process, as daemons exchange them.
//!
//! Each result has two parts: typed values, on which the receiving daemon bases its decisions, and
//! text, which it only passes on to the user.

use holon_api::rows::Explanation;
use holon_api::ApiError;
use sched_migrate::eligible::Reasons;
use sched_migrate::Failure;
use serde::{Deserialize, Serialize};

/// Whether a process can migrate now, and what blocks it if not.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inspection {
    /// The bits of a [`Reasons`].
    reasons: u64,
    /// The same result for the user.
    pub(crate) explanation: Explanation,
}

impl Inspection {
    pub(crate) fn new(reasons: Reasons, explanation: Explanation) -> Self {
        Self { reasons: reasons.bits(), explanation }
    }

    /// What blocks the migration; empty if nothing does.
    pub(crate) fn reasons(&self) -> Reasons {
        Reasons::from_bits(self.reasons)
    }

    /// All blockers in one line, for the user.
    pub(crate) fn summary(&self) -> String {
        let rows = self.explanation.reasons.iter();
        rows.map(|row| format!("{} ({})", row.text, row.name)).collect::<Vec<_>>().join("; ")
    }
}

/// Why a migration was refused or failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MoveError {
    /// The number of a [`Failure`]; `None` if the error is none of those.
    failure: Option<u16>,
    /// The error for the user.
    pub(crate) error: ApiError,
}

impl MoveError {
    pub(crate) fn new(failure: Failure, error: ApiError) -> Self {
        Self { failure: Some(failure.number()), error }
    }

    pub(crate) fn failure(&self) -> Option<Failure> {
        self.failure.map(Failure::from_number)
    }
}

impl From<ApiError> for MoveError {
    fn from(error: ApiError) -> Self {
        Self { failure: None, error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::Code;
    use sched_migrate::eligible::Reason;

    fn received<T: Serialize + serde::de::DeserializeOwned>(reply: &T) -> T {
        serde_json::from_slice(&serde_json::to_vec(reply).expect("encodes")).expect("decodes")
    }

    #[test]
    fn typed_results_reach_a_peer_whatever_their_text() {
        let reasons = Reasons::from_iter([Reason::Socket, Reason::Children]);
        let process = "3.17".parse().expect("a process ID");
        let explanation = Explanation { process, ..Explanation::default() };
        let sent = Inspection::new(reasons, explanation);
        assert_eq!(received(&sent).reasons(), reasons);

        let error = ApiError::new(Code::Refused, "", Failure::Rights.name());
        let failure = |error: MoveError| received(&error).failure();
        assert_eq!(failure(MoveError::new(Failure::Full, error.clone())), Some(Failure::Full));
        assert_eq!(failure(error.into()), None);
    }
}
