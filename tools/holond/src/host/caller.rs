//! Authenticates the clients of the daemon's socket, and limits their number.
//!
//! The identity, credentials and namespaces of a client come from the kernel (`SO_PEERCRED` and
//! `/proc`), never from its request.

use super::users::Denied;
use super::{proc_status, sys};
use anyhow::{bail, ensure, Context, Result};
use holon_api::inherit::Priorities;
use holon_api::request::Limit;
use holon_api::{ApiError, Code};
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::{PeerCredentials, PeerPidfd};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// The PID of a process that is in the machine's initial namespaces.
const MACHINE: i32 = 1;
/// What a caller must share with the machine to start a job.
pub(crate) const OF_A_JOB: &[Kind] = &[
    USERS,
    PIDS,
    ("mount namespace", "ns/mnt"),
    ("network namespace", "ns/net"),
    ("root directory", "root"),
];
/// The namespaces that a caller must share with the machine for its UID to be trusted.
pub(crate) const OF_A_USER: &[Kind] = &[USERS, PIDS];
const USERS: Kind = ("user namespace", "ns/user");
const PIDS: Kind = ("pid namespace", "ns/pid");

/// A kind of namespace, or the root directory: its name in messages, and its link in `/proc/PID`.
type Kind = (&'static str, &'static str);

/// The process that connected to the socket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    /// The effective UID at the time it connected.
    pub(crate) uid: u32,
    /// The GID at the time it connected.
    gid: u32,
    /// Its PID as the daemon sees it.
    pub(crate) pid: i32,
}

/// The credentials and restrictions of a caller.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// Its GID.
    pub(crate) gid: u32,
    /// Its real, effective, saved and file system UIDs.
    uids: Vec<u32>,
    /// Its supplementary groups.
    pub(crate) groups: Vec<u32>,
    /// The privileges that it has dropped.
    pub(crate) denied: Denied,
    /// Whether it runs under seccomp.
    pub(crate) is_filtered: bool,
}

impl Credentials {
    /// Returns `None` if the kernel does not report one of the restrictions.
    fn from_status(text: &[u8]) -> Option<Self> {
        let status = proc_status::parse(text).ok()?;
        Some(Self {
            gid: status.egid,
            uids: vec![status.ruid, status.euid, status.suid, status.fuid],
            denied: Denied {
                new_privileges: status.nonewprivs? != 0,
                capabilities: !status.capbnd? & sys::known_capabilities(),
            },
            // The mode is 0 while the module suspends the filters during a restore.
            is_filtered: status.seccomp? != 0 || is_nonzero(text, "Seccomp_filters:"),
            groups: status.groups,
        })
    }
}

/// Whether a status file has this field, which `procfs` does not parse, with a value other than 0.
fn is_nonzero(status: &[u8], field: &str) -> bool {
    let status = String::from_utf8_lossy(status);
    status.lines().filter_map(|line| line.strip_prefix(field)).any(|value| value.trim() != "0")
}

impl Caller {
    /// Identifies the peer of a socket.
    pub(crate) fn of(socket: &UnixStream) -> nix::Result<Self> {
        let credentials = getsockopt(socket, PeerCredentials)?;
        Ok(Self { uid: credentials.uid(), gid: credentials.gid(), pid: credentials.pid() })
    }

    /// Whether it is root.
    pub(crate) fn is_root(self) -> bool {
        self.uid == 0
    }

    /// Whether the kernel has connected from one of its own threads.
    pub(crate) fn is_kernel_thread(self) -> bool {
        self.status().is_ok_and(|status| is_nonzero(&status, "Kthread:"))
    }

    /// False if it is known to be in the daemon's own PID namespace.
    pub(crate) fn may_be_in_job(self) -> bool {
        proc_status::read(self.pid).ok().and_then(|it| it.nspid).is_none_or(|ids| ids.len() > 1)
    }

    fn status(self) -> std::io::Result<Vec<u8>> {
        fs::read(format!("/proc/{}/status", self.pid))
    }

    /// Its resource limits, read from the kernel. Limits in its request cannot be trusted, because
    /// root starts the command.
    pub(crate) fn limits(self) -> Result<Vec<Limit>> {
        let found = sys::limits_of(self.pid).context("cannot read the caller's resource limits")?;
        // Check afterwards, because the PID may have been reused by a process with other limits.
        let owner = fs::metadata(format!("/proc/{}", self.pid)).map(|meta| meta.uid());
        ensure!(owner.is_ok_and(|uid| uid == self.uid), "the calling process has exited");
        let limit = |(resource, soft, hard)| Limit { resource, soft, hard };
        Ok(found.into_iter().map(limit).collect())
    }

