//! Sends a page that forked processes share only once to each node.
//!
//! The source sends such a page as `Shared`, and records that in [`SentPages`]. The target keeps a
//! copy in its [`PageCache`], under the *name* of the page: the address space and page number of
//! that reply. When another process needs the page, the source replies `Cached` with the name.
//!
//! The source does not pin the page, so that it can still be written in place, swapped out or
//! freed. It compares a digest of the current content with that of the content it has sent. Only
//! the same frame at the same address is compared, so unrelated processes learn nothing about each
//! other's memory.
//!
//! # Invariants
//! - A name stands for one content. IDs of address spaces are not reused, and each page of an
//!   address space is named at most once, even if a debugger or a thawed process changes it.
//! - Either side may forget any page at any time, and any reply may be lost, repeated or overtaken.
//!   A target that does not have a name repeats its request with `DATA_REQUIRED`.

mod cache;
mod named;
mod recent;
mod sent;

pub use cache::{shrinker_size, PageCache};
pub use named::NamedPages;
pub use recent::{ENTRIES_MAX, SWEEP_STEPS};
pub use sent::{Answer, SentPages, SourcePage};
