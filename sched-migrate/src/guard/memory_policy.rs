//! `mbind` and `set_mempolicy`. Libraries such as OpenBLAS and libnuma call these when they are
//! loaded, with policies that can move.

use super::{calls::Call, int, Caller};

/// Whether the process can still return home after the call.
pub(super) fn stays_movable(call: Call, args: &[u64; 6], caller: &dyn Caller) -> bool {
    const MPOL_DEFAULT: u32 = 0;
    let [mode, mask, max_node] = match call {
        Call::mbind => [args[2], args[3], args[4]],
        _ => [args[0], args[1], args[2]],
    };
    // The kernel reads one bit less than `maxnode` says.
    let nodes = match max_node.wrapping_sub(1) {
        _ if mask == 0 => Some(0),
        0 => Some(0),
        bits => caller.word(mask).map(|word| word & (u64::MAX >> 64_u64.saturating_sub(bits))),
    };
    // With a mask that cannot be read, the call fails on any node.
    int(mode) == MPOL_DEFAULT || nodes.is_none_or(|it| caller.can_return_with_policy(int(mode), it))
}

#[cfg(test)]
mod tests {
    use super::super::{
        check,
        tests::{syscall, Fake, MOVED},
        Cause,
        Verdict::{Home, Local, PreferHome},
    };

    const PREFERRED: u64 = 1;
    const BIND: u64 = 2;
    /// The addresses of two masks: of the second node, and of all.
    const SECOND: u64 = 8;
    const ALL: u64 = 16;

    #[test]
    fn only_a_policy_that_is_tied_to_the_machine_is_set_at_home() {
        let words = [0, 0b10, u64::MAX].map(u64::to_le_bytes);
        let (caller, pins) = (Fake { memory: words.as_flattened(), ..MOVED }, Cause::Pins);
        for (mode, mask, max_node, wanted) in [
            (PREFERRED, 0, 0, Local),
            (PREFERRED, SECOND, 1, Local),
            (PREFERRED, SECOND, 2, Local),
            (PREFERRED, SECOND, 3, PreferHome(pins)),
            (BIND, ALL, 2, PreferHome(pins)),
            (BIND, ALL, 1025, Local),
            (BIND, 4096, 65, Local),
        ] {
            let set = syscall("set_mempolicy", &[mode, mask, max_node]);
            for call in [set, syscall("mbind", &[1 << 30, 4096, mode, mask, max_node])] {
                assert_eq!(check(&call, &caller), wanted, "{call:?}");
                assert_eq!(check(&call, &Fake { is_balanced: false, ..caller }), Local);
            }
        }
    }

    #[test]
    fn an_older_home_takes_back_only_the_default_policy() {
        let older = Fake { has_older_home: true, ..MOVED };
        assert_eq!(check(&syscall("set_mempolicy", &[]), &older), Local);
        assert_eq!(check(&syscall("set_mempolicy", &[PREFERRED]), &older), PreferHome(Cause::Pins));
    }

    #[test]
    fn a_process_may_locate_and_move_its_own_pages() {
        for name in ["move_pages", "migrate_pages"] {
            assert_eq!(check(&syscall(name, &[0]), &MOVED), Local);
            assert_eq!(check(&syscall(name, &[99]), &MOVED), Home(Cause::OtherProcess));
        }
    }
}
