//! Proxies: processes on a job's home that stand for the job's processes on other nodes.
//!
//! A moved process leaves a surrogate, but its descendants do not. Without a task at home, `ps`
//! would not list them and `kill` would not find them. A proxy has the PID, user, name and command
//! line of such a process. It does nothing but report the signals that it receives to the init,
//! which passes them to the daemon.
//!
//! A proxy occupies a PID that its process needs if it returns. The restore helper then asks it to
//! exit, and the init does not create it again for a while.

use super::proto::{Proxied, Received};
use crate::host::sys;
use crate::restore_helper::proxy::is_yield_request;
use holon_uapi::proc::PROXY_SAVED_GID;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::prctl;
use nix::sys::signal::{kill, SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::waitpid;
use nix::unistd::{
    getresgid, pipe2, read, setgroups, setresgid, setresuid, setsid, write, ForkResult, Gid, Pid,
    Uid,
};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::CString;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use zerocopy::IntoBytes;

/// How long the PID of a proxy that has yielded is left free.
const YIELD_TIME: Duration = Duration::from_secs(10);

/// The proxies of one job. All are children of the init.
pub(super) struct Proxies {
    running: BTreeMap<i32, Proxied>,
    /// PIDs that get no proxy until the given time.
    reserved: BTreeMap<i32, Instant>,
    /// The two ends of the pipe on which proxies write a [`Received`].
    reports: (OwnedFd, OwnedFd),
}

impl Proxies {
    pub(super) fn new() -> nix::Result<Self> {
        let reports = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        Ok(Self { running: BTreeMap::new(), reserved: BTreeMap::new(), reports })
    }

    /// Readable when a proxy has received a signal.
    pub(super) fn reports(&self) -> BorrowedFd<'_> {
        self.reports.0.as_fd()
    }

    /// The next signal that a proxy has reported.
    pub(super) fn next_report(&self) -> Option<Received> {
        let mut report = Received::default();
        let len = read(&self.reports.0, report.as_mut_bytes());
        (len == Ok(size_of::<Received>())).then_some(report)
    }

    /// Creates and removes proxies so that they match `wanted`.
    pub(super) fn set(&mut self, wanted: &[Proxied]) {
        let stale = self.running.values().filter(|proxy| !wanted.contains(proxy));
        for pid in stale.map(|proxy| proxy.pid).collect::<Vec<_>>() {
            self.remove(pid);
        }
        self.reserved.retain(|_, until| Instant::now() < *until);
        for process in wanted {
            let is_new = !self.running.contains_key(&process.pid);
            // The fork fails if the process has come home in the meantime.
            if is_new && !self.reserved.contains_key(&process.pid) && self.fork(process).is_ok() {
                self.running.insert(process.pid, process.clone());
            }
        }
    }

    /// Frees a PID at once if a proxy has it. If the proxy has just been killed by a user, that
    /// signal is lost; the user's next `ps` shows the process again.
    pub(super) fn remove(&mut self, pid: i32) {
        if self.running.remove(&pid).is_some() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            while waitpid(Pid::from_raw(pid), None) == Err(Errno::EINTR) {}
        }
    }

    /// Handles the exit of a child of the init. A proxy cannot report `SIGKILL` itself.
    pub(super) fn exited(&mut self, pid: i32, status: i32) -> Option<Received> {
        self.running.remove(&pid)?;
        self.reserved.insert(pid, Instant::now() + YIELD_TIME);
        (status == libc::SIGKILL).then_some(Received {
            pid,
            signal: libc::SIGKILL,
            ..Received::default()
        })
    }

    /// Handles the stop of a child of the init. A proxy is continued at once, so that it can yield.
    pub(super) fn stopped(&self, pid: i32) -> Option<Received> {
        self.running.get(&pid)?;
        // Sent to the process, this signal would merge with a user's own `SIGCONT`.
        let _ = sys::signal_main_thread(pid, libc::SIGCONT);
        Some(Received { pid, signal: libc::SIGSTOP, ..Received::default() })
    }

    /// The child inherits the saved GID that marks it, so it never looks like a process of the job.
    fn fork(&self, process: &Proxied) -> nix::Result<()> {
        let (own, marker) = (getresgid()?, Gid::from_raw(PROXY_SAVED_GID));
        setresgid(own.real, own.effective, marker)?;
        let forked = sys::fork_with_pid(process.pid);
        if let Ok(ForkResult::Child) = forked {
            let Err(_) = serve(process, &self.reports.1);
            std::process::exit(1);
        }
        setresgid(own.real, own.effective, own.saved).and(forked).map(drop)
    }
}

