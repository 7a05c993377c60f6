//! Runs the daemons in a thread whose changes to files wait for an answer from the simulation.
//!
//! A seccomp listener sees the real system calls, so the product needs no hooks, and a new call in
//! it is covered at once.

use crate::host::tasks;
use libc::{sock_filter, BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W};
use nix::errno::Errno;
use std::fs::{self, File};
use std::mem::offset_of;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::panic::{catch_unwind, resume_unwind, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::mpsc::{channel, Sender};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It changes the content of a descriptor's file.
    Write,
    /// It changes names or attributes.
    Name,
    SyncFile,
    SyncDisk,
}

/// A call's number, name and kind, and the positions of its descriptor and of its path.
type Known = (i64, &'static str, Kind, Option<usize>, Option<usize>);

const KNOWN: [Known; 33] = [
    (libc::SYS_write, "write", Kind::Write, Some(0), None),
    (libc::SYS_writev, "writev", Kind::Write, Some(0), None),
    (libc::SYS_pwrite64, "pwrite", Kind::Write, Some(0), None),
    (libc::SYS_pwritev, "pwritev", Kind::Write, Some(0), None),
    (libc::SYS_pwritev2, "pwritev2", Kind::Write, Some(0), None),
    (libc::SYS_ftruncate, "ftruncate", Kind::Write, Some(0), None),
    (libc::SYS_fallocate, "fallocate", Kind::Write, Some(0), None),
    (libc::SYS_copy_file_range, "copy_file_range", Kind::Write, Some(2), None),
    (libc::SYS_fsync, "fsync", Kind::SyncFile, Some(0), None),
    (libc::SYS_fdatasync, "fdatasync", Kind::SyncFile, Some(0), None),
    (libc::SYS_syncfs, "syncfs", Kind::SyncDisk, Some(0), None),
    (libc::SYS_openat, "create", Kind::Name, Some(0), Some(1)),
    (libc::SYS_rename, "rename", Kind::Name, None, Some(1)),
    (libc::SYS_renameat, "rename", Kind::Name, Some(2), Some(3)),
    (libc::SYS_renameat2, "rename", Kind::Name, Some(2), Some(3)),
    (libc::SYS_linkat, "link", Kind::Name, Some(2), Some(3)),
    (libc::SYS_unlink, "unlink", Kind::Name, None, Some(0)),
    (libc::SYS_unlinkat, "unlink", Kind::Name, Some(0), Some(1)),
    (libc::SYS_rmdir, "rmdir", Kind::Name, None, Some(0)),
    (libc::SYS_mkdir, "mkdir", Kind::Name, None, Some(0)),
    (libc::SYS_mkdirat, "mkdir", Kind::Name, Some(0), Some(1)),
    (libc::SYS_symlinkat, "symlink", Kind::Name, Some(1), Some(2)),
    (libc::SYS_mknodat, "mknod", Kind::Name, Some(0), Some(1)),
    (libc::SYS_chmod, "chmod", Kind::Name, None, Some(0)),
    (libc::SYS_fchmod, "chmod", Kind::Name, Some(0), None),
    (libc::SYS_fchmodat, "chmod", Kind::Name, Some(0), Some(1)),
    (libc::SYS_lchown, "chown", Kind::Name, None, Some(0)),
    (libc::SYS_fchown, "chown", Kind::Name, Some(0), None),
    (libc::SYS_fchownat, "chown", Kind::Name, Some(0), Some(1)),
    (libc::SYS_utimensat, "utimensat", Kind::Name, Some(0), Some(1)),
    (libc::SYS_setxattr, "setxattr", Kind::Name, None, Some(0)),
    (libc::SYS_fsetxattr, "setxattr", Kind::Name, Some(0), None),
    (libc::SYS_removexattr, "removexattr", Kind::Name, None, Some(0)),
];

/// An `fsync` of one of these tells the listener where the work is.
const DONE: i32 = -2;
const PAUSED: i32 = -3;

/// A system call that has not been made yet. Both threads have the same descriptors and memory.
pub(super) struct Call {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) fd: Option<i32>,
    path: Option<u64>,
}

impl Call {
    /// A path that leads to the file of its descriptor.
    pub(super) fn link(&self) -> Option<PathBuf> {
        self.fd.map(|fd| format!("/proc/self/fd/{fd}").into())
    }

    /// What it acts on.
    pub(super) fn target(&self) -> PathBuf {
        let mut bytes = [0; 256];
        let read = |address| File::open("/proc/self/mem")?.read_at(&mut bytes, address);
        let _ = self.path.map(read);
        let name = bytes.split(|it| *it == 0).next().unwrap_or_default();
        let directory = self.link().and_then(|it| fs::read_link(it).ok()).unwrap_or_default();
        directory.join(&*String::from_utf8_lossy(name)).components().collect()
    }
}

/// Why the work is waiting.
pub(super) enum Stop {
    Call(Call),
    /// It has called [`pause`].
    Pause,
}

