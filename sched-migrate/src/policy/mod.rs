//! Where work should run. [`names`] and [`compilers`] choose which programs are placed at exec, and
//! [`balance`] on which node. [`learned`] and [`rooms`] do the same for the unlisted programs of
//! balanced jobs. `balancer`, behind the feature of that name, moves running processes.

pub mod balance;
#[cfg(feature = "balancer")]
pub mod balancer;
pub mod compilers;
pub mod learned;
pub mod names;
pub mod rooms;
