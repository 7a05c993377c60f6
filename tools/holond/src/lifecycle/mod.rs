//! What happens when the machine shuts down, the daemon stops, or Holon is removed.

pub mod shutdown;
pub mod teardown;
