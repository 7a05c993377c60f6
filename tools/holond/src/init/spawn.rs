//! Starts a job's command: sets up its streams, limits and credentials between fork and exec.

use super::inherit;
use super::job_control::{self, Session};
use super::proto::{InitReply, SpawnSpec, SpawnStep};
use crate::host::{attributes, seccomp, sys};
use holon_api::arg::Arg;
use holon_api::cpu_count::Environment;
use holon_api::inherit::{Inherited, JobControl};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::prctl;
use nix::sys::stat::{umask, Mode};
use nix::unistd::{setgid, setgroups, setsid, setuid, ForkResult, Gid, Uid};
use std::convert::Infallible;
use std::ffi::{CStr, CString, OsString};
use std::fs::File;
use std::io::{PipeReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

type Failed = (SpawnStep, Errno);

/// The length of the child's error report: the step and the errno.
const MESSAGE_LEN: usize = 5;
const SHELL: &CStr = c"/bin/sh";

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
    session: &mut Session,
    is_sandboxed: bool,
) -> Result<Pending, InitReply> {
    let inherited = spec.run.inherited.as_deref().cloned().unwrap_or_default();
    let terminal = spec.run.terminal.and(streams.first()).map(AsFd::as_fd);
    let control = inherited.job_control.map(|wanted| session.prepare(wanted, terminal));
    let control = control.transpose().map_err(|errno| failed(SpawnStep::Terminal, errno))?;
    let Ok((report, told)) = std::io::pipe() else {
        return Err(failed(SpawnStep::Fork, Errno::last()));
    };
    let told = inherit::out_of_the_way(told, &inherited).map(File::from);
    let told = told.map_err(|errno| failed(SpawnStep::Fork, errno))?;
    match sys::fork_single_threaded() {
        Err(errno) => Err(failed(SpawnStep::Fork, errno)),
        Ok(ForkResult::Child) => {
            drop(report);
            let entered = enter_session(control, terminal, &inherited);
            let Err((step, errno)) = entered
                .map_err(|errno| (SpawnStep::Terminal, errno))
                .and_then(|()| become_command(spec, &inherited, streams, is_sandboxed));
            let _ = (&told).write_all(&message(step, errno));
            std::process::exit(125)
        }
        Ok(ForkResult::Parent { child }) => {
            if control.is_some() {
                session.forked(child.as_raw());
            }
            Ok(Pending { child: child.as_raw(), report })
        }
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

/// In the child: its session, process group and controlling terminal.
fn enter_session(
    control: Option<JobControl>,
    terminal: Option<BorrowedFd<'_>>,
    inherited: &Inherited,
) -> nix::Result<()> {
    match control {
        Some(how) => job_control::join(how, terminal)?,
        None => {
            setsid()?;
            terminal.map_or(Ok(()), |it| sys::set_controlling_terminal(it.as_raw_fd()))?;
        }
    }
    let modes = terminal.zip(inherited.terminal_modes.as_ref());
    modes.map_or(Ok(()), |(terminal, modes)| inherit::set_modes(terminal, modes))
}

/// In the child: everything else up to the exec.
fn become_command(
    spec: &SpawnSpec,
    inherited: &Inherited,
    streams: &[OwnedFd],
    is_sandboxed: bool,
) -> Result<Infallible, Failed> {
    let at = |step| move |errno| (step, errno);
    inherit::place(streams, inherited).map_err(at(SpawnStep::Streams))?;
    let oom_score = inherit::set_attributes(inherited).map_err(at(SpawnStep::Attributes))?;
    spec.login_uid.map_or(Ok(()), set_login_uid).map_err(at(SpawnStep::User))?;
    for limit in &spec.run.limits {
        sys::set_limit(limit.resource, limit.soft, limit.hard).map_err(at(SpawnStep::Limits))?;
    }
    umask(Mode::from_bits_truncate(spec.run.umask));
    for cap in (0..64).filter(|cap| spec.denied.capabilities & (1 << cap) != 0) {
        sys::bounding_drop(cap).map_err(at(SpawnStep::User))?;
    }
    let groups: Vec<Gid> = spec.groups.iter().map(|g| Gid::from_raw(*g)).collect();
    setgroups(&groups).map_err(at(SpawnStep::User))?;
    setgid(Gid::from_raw(spec.gid)).map_err(at(SpawnStep::User))?;
    setuid(Uid::from_raw(spec.uid)).map_err(at(SpawnStep::User))?;
    oom_score.finish().map_err(at(SpawnStep::Attributes))?;
    if spec.denied.new_privileges {
        prctl::set_no_new_privs().map_err(at(SpawnStep::User))?;
    }
    let cwd: OsString = spec.run.cwd.clone().into();
    nix::unistd::chdir(cwd.as_os_str()).map_err(at(SpawnStep::Directory))?;
    inherited.input.as_ref().map_or(Ok(()), inherit::open_input).map_err(at(SpawnStep::Input))?;
    // The init does not have the filter, because each restore would then add the saved one to it.
    if is_sandboxed {
        seccomp::install(needs_set_id(spec)).map_err(at(SpawnStep::User))?;
    }
    let mut env = spec.run.env.clone();
    Environment(&mut env).add_wrappers();
    attributes::set_signals(inherited.attributes.ignored, inherited.attributes.blocked)
        .map_err(at(SpawnStep::Attributes))?;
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

/// Executes a file. Like a shell, it passes a text file without `#!` to `/bin/sh`.
fn exec_file(path: &CStr, args: &[CString], env: &[CString]) -> Result<Infallible, Errno> {
    match nix::unistd::execve(path, args, env) {
        Err(Errno::ENOEXEC) if is_text(path) => {
            let rest = args.iter().skip(1).map(CString::as_c_str);
            let args: Vec<&CStr> = [SHELL, path].into_iter().chain(rest).collect();
            nix::unistd::execve(SHELL, &args, env)
        }
        failure => failure,
    }
}

/// Whether the first line of a file has no zero byte, unlike a program for another machine.
fn is_text(path: &CStr) -> bool {
    let mut start = [0; 128];
    let file = nix::fcntl::open(path, OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty());
    let len = file.and_then(|file| nix::unistd::read(file, &mut start));
    len.is_ok_and(|len| start[..len].iter().take_while(|it| **it != b'\n').all(|it| *it != 0))
}

/// `execve` with a search along the command's own `PATH`.
fn exec(argv: &[Arg], env: &[Arg]) -> Result<Infallible, Errno> {
    let args = c_strings(argv)?;
    let env = c_strings(env)?;
    let program = args.first().ok_or(Errno::EINVAL)?;
    if program.as_bytes().contains(&b'/') {
        return exec_file(program, &args, &env);
    }
    let path = env.iter().find_map(|e| e.as_bytes().strip_prefix(b"PATH="));
    let path = path.unwrap_or(b"/usr/local/bin:/usr/bin:/bin");
    let mut verdict = Errno::ENOENT;
    for dir in path.split(|b| *b == b':') {
        let dir = if dir.is_empty() { &b"."[..] } else { dir };
        let full = [dir, b"/", program.as_bytes()].concat();
        let full = CString::new(full).map_err(|_| Errno::EINVAL)?;
        let Err(errno) = exec_file(&full, &args, &env);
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
