//! Creates the standard streams of a job's command: a log file, pipes or a pseudo-terminal.

pub(crate) mod fd_store;
pub(crate) mod session;
pub(crate) mod streams;

use crate::cluster::record::{log_path, LOG_DIR};
use crate::host::users::Account;
use crate::host::{sys, tty};
use anyhow::{Context, Result};
use holon_api::request::{RunSpec, WindowSize};
use nix::pty::{openpty, OpenptyResult};
use nix::unistd::{fchown, Gid, Uid};
use parking_lot::Mutex;
use std::fs::{File, Metadata, OpenOptions, Permissions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

const LOG_MODE: u32 = 0o600;

/// Both ends of a command's standard streams.
pub(crate) struct Stdio {
    /// For the command: stdin, stdout, stderr, and the further descriptors that it inherits.
    pub(crate) command: Vec<OwnedFd>,
    /// The daemon's ends.
    pub(crate) ours: DaemonEnds,
}

/// The daemon's ends of a command's standard streams.
#[derive(Default)]
pub(crate) struct DaemonEnds {
    /// Writes to the command's stdin, or to its terminal.
    pub(crate) input: Option<OwnedFd>,
    /// Reads its stdout, or its terminal.
    pub(crate) output: Option<OwnedFd>,
    /// Reads its stderr.
    pub(crate) errors: Option<OwnedFd>,
    /// Whether `input` and `output` are the master of a pseudo-terminal.
    pub(crate) is_terminal: bool,
    /// Output that was read and did not reach an earlier client.
    pub(crate) unsent: Vec<u8>,
    /// Whether the client wants to know how much the command has read from the pipe `input`.
    pub(crate) reports_input: bool,
}

impl DaemonEnds {
    /// The ends for the master of a pseudo-terminal.
    pub(crate) fn of_terminal(master: OwnedFd) -> io::Result<Self> {
        let input = Some(master.try_clone()?);
        Ok(Self { input, output: Some(master), is_terminal: true, ..Self::default() })
    }
}

/// The streams of a detached job: `/dev/null` and a log file. Only a restart appends to an existing
/// log, because job numbers are reused and an old log may belong to another user.
pub(crate) fn detached(job: u32, account: &Account, is_again: bool) -> Result<Stdio> {
    let log = log(job, account, is_again)?;
    let null = File::open("/dev/null").context("/dev/null")?;
    let command = vec![null.into(), log.try_clone()?.into(), log.into()];
    Ok(Stdio { command, ours: DaemonEnds::default() })
}

/// Opens a job's log for appending. Unless `is_again`, it is a new and empty file.
pub(crate) fn log(job: u32, account: &Account, is_again: bool) -> Result<File> {
    std::fs::create_dir_all(LOG_DIR).with_context(|| format!("cannot create {LOG_DIR}"))?;
    let mut path = log_path(job);
    if let Some(disk) = account.tenant_disk() {
        // The job could otherwise fill the machine's disk through its log.
        let link = std::mem::replace(&mut path, disk.join(format!("{job}.out")));
        let _ = std::fs::remove_file(&link);
        std::os::unix::fs::symlink(&path, link).context("cannot create the job's log")?;
    }
    open_log(&path, account, is_again).with_context(|| format!("cannot open {}", path.display()))
}

fn open_log(path: &Path, account: &Account, is_again: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).mode(LOG_MODE);
    if is_again {
        match options.open(path) {
            Ok(log) if log.metadata()?.uid() == account.uid => {
                return clear_set_id(path, &log.metadata()?).map(|()| log)
            }
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let log = options.create_new(true).open(path)?;
    // After a move, the process reopens the log by path with its own credentials.
    fchown(&log, Some(Uid::from_raw(account.uid)), Some(Gid::from_raw(account.gid)))?;
    Ok(log)
}

/// Removes the set-ID bits of all logs. Called periodically, because the sandbox lets a job set
/// them if release 0.2.0 has started it, or if it has begun in a set-group-ID directory.
pub(crate) fn clear_set_id_of_logs() {
    for entry in std::fs::read_dir(LOG_DIR).into_iter().flatten().flatten() {
        let cleared = entry.metadata().and_then(|data| clear_set_id(&entry.path(), &data));
        if let Some(error) = cleared.err().filter(|it| it.kind() != io::ErrorKind::NotFound) {
            log::warn!("cannot check the mode of {}: {error}", entry.path().display());
        }
    }
}

fn clear_set_id(path: &Path, data: &Metadata) -> io::Result<()> {
    if data.is_file() && data.mode() & (libc::S_ISUID | libc::S_ISGID) != 0 {
        std::fs::set_permissions(path, Permissions::from_mode(LOG_MODE))?;
    }
    Ok(())
}

/// The streams of a command that has a client. `fds` are that client's own, if it has sent them.
pub(crate) fn attended(spec: &RunSpec, uid: u32, fds: Vec<OwnedFd>) -> Result<Stdio> {
    let mut stdio = match spec.terminal {
        Some(size) => terminal(size, uid)?,
        None if fds.is_empty() => pipes(uid, spec.inherited.is_some())?,
        None => Stdio { command: Vec::new(), ours: DaemonEnds::default() },
    };
    stdio.command.extend(fds);
    Ok(stdio)
}

/// Makes a request and the descriptors that have come with it agree. Those besides the standard
/// streams are dropped unless `keeps_further`.
pub(crate) fn settle(spec: &mut RunSpec, fds: &mut Vec<OwnedFd>, keeps_further: bool) {
    let standard = if spec.terminal.is_some() { 0 } else { 3 };
    let further = spec.inherited.as_ref().map_or(0, |it| it.descriptors.len());
    if spec.detach || fds.len() != standard + further {
        fds.clear();
    }
    if fds.is_empty() || !keeps_further {
        fds.truncate(standard);
        spec.change_inherited(|it| it.descriptors.clear());
    }
}

/// Pipes, for a client without a terminal whose own streams the command cannot have.
fn pipes(uid: u32, reports_input: bool) -> Result<Stdio> {
    let pipe = || {
        let ends = io::pipe().context("pipe")?;
        give_to(&ends.0, uid).map(|()| ends)
    };
    let ((stdin, input), (output, stdout), (errors, stderr)) = (pipe()?, pipe()?, pipe()?);
    Ok(Stdio {
        command: vec![stdin.into(), stdout.into(), stderr.into()],
        ours: DaemonEnds {
            input: Some(input.into()),
            output: Some(output.into()),
            errors: Some(errors.into()),
            reports_input,
            ..DaemonEnds::default()
        },
    })
}

/// A new pseudo-terminal, for a client that has a terminal.
pub(crate) fn terminal(size: WindowSize, uid: u32) -> Result<Stdio> {
    let pty = openpty(None, None).context("cannot allocate a pseudo-terminal")?;
    give_to(&pty.slave, uid)?;
    for fd in [&pty.master, &pty.slave] {
        let flags = nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::FD_CLOEXEC);
        nix::fcntl::fcntl(fd, flags).context("fcntl")?;
    }
    of_terminal(pty, size)
}

/// The terminal of a portable job whose init has this PID. It is the first of the job's own devpts
/// instance, so that it has the same name on every home.
pub(crate) fn portable_terminal(init_pid: i32, uid: u32) -> Result<OpenptyResult> {
    let open = || -> io::Result<_> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(libc::O_NOCTTY);
        let master = OwnedFd::from(options.open(format!("/proc/{init_pid}/root/dev/pts/ptmx"))?);
        tty::unlock(master.as_fd())?;
        Ok(OpenptyResult { slave: tty::open_slave(master.as_fd(), 0)?, master })
    };
    let pty = open().context("cannot allocate a pseudo-terminal")?;
    give_to(&pty.slave, uid).map(|()| pty)
}

