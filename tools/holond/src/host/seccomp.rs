//! The seccomp filter of a job in a sandbox. The calls that it denies fail with `ENOSYS`, as on a
//! kernel without them.
//!
//! - Keys belong to a UID in all namespaces, so a lender's code could read those of the account.
//!   `request_key` also starts a helper outside the sandbox.
//! - The workers of io_uring escape the [trace](super::shortage) of a job.
//!
//! A change of mode that sets a set-ID bit fails with `EPERM`. The job owns its log, which every
//! user of the node can reach, so a lender's code could make a set-ID program of it.
//!
//! The instructions are written out, because a restore recognizes the filter by its bytes, also
//! that of release 0.2.0. Besides, the `seccompiler` crate would kill i386 programs, and let the
//! x32 forms of these calls through.

use libc::{
    sock_filter, BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W,
};
use nix::errno::Errno;
use std::mem::offset_of;

/// `add_key`, `request_key`, `keyctl` and all calls of io_uring, because an image can have a ring.
const DENIED_X86_64: [u32; 6] = [248, 249, 250, 425, 426, 427];
const DENIED_I386: [u32; 6] = [286, 287, 288, 425, 426, 427];
/// `chmod`, `fchmod`, `fchmodat` and `fchmodat2`, each with the position of its mode.
const CHMOD_X86_64: [(u32, usize); 4] = [(90, 1), (91, 1), (268, 2), (452, 2)];
const CHMOD_I386: [(u32, usize); 4] = [(15, 1), (94, 1), (306, 2), (452, 2)];
const AUDIT_ARCH_I386: u32 = 0x4000_0003;
/// The x32 ABI has the numbers of x86-64, with this bit.
const X32_BIT: u32 = 1 << 30;

fn statement(code: u32, k: u32) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf: 0, k }
}

fn load(offset: usize) -> sock_filter {
    statement(BPF_LD | BPF_W | BPF_ABS, offset as u32)
}

fn if_equal(value: u32, then: &[sock_filter]) -> Vec<sock_filter> {
    let mut all = vec![sock_filter { jf: then.len() as u8, ..statement(BPF_JMP | BPF_JEQ, value) }];
    all.extend_from_slice(then);
    all
}

fn fail_with(errno: i32) -> sock_filter {
    statement(BPF_RET, libc::SECCOMP_RET_ERRNO | errno.unsigned_abs())
}

fn allow_except(denied: [u32; 6], chmod: &[(u32, usize)]) -> Vec<sock_filter> {
    let allow = statement(BPF_RET, libc::SECCOMP_RET_ALLOW);
    let mut all =
        vec![load(offset_of!(libc::seccomp_data, nr)), statement(BPF_ALU | BPF_AND, !X32_BIT)];
    all.extend(denied.into_iter().flat_map(|it| if_equal(it, &[fail_with(libc::ENOSYS)])));
    for &(number, position) in chmod {
        let mode = load(offset_of!(libc::seccomp_data, args) + position * size_of::<u64>());
        let test = statement(BPF_JMP | BPF_JSET, libc::S_ISUID | libc::S_ISGID);
        let if_set_id = sock_filter { jf: 1, ..test };
        all.extend(if_equal(number, &[mode, if_set_id, fail_with(libc::EPERM), allow]));
    }
    all.push(allow);
    all
}

fn instructions(chmod_i386: &[(u32, usize)], chmod: &[(u32, usize)]) -> Vec<sock_filter> {
    let mut all = vec![load(offset_of!(libc::seccomp_data, arch))];
    all.extend(if_equal(AUDIT_ARCH_I386, &allow_except(DENIED_I386, chmod_i386)));
    all.extend(allow_except(DENIED_X86_64, chmod));
    all
}

/// The filter as a process image stores it.
pub(crate) fn program() -> Vec<u8> {
    encode(instructions(&CHMOD_I386, &CHMOD_X86_64))
}

/// The filter that allows set-ID bits, which is also that of release 0.2.0.
pub(crate) fn earlier_program() -> Vec<u8> {
    encode(instructions(&[], &[]))
}

fn encode(instructions: Vec<sock_filter>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for it in instructions {
        bytes.extend(it.code.to_ne_bytes());
        bytes.extend([it.jt, it.jf]);
        bytes.extend(it.k.to_ne_bytes());
    }
    bytes
}

/// Applies the filter to the calling thread.
pub(crate) fn install(allows_set_id: bool) -> nix::Result<()> {
    nix::sys::prctl::set_no_new_privs()?;
    let mut all = match allows_set_id {
        true => instructions(&[], &[]),
        false => instructions(&CHMOD_I386, &CHMOD_X86_64),
    };
    let program = libc::sock_fprog { len: all.len() as u16, filter: all.as_mut_ptr() };
    // A process with speculation controls could not be saved.
    let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW);
    // SAFETY: The kernel only reads the structure and the instructions, which outlive the call.
    let result = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) };
    Errno::result(result).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_io_uring_are_missing() {
        // SAFETY: With these arguments, none of the calls below accesses memory.
        let call = |number| Errno::result(unsafe { libc::syscall(number, 0_u64, 0_u64, 0_u64) });
        let filtered = move |allows_set_id| {
            install(allows_set_id).expect("accepted");
            let denied = [
                libc::SYS_add_key,
                libc::SYS_request_key,
                libc::SYS_keyctl,
                libc::SYS_io_uring_setup,
                libc::SYS_io_uring_enter,
                libc::SYS_io_uring_register,
            ];
            assert_eq!(denied.map(call), [Err(Errno::ENOSYS); 6]);
            assert!(call(libc::SYS_getpid).is_ok());
        };
        for allows_set_id in [false, true] {
            std::thread::spawn(move || filtered(allows_set_id)).join().expect("no panic");
        }
    }

    #[test]
    fn no_file_can_be_made_set_id() {
        use std::os::unix::fs::PermissionsExt;
        let filtered = || {
            let file = tempfile::NamedTempFile::new().expect("a file");
            install(false).expect("accepted");
            let denied = Err(Some(libc::EPERM));
            for (mode, expected) in [(0o4755, denied), (0o2755, denied), (0o1755, Ok(()))] {
                let wanted = std::fs::Permissions::from_mode(mode);
                let results = [
                    std::fs::set_permissions(file.path(), wanted.clone()),
                    file.as_file().set_permissions(wanted),
                    rustix::fs::chmodat(
                        rustix::fs::CWD,
                        file.path(),
                        rustix::fs::Mode::from_raw_mode(mode),
                        rustix::fs::AtFlags::empty(),
                    )
                    .map_err(Into::into),
                ];
                assert_eq!(results.map(|it| it.map_err(|it| it.raw_os_error())), [expected; 3]);
            }
        };
        std::thread::spawn(filtered).join().expect("no panic");
    }
}
