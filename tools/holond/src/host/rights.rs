//! Lets one thread access files with the rights of a user.

use super::users::Account;
use anyhow::{Context, Result};
use nix::fcntl::{openat2, OFlag, OpenHow, ResolveFlag, AT_FDCWD};
use nix::sys::prctl;
use nix::unistd::{setfsgid, setfsuid, Gid, Uid};
use rustix::thread::{
    capabilities, set_capabilities, set_thread_groups, CapabilitySet, CapabilitySets,
};
use std::fs::File;
use std::path::Path;

/// The credentials of a thread that decide about its access to files.
struct Rights {
    uid: Uid,
    gid: Gid,
    groups: Vec<rustix::process::Gid>,
    capabilities: CapabilitySets,
}

impl Rights {
    fn current() -> Result<Self> {
        // An invalid ID changes nothing, and the call returns the current one.
        let (uid, gid) = (setfsuid(Uid::from_raw(u32::MAX)), setfsgid(Gid::from_raw(u32::MAX)));
        let groups = rustix::process::getgroups()?;
        Ok(Self { uid, gid, groups, capabilities: capabilities(None)? })
    }

    fn assume(&self) -> Result<()> {
        let all = CapabilitySets { effective: self.capabilities.permitted, ..self.capabilities };
        set_capabilities(None, all)?;
        set_thread_groups(&self.groups)?;
        setfsgid(self.gid);
        setfsuid(self.uid);
        // These calls report no errors.
        let is_set = (setfsuid(self.uid), setfsgid(self.gid)) == (self.uid, self.gid);
        anyhow::ensure!(is_set, "the kernel has refused the IDs");
        Ok(set_capabilities(None, self.capabilities)?)
    }
}

/// Restores a thread's rights when it is dropped.
struct Previous(Rights);

impl Drop for Previous {
    fn drop(&mut self) {
        if let Err(error) = self.0.assume() {
            // The thread would go on to serve other users.
            log::error!("cannot restore the credentials of a thread: {error:#}");
            std::process::abort();
        }
        // A change of the file system IDs has cleared this flag.
        let _ = prctl::set_dumpable(true);
    }
}

/// Runs `work` with the permissions and the disk quota of a user. It must not start a thread or a
/// task, which would keep these rights.
pub(crate) fn as_user<T>(account: &Account, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let previous = Previous(Rights::current()?);
    let own = previous.0.capabilities;
    let effective = match account.uid {
        0 => own.permitted - CapabilitySet::from_bits_retain(account.denied.capabilities),
        _ => CapabilitySet::empty(),
    };
    let rights = Rights {
        uid: account.uid.into(),
        gid: account.gid.into(),
        groups: account.groups.iter().map(|gid| rustix::process::Gid::from_raw(*gid)).collect(),
        capabilities: CapabilitySets { effective, ..own },
    };
    rights.assume().with_context(|| format!("cannot act as {}", account.name))?;
    work()
}

/// Like [`as_user`], but keeps the caller's rights if there is no account.
pub(crate) fn with<T>(account: Option<&Account>, work: impl FnOnce() -> Result<T>) -> Result<T> {
    match account {
        Some(account) => as_user(account, work),
        None => work(),
    }
}

/// Opens a directory as a user. The path must not contain a symbolic link.
pub(crate) fn open_directory(account: &Account, path: &Path) -> Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY;
    as_user(account, || Ok(open_without_links(path, flags).map_err(std::io::Error::from)?))
}

/// The same for any entry, with `O_PATH`.
pub(crate) fn open_path(account: &Account, path: &Path) -> Result<File> {
    as_user(account, || Ok(open_without_links(path, OFlag::O_PATH).map_err(std::io::Error::from)?))
}

/// Opens a path that must not contain a symbolic link, with the caller's rights.
pub(crate) fn open_without_links(path: &Path, flags: OFlag) -> nix::Result<File> {
    let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC);
    openat2(AT_FDCWD, path, how.resolve(ResolveFlag::RESOLVE_NO_SYMLINKS)).map(File::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::users::account;

    #[test]
    fn the_rights_last_only_for_the_work() {
        holon_simkit::needs_root!();
        let secret = tempfile::NamedTempFile::new().expect("a file");
        let nobody = account("nobody").expect("everywhere");
        assert!(as_user(&nobody, || Ok(File::open(secret.path()).is_err())).expect("switched"));
        assert!(File::open(secret.path()).is_ok());
    }
}
