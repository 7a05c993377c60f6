//! An open `/dev/holon`.

use kapi::{
    chardev::{Blocking, Handle, PollTable, Ready},
    uaccess::UserSlice,
    Errno, Result,
};

use crate::{
    base::{
        daemon, events,
        ioctl::{self, OpenFile},
        stats,
    },
    subsystems::SUBSYSTEMS,
};

impl Handle for OpenFile {
    fn ioctl(&self, cmd: u32, arg: u64) -> Result<u64> {
        ioctl::call(self, cmd, arg).inspect_err(|_| stats::IOCTL_REFUSED.add(1))
    }

    fn read(&self, to: UserSlice, blocking: Blocking) -> Result<usize> {
        if !daemon::is(self.id()) {
            return Err(Errno::EBADF);
        }
        events::read(to, blocking)
    }

    fn poll(&self, table: &PollTable<'_>) -> Ready {
        if daemon::is(self.id()) {
            events::poll(table)
        } else {
            Ready { readable: false, hangup: true }
        }
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        SUBSYSTEMS.iter().for_each(|area| (area.opener_closed)(self.id()));
    }
}
