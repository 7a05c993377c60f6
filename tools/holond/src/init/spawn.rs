//! Starts a job's command: sets up its streams, limits and credentials between fork and exec.

use super::proto::{InitReply, SpawnSpec, SpawnStep};
use crate::host::{seccomp, sys};
use holon_api::arg::Arg;
use holon_api::cpu_count::Environment;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::stat::{umask, Mode};
use nix::unistd::{setgid, setgroups, setsid, setuid, ForkResult, Gid, Uid};
use std::ffi::{CString, OsString};
use std::io::{PipeReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

type Failed = (SpawnStep, Errno);

/// The length of the child's error report: the step and the errno.
const MESSAGE_LEN: usize = 5;

/// A forked command whose exec has not succeeded or failed yet.
pub(super) struct Pending {
    /// Its PID.
    pub(super) child: i32,
    report: PipeReader,
}

/// Forks a child that executes the command. This does not wait for the exec, which can block on a
/// slow file system.
pub(super) fn begin(
    spec: &SpawnSpec,
    streams: &[OwnedFd],
    is_sandboxed: bool,
) -> Result<Pending, InitReply> {
    let Ok((report, told)) = std::io::pipe() else {
        return Err(failed(SpawnStep::Fork, Errno::last()));
    };
    match sys::fork_single_threaded() {
        Err(errno) => Err(failed(SpawnStep::Fork, errno)),
        Ok(ForkResult::Child) => {
            drop(report);
            let (step, errno) = match become_command(spec, streams, is_sandboxed) {
                Ok(never) => match never {},
                Err(failure) => failure,
            };
            let _ = (&told).write_all(&message(step, errno));
            std::process::exit(125)
        }
        Ok(ForkResult::Parent { child }) => Ok(Pending { child: child.as_raw(), report }),
    }
}

impl Pending {
    /// The descriptor that becomes readable when the exec has succeeded or failed.
    pub(super) fn report(&self) -> BorrowedFd<'_> {
        self.report.as_fd()
    }

    /// Waits for the result of the exec.
    pub(super) fn finish(mut self) -> InitReply {
        let mut message = [0; MESSAGE_LEN];
        // The exec closes the pipe, so end of file means success.
        match self.report.read_exact(&mut message) {
            Err(_) => InitReply::Done { pid: self.child },
            Ok(()) => outcome(message),
        }
    }
}

fn message(step: SpawnStep, errno: Errno) -> [u8; MESSAGE_LEN] {
    let number = SpawnStep::ALL.iter().position(|s| *s == step).unwrap_or(0);
    let [a, b, c, d] = (errno as i32).to_le_bytes();
    [u8::try_from(number).unwrap_or(0), a, b, c, d]
}

fn outcome([step, a, b, c, d]: [u8; MESSAGE_LEN]) -> InitReply {
    let step = SpawnStep::ALL.get(usize::from(step)).copied().unwrap_or(SpawnStep::Exec);
    InitReply::Failed { step, errno: i32::from_le_bytes([a, b, c, d]) }
}

pub(super) fn failed(step: SpawnStep, errno: Errno) -> InitReply {
    InitReply::Failed { step, errno: errno as i32 }
}

