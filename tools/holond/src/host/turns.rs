//! Serializes an operation for each user, without making users wait for each other.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// A lock for each UID.
#[derive(Default)]
pub(crate) struct Turns(Mutex<HashMap<u32, Arc<Mutex<()>>>>);

impl Turns {
    pub(crate) fn of(&self, uid: u32) -> Arc<Mutex<()>> {
        let mut turns = self.0.lock();
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        turns.entry(uid).or_default().clone()
    }
}
