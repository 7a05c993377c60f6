//! Uncached mappings: shared memory whose pages stay at home, so that every access faults.
//!
//! The driver decodes the faulting [`Instruction`], has the home execute its access, and completes
//! the instruction with the result. A [`Budget`] tells when returning home would be cheaper.

mod budget;
mod decode;
mod execute;
#[cfg(test)]
mod tests;

pub use budget::Budget;
pub use execute::{Instruction, Registers};
