//! Collects the state that the plain command would inherit from this process, and warns of what a
//! job does not get.

use crate::args::RunArgs;
use crate::{sys, terminal};
use holon_api::inherit::{
    signal_bit, Attributes, Granted, Inherited, InputFile, JobControl, Policy, Priorities,
    TerminalModes, DESCRIPTORS_MAX,
};
use holon_api::request::{Restart, RunSpec};
use holon_api::{ApiError, Code};
use nix::fcntl::{fcntl, FcntlArg};
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sched::sched_getaffinity;
use nix::unistd::{getpid, getsid, lseek, Pid, Whence};
use std::fs;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

const STDIN: &str = "/proc/self/fd/0";
const PR_GET_SPECULATION_CTRL: i32 = 52;

/// The value of a field in a file such as `/proc/self/status`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
}

fn mask(status: &str, name: &str) -> u64 {
    field(status, name).and_then(|it| u64::from_str_radix(it, 16).ok()).unwrap_or(0)
}

fn status() -> io::Result<String> {
    fs::read("/proc/thread-self/status").map(|it| String::from_utf8_lossy(&it).into_owned())
}

/// The state that needs no descriptor or terminal. This must precede any change of the signal mask.
pub(crate) fn attributes() -> Result<Inherited, ApiError> {
    let unreadable = |error| {
        let why = format!("cannot read the state of this process: {error}");
        ApiError::new(Code::RunFailed, "cannot start the job", why).fix("mount /proc")
    };
    let status = status().map_err(unreadable)?;
    // The C library reserves two signals, and the Rust runtime has ignored SIGPIPE.
    let reserved = signal_bit(32) | signal_bit(33);
    let own = if sys::was_sigpipe_ignored() { 0 } else { signal_bit(libc::SIGPIPE) };
    let filter = fs::read_to_string("/proc/self/coredump_filter").unwrap_or_default();
    let attributes = Attributes {
        ignored: mask(&status, "SigIgn") & !reserved & !own,
        blocked: mask(&status, "SigBlk") & !reserved,
        priorities: Priorities::of(0).map_err(unreadable)?,
        personality: sys::personality(),
        thp_disable: sys::option(libc::PR_GET_THP_DISABLE, 0),
        memory_merge: sys::option(libc::PR_GET_MEMORY_MERGE, 0) != 0,
        deny_write_execute: sys::option(libc::PR_GET_MDWE, 0),
        speculation: [0, 1]
            .map(|it| disabled_speculation(sys::option(PR_GET_SPECULATION_CTRL, it))),
    };
    Ok(Inherited {
        attributes,
        timer_slack_ns: sys::option(libc::PR_GET_TIMERSLACK, 0).into(),
        coredump_filter: u32::from_str_radix(filter.trim(), 16).ok(),
        ..Inherited::default()
    })
}

/// The restriction that a process has chosen, if the kernel lets it choose.
fn disabled_speculation(state: u32) -> u32 {
    const PER_PROCESS: u32 = 1;
    const DISABLED: u32 = 4 | 8;
    (state & PER_PROCESS) * (state & DISABLED)
}

/// Adds all of this process's state to the request for a command, which may be one of `job exec`.
pub(super) fn add(spec: &mut RunSpec, run: &RunArgs, is_exec: bool) -> Result<(), ApiError> {
    let mut inherited = attributes()?;
    inherited.descriptors = descriptors();
    if needs_input_again(spec) && spec.terminal.is_none() {
        inherited.input = input_file(spec, run);
    }
    let in_background = io::stdin().is_terminal() && !terminal::is_foreground();
    if !spec.detach && !is_exec && is_under_job_control() {
        inherited.job_control = Some(JobControl { in_background });
        let is_local = run.on.is_none() && run.uid.is_none() && crate::client::session().is_none();
        // With the descriptor of our terminal, it could take the input that is typed for the shell.
        if in_background && is_local && spec.terminal.is_none() {
            spec.terminal = Some(super::own_size().unwrap_or_default());
            let streams = [(1, io::stdout().is_terminal()), (2, io::stderr().is_terminal())];
            let redirected = streams.into_iter().filter(|(_, is_terminal)| !is_terminal);
            inherited.descriptors.splice(..0, redirected.map(|(number, _)| number));
        }
    }
    // In the background, the modes are those of the shell's line editor.
    if spec.terminal.is_some() && !in_background {
        inherited.terminal_modes = terminal_modes();
    }
    if inherited.descriptors.len() > DESCRIPTORS_MAX {
        let why = format!("it would inherit over {DESCRIPTORS_MAX} open files");
        return Err(ApiError::new(Code::RunFailed, "cannot start the job", why)
            .fix("close those that it does not need"));
    }
    spec.inherited = Some(Box::new(inherited));
    Ok(())
}

