//! RPC between daemons, over the module's transport.
//!
//! [`message`] defines the requests and replies, [`wire`] fragments and reassembles them, [`rpc`]
//! matches replies to requests, and [`serve`] handles incoming requests.

pub(crate) mod message;
pub(crate) mod rpc;
pub(crate) mod serve;
pub(crate) mod wire;