/// The life of a proxy.
fn serve(process: &Proxied, reports: &OwnedFd) -> nix::Result<Infallible> {
    sys::block_signals(u64::MAX)?;
    let kept = reports.as_raw_fd().unsigned_abs();
    sys::close_range(0, kept - 1)?;
    sys::close_range(kept + 1, u32::MAX)?;
    // Signals to a process group reach the real process through the surrogate of its tree.
    setsid()?;
    prctl::set_name(&CString::new(process.name.as_str()).map_err(|_| Errno::EINVAL)?)?;
    sys::show_command_line(format!("{}\0", process.command).leak())?;
    let (uid, gid) = (Uid::from_raw(process.uid), Gid::from_raw(process.gid));
    setgroups(&[])?;
    setresgid(gid, gid, Gid::from_raw(PROXY_SAVED_GID))?;
    setresuid(uid, uid, uid)?;
    // It has a copy of the init's memory, which its user must not read.
    prctl::set_dumpable(false)?;
    let signals = SignalFd::with_flags(&SigSet::all(), SfdFlags::empty())?;
    loop {
        let Ok(Some(info)) = signals.read_signal() else { continue };
        let signal = info.ssi_signo.cast_signed();
        if is_yield_request(&info) {
            std::process::exit(0);
        }
        if is_from_job(info.ssi_pid) {
            let received = Received {
                pid: process.pid,
                signal,
                sender_uid: info.ssi_uid,
                sender_pid: info.ssi_pid,
                code: info.ssi_code,
                value: zerocopy::transmute!(info.ssi_ptr),
            };
            // If the pipe is full the signal is lost, as it is when a signal queue overflows.
            let _ = write(reports, received.as_bytes());
        }
    }
}

/// Signals from the init (PID 1) and from outside the job (0) are meant for the tasks on this node.
fn is_from_job(sender: u32) -> bool {
    sender > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_proxy(pid: i32) -> Proxies {
        let mut proxies = Proxies::new().expect("a pipe");
        let proxy = Proxied { pid, uid: 0, gid: 0, name: "x".into(), command: "x".into() };
        proxies.running.insert(pid, proxy);
        proxies
    }

    #[test]
    fn reports_arrive_in_order() {
        let proxies = Proxies::new().expect("a pipe");
        let sent = [
            Received { pid: 4_000_000, signal: 64, value: [1, 2], ..Received::default() },
            Received { pid: 2, signal: 1, ..Received::default() },
        ];
        for report in sent {
            write(&proxies.reports.1, report.as_bytes()).expect("written");
        }
        assert_eq!(std::iter::from_fn(|| proxies.next_report()).collect::<Vec<_>>(), sent);
    }

    #[test]
    fn only_a_killed_proxy_kills_its_process() {
        let killed = Received { pid: 70_000, signal: libc::SIGKILL, ..Received::default() };
        assert_eq!(with_proxy(70_000).exited(70_000, libc::SIGKILL), Some(killed));
        assert_eq!(with_proxy(70_000).exited(70_001, libc::SIGKILL), None);
        let mut proxies = with_proxy(70_000);
        assert_eq!(proxies.exited(70_000, 0), None);
        assert!(proxies.reserved.contains_key(&70_000), "its process is returning");
    }
}