/// A terminal for another command in a portable job. It never gets the first number, because a move
/// of the home would then take it for the job's own terminal.
pub(crate) fn extra_portable_terminal(init_pid: i32, uid: u32, size: WindowSize) -> Result<Stdio> {
    static ALLOCATING: Mutex<()> = Mutex::new(());
    let _allocating = ALLOCATING.lock();
    let _lowest = portable_terminal(init_pid, uid)?;
    of_terminal(portable_terminal(init_pid, uid)?, size)
}

/// Opens the slave of an existing terminal as the streams of a command.
pub(crate) fn slave_streams(master: BorrowedFd<'_>) -> io::Result<Vec<OwnedFd>> {
    let slave = tty::open_slave(master, 0)?;
    Ok(vec![slave.try_clone()?, slave.try_clone()?, slave])
}

/// Opening `/dev/stdout` and the like checks the owner of the pipe or terminal behind it.
fn give_to(stream: impl AsFd, uid: u32) -> Result<()> {
    fchown(stream, Some(Uid::from_raw(uid)), None)
        .context("cannot change the owner of the job's standard streams")
}

/// The streams of a command that runs on this terminal.
pub(crate) fn of_terminal(pty: OpenptyResult, size: WindowSize) -> Result<Stdio> {
    sys::set_window_size(pty.master.as_fd(), size.rows, size.columns).context("TIOCSWINSZ")?;
    let command = vec![pty.slave.try_clone()?, pty.slave.try_clone()?, pty.slave];
    Ok(Stdio { command, ours: DaemonEnds::of_terminal(pty.master)? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::users::account;
    use std::io::Write;

    #[test]
    fn a_request_gets_only_the_descriptors_that_it_names() {
        let settled = |count, terminal, keeps_further| {
            let descriptors = vec![5, 63];
            let inherited = holon_api::inherit::Inherited { descriptors, ..Default::default() };
            let mut spec =
                RunSpec { inherited: Some(inherited.into()), terminal, ..Default::default() };
            let null = |_| File::open("/dev/null").expect("open").into();
            let mut fds: Vec<OwnedFd> = (0..count).map(null).collect();
            settle(&mut spec, &mut fds, keeps_further);
            (fds.len(), spec.inherited.expect("kept").descriptors.len())
        };
        assert_eq!(settled(5, None, true), (5, 2));
        assert_eq!(settled(5, None, false), (3, 0));
        assert_eq!(settled(4, None, true), (0, 0));
        assert_eq!(settled(2, Some(WindowSize::default()), true), (2, 2));
        assert_eq!(settled(2, Some(WindowSize::default()), false), (0, 0));
    }

    #[test]
    fn only_a_later_run_goes_on_with_a_log() {
        let own = account(&Uid::current().to_string()).expect("ourselves");
        let path = std::env::temp_dir().join(format!("holon-log-{}", std::process::id()));
        std::fs::write(&path, "another job's\n").expect("written");
        let write = |is_again, text: &str| {
            let mut log = open_log(&path, &own, is_again).expect("opened");
            log.write_all(text.as_bytes()).expect("written");
            std::fs::read_to_string(&path).expect("read")
        };
        assert_eq!(write(false, "first\n"), "first\n");
        std::fs::set_permissions(&path, Permissions::from_mode(0o4755)).expect("changed");
        assert_eq!(write(true, "second\n"), "first\nsecond\n");
        assert_eq!(path.metadata().expect("a file").mode() & 0o7777, LOG_MODE);
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(write(true, "elsewhere\n"), "elsewhere\n");
        std::fs::remove_file(&path).expect("removed");
    }
}
