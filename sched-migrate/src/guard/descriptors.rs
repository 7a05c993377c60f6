//! The calls that leave a movable object in a state in which it cannot move, by changing who has
//! a descriptor for it.

use super::{calls::Call, int, Caller, Cause, Verdict};

/// What a call does with descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DescriptorChange {
    /// It adds this one to an epoll instance.
    Watch(u32),
    /// It sends this one over a socket pair.
    Pass(u32),
    /// It closes those from the first to the last.
    Close(u32, u32),
    /// It gives all to a child.
    Fork,
    /// It gives those without the close-on-exec flag to a new program.
    Exec,
}

/// The verdict if a balanced process makes such a call.
pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Option<Verdict> {
    const EPOLL_CTL_ADD: u32 = 1;
    const CLOSE_RANGE_CLOEXEC: u32 = 4;
    let [first, second, third, ..] = args.map(int);
    let change = match call {
        Call::epoll_ctl if second == EPOLL_CTL_ADD => DescriptorChange::Watch(third),
        Call::close => DescriptorChange::Close(first, first),
        Call::dup2 | Call::dup3 if first != second => DescriptorChange::Close(second, second),
        Call::close_range if third & CLOSE_RANGE_CLOEXEC == 0 => {
            DescriptorChange::Close(first, second)
        }
        Call::execve | Call::execveat => DescriptorChange::Exec,
        _ => return None,
    };
    if caller.is_balanced() && caller.is_pinned_by(change) {
        return Some(Verdict::PreferHome(Cause::Pins));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::super::{
        check,
        tests::{syscall, Fake, MOVED},
    };
    use super::{DescriptorChange::*, *};

    #[test]
    fn a_change_that_pins_the_tree_is_made_at_home() {
        let calls: [(&str, &[u64], _, bool); 11] = [
            ("epoll_ctl", &[7, 1, 8], Watch(8), true),
            ("epoll_ctl", &[7, 2, 8], Watch(8), false),
            ("close", &[8], Close(8, 8), true),
            ("dup2", &[7, 8], Close(8, 8), true),
            ("dup2", &[8, 8], Close(8, 8), false),
            ("close_range", &[7, 9, 0], Close(7, 9), true),
            ("close_range", &[7, 9, 4], Close(7, 9), false),
            ("execve", &[], Exec, true),
            ("fork", &[], Fork, true),
            ("vfork", &[], Fork, false),
            ("clone", &[0x1_0f00], Fork, false),
        ];
        for (name, args, change, pins) in calls {
            let (call, caller) = (syscall(name, args), Fake { pinned_by: Some(change), ..MOVED });
            assert_eq!(check(&call, &caller) == Verdict::PreferHome(Cause::Pins), pins, "{name}");
            assert_eq!(check(&call, &Fake { is_balanced: false, ..caller }), Verdict::Local);
            assert_eq!(check(&call, &MOVED), Verdict::Local, "{name}");
        }
    }
}
