//! Comparing open files.

use alloc::vec::Vec;

use super::Incompatible;
use crate::object::file::{FileKind, Files};
use crate::object::position::{Position, Positions};

const O_PATH: u32 = 0o10_000_000;
/// `O_APPEND`, `O_NONBLOCK` and `O_NOATIME`, which the target can change on an open file.
const CHANGEABLE: u32 = 0o2000 | 0o4000 | 0o1_000_000;

/// Descriptors and descriptions must be the same but for positions and changeable flags.
pub(super) fn compare(old: &Files, new: &Files) -> Result<Positions, Incompatible> {
    if old.fds != new.fds || old.descriptions.len() != new.descriptions.len() {
        return Err(Incompatible::Files);
    }
    let mut positions = Vec::new();
    positions.try_reserve_exact(new.descriptions.len())?;
    let pairs = old.descriptions.iter().zip(&new.descriptions);
    for (group, (old, new)) in (0u32..).zip(pairs) {
        match (old, new) {
            (
                FileKind::Path {
                    path: old_path, inode: old_inode, mode: old_mode, flags: had, ..
                },
                FileKind::Path { path, inode, flags, position, mode },
            ) if old_path == path && old_inode.is_same(*inode) && old_mode == mode => {
                if (had ^ flags) & !CHANGEABLE != 0 {
                    return Err(Incompatible::Files);
                }
                // An `O_PATH` descriptor has neither a position nor flags that can change.
                if flags & O_PATH == 0 {
                    positions.push(Position { group, position: *position, flags: *flags });
                }
            }
            (
                FileKind::Handle { file: old_file, .. },
                FileKind::Handle { file, flags, position },
            ) if old_file == file => {
                positions.push(Position { group, position: *position, flags: *flags });
            }
            _ if old == new => {}
            _ => return Err(Incompatible::Files),
        }
    }
    Ok(Positions(positions))
}
