//! The file operations of `/dev/holon`.

use kapi::{
    chardev::{Blocking, Handle, PollTable, Ready},
    thread::capable,
    uaccess::UserSlice,
    Errno, Result,
};

use crate::base::{daemon, events, ioctl::OpenFile, stats, subsystem};

/// Looks up an ioctl, checks the caller's capability and runs the handler.
fn call(file: &OpenFile, number: u32, arg: u64) -> Result<u64> {
    let ioctl = subsystem::all()
        .flat_map(|subsystem| subsystem.ioctls)
        .find(|ioctl| ioctl.number == number)
        .ok_or(Errno::ENOTTY)?;
    if ioctl.capability.is_some_and(|capability| !capable(capability)) {
        return Err(Errno::EPERM);
    }
    if ioctl.size != 0 && arg == 0 {
        return Err(Errno::EFAULT);
    }
    (ioctl.handler)(file, arg).inspect_err(|errno| log::debug!("{}: {errno}", ioctl.name))
}

impl Handle for OpenFile {
    fn ioctl(&self, cmd: u32, arg: u64) -> Result<u64> {
        call(self, cmd, arg).inspect_err(|_| stats::IOCTL_REFUSED.add(1))
    }

    fn read(&self, to: UserSlice, blocking: Blocking) -> Result<usize> {
        if !daemon::owns_file(self.id()) {
            return Err(Errno::EBADF);
        }
        events::read(to, blocking)
    }

    fn poll(&self, table: &PollTable<'_>) -> Ready {
        if daemon::owns_file(self.id()) {
            events::poll(table)
        } else {
            Ready { readable: false, hangup: true }
        }
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        subsystem::all().for_each(|subsystem| (subsystem.file_closed)(self.id()));
    }
}
