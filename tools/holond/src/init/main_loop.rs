//! The event loop of a job's PID 1: serves the daemon, reaps children, and checks the PID cursor.

use super::cursor::Cursor;
use super::job_control::Session;
use super::proto::{
    Arrival, InitConfig, InitReply, InitRequest, Numbered, Received, SpawnStep, View,
};
use super::proxies::Proxies;
use super::spawn::{self, Pending};
use crate::host::caller::Caller;
use crate::host::sys;
use crate::kernel::{Device, Stop};
use crate::restore_helper;
use anyhow::Result;
use holon_api::frame::{Connection, Frame};
use nix::errno::Errno;
use nix::fcntl::{fallocate, FallocateFlags};
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::signal::{kill, SigSet};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{waitid, Id, WaitPidFlag};
use nix::unistd::{ForkResult, Pid};
use std::collections::{BTreeSet, VecDeque};
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

const GUARD_IDLE_MS: u16 = 1000;
const GUARD_BUSY_MS: u16 = 100;
/// How long the job's processes may take to exit after `SIGTERM`. This is less than systemd waits
/// for a scope.
const END_TIME: Duration = Duration::from_secs(4);

/// How many signals from proxies are kept while the daemon is not running.
const UNTOLD_SIGNALS_MAX: usize = 1024;
/// How many exits of commands are kept for the next daemon.
const EXITS_MAX: usize = 1024;

/// Opens the device if the module is loaded. This must happen before the job's mounts hide it.
pub(super) fn open_device() -> Option<Device> {
    Device::open().ok()
}

/// How long a helper waits for an exiting child to free its PID.
const FREED_TIME: Duration = Duration::from_secs(5);

/// Whether a signal is a `SIGTERM` from outside the job, whose sender has PID 0 here. A process of
/// the job can forge that PID with `rt_sigqueueinfo`, but not the code `SI_USER`.
fn ends_us(signal: u32, code: i32, sender: u32) -> bool {
    i32::try_from(signal) == Ok(libc::SIGTERM) && code == libc::SI_USER && sender == 0
}

/// A request for a restore helper.
#[derive(Clone, Copy)]
struct Wanted {
    image: u64,
    pid: i32,
}

/// Whether a PID is about to become free: it belongs to a child that the init will reap, such as a
/// discarded helper or a body that has left, or only to what remains of its process group.
fn is_ending(pid: i32) -> bool {
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    waitid(Id::Pid(Pid::from_raw(pid)), flags).is_ok()
        || kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH)
}

/// The state of a job's PID 1.
pub(super) struct Init {
    job: u32,
    listener: UnixListener,
    daemon: Option<Connection>,
    signals: SignalFd,
    device: Option<Device>,
    commands: BTreeSet<i32>,
    /// The PIDs and wait statuses of the latest commands that have exited, oldest first.
    exits: VecDeque<(i32, i32)>,
    /// Set while the job's home is moving here.
    arrival: Option<Arrival>,
    /// Whether it arrives to its own files, and not to copies or placeholders.
    is_return: bool,
    is_sandboxed: bool,
    /// The wait status of the last child with the PID of the arriving command. Until the arrival is
    /// confirmed, that may have been a discarded helper.
    early_exit: Option<i32>,
    /// The commands that have not reached their exec, with the IDs of their requests.
    pending: Vec<(u64, Pending)>,
    /// The helpers whose PIDs an earlier child still has, with the IDs of their requests.
    taken: Vec<(u64, Wanted, Instant)>,
    /// Exits and signals that have not reached a daemon yet.
    untold: Vec<InitReply>,
    proxies: Proxies,
    session: Session,
    empty: bool,
    cursor: Cursor,
}

