//! Starts, admits and sends migrations, including those that a process needs in order to continue.

pub(crate) mod admission;
pub(crate) mod companions;
pub(crate) mod exclusion;
pub(crate) mod finish;
pub(crate) mod homeward;
pub(crate) mod relocation;
pub(crate) mod save;
pub(crate) mod source;
pub(crate) mod start;