    /// Its priorities, above which its command must not start.
    pub(crate) fn priorities(self, socket: &UnixStream) -> Result<Priorities> {
        let found = Priorities::of(self.pid).context("cannot read the caller's priorities")?;
        self.ensure_alive(socket).map(|()| found)
    }

    /// Its current credentials and restrictions.
    pub(crate) fn credentials(self, socket: &UnixStream) -> Result<Credentials> {
        let status = self.status().context("cannot read the caller's credentials")?;
        self.ensure_alive(socket)?;
        let credentials = Credentials::from_status(&status);
        self.as_connected(credentials.context("cannot parse the caller's /proc/PID/status")?)
    }

    /// Its login UID. `None` outside a login, and on a kernel without audit support.
    pub(crate) fn login_uid(self, socket: &UnixStream) -> Result<Option<u32>> {
        let text = fs::read_to_string(format!("/proc/{}/loginuid", self.pid));
        self.ensure_alive(socket)?;
        if text.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound) {
            return Ok(None);
        }
        let uid: u32 = text.context("cannot read the caller's login UID")?.parse()?;
        Ok((uid != u32::MAX).then_some(uid))
    }

    /// Rejects or discards the IDs that it has gained from a set-ID program since it connected.
    /// They are meant for that program alone, and another process may hold the socket.
    fn as_connected(self, credentials: Credentials) -> Result<Credentials> {
        let is_same = credentials.uids.iter().all(|uid| *uid == self.uid);
        ensure!(
            self.is_root() || is_same,
            "the caller has executed a set-user-ID program since it connected"
        );
        Ok(Credentials { gid: self.gid, ..credentials })
    }

    /// Fails unless the caller is in these namespaces of the machine, or in those of a job on this
    /// node. `inits` are the PIDs of the job inits.
    pub(crate) fn at_home(self, inits: &[i32], socket: &UnixStream, kinds: &[Kind]) -> Result<()> {
        match self.stray(socket, kinds, inits)? {
            None => Ok(()),
            Some(kind) => bail!(
                "the caller is in a separate {kind} (a container or a sandboxed \
                 service), and the request would take effect outside it"
            ),
        }
    }

    /// The first kind of namespace in which the caller differs from the machine, unless it is in
    /// the namespaces of one of these job inits.
    fn stray(
        self,
        socket: &UnixStream,
        kinds: &[Kind],
        inits: &[i32],
    ) -> Result<Option<&'static str>> {
        let of = |pid: i32, kind: &str| fs::read_link(format!("/proc/{pid}/{kind}"));
        let own: Result<Vec<_>, _> = kinds.iter().map(|(_, kind)| of(self.pid, kind)).collect();
        let own = own.context("cannot read the caller's namespaces")?;
        self.ensure_alive(socket)?;
        let other = |pid: i32| {
            let mut pairs = kinds.iter().zip(&own);
            let differs = |((_, kind), own): &(&Kind, _)| of(pid, kind).ok().as_ref() != Some(*own);
            pairs.find(differs).map(|((name, _), _)| *name)
        };
        let is_in_a_job = || inits.iter().any(|init| other(*init).is_none());
        Ok(other(MACHINE).filter(|_| !is_in_a_job()))
    }

    /// Fails if the caller has exited, since its PID may then have been reused.
    fn ensure_alive(self, socket: &UnixStream) -> Result<()> {
        let process = getsockopt(socket, PeerPidfd).context("the calling process has exited")?;
        let mut fds = [PollFd::new(process.as_fd(), PollFlags::POLLIN)];
        ensure!(poll(&mut fds, PollTimeout::ZERO)? == 0, "the calling process has exited");
        Ok(())
    }
}

/// The most concurrent clients of all users.
const CLIENTS_MAX: usize = 512;
/// The number of these that is reserved for root.
const FOR_ROOT: usize = 64;
/// The most concurrent clients of one user.
const PER_USER_MAX: usize = 128;

/// Counts the connections of each user, so that no user can lock out the others.
#[derive(Default)]
pub(crate) struct Clients(Mutex<HashMap<u32, usize>>);

/// One admitted connection; dropping it lowers the user's count.
pub(crate) struct Seat {
    clients: Arc<Clients>,
    uid: u32,
}

impl Clients {
    /// Admits a client of this user, if the limits allow it.
    pub(crate) fn admit(self: &Arc<Self>, uid: u32) -> Option<Seat> {
        let mut counts = self.0.lock();
        let all: usize = counts.values().sum();
        let own = counts.entry(uid).or_default();
        let is_free = match uid {
            0 => all < CLIENTS_MAX,
            _ => *own < PER_USER_MAX && all < CLIENTS_MAX - FOR_ROOT,
        };
        *own += usize::from(is_free);
        is_free.then(|| Seat { clients: self.clone(), uid })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut counts = self.clients.0.lock();
        if let Some(count) = counts.get_mut(&self.uid) {
            *count -= 1;
        }
        counts.retain(|_, count| *count > 0);
    }
}

