//! The addresses that a home keeps in order to reset the clients of a lost command.

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::time::Instant;

/// Until when each job must keep its namespaces in order to reset its clients.
#[derive(Default)]
pub(crate) struct Holds(Mutex<HashMap<u32, Instant>>);

impl Holds {
    pub(super) fn current(&self) -> MutexGuard<'_, HashMap<u32, Instant>> {
        let mut holds = self.0.lock();
        holds.retain(|_, until| *until > Instant::now());
        holds
    }

    pub(crate) fn contains(&self, job: u32) -> bool {
        self.current().contains_key(&job)
    }
}
