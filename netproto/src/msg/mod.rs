//! The message kinds and their payloads.
//!
//! Most payloads are structs with `KIND`, `LEN`, `encode() -> [u8; LEN]` and `decode`. If data
//! follows the header, `decode` returns it too. Otherwise it rejects trailing bytes. To send one:
//! `transport.send(now, slot, P::KIND.class(), P::KIND, &[&payload.encode(), data])`.

mod check;
pub mod eviction;
pub mod file;
pub mod file_batch;
pub mod fs;
pub mod hello;
mod image;
mod kind;
pub mod migrate;
pub mod page;
pub mod process;
pub mod rswap;
pub mod socket;
pub mod space;
pub mod stream;
pub mod surrogate;

pub use kind::Kind;

use check::{check_chunk, split};
pub(crate) use check::{check_zero, exact};
use process::ProcessWire;
