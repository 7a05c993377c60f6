//! Sends forged requests that no system call can cause, to test that the home refuses them. Built
//! only with the feature `selftest`.

use alloc::sync::Arc;

use kapi::{sysctl::TextFn, Errno, Result};
use netproto::{
    msg::fs::{open, Op},
    Slot,
};

use super::{calls::Ask, client, mount::View, node::Inode};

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

fn lookup(dir: u64, name: &[u8]) -> Ask<'_> {
    Ask { name, ..Ask::new(Op::LOOKUP, dir, 0) }
}

fn shadow(mount: &Arc<View>) -> Result<Inode> {
    let etc = mount.take(&mut mount.ask(&lookup(ROOT, b"etc"))?)?;
    mount.take(&mut mount.ask(&lookup(etc.handle, b"shadow"))?)
}

fn first_not_refused() -> Result<Option<(usize, Result)>> {
    let client = client()?;
    let mut mounts = Slot::all().flat_map(|home| client.views_of(home));
    let mut next = || shadow(&mounts.next().ok_or(Errno::ENOENT)?);
    let mut both = [next()?, next()?];
    // Each is its mount's last handle, so the greater one means nothing in the other mount.
    netproto::sort::by_key(&mut both, |file| file.handle);
    let [own, others] = &both;
    let as_job =
        |op, first| Ask { is_anonymous: true, room: 16, ..Ask::new(op, own.handle, first) };
    let forged = [
        (lookup(ROOT, b".."), Errno::EINVAL),
        (lookup(ROOT, b"tmp/../.."), Errno::EINVAL),
        (Ask::new(Op::ACCESS, others.handle, 0), Errno::ESTALE),
        (Ask::new(Op::OPEN, own.handle, open::PLAIN), Errno::EACCES),
        (as_job(Op::OPEN, open::PLAIN), Errno::EACCES),
        (as_job(Op::OPEN, open::LATE), Errno::EACCES),
        (as_job(Op::READ, 0), Errno::EACCES),
        (as_job(Op::CHMOD, 0o666), Errno::EPERM),
    ];
    Ok(forged.iter().enumerate().find_map(|(number, (request, wanted))| {
        Some((number, own.view.ask(request).map(drop))).filter(|(_, got)| *got != Err(*wanted))
    }))
}
