//! The ioctls for the device and inode numbers that a job sees in place of the real ones.

use holon_uapi::continuity::{Alias, AliasList, ALIASES_MAX};
use kapi::{alloc::shared, fs::aliases::Aliases, uaccess::UserSlice, Result};
use netproto::JobId;

use crate::{
    base::ioctl::{read_arg, OpenFile},
    job,
};

const ALIAS_LEN: usize = size_of::<Alias>();

/// [`holon_uapi::continuity::ALIASES_SET`].
pub(crate) fn set(_file: &OpenFile, arg: u64) -> Result<u64> {
    let AliasList { job, count, aliases } = read_arg(arg)?;
    let table =
        UserSlice::new(aliases, count as usize * ALIAS_LEN).read_all(ALIASES_MAX * ALIAS_LEN)?;
    let init = job::lock()?.jobs.get(JobId(job))?.init.clone();
    // Registering the probe can wait for tasks in it, which take the lock of the tables.
    let aliases = (count > 0).then(|| Aliases::new(&init, table).and_then(shared)).transpose()?;
    job::lock()?.jobs.get_mut(JobId(job))?.continuity.aliases = aliases;
    Ok(0)
}

/// [`holon_uapi::continuity::ALIASES_GET`].
pub(crate) fn get(_file: &OpenFile, arg: u64) -> Result<u64> {
    let AliasList { job, count, aliases: address } = read_arg(arg)?;
    let aliases = job::lock()?.jobs.get(JobId(job))?.continuity.aliases.clone();
    let table = aliases.as_deref().map_or(&[][..], Aliases::table);
    let part = table.get(..count as usize * ALIAS_LEN).unwrap_or(table);
    UserSlice::new(address, part.len()).write(part)?;
    Ok((table.len() / ALIAS_LEN) as u64)
}
