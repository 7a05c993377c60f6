//! `lend`: carries jobs and their checkpoints between another cluster and this machine's daemon.
//! See `docs/internals/lending.md`.

mod command;
mod leases;
mod stay;
#[cfg(test)]
mod tests;
mod wire;

pub(crate) use command::run;
