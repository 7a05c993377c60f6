//! This node's version and incarnation.

use kapi::{clock, module::Unloading, Global, Result};
use netproto::{release, Incarnation};

/// The cluster version, which peers compare before they hand processes over. The self-test module
/// claims the next one, so that scenarios can form a cluster of two versions.
pub(crate) const MODULE_VERSION: u32 = release::VERSION + cfg!(feature = "selftest") as u32;
/// The optional features that the handshake advertises.
pub(crate) const FEATURES: u64 = 0;

static INCARNATION: Global<Incarnation> = Global::new();

/// Chooses a random incarnation.
pub(crate) fn load() -> Result {
    let mut bytes = clock::random::<16>();
    // Zero is reserved for an unknown incarnation.
    bytes[0] |= u8::from(bytes == [0; 16]);
    INCARNATION.set(Incarnation(bytes)).map(|_| ())
}

pub(crate) fn unload(token: &Unloading) {
    INCARNATION.clear(token);
}

pub(crate) fn incarnation() -> Incarnation {
    INCARNATION.get().copied().unwrap_or(Incarnation::NONE)
}
