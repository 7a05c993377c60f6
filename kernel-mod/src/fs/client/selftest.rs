//! Sends forged requests that no system call can cause, to test that the home refuses them. Built
//! only with the feature `selftest`.

use alloc::sync::Arc;

use kapi::{sysctl::TextFn, Errno, Result};
use netproto::{
    msg::fs::{open, Op},
    Slot,
};

use super::{calls::RequestArgs, client, inode::Inode, mount::Mount};

/// A mount's first handle.
const ROOT: u64 = 1;

/// Reads "ok" if the home refuses all forged requests. Needs mounts of two jobs of ordinary users.
pub(crate) static FORGED: TextFn = |out| {
    let _ = match first_not_refused() {
        Ok(None) => out.write_str("ok"),
        Ok(Some((number, got))) => write!(out, "request {number} gave {got:?}"),
        Err(errno) => write!(out, "not tested: {errno}"),
    };
};

fn lookup(dir: u64, name: &[u8]) -> RequestArgs<'_> {
    RequestArgs { name, ..RequestArgs::new(Op::LOOKUP, dir, 0) }
}

fn shadow(mount: &Arc<Mount>) -> Result<Inode> {
    let etc = mount.take_inode(&mut mount.request(&lookup(ROOT, b"etc"))?)?;
    mount.take_inode(&mut mount.request(&lookup(etc.handle, b"shadow"))?)
}

fn first_not_refused() -> Result<Option<(usize, Result)>> {
    let client = client()?;
    let mut mounts = Slot::all().flat_map(|home| client.mounts_of(home));
    let mut next = || shadow(&mounts.next().ok_or(Errno::ENOENT)?);
    let mut both = [next()?, next()?];
    // Each is its mount's last handle, so the greater one means nothing in the other mount.
    netproto::sort::by_key(&mut both, |file| file.handle);
    let [own, others] = &both;
    let as_job = |op, first| RequestArgs {
        is_anonymous: true,
        reply_capacity: 16,
        ..RequestArgs::new(op, own.handle, first)
    };
    let forged = [
        (lookup(ROOT, b".."), Errno::EINVAL),
        (lookup(ROOT, b"tmp/../.."), Errno::EINVAL),
        (RequestArgs::new(Op::ACCESS, others.handle, 0), Errno::ESTALE),
        (RequestArgs::new(Op::OPEN, own.handle, open::PLAIN), Errno::EACCES),
        (as_job(Op::OPEN, open::PLAIN), Errno::EACCES),
        (as_job(Op::OPEN, open::DEFERRED), Errno::EACCES),
        (as_job(Op::READ, 0), Errno::EACCES),
        (as_job(Op::CHMOD, 0o666), Errno::EPERM),
    ];
    Ok(forged.iter().enumerate().find_map(|(number, (request, wanted))| {
        Some((number, own.mount.request(request).map(drop))).filter(|(_, got)| *got != Err(*wanted))
    }))
}