impl Init {
    pub(super) fn new(
        config: &InitConfig,
        listener: UnixListener,
        wanted: SigSet,
        device: Option<Device>,
        cursor: Cursor,
    ) -> Result<Self> {
        Ok(Self {
            job: config.instance.job,
            listener,
            daemon: None,
            signals: SignalFd::with_flags(&wanted, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?,
            device,
            commands: BTreeSet::new(),
            exits: VecDeque::new(),
            arrival: config.view.arrival(),
            is_return: matches!(config.view, View::Returned(_)),
            is_sandboxed: config.sandboxed.is_some(),
            early_exit: None,
            pending: Vec::new(),
            taken: Vec::new(),
            untold: Vec::new(),
            proxies: Proxies::new()?,
            session: Session::default(),
            empty: true,
            cursor,
        })
    }

    /// Serves until it is killed. After `SIGTERM` it returns once the job's processes have exited,
    /// or after `END_TIME`, which kills the rest.
    pub(super) fn serve(mut self) -> Result<()> {
        let mut wait_ms = GUARD_IDLE_MS;
        let mut end: Option<Instant> = None;
        loop {
            let (asked, called) = self.wait(wait_ms)?;
            while let Ok(Some(signal)) = self.signals.read_signal() {
                if ends_us(signal.ssi_signo, signal.ssi_code, signal.ssi_pid) {
                    end.get_or_insert_with(|| Instant::now() + END_TIME);
                    self.proxies.set(&[]);
                }
            }
            self.tell_spawned();
            while let Some(received) = self.proxies.next_report() {
                self.forward(received);
            }
            self.reap();
            self.restore_taken();
            if called {
                self.accept();
            }
            if asked {
                self.answer();
            }
            let busy = self.cursor.guard().unwrap_or(false);
            wait_ms = if busy || end.is_some() { GUARD_BUSY_MS } else { GUARD_IDLE_MS };
            self.tell_count();
            if end.is_some_and(|end| self.empty || Instant::now() > end) {
                return Ok(());
            }
        }
    }

    /// Waits for an event. Returns whether the daemon has sent a request, and whether a new daemon
    /// is connecting.
    fn wait(&self, wait_ms: u16) -> Result<(bool, bool)> {
        let mut fds = vec![
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.listener.as_fd(), PollFlags::POLLIN),
        ];
        if let Some(daemon) = &self.daemon {
            fds.push(PollFd::new(daemon.socket().as_fd(), PollFlags::POLLIN));
        }
        let reports = self.pending.iter().map(|(_, pending)| pending.report());
        let asked = self.daemon.as_ref().map(|_| 2);
        fds.extend(reports.map(|report| PollFd::new(report, PollFlags::POLLIN)));
        fds.push(PollFd::new(self.proxies.reports(), PollFlags::POLLIN));
        match poll(&mut fds, PollTimeout::from(wait_ms)) {
            Err(Errno::EINTR) => return Ok((false, false)),
            other => other?,
        };
        let ready = |i: usize| fds.get(i).and_then(PollFd::any).unwrap_or(false);
        Ok((asked.is_some_and(ready), ready(1)))
    }

    fn accept(&mut self) {
        if let Ok((socket, _)) = self.listener.accept() {
            // Only root can be the daemon.
            if !Caller::of(&socket).is_ok_and(Caller::is_root) {
                return;
            }
            self.daemon = Some(Connection::new(socket));
            // The request IDs of an earlier connection mean nothing on this one.
            self.pending.iter_mut().for_each(|(number, _)| *number = 0);
            self.taken.clear();
            for news in std::mem::take(&mut self.untold) {
                self.say(0, news);
            }
            self.say(0, InitReply::Count { empty: self.empty, inherits: true });
        }
    }

    fn answer(&mut self) {
        let Some(daemon) = &self.daemon else { return };
        let frame = match daemon.receive::<Numbered<InitRequest>>() {
            Ok(Some(frame)) => frame,
            Ok(None) | Err(_) => {
                self.daemon = None;
                return;
            }
        };
        let number = frame.value.number;
        if let Some(reply) = self.act(&frame) {
            self.say(number, reply);
        }
    }

