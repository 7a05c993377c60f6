//! The rules of the file tree: until when a node may use copies of its home's files ([`grant`]),
//! whose rights it may ask with ([`rights`]), and what it knows of a directory ([`listing`]).

pub mod grant;
pub mod listing;
pub mod recall;
pub mod rights;
