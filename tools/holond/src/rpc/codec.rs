//! The [`Request`] trait, the encoding of requests and replies, and the errors of a call.
//!
//! A request is its name, a newline, and its fields as JSON. A reply is a
//! `Result<Request::Reply, ApiError>` as JSON.

use holon_api::{ApiError, Code};
use serde::de::DeserializeOwned;
use serde::Serialize;

/// A request to a daemon. Implement it with [`request!`].
pub(crate) trait Request: Clone + Serialize + DeserializeOwned + Send + 'static {
    /// Selects the handler on the receiver; unique among all requests.
    const NAME: &'static str;
    /// Whether the request and its reply overtake pages, files and other requests.
    const IS_URGENT: bool;
    /// What the handler returns if it succeeds.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
}

/// Declares a type as a request: `request!(Locate => u32);` or `request!(Ask => u32, urgent);`.
macro_rules! request {
    ($request:ident => $reply:ty) => {
        $crate::rpc::request!($request => $reply, false);
    };
    ($request:ident => $reply:ty, urgent) => {
        $crate::rpc::request!($request => $reply, true);
    };
    ($request:ident => $reply:ty, $is_urgent:literal) => {
        impl $crate::rpc::Request for $request {
            const NAME: &'static str = stringify!($request);
            const IS_URGENT: bool = $is_urgent;
            type Reply = $reply;
        }
    };
}
pub(crate) use request;

pub(crate) fn encode_request<R: Request>(request: &R) -> Result<Vec<u8>, CallError> {
    let mut bytes = [R::NAME.as_bytes(), b"\n"].concat();
    serde_json::to_writer(&mut bytes, request).map_err(|_| CallError::Malformed)?;
    Ok(bytes)
}

/// Splits an encoded request into its name and its JSON.
pub(super) fn split_request(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some((std::str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 1..]))
}

/// A reply that cannot be encoded is sent empty, which the caller reports as malformed.
pub(super) fn encode_reply<T: Serialize>(reply: &Result<T, ApiError>) -> Vec<u8> {
    serde_json::to_vec(reply).unwrap_or_default()
}

/// Encodes a failure, which is a valid reply to every request.
pub(super) fn encode_error(what: &str, why: impl std::fmt::Display) -> Vec<u8> {
    encode_reply::<()>(&Err(ApiError::new(Code::Failure, what, why)))
}

pub(crate) fn decode_reply<R: Request>(bytes: &[u8]) -> Result<R::Reply, CallError> {
    let reply: Result<R::Reply, ApiError> =
        serde_json::from_slice(bytes).map_err(|_| CallError::Malformed)?;
    reply.map_err(CallError::Refused)
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// The node is not connected, or it went down during the call.
    #[error("the node is down")]
    Down,
    /// The request could not be sent, although the node is connected.
    #[error("cannot send the request: {0}")]
    Busy(String),
    /// No reply arrived in time. The handler may still be running.
    #[error("its holond did not respond in time")]
    TimedOut,
    /// The request is too long for one message.
    #[error("the request exceeds the size limit")]
    TooLong,
    /// The request could not be encoded, or the reply could not be decoded.
    #[error("unexpected reply from its holond (do the versions differ?)")]
    Malformed,
    /// The handler returned an error.
    #[error("{0}")]
    Refused(ApiError),
}

impl CallError {
    /// The error for a user; `what` is the operation that failed, and `node` was called.
    pub(crate) fn for_user(self, what: &str, node: &str) -> ApiError {
        let code = match &self {
            Self::Refused(error) => return error.clone(),
            Self::TimedOut | Self::Busy(_) => Code::TimedOut,
            Self::Down => Code::Refused,
            Self::TooLong | Self::Malformed => Code::Failure,
        };
        ApiError::new(code, what, format!("{node}: {self}"))
            .fix("see `clusterctl node list`, and `journalctl -u holond` on that node")
    }
}
