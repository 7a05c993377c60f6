//! Makes GCC and clang record the client's directory in place of the workspace, so that debug
//! information and `__FILE__` are those of a local build.
//!
//! Mounting the workspace at the client's path would cover all tools, but it would let a user
//! choose what set-user-ID programs find there. In a user namespace, processes could not move.

use holon_api::cpu_count::{is_program, Environment};
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

const WRAPPER: &[u8] = include_bytes!("compiler.sh");
const DRIVERS: [&str; 7] = ["c++", "cc", "clang", "clang++", "g++", "gcc", "gfortran"];

/// Puts `directory` first in `PATH`, with a wrapper for each compiler that is installed.
pub(super) fn wrap(
    env: &mut Environment<'_>,
    directory: &Path,
    (ours, theirs): (&Path, &Path),
) -> io::Result<()> {
    let path = env.path();
    let entries = path.iter().flat_map(fs::read_dir).flatten().flatten();
    let names: BTreeSet<_> = entries
        .filter(|it| it.file_name().to_str().is_some_and(is_compiler) && is_program(&it.path()))
        .map(|it| it.file_name())
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    // Another set of compilers gets another directory, because running jobs may use this one.
    let directory = directory.join(digest(&names));
    fs::create_dir_all(&directory)?;
    for wrapper in names.iter().map(|name| directory.join(name)).filter(|it| !it.exists()) {
        let mut file = tempfile::NamedTempFile::new_in(&directory)?;
        file.write_all(WRAPPER)?;
        file.as_file().set_permissions(Permissions::from_mode(0o700))?;
        file.as_file().sync_all()?;
        file.into_temp_path().persist(wrapper)?;
    }
    let path = std::env::join_paths([directory].into_iter().chain(path));
    env.set("PATH", path.map_err(io::Error::other)?);
    env.set("HOLON_PREFIX_MAP", [ours.as_os_str(), theirs.as_os_str()].join(OsStr::new("=")));
    Ok(())
}

fn digest(names: &BTreeSet<OsString>) -> String {
    format!("{:016x}", BuildHasherDefault::<DefaultHasher>::default().hash_one((WRAPPER, names)))
}

/// The name may have a target triple before it, and a version after it.
fn is_compiler(name: &str) -> bool {
    let name = name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '-');
    match name.rsplit_once('-') {
        Some((target, driver)) => target.contains('-') && DRIVERS.contains(&driver),
        None => DRIVERS.contains(&name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_compiler_drivers_are_wrapped() {
        for name in ["cc", "g++-14", "clang++", "x86_64-linux-gnu-gcc-14"] {
            assert!(is_compiler(name), "{name}");
        }
        for name in ["gcc-ar-14", "clang-format", "distcc", "x86_64-linux-gnu-gcc-nm"] {
            assert!(!is_compiler(name), "{name}");
        }
    }
}
