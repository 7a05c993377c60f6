//! The rules of holonfs: how long a node may use its cache ([`lease`]), how the home invalidates it
//! ([`recall`]), which credentials a node may use ([`credentials`]), cached directories
//! ([`listing`]), the home's [`digests`] of file contents, and [`readahead`].

pub mod credentials;
pub mod digests;
pub mod lease;
pub mod listing;
pub mod readahead;
pub mod recall;
