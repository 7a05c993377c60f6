//! RPC between daemons, over the module's transport.
//!
//! [`message`] defines the requests and replies, [`fragment`] fragments and reassembles them, [`transport`]
//! matches replies to requests, and [`serve`] handles incoming requests.

pub(crate) mod fragment;
pub(crate) mod message;
pub(crate) mod serve;
pub(crate) mod transport;
