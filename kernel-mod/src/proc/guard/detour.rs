//! Lets the child of a `vfork` wait for a program that is a stub.
//!
//! Such a child cannot move before its exec, so by waiting it would prevent the return of its job.
//! It executes `env` instead, which releases its parent, repeats the exec, and can wait. If that
//! exec fails in the end, the parent sees exit status 126 or 127, as from a shell.

use alloc::vec::Vec;

use ckpt::limits::PATH_LEN_MAX;
use kapi::{
    alloc::zeroed_vec,
    task::syscall_guard::{Current, Syscall},
    uaccess::{self, UserSlice},
    Errno, Result,
};
use zerocopy::IntoBytes;

const EXECVE: u32 = 59;
const ENV: &[u8] = b"/usr/bin/env";
/// The added arguments, each in a slot of this length.
const WORDS: [&[u8]; 3] = [ENV, b"-a", b"--"];
const SLOT_LEN: u64 = 16;
const ARGUMENTS_MAX: u64 = 1 << 16;

/// Changes the arguments of an `execve` that is about to be rewound. Fails for any other call.
#[inline(never)]
pub(super) fn through_env(current: &Current, call: &Syscall) -> Result {
    let Syscall { number: EXECVE, args: [path, argv, ..], .. } = *call else {
        return Err(Errno::EINVAL);
    };
    let arguments = pointers(argv)?;
    let (&name, rest) = arguments.split_first().ok_or(Errno::EINVAL)?;
    let (mut first, mut second) = (zeroed_vec(PATH_LEN_MAX)?, zeroed_vec(PATH_LEN_MAX)?);
    let text = current.string(path, &mut first).ok_or(Errno::EFAULT)?;
    // `env` would search for such a path, or take it for a variable.
    if !text.contains(&b'/') || text.contains(&b'=') || text == ENV {
        return Err(Errno::EINVAL);
    }
    // The child's stack may be tiny. The mapping stays in the parent, and is filled with zeros.
    let block = current.map(8 * SLOT_LEN + size_of_val(rest) as u64)?;
    let [env, option, end, list] = [0, 1, 2, 3].map(|slot| block + slot * SLOT_LEN);
    for (address, word) in [env, option, end].into_iter().zip(WORDS) {
        write(address, word)?;
    }
    // Before coreutils 9.5, `env` cannot set the name.
    let start: &[u64] = match current.string(name, &mut second) == Some(text) {
        true => &[env, end, path],
        false => &[env, option, name, end, path],
    };
    write(list, start.as_bytes())?;
    write(list + size_of_val(start) as u64, rest.as_bytes())?;
    current.set_arguments(env, list);
    Ok(())
}

fn write(address: u64, bytes: &[u8]) -> Result {
    UserSlice::new(address, bytes.len()).write(bytes)
}

/// Reads an array up to its null pointer.
fn pointers(address: u64) -> Result<Vec<u64>> {
    let mut all = Vec::new();
    for index in 0..ARGUMENTS_MAX {
        all.try_reserve(1)?;
        match uaccess::read(address.wrapping_add(index * size_of::<u64>() as u64))? {
            0 => return Ok(all),
            pointer => all.push(pointer),
        }
    }
    Err(Errno::E2BIG)
}
