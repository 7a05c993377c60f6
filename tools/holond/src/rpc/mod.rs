//! Typed RPC between daemons, over the module's transport.
//!
//! A request is a type that implements [`Request`], which names the type of its reply. The types
//! and their handlers are in the `requests.rs` of the module that they concern. [`Handlers`] maps
//! the name of a request to its handler, [`Transport`] matches replies to calls, and [`fragment`]
//! splits messages to fit the kernel module's limit.

mod codec;
pub(crate) mod fragment;
mod handlers;
mod transport;

pub(crate) use codec::{decode_reply, encode_request, request, CallError, Request};
pub(crate) use handlers::{Envelope, Handlers};
use std::time::Duration;
pub(crate) use transport::{urgently, Incoming, Transport};

/// The timeout of a request that only reads state, at timescale 1.
pub(crate) const QUERY_TIME: Duration = Duration::from_secs(2);
/// The timeout of a request that makes the receiver do something, at timescale 1.
pub(crate) const ACTION_TIME: Duration = Duration::from_secs(30);