/// In the child: everything up to the exec.
fn become_command(
    spec: &SpawnSpec,
    streams: &[OwnedFd],
    is_sandboxed: bool,
) -> Result<std::convert::Infallible, Failed> {
    let at = |step| move |errno| (step, errno);
    setsid().map_err(at(SpawnStep::Terminal))?;
    // Duplicate the streams above 2 first, because one may have arrived as descriptor 0, 1 or 2.
    let mut copies = Vec::new();
    for stream in streams.iter().take(3) {
        let copy = nix::fcntl::fcntl(stream, nix::fcntl::FcntlArg::F_DUPFD_CLOEXEC(10))
            .map_err(at(SpawnStep::Streams))?;
        copies.push(sys::take_fd(copy).map_err(|_| (SpawnStep::Streams, Errno::last()))?);
    }
    for (number, copy) in (0..).zip(&copies) {
        sys::place_fd(copy.as_fd(), number).map_err(at(SpawnStep::Streams))?;
    }
    if spec.run.terminal.is_some() {
        sys::set_controlling_terminal(0).map_err(at(SpawnStep::Terminal))?;
    }
    sys::reset_signals().map_err(at(SpawnStep::Request))?;
    spec.login_uid.map_or(Ok(()), set_login_uid).map_err(at(SpawnStep::User))?;
    for limit in &spec.run.limits {
        sys::set_limit(limit.resource, limit.soft, limit.hard).map_err(at(SpawnStep::Limits))?;
    }
    // The inherited score is the daemon's, whose protection a job must not get.
    std::fs::write("/proc/self/oom_score_adj", "0")
        .map_err(|_| (SpawnStep::Limits, Errno::EACCES))?;
    umask(Mode::from_bits_truncate(spec.run.umask));
    for cap in (0..64).filter(|cap| spec.denied.capabilities & (1 << cap) != 0) {
        sys::bounding_drop(cap).map_err(at(SpawnStep::User))?;
    }
    let groups: Vec<Gid> = spec.groups.iter().map(|g| Gid::from_raw(*g)).collect();
    setgroups(&groups).map_err(at(SpawnStep::User))?;
    setgid(Gid::from_raw(spec.gid)).map_err(at(SpawnStep::User))?;
    setuid(Uid::from_raw(spec.uid)).map_err(at(SpawnStep::User))?;
    if spec.denied.new_privileges {
        prctl::set_no_new_privs().map_err(at(SpawnStep::User))?;
    }
    let cwd: OsString = spec.run.cwd.clone().into();
    nix::unistd::chdir(cwd.as_os_str()).map_err(at(SpawnStep::Directory))?;
    // The init does not have the filter, because each restore would then add the saved one to it.
    if is_sandboxed {
        seccomp::install(needs_set_id(spec)).map_err(at(SpawnStep::User))?;
    }
    let mut env = spec.run.env.clone();
    Environment(&mut env).add_wrappers();
    exec(&spec.run.argv, &env).map_err(at(SpawnStep::Exec))
}

/// Whether this is a job's first command, and the working directory is set-group-ID. New
/// directories inherit the bit there, and `cp -a` and `chmod` pass it on. No lender has had a part
/// in this command, and what comes back from one gets the full filter.
fn needs_set_id(spec: &SpawnSpec) -> bool {
    spec.run.may_leave && nix::sys::stat::stat(".").is_ok_and(|it| it.st_mode & libc::S_ISGID != 0)
}

/// Also starts a new audit session. A kernel without audit support lacks the file.
fn set_login_uid(uid: u32) -> Result<(), Errno> {
    match std::fs::write("/proc/self/loginuid", uid.to_string()) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(|error| Errno::try_from(error).unwrap_or(Errno::EIO)),
    }
}

fn c_strings(args: &[Arg]) -> Result<Vec<CString>, Errno> {
    args.iter().map(|arg| CString::new(arg.as_bytes()).map_err(|_| Errno::EINVAL)).collect()
}

/// `execve` with a search along the command's own `PATH`.
fn exec(argv: &[Arg], env: &[Arg]) -> Result<std::convert::Infallible, Errno> {
    let args = c_strings(argv)?;
    let env = c_strings(env)?;
    let program = args.first().ok_or(Errno::EINVAL)?;
    if program.as_bytes().contains(&b'/') {
        return nix::unistd::execve(program, &args, &env);
    }
    let path = env.iter().find_map(|e| e.as_bytes().strip_prefix(b"PATH="));
    let path = path.unwrap_or(b"/usr/local/bin:/usr/bin:/bin");
    let mut verdict = Errno::ENOENT;
    for dir in path.split(|b| *b == b':') {
        let dir = if dir.is_empty() { &b"."[..] } else { dir };
        let full = [dir, b"/", program.as_bytes()].concat();
        let full = CString::new(full).map_err(|_| Errno::EINVAL)?;
        let Err(errno) = nix::unistd::execve(&full, &args, &env);
        match errno {
            Errno::ENOENT | Errno::ENOTDIR => {}
            // A later directory in the path may have an executable file of that name.
            Errno::EACCES => verdict = errno,
            _ => return Err(errno),
        }
    }
    Err(verdict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_childs_word_says_where_it_failed() {
        for step in SpawnStep::ALL {
            let reply = outcome(message(step, Errno::ENOENT));
            assert_eq!(reply, failed(step, Errno::ENOENT));
        }
    }
}
