//! Where work should run. [`names`] and [`balance`] choose which programs are placed at exec, and
//! on which node. `balancer`, behind the feature of that name, moves running processes.

pub mod balance;
#[cfg(feature = "balancer")]
pub mod balancer;
pub mod names;
