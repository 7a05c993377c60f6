//! Sets the resource limits, priority, credentials and signal dispositions of the restore helper.

use super::helper::Place;
use crate::host::sys;
use ckpt::object::creds::{Caps, Creds};
use ckpt::{Body, Manifest};
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::stat::{umask, Mode};
use nix::unistd::{getresuid, getuid, setgroups, setresgid, setresuid, Gid, Uid};

/// Sets the attributes that need the helper's privileges, before its file system IDs change.
pub(super) fn begin(manifest: &Manifest, place: Place) -> nix::Result<()> {
    let task = &manifest.task;
    if sys::nice()? != task.nice {
        as_allowed(place, sys::set_nice(task.nice))?;
    }
    oom_score(task.oom_score_adj, place)?;
    match manifest.body {
        Body::Live(_) => real_user(&manifest.creds),
        Body::Exec(_) => Ok(()),
    }
}

/// Ignores a permission error at home, where the helper has only the user's privileges. The module
/// applies such settings before the process runs.
fn as_allowed(place: Place, result: nix::Result<()>) -> nix::Result<()> {
    match result {
        Err(Errno::EPERM | Errno::EACCES) if place == Place::Home => Ok(()),
        other => other,
    }
}

/// Sets the remaining attributes that the exec preserves. A migrated process gets its credentials
/// from the module, except for the real UID, because only a system call changes the user to whom a
/// task is accounted.
pub(super) fn end(manifest: &Manifest, place: Place) -> nix::Result<()> {
    umask(Mode::from_bits_truncate(manifest.fs.umask));
    let is_live = matches!(manifest.body, Body::Live(_));
    for (resource, wanted) in (0..).zip(&manifest.task.rlimits) {
        // These would make the exec of the image fail, so the module sets them afterwards.
        if is_live && IN_THE_WAY.contains(&resource) {
            continue;
        }
        if sys::limit(resource)? != (wanted.soft, wanted.hard) {
            as_allowed(place, sys::set_limit(resource, wanted.soft, wanted.hard))?;
        }
    }
    // This discards pending signals that are ignored by default, such as `SIGCONT`. A running
    // process must not lose those, and gets its dispositions from the module.
    if !is_live {
        sys::reset_dispositions()?;
    }
    match (&manifest.body, place) {
        (Body::Exec(_), Place::Fresh) => identity(&manifest.creds),
        (Body::Exec(_), Place::Home) | (Body::Live(_), _) => Ok(()),
    }
}

/// Sets only the real UID. The effective one is still needed to load the image.
fn real_user(creds: &Creds) -> nix::Result<()> {
    let wanted = Uid::from_raw(creds.user.real);
    if getuid() == wanted {
        return Ok(());
    }
    let now = getresuid()?;
    setresuid(wanted, now.effective, now.saved)
}

/// The limits that could keep the helper from working. The stack limit is not among them, because
/// the exec derives the direction of the address space layout from it.
const IN_THE_WAY: [u32; 6] = [
    libc::RLIMIT_AS,
    libc::RLIMIT_DATA,
    libc::RLIMIT_MEMLOCK,
    libc::RLIMIT_NOFILE,
    libc::RLIMIT_FSIZE,
    libc::RLIMIT_NPROC,
];

/// Raises `RLIMIT_NOFILE`, so that the helper's descriptors fit above those of the process, and so
/// that the restorer can create as many as an image can have.
pub(super) fn make_room_for_fds(min: u32) -> nix::Result<()> {
    let wanted = u64::from(min).max(ckpt::limits::FDS_MAX as u64) + 64;
    let (soft, hard) = sys::limit(libc::RLIMIT_NOFILE)?;
    if soft < wanted {
        sys::set_limit(libc::RLIMIT_NOFILE, wanted, hard.max(wanted))?;
    }
    Ok(())
}

fn oom_score(wanted: i32, place: Place) -> nix::Result<()> {
    const PATH: &str = "/proc/self/oom_score_adj";
    let now = std::fs::read_to_string(PATH).ok().and_then(|text| text.trim().parse().ok());
    if now == Some(wanted) {
        return Ok(());
    }
    match std::fs::write(PATH, wanted.to_string()) {
        // At home the user may be unable to lower it, which is tolerated because it is only a hint.
        Err(_) if place == Place::Fresh => Err(Errno::EACCES),
        _ => Ok(()),
    }
}

fn identity(creds: &Creds) -> nix::Result<()> {
    drop_bounding(creds.caps.bounding)?;
    let groups: Vec<Gid> = creds.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    setgroups(&groups)?;
    let (user, group) = (creds.user, creds.group);
    let gid = Gid::from_raw;
    setresgid(gid(group.real), gid(group.effective), gid(group.saved))?;
    // The capabilities below must still be there after the change of user.
    prctl::set_keepcaps(true)?;
    let uid = Uid::from_raw;
    setresuid(uid(user.real), uid(user.effective), uid(user.saved))?;
    capabilities(creds)?;
    if creds.no_new_privs {
        prctl::set_no_new_privs()?;
    }
    Ok(())
}

fn drop_bounding(wanted: u64) -> nix::Result<()> {
    for cap in 0..64 {
        if wanted & (1 << cap) == 0 && sys::bounding_has(cap) {
            sys::bounding_drop(cap)?;
        }
    }
    Ok(())
}

fn capabilities(creds: &Creds) -> nix::Result<()> {
    let Caps { inheritable, permitted, effective, ambient, .. } = creds.caps;
    if sys::securebits()? != creds.securebits {
        // The UID change has cleared the effective set, and securebits need `CAP_SETPCAP`.
        sys::set_capabilities(u64::MAX, u64::MAX, inheritable)?;
        sys::set_securebits(creds.securebits)?;
    }
    sys::set_capabilities(permitted, effective, inheritable)?;
    for cap in (0..64).filter(|cap| ambient & (1 << cap) != 0) {
        sys::raise_ambient(cap)?;
    }
    Ok(())
}

/// Restores the blocked and ignored signals of a placed exec.
pub(super) fn set_signals(blocked: u64, ignored: u64) -> nix::Result<()> {
    for signal in (1..=64).filter(|n| ignored & (1 << (n - 1)) != 0) {
        if signal != libc::SIGKILL && signal != libc::SIGSTOP {
            sys::ignore_signal(signal)?;
        }
    }
    sys::block_signals(blocked)
}