    /// Executes a request, and returns the reply unless it is deferred.
    fn act(&mut self, frame: &Frame<Numbered<InitRequest>>) -> Option<InitReply> {
        match &frame.value.what {
            InitRequest::Spawn(spec) => {
                let begun = spawn::begin(spec, &frame.fds, &mut self.session, self.is_sandboxed);
                begun.map(|pending| self.pending.push((frame.value.number, pending))).err()
            }
            InitRequest::Foreground { wanted } => {
                Some(match self.session.set_foreground(*wanted) {
                    Ok(()) => InitReply::Done { pid: 0 },
                    Err(errno) => spawn::failed(SpawnStep::Terminal, errno),
                })
            }
            InitRequest::Commands => {
                let pending = self.pending.iter().map(|(_, pending)| pending.child);
                let pids = self.commands.iter().copied().chain(pending).collect();
                Some(InitReply::Commands { pids, exits: self.exits.iter().copied().collect() })
            }
            InitRequest::Restore { image, pid } => {
                self.proxies.remove(*pid);
                let wanted = Wanted { image: *image, pid: *pid };
                self.restore(frame.value.number, wanted, Instant::now() + FREED_TIME)
            }
            InitRequest::Allocate { offset, len } => {
                let (offset, len) = (offset.cast_signed(), len.cast_signed());
                let file = frame.fds.first().ok_or(Errno::EBADF);
                Some(
                    match file.and_then(|it| fallocate(it, FallocateFlags::empty(), offset, len)) {
                        Ok(()) => InitReply::Done { pid: 0 },
                        Err(errno) => spawn::failed(SpawnStep::Allocate, errno),
                    },
                )
            }
            InitRequest::Arrived => {
                self.take_over_command();
                Some(InitReply::Done { pid: 0 })
            }
            InitRequest::Signal { pid, signal } => {
                if *pid == -1 {
                    // Every node gets this request, so proxies would deliver the signal twice.
                    self.proxies.set(&[]);
                }
                if *signal == libc::SIGHUP {
                    self.session.hang_up(*pid);
                }
                Some(match sys::send_signal(*pid, *signal) {
                    Ok(()) => InitReply::Done { pid: 0 },
                    Err(errno) => spawn::failed(SpawnStep::Signal, errno),
                })
            }
            InitRequest::SetProxies { processes } => {
                self.proxies.set(processes);
                Some(InitReply::Done { pid: 0 })
            }
        }
    }

    /// Treats the command that has arrived like one that was started here.
    fn take_over_command(&mut self) {
        let Some(pid) = self.arrival.take().and_then(|arrival| arrival.command) else { return };
        if kill(Pid::from_raw(pid), None).is_ok() {
            self.commands.insert(pid);
        } else {
            self.tell_exit(pid, self.early_exit.unwrap_or(libc::SIGKILL));
        }
    }

    fn tell_exit(&mut self, pid: i32, status: i32) {
        if self.exits.len() == EXITS_MAX {
            self.exits.pop_front();
        }
        self.exits.push_back((pid, status));
        self.say(0, InitReply::Exited { pid, status });
    }

    /// Replies to the requests whose exec has succeeded or failed.
    fn tell_spawned(&mut self) {
        let is_known = |(_, pending): &(u64, Pending)| {
            let mut fds = [PollFd::new(pending.report(), PollFlags::POLLIN)];
            poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
        };
        while let Some(i) = self.pending.iter().position(is_known) {
            let (number, pending) = self.pending.remove(i);
            self.spawned(number, pending);
        }
    }

    fn spawned(&mut self, number: u64, pending: Pending) {
        let reply = pending.finish();
        if let InitReply::Done { pid } = reply {
            self.commands.insert(pid);
        }
        if number != 0 {
            self.say(number, reply);
        }
    }

    /// Forks a helper. The reply is deferred if its PID is about to become free.
    fn restore(&mut self, number: u64, wanted: Wanted, until: Instant) -> Option<InitReply> {
        let Some(device) = &self.device else {
            return Some(spawn::failed(SpawnStep::Request, Errno::ENODEV));
        };
        match sys::fork_with_pid(wanted.pid) {
            Err(Errno::EEXIST) if is_ending(wanted.pid) && Instant::now() < until => {
                self.taken.push((number, wanted, until));
                None
            }
            Err(errno) => Some(spawn::failed(SpawnStep::Fork, errno)),
            Ok(ForkResult::Parent { child }) => Some(InitReply::Done { pid: child.as_raw() }),
            Ok(ForkResult::Child) => {
                self.session.leave_terminal();
                restore_helper::run(device, wanted.image, self.arrival.is_some() && !self.is_return)
            }
        }
    }