/// Whether some run of the job cannot read from this process's own standard input.
fn needs_input_again(spec: &RunSpec) -> bool {
    spec.detach || spec.restart == Restart::Exec
}

/// The plain command of a session leader would lead the session too, and could not be stopped.
fn is_under_job_control() -> bool {
    getsid(None) != Ok(getpid()) && fs::File::open("/dev/tty").is_ok()
}

fn terminal_modes() -> Option<TerminalModes> {
    let modes = nix::sys::termios::tcgetattr(io::stdin()).ok()?;
    Some(TerminalModes {
        input: modes.input_flags.bits(),
        output: modes.output_flags.bits(),
        local: modes.local_flags.bits(),
        characters: modes.control_chars,
    })
}

/// The descriptors above 2 that an exec would keep. One with a lock, as from `flock FILE CMD`,
/// would keep every process of the job from moving, so this process holds the lock instead.
fn descriptors() -> Vec<i32> {
    let is_inherited = |number: &i32| {
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{number}")).unwrap_or_default();
        let flags = field(&info, "flags").and_then(|it| i32::from_str_radix(it, 8).ok());
        flags.is_some_and(|it| it & libc::O_CLOEXEC == 0) && field(&info, "lock").is_none()
    };
    numbers_in(Path::new("/proc/self/fd")).filter(|it| *it > 2).filter(is_inherited).collect()
}

fn numbers_in(directory: &Path) -> impl Iterator<Item = i32> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The standard input, if it is a file of which nothing has been read. Any other may be feeding a
/// loop in the shell, and is not meant for the job.
fn input_file(spec: &RunSpec, run: &RunArgs) -> Option<InputFile> {
    let (path, file) = (fs::read_link(STDIN).ok()?, fs::metadata(STDIN).ok()?);
    let has_name =
        fs::metadata(&path).is_ok_and(|it| (it.dev(), it.ino()) == (file.dev(), file.ino()));
    let is_unread = file.len() > 0 && lseek(io::stdin(), 0, Whence::SeekCur) == Ok(0);
    // A copy of the working directory may have another path.
    let inside = path.strip_prefix(spec.cwd.to_lossy()).ok().filter(|_| run.cwd.is_none());
    let path = inside.unwrap_or(&path).as_os_str().into();
    (file.is_file() && has_name && is_unread).then(|| InputFile {
        path,
        len: file.len(),
        modified: file.mtime(),
    })
}

/// Whether the standard input was redirected to give the command something to read.
fn has_input() -> bool {
    let (stdin, Ok(file)) = (io::stdin(), fs::metadata(STDIN)) else { return false };
    let access = fcntl(&stdin, FcntlArg::F_GETFL).map(|flags| flags & libc::O_ACCMODE);
    let kind = file.file_type();
    if access == Ok(libc::O_WRONLY) || stdin.is_terminal() {
        false
    } else if kind.is_file() {
        lseek(&stdin, 0, Whence::SeekCur).is_ok_and(|at| at.cast_unsigned() < file.len())
    } else if kind.is_fifo() || kind.is_socket() {
        let mut fds = [PollFd::new(stdin.as_fd(), PollFlags::empty())];
        let has_writer = poll(&mut fds, PollTimeout::ZERO) == Ok(0);
        // The writer is looked for first, because it may write and exit meanwhile.
        (kind.is_fifo() && has_writer && has_writer_in_session())
            || sys::readable_len(stdin.as_fd()) > 0
    } else {
        fs::metadata("/dev/null").is_ok_and(|null| null.rdev() != file.rdev())
    }
}

/// Tells a pipeline from the idle pipe that sshd gives every command.
fn has_writer_in_session() -> bool {
    let (pipe, session) = (fs::read_link(STDIN).ok(), getsid(None));
    let writes = |pid: i32| {
        let fds = Path::new("/proc").join(pid.to_string()).join("fd");
        numbers_in(&fds).map(|number| fds.join(number.to_string())).any(|link| {
            fs::read_link(&link).ok() == pipe
                && link.symlink_metadata().is_ok_and(|it| it.mode() & libc::S_IWUSR != 0)
        })
    };
    numbers_in(Path::new("/proc"))
        .filter(|pid| getsid(Some(Pid::from_raw(*pid))) == session)
        .any(writes)
}

