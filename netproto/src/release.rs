//! Compatibility between releases. `docs/internals/releases.md` has the rules that preserve it.

/// The *cluster version* of this release, which modules exchange in their handshake. It covers all
/// formats that nodes exchange, and increases by one with each release that extends them.
pub const VERSION: u32 = 11;

/// The first version that accepts [`crate::wire::DatagramKind::Pages`]. An older node can still
/// connect and fetch the pages that it has stored here, so this check protects them.
pub const PAGES: u32 = 10;

/// The first version that restores the orphans of a tree in groups and sessions of their own.
/// Only for cluster version 10.
pub const COMPANIONS: u32 = 11;

/// The first version that knows [`crate::msg::file::Op::RECALL`] and
/// [`crate::msg::process::Scope::MEMBERS`]. Only for cluster version 10.
pub const RECALLS: u32 = 11;

/// The first version that restores a zombie in a process group which it has joined.
/// Only for cluster version 10.
pub const ZOMBIE_GROUPS: u32 = 11;

/// The first version that supports rolling upgrades.
const FIRST_ROLLING: u32 = 8;

/// Whether nodes of these two cluster versions work together. The newer one has to restrict itself
/// to what the older one understands.
#[must_use]
pub fn are_compatible(one: u32, other: u32) -> bool {
    one == other || one.abs_diff(other) == 1 && one.min(other) >= FIRST_ROLLING
}

/// The release that a node of the cluster version `older` has to install next, if that is known. A
/// node cannot skip a release while it stays in its cluster.
#[must_use]
pub fn after(older: u32) -> Option<&'static str> {
    const NAMES: [&str; 2] = ["0.2.0", "0.3.0"];
    NAMES.get(usize::try_from(older.checked_sub(FIRST_ROLLING)?).ok()?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_is_too_old_has_a_next_release() {
        assert_eq!([7, 9].map(after), [None, Some("0.3.0")]);
        assert!(
            (FIRST_ROLLING..VERSION).all(|it| after(it).is_none() == are_compatible(it, VERSION))
        );
    }

    #[test]
    fn only_neighbours_work_together() {
        let partners = |own| (0..20).filter(move |other| are_compatible(own, *other));
        assert!(partners(7).eq([7]));
        assert!(partners(8).eq([8, 9]));
        assert!(partners(9).eq([8, 9, 10]));
        assert!(!are_compatible(u32::MAX, 0));
    }
}
