//! Finds out whether a file is open for writing.

use rustix::fs::{self, AtFlags, StatxFlags, CWD};
use std::cell::RefCell;
use std::collections::HashMap;
use std::fs::{read_dir, File};
use std::io::{Error, ErrorKind, Result};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// NFS, CIFS and SMB2, which also refuse a lease unless their server has granted one.
const REMOTE_MAGICS: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];
const F_SETSIG: libc::c_int = 10;
/// For how long one search of `/proc` serves. A commit may ask about a million files.
const SEARCH_TIME: Duration = Duration::from_secs(1);

/// The device and the number.
type Inode = (u64, u64);
/// The links in `/proc` of the descriptors that are open for writing.
type Descriptors = HashMap<Inode, Vec<PathBuf>>;

thread_local! {
    static LAST: RefCell<Option<(Descriptors, Instant)>> = const { RefCell::new(None) };
}

#[allow(unsafe_code)]
fn control(file: &File, command: libc::c_int, argument: libc::c_int) -> Result<()> {
    // SAFETY: The commands that this module uses take an integer, and access no memory.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } {
        -1 => Err(Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Asks for a read lease, which Linux refuses while any descriptor or mapping can write. `file` is
/// open for reading. There is no answer for another user's file, or without leases.
pub(super) fn by_lease(file: &File) -> Option<bool> {
    // An `open` that breaks the lease would send `SIGIO`, which kills. This signal is ignored.
    control(file, F_SETSIG, libc::SIGURG).ok()?;
    match control(file, libc::F_SETLEASE, libc::F_RDLCK) {
        // A child that has been forked meanwhile would keep the lease.
        Ok(()) => control(file, libc::F_SETLEASE, libc::F_UNLCK).ok().map(|()| false),
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            let magic = fs::fstatfs(file).ok()?.f_type as u32;
            (!REMOTE_MAGICS.contains(&magic)).then_some(true)
        }
        Err(_) => None,
    }
}

/// Searches the descriptors of the processes that the user may inspect.
pub(super) fn by_search(inode: Inode) -> bool {
    LAST.with_borrow_mut(|last| {
        last.take_if(|it| it.1.elapsed() > SEARCH_TIME);
        let (all, _) = last.get_or_insert_with(|| (search(), Instant::now()));
        all.get(&inode).into_iter().flatten().any(|link| written_by(link) == Some(inode))
    })
}

/// Returns whether this thread has searched since the last call.
pub(super) fn forget_search() -> bool {
    LAST.take().is_some()
}

fn search() -> Descriptors {
    let mut all = Descriptors::new();
    let entries = |path: &Path| read_dir(path).into_iter().flatten().flatten();
    for process in entries("/proc".as_ref()) {
        if process.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit) {
            for link in entries(&process.path().join("fd")).map(|it| it.path()) {
                if let Some(inode) = written_by(&link) {
                    all.entry(inode).or_default().push(link);
                }
            }
        }
    }
    all
}

fn written_by(link: &Path) -> Option<Inode> {
    link.symlink_metadata().ok().filter(|it| it.mode() & libc::S_IWUSR != 0)?;
    // The file may be on a server that does not answer.
    let it = fs::statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
    Some((fs::makedev(it.stx_dev_major, it.stx_dev_minor), it.stx_ino))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_and_a_search_find_writers_but_not_readers() -> Result<()> {
        let top = tempfile::tempdir()?;
        let [read, written] = ["read", "written"].map(|name| top.path().join(name));
        File::create(&read)?;
        let _writer = File::create(&written)?;
        for (path, has_writer) in [(read, false), (written, true)] {
            let (file, meta) = (File::open(&path)?, path.metadata()?);
            assert_eq!(by_lease(&file), Some(has_writer));
            assert_eq!(by_search((meta.dev(), meta.ino())), has_writer);
        }
        Ok(())
    }
}