/// What the user has to know about a command that was asked for with `spec`.
pub(super) struct Warnings {
    attributes: Attributes,
    descriptors: Vec<i32>,
    is_restartable: bool,
    /// Set if the caller has input that some run can get only by opening a file.
    input: Option<InputUse>,
    /// Whether a drain could take the job along, were its working directory not encrypted.
    is_held_by_encryption: bool,
}

#[derive(Clone, Copy)]
enum InputUse {
    Detached,
    Restart { has_file: bool },
}

impl Warnings {
    pub(super) fn of(spec: &RunSpec) -> Self {
        let Inherited { attributes, descriptors, input, .. } =
            spec.inherited.as_deref().cloned().unwrap_or_default();
        let input = match spec.detach {
            true => InputUse::Detached,
            false => InputUse::Restart { has_file: input.is_some() },
        };
        let input = (needs_input_again(spec) && has_input()).then_some(input);
        let cwd = Path::new(&std::ffi::OsString::from(spec.cwd.clone())).join(".");
        let is_held_by_encryption =
            spec.detach && !spec.portable && holon_workspace::is_encrypted(&cwd);
        let is_restartable = spec.restart == Restart::Exec;
        Self { attributes, descriptors, is_restartable, input, is_held_by_encryption }
    }

    /// The warnings for a command that has received this much.
    pub(super) fn lines(&self, granted: Granted) -> Vec<String> {
        let mut lines = Vec::new();
        if !granted.attributes && self.attributes != Attributes::default() {
            lines.push(
                "it does not inherit your priorities, ignored signals and other attributes, \
                 because an older release has started it"
                    .into(),
            );
        }
        if !granted.descriptors && !self.descriptors.is_empty() {
            let numbers: Vec<_> = self.descriptors.iter().map(i32::to_string).collect();
            lines.push(format!(
                "it does not inherit descriptor {}; only your own attached job on this node does",
                numbers.join(", ")
            ));
        }
        for number in self.descriptors.iter().filter(|it| granted.descriptors && **it > 2) {
            let link = Path::new("/proc/self/fd").join(number.to_string());
            let kind = fs::metadata(&link).map(|it| it.mode() & libc::S_IFMT);
            // An eventfd and the like have no type.
            if matches!(kind, Ok(libc::S_IFSOCK | 0)) {
                lines.push(format!(
                    "descriptor {number} may keep its programs on this node; if it does not need \
                     that, add {number}<&-"
                ));
            } else if self.is_restartable
                && link.symlink_metadata().is_ok_and(|it| it.mode() & libc::S_IRUSR != 0)
            {
                lines.push(format!(
                    "a restart cannot repeat what it reads from descriptor {number}"
                ));
            }
        }
        match self.input {
            Some(InputUse::Detached) if !granted.input => lines.push(
                "it does not get your standard input; redirect that from a file that the job can \
                 see, or from /dev/null"
                    .into(),
            ),
            Some(InputUse::Restart { has_file }) if !has_file || !granted.attributes => {
                lines.push(
                    "a restart cannot repeat its standard input; redirect that from a file".into(),
                );
            }
            _ => {}
        }
        if self.is_held_by_encryption {
            lines.push(
                "its directory is encrypted, so it cannot be saved and may not survive a reboot; \
                 to allow unencrypted copies, start it with `--carry .`"
                    .into(),
            );
        }
        let kept = tied_to_machine().into_iter();
        lines.extend(kept.map(|(what, tool)| {
            format!("it does not inherit your {what}; to set that, put {tool} into its command")
        }));
        lines
    }
}

/// The state of this process that would keep a job from moving, and the programs that set it.
fn tied_to_machine() -> Vec<(&'static str, &'static str)> {
    let [own, usual] = [0, 1].map(|pid| sched_getaffinity(Pid::from_raw(pid)));
    // systemd gives this one to every local session.
    const CAP_WAKE_ALARM: u64 = 1 << 35;
    let has_privileges = mask(&status().unwrap_or_default(), "CapAmb") & !CAP_WAKE_ALARM != 0
        || sys::option(libc::PR_GET_SECUREBITS, 0) != 0;
    let all = [
        (usual.is_ok() && own != usual, "CPU affinity", "taskset"),
        (sys::has_memory_policy(), "NUMA memory policy", "numactl"),
        (matches!(Policy::of(0), Ok(None)), "real-time priority", "chrt"),
        (has_privileges, "ambient capabilities and securebits", "setpriv"),
    ];
    all.into_iter().filter_map(|(is_set, what, tool)| is_set.then_some((what, tool))).collect()
}
