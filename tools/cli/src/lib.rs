//! The command line definitions of `clusterctl` and `holond`.
//!
//! The programs parse their arguments with these definitions. The manual pages, the shell
//! completions and the command reference are generated from them, so the doc comments here are user
//! documentation.

pub mod clusterctl;
pub mod holond;