    /// Retries the helpers that are waiting for their PIDs.
    fn restore_taken(&mut self) {
        for (number, wanted, until) in std::mem::take(&mut self.taken) {
            if let Some(reply) = self.restore(number, wanted, until) {
                self.say(number, reply);
            }
        }
    }

    /// Reaps children. Exits of commands go to the daemon, and stops of bodies to the module.
    fn reap(&mut self) {
        let flags = WaitPidFlag::WNOHANG | WaitPidFlag::WUNTRACED | WaitPidFlag::WCONTINUED;
        loop {
            let (pid, status) = match sys_wait(flags) {
                Some(found) => found,
                None => return,
            };
            match status {
                Child::Ended(status) => {
                    // Report the start of a command before its exit.
                    let is_it = |(_, pending): &(u64, Pending)| pending.child == pid;
                    if let Some(i) = self.pending.iter().position(is_it) {
                        let (number, pending) = self.pending.remove(i);
                        self.spawned(number, pending);
                    }
                    if self.arrival.is_some_and(|arrival| arrival.command == Some(pid)) {
                        self.early_exit = Some(status);
                    }
                    self.session.exited(pid);
                    if self.commands.remove(&pid) {
                        self.tell_exit(pid, status);
                    }
                    if let Some(received) = self.proxies.exited(pid, status) {
                        self.forward(received);
                    }
                }
                Child::Stopped(signal) if self.session.controls(pid) => {
                    self.say(0, InitReply::Stopped { signal: Some(signal) });
                }
                Child::Continued if self.session.controls(pid) => {
                    self.say(0, InitReply::Stopped { signal: None });
                }
                Child::Stopped(signal) => match self.proxies.stopped(pid) {
                    Some(received) => self.forward(received),
                    None => self.body_state(pid, Stop::Stopped(signal)),
                },
                Child::Continued => self.body_state(pid, Stop::Continued),
            }
        }
    }

    fn forward(&mut self, received: Received) {
        self.say(0, InitReply::Signalled(received));
    }

    fn body_state(&self, pid: i32, state: Stop) {
        if let Some(device) = &self.device {
            // This fails with `ESRCH` if the child is not a body, and so has no surrogate.
            let _ = device.body_state(self.job, pid, state);
        }
    }

    fn tell_count(&mut self) {
        let peek = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        let has_child = waitid(Id::All, peek).is_ok();
        // `ESRCH` means that the init is the only process left in the namespace. This visits all
        // processes of the machine.
        let empty = !has_child && kill(Pid::from_raw(-1), None) == Err(Errno::ESRCH);
        if empty != self.empty {
            self.empty = empty;
            self.say(0, InitReply::Count { empty, inherits: true });
        }
    }

    fn say(&mut self, number: u64, what: InitReply) {
        let said = Numbered { number, what };
        let told = self.daemon.as_ref().is_some_and(|daemon| daemon.send(&said).is_ok());
        let is_kept = match said.what {
            InitReply::Exited { .. } => true,
            InitReply::Signalled { .. } => self.untold.len() < UNTOLD_SIGNALS_MAX,
            _ => false,
        };
        if !told && is_kept {
            self.untold.push(said.what);
        }
    }
}

enum Child {
    Ended(i32),
    Stopped(i32),
    Continued,
}

fn sys_wait(flags: WaitPidFlag) -> Option<(i32, Child)> {
    let (pid, status) = sys::wait_any(flags.bits())?;
    let child = match status {
        _ if libc::WIFSTOPPED(status) => Child::Stopped(libc::WSTOPSIG(status)),
        _ if libc::WIFCONTINUED(status) => Child::Continued,
        _ => Child::Ended(status),
    };
    Some((pid, child))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_does_not_end_its_init() {
        let [term, child] = [libc::SIGTERM, libc::SIGCHLD].map(i32::unsigned_abs);
        let kill = libc::SI_USER;
        assert!(ends_us(term, kill, 0), "from outside of the namespace");
        assert!(!ends_us(term, kill, 65_540) && !ends_us(child, kill, 0));
        assert!(!ends_us(term, libc::SI_QUEUE, 0), "anybody can say that it is 0");
    }
}
