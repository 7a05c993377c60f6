//! Switches the helper to the file system credentials of the process, so that it opens no file that
//! the process could not open itself.

use super::helper::Place;
use crate::host::sys;
use ckpt::object::creds::Creds;
use nix::errno::Errno;
use nix::unistd::{getgroups, setfsgid, setfsuid, setgroups, Gid, Uid};

/// The capabilities that override file permissions. The kernel clears them when the file system UID
/// changes from root to another user.
const FOR_FILES: u64 = 1 << CAP_CHOWN
    | 1 << CAP_DAC_OVERRIDE
    | 1 << CAP_DAC_READ_SEARCH
    | 1 << CAP_FOWNER
    | 1 << CAP_FSETID
    | 1 << CAP_LINUX_IMMUTABLE
    | 1 << CAP_MKNOD
    | 1 << CAP_MAC_OVERRIDE;
const CAP_CHOWN: u32 = 0;
const CAP_DAC_OVERRIDE: u32 = 1;
const CAP_DAC_READ_SEARCH: u32 = 2;
const CAP_FOWNER: u32 = 3;
const CAP_FSETID: u32 = 4;
const CAP_LINUX_IMMUTABLE: u32 = 9;
const CAP_MKNOD: u32 = 27;
const CAP_MAC_OVERRIDE: u32 = 32;

/// Makes the helper access files with the credentials of the process, until its next exec has
/// loaded the image. The helper keeps its other privileges.
pub(super) fn take_on(creds: &Creds, place: Place) -> nix::Result<()> {
    match (identity(creds), place) {
        // A surrogate that may not change its IDs has only an ordinary user's permissions anyway.
        (Err(Errno::EPERM), Place::Home) => return Ok(()),
        (result, _) => result?,
    }
    // `setfsuid` leaves these set for root and clear for others, but the process may differ.
    let usual = if creds.user.fs == 0 { FOR_FILES } else { 0 };
    let own = creds.caps.effective & FOR_FILES;
    match place {
        Place::Fresh if own != usual => sys::set_capabilities(u64::MAX, !FOR_FILES | own, 0),
        Place::Fresh | Place::Home => Ok(()),
    }
}

fn identity(creds: &Creds) -> nix::Result<()> {
    let wanted: Vec<Gid> = creds.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    if getgroups()? != wanted {
        setgroups(&wanted)?;
    }
    let (user, group) = (Uid::from_raw(creds.user.fs), Gid::from_raw(creds.group.fs));
    // These calls return the previous ID and never an error, so a second call checks the result.
    setfsgid(group);
    setfsuid(user);
    match (setfsuid(user), setfsgid(group)) == (user, group) {
        true => Ok(()),
        false => Err(Errno::EPERM),
    }
}