fn signal(what: i32) {
    // SAFETY: The call accesses no memory, and the number is no descriptor.
    unsafe { libc::fsync(what) };
}

/// Lets the simulation act in the middle of some work.
pub(super) fn pause() {
    signal(PAUSED);
}

fn filter() -> Vec<sock_filter> {
    let step = |code: u32, k: u32, jf: u8| sock_filter { code: code as u16, jt: 0, jf, k };
    let load = |offset: usize| step(BPF_LD | BPF_W | BPF_ABS, offset as u32, 0);
    let if_call = |number: i64, len: u8| step(BPF_JMP | BPF_JEQ, number as u32, len);
    let [allow, notify] =
        [libc::SECCOMP_RET_ALLOW, libc::SECCOMP_RET_USER_NOTIF].map(|it| step(BPF_RET, it, 0));
    let mut all = vec![
        load(offset_of!(libc::seccomp_data, nr)),
        // The simulation keeps the record of writes, and a real one would need a thread.
        if_call(libc::SYS_fanotify_init, 1),
        step(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs(), 0),
        if_call(libc::SYS_openat, 4),
        load(offset_of!(libc::seccomp_data, args) + 2 * size_of::<u64>()),
        step(BPF_JMP | BPF_JSET, (libc::O_CREAT | libc::O_TRUNC).unsigned_abs(), 1),
        notify,
        allow,
    ];
    all.extend(KNOWN.iter().flat_map(|it| [if_call(it.0, 1), notify]));
    all.push(allow);
    all
}

/// Applies the filter to the calling thread, and returns its listener.
fn listen() -> nix::Result<OwnedFd> {
    let mut all = filter();
    let program = libc::sock_fprog { len: all.len() as u16, filter: all.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    // SAFETY: The kernel only reads the structure and the instructions, which outlive the call.
    let fd = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) };
    // SAFETY: The descriptor is new, so nothing else owns it.
    let listener = unsafe { OwnedFd::from_raw_fd(Errno::result(fd)? as i32) };
    // Both threads then share a CPU, which is faster. It is optional, and needs Linux 6.6.
    // SAFETY: The argument is a number.
    unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SET_FLAGS, 1_u64) };
    Ok(listener)
}

/// The thread of all daemons. It runs their background tasks at once, so a seed has one schedule.
pub(super) struct Worker {
    work: Sender<Box<dyn FnOnce() + Send>>,
    listener: OwnedFd,
}

impl Worker {
    pub(super) fn start() -> nix::Result<Self> {
        let ((work, inbox), (sender, started)) = (channel::<Box<dyn FnOnce() + Send>>(), channel());
        std::thread::spawn(move || {
            tasks::IS_INLINE.set(true);
            sender.send(listen()).expect("awaited");
            for work in inbox {
                work();
                signal(DONE);
            }
        });
        Ok(Self { work, listener: started.recv().expect("sent")? })
    }

    /// Runs `work`. A call fails without any effect if `answer` returns an error.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        mut answer: impl FnMut(Stop) -> nix::Result<()>,
    ) -> T {
        let (sender, result) = channel();
        let work = move || drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
        self.work.send(Box::new(work)).expect("the thread runs");
        loop {
            let libc::seccomp_notif { id, data, .. } = self.receive();
            let known = KNOWN.iter().find(|it| it.0 == i64::from(data.nr));
            let &(_, name, kind, fd, path) = known.expect("filtered");
            let (fd, path) = (fd.map(|it| data.args[it] as i32), path.map(|it| data.args[it]));
            let answered = match fd {
                Some(DONE) => Ok(()),
                Some(PAUSED) => answer(Stop::Pause),
                _ => answer(Stop::Call(Call { name, kind, fd, path })),
            };
            self.reply(id, answered);
            if fd == Some(DONE) {
                return result.recv().expect("sent").unwrap_or_else(|panic| resume_unwind(panic));
            }
        }
    }

    fn receive(&self) -> libc::seccomp_notif {
        let (fd, request) = (self.listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV);
        loop {
            // SAFETY: The structure consists of numbers.
            let mut notice: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            // SAFETY: The request writes one such structure.
            match Errno::result(unsafe { libc::ioctl(fd, request, &raw mut notice) }) {
                Err(Errno::EINTR | Errno::ENOENT) => {}
                received => return received.map(|_| notice).expect("received"),
            }
        }
    }

    fn reply(&self, id: u64, answer: nix::Result<()>) {
        let (error, flags) = match answer {
            Ok(()) => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
            Err(errno) => (-(errno as i32), 0),
        };
        let reply = libc::seccomp_notif_resp { id, val: 0, error, flags };
        let (fd, request) = (self.listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND);
        // If a signal has interrupted the call, this fails, and the call comes again.
        // SAFETY: The request reads one such structure.
        unsafe { libc::ioctl(fd, request, &raw const reply) };
    }
}
