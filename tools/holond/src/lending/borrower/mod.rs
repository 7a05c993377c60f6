//! Runs jobs at lenders, which are not trusted. `docs/internals/lending.md` explains the protocol.
//!
//! A job's home stops it with a checkpoint ([`depart`]), stores those that the lender sends
//! ([`steps`]), and finally takes its results or has it restored ([`close`]).

mod close;
mod depart;
mod incoming;
mod requests;
mod state;
mod steps;
#[cfg(test)]
mod tests;

pub(crate) use close::tick;
pub(crate) use requests::{register, relay};
pub(crate) use state::Loans;
