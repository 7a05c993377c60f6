//! The program file of a placed exec.
//!
//! The caller's `execve` succeeds on its own node before the target executes the program, and from
//! then on its parent may delete or replace the file. The helper therefore opens the file while the
//! caller still waits.

use ckpt::object::exec::Exec;
use nix::errno::Errno;
use nix::fcntl::{open, AtFlags, OFlag};
use nix::sys::stat::{fstat, stat, FileStat, Mode};
use nix::unistd::{execve, execveat};
use std::ffi::CString;
use std::os::fd::OwnedFd;

/// An open program, and the name under which it was invoked.
pub(super) struct Program {
    name: CString,
    file: OwnedFd,
}

impl Program {
    pub(super) fn open(exec: &Exec) -> nix::Result<Self> {
        Self::named(if exec.name.is_empty() { &exec.path } else { &exec.name }.as_slice())
    }

    fn named(name: &[u8]) -> nix::Result<Self> {
        let name = CString::new(name).map_err(|_| Errno::EINVAL)?;
        let file = open(name.as_c_str(), OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
        Ok(Self { name, file })
    }

    /// Executes it, and returns only if that fails. The name is preferred, because the program can
    /// see it in `AT_EXECFN` and as its command name.
    pub(super) fn exec(&self, argv: &[CString], envp: &[CString]) -> Errno {
        if self.has_its_name() {
            let Err(errno) = execve(&self.name, argv, envp);
            if self.has_its_name() {
                return errno;
            }
        }
        let Err(errno) = execveat(&self.file, c"", argv, envp, AtFlags::AT_EMPTY_PATH);
        errno
    }

    fn has_its_name(&self) -> bool {
        let identity = |found: FileStat| (found.st_dev, found.st_ino);
        let named = stat(self.name.as_c_str()).map(identity);
        named.is_ok() && named == fstat(&self.file).map(identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_deleted_or_replaced_file_is_not_executed_by_name() {
        let path = std::env::temp_dir().join(format!("holon-program-{}", std::process::id()));
        fs::write(&path, "old").expect("written");
        let program = Program::named(path.as_os_str().as_encoded_bytes()).expect("opened");
        assert!(program.has_its_name());
        fs::remove_file(&path).expect("removed");
        assert!(!program.has_its_name());
        fs::write(&path, "new").expect("written");
        assert!(!program.has_its_name());
        fs::remove_file(&path).expect("removed");
    }
}