/// The error for a caller whose namespaces give it other UIDs or files than the machine has.
pub(crate) fn stray(what: &str, why: anyhow::Error) -> ApiError {
    ApiError::new(Code::Permission, what, format!("{why:#}"))
        .fix("run clusterctl from an ordinary login session on this machine")
}

pub(crate) fn permission(what: &str) -> ApiError {
    ApiError::new(Code::Permission, what, "only root may do this").fix("use sudo")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_user_keeps_others_out() {
        let clients = Arc::new(Clients::default());
        let mut seats: Vec<Seat> = Vec::new();
        for uid in 1000..1010 {
            seats.extend((0..200).map_while(|_| clients.admit(uid)));
        }
        assert_eq!(seats.len(), CLIENTS_MAX - FOR_ROOT, "all users together");
        let of_first = seats.iter().filter(|seat| seat.uid == 1000).count();
        assert_eq!(of_first, PER_USER_MAX);
        assert!(clients.admit(2000).is_none());
        let root: Vec<_> = (0..200).map_while(|_| clients.admit(0)).collect();
        assert_eq!(root.len(), FOR_ROOT);
        drop((seats, root));
        assert!(clients.0.lock().is_empty());
    }

    #[test]
    fn limits_are_those_of_the_process() {
        let (socket, _other) = UnixStream::pair().expect("a socket pair");
        let caller = Caller::of(&socket).expect("ourselves");
        let limits = caller.limits().expect("ourselves");
        let files = limits.iter().find(|limit| limit.resource == libc::RLIMIT_NOFILE);
        let own = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE);
        assert_eq!(files.map(|limit| (limit.soft, limit.hard)), own.ok());
        let stranger = Caller { uid: caller.uid + 1, ..caller };
        assert!(stranger.limits().is_err(), "the number is another user's process's now");
    }

    #[test]
    fn what_a_process_lost_is_read() {
        let all = sys::known_capabilities();
        let status = |bounding: u64, no_new: u32, seccomp: u32| {
            format!(
                "Name:\tSeccomp: 2\nUid:\t7\t7\t7\t7\nGid:\t1\t2\t3\t4\nGroups:\t5 6 \n\
                 CapBnd:\t{bounding:016x}\nNoNewPrivs:\t{no_new}\nSeccomp:\t{seccomp}\n\
                 Seccomp_filters:\t0\n"
            )
        };
        let parse =
            |lines: String| Credentials::from_status(&proc_status::tests::sample(lines.as_bytes()));
        let free = parse(status(all, 0, 0)).expect("all there");
        assert_eq!((free.gid, &free.groups[..], free.is_filtered), (2, &[5, 6][..], false));
        assert_eq!(free.denied, Denied::default());
        let bound = parse(status(all & !0b110, 1, 2)).expect("all there");
        assert_eq!(bound.denied, Denied { new_privileges: true, capabilities: 0b110 });
        assert!(bound.is_filtered);
        let suspended = parse(status(all, 1, 0) + "Seccomp_filters:\t1\n").expect("all there");
        assert!(suspended.is_filtered);
        assert_eq!(parse("Seccomp:\tx\n".into()), None);
    }

    #[test]
    fn a_program_that_gives_rights_gives_none_to_a_job() {
        let caller = Caller { uid: 1000, gid: 1000, pid: 1 };
        let credentials =
            |uids: [u32; 4], gid| Credentials { gid, uids: uids.into(), ..Credentials::default() };
        let of_shadow = caller.as_connected(credentials([1000; 4], 42)).expect("the same user");
        assert_eq!(of_shadow.gid, 1000);
        assert!(
            caller.as_connected(credentials([1000, 0, 0, 0], 1000)).is_err(),
            "sudo asks for a word"
        );
        assert!(caller.as_connected(credentials([0; 4], 0)).is_err());
    }

    #[test]
    fn who_is_in_a_place_of_its_own_is_seen() {
        let (socket, _other) = UnixStream::pair().expect("a socket pair");
        let caller = Caller::of(&socket).expect("ourselves");
        let credentials = caller.credentials(&socket).expect("ourselves");
        assert_eq!(credentials.gid, nix::unistd::getegid().as_raw());
        // Wherever the tests run, that is the place of a job of this very process.
        let own = i32::try_from(std::process::id()).expect("a number");
        assert_eq!(caller.stray(&socket, OF_A_JOB, &[own]).expect("ourselves"), None);
    }
}
