//! `run`: starts a job, and forwards its input, output and signals until it ends.
//!
//! If all three standard streams are terminals, the job gets a pseudo-terminal on its home node and
//! the local terminal is in raw mode while the job is in the foreground, so that keys act on the
//! job. Otherwise a job on this node inherits the streams, and a job on another node gets pipes
//! that the daemons relay.
//!
//! A job survives the loss of its connection. The client reattaches after a daemon restart, and
//! waits for a job that is restarted after its home has failed.

mod control;
pub(crate) mod inherit;
mod input;
mod streams;

pub(crate) use control::pass_on_interrupt;

use crate::args::{Args, ExecArgs, RunArgs};
use crate::link::Link;
use crate::{client, env, output, protect, service, signals, sys, trace};
use control::Control;
use holon_api::arg::Arg;
use holon_api::cpu_count::Environment;
use holon_api::frame::Connection;
use holon_api::inherit::Granted;
use holon_api::request::{
    Attach, Reply, Request, Resources, Restart, RunSpec, WindowSize, REQUEST_LEN_MAX,
};
use holon_api::{ApiError, Case, Code};
use inherit::Warnings;
use input::Input;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::stat::{umask, Mode};
use std::ffi::OsStr;
use std::io::IsTerminal;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Once};
use std::thread;
use std::time::{Duration, Instant};
use streams::Streams;

const SIGNAL_BASE: i32 = 128;
/// The size of a detached job's terminal until a client attaches, if the caller has none.
const UNATTENDED_SIZE: WindowSize = WindowSize { rows: 24, columns: 80 };
/// How long a daemon may take to be there again.
const RESTART_TIME: Duration = Duration::from_secs(60);
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// Runs the command; its exit status.
pub(crate) fn run(args: &Args, run: &RunArgs) -> Result<u8, ApiError> {
    if run.is_service() {
        return service::run(args, run).map(|()| 0);
    }
    // Ctrl-C has to work while this waits for stdin.
    let variables = env::of_flags(&run.env)?;
    let mut spec = spec(run)?;
    inherit::add(&mut spec, run, false)?;
    // This comes early, so that the thread which writes a trace inherits the mask.
    let wanted = signals::block_for_command();
    for it in variables {
        Environment(&mut spec.env).set(&it.name, it.value);
    }
    match &run.trace {
        None => attend(args, run, spec, wanted, None),
        Some(path) => trace::around(args, path, run.trace_interval, |id| {
            spec.set_trace(id);
            attend(args, run, spec, wanted, None)
        }),
    }
}

/// Runs a command in a job; its exit status.
pub(crate) fn exec(args: &Args, exec: &ExecArgs) -> Result<u8, ApiError> {
    let job = crate::job::number(args, &exec.job).map_err(|it| it.with_code(Code::RunFailed))?;
    // A service does not see the caller's directory.
    let cwd = exec.cwd.clone().or_else(|| crate::job::is_service(args, job).then(|| "/".into()));
    let command = exec.command.clone();
    let run = RunArgs { cwd, command, tty: exec.tty, ..RunArgs::default() };
    let mut spec = spec(&run)?;
    inherit::add(&mut spec, &run, true)?;
    attend(args, &run, spec, signals::block_for_command(), Some(job))
}

/// Starts a command, as a new job or `within` one, and stays connected to it; its exit status.
fn attend(
    args: &Args,
    run: &RunArgs,
    spec: RunSpec,
    wanted: SigSet,
    within: Option<u32>,
) -> Result<u8, ApiError> {
    let failed = |error: ApiError| error.with_code(Code::RunFailed);
    let is_saved = spec.checkpoint_every_ms.is_some();
    let is_portable = (is_saved || spec.portable) && spec.service.is_none();
    let mut client = Client::start(args, run, spec, &wanted, within).map_err(failed)?;
    loop {
        let end = client.take_output();
        // The terminal is the user's again before anything ends us.
        let will_reconnect = within.is_none() && matches!(end, Ok(End::Cut { pipes: false, .. }));
        client.control.disconnected(will_reconnect);
        let end = match (end, client.lost_status) {
            (Ok(end), _) => end,
            // It is not had again, and that run has ended so.
            (Err(Stopped::Failed(_)), Some(status)) => return Ok(exit_status(status)),
            (Err(Stopped::NoReader), _) if args.via.is_some() && within.is_none() => {
                return client.hang_up(args, SIGNAL_BASE + libc::SIGPIPE).map_err(failed);
            }
            (Err(Stopped::Unwritten(error)), _) if args.via.is_some() && within.is_none() => {
                output::error(args, &unwritten(&error));
                return client.hang_up(args, Code::RunFailed.status().into()).map_err(failed);
            }
            (Err(stopped), _) => {
                let error = stopped.into_error();
                let is_own = matches!(error.code, Code::RunNotFound | Code::RunNotExecutable);
                return Err(if is_own { error } else { failed(error) });
            }
        };
        if let End::Exited { note, lost, .. } = &end {
            if !lost {
                client.finish_streams();
            }
            note.iter().for_each(|note| client.tell(note));
        }
        // Only a job's first command can be attached to again.
        if within.is_some() || !client.goes_on(args, &end) {
            return match end {
                End::Detached(job) => {
                    output::print(&format!("{job}\n"))?;
                    if is_saved && !run.queue {
                        protect::wait(args, job);
                    }
                    if is_portable && !run.queue {
                        protect::warn_of_files(args, job);
                    }
                    Ok(0)
                }
                End::Exited { status, .. } => Ok(client.status(args, status)),
                End::Cut { error, .. } => Err(failed(error)),
            };
        }
    }
}

/// Connects, and waits for a daemon that is restarting, so that an upgrade leaves no gap in a sweep
/// that is being submitted. The `blocked` signals have their usual effect during the wait.
fn await_daemon(args: &Args, blocked: &SigSet) -> Result<Connection, ApiError> {
    let (end, notice) = (Instant::now() + RESTART_TIME, Once::new());
    loop {
        match client::connect(args) {
            Err(error) if error.case == Some(Case::DaemonStopped) && Instant::now() < end => {}
            result => return result,
        }
        notice.call_once(|| {
            let seconds = RESTART_TIME.as_secs();
            output::note(&format!("clusterctl: holond is not running; waiting up to {seconds} s"));
        });
        let _ = blocked.thread_unblock();
        thread::sleep(RESTART_PAUSE);
        let _ = blocked.thread_block();
    }
}

/// Runs the user's shell as a balanced job; its exit status.
pub(crate) fn shell(args: &Args, on: Option<String>) -> Result<u8, ApiError> {
    let shell = std::env::var_os("SHELL").filter(|it| !it.is_empty());
    let command = vec![shell.unwrap_or_else(|| "/bin/sh".into())];
    run(args, &RunArgs { on, command, balance: true, ..RunArgs::default() })
}

pub(crate) fn exit_status(status: i32) -> u8 {
    u8::try_from(status & 0xff).unwrap_or(u8::MAX)
}

/// How the output came to its end.
enum End {
    /// The job was started, and that is all that was wanted.
    Detached(u32),
    /// The command has ended; or only this run of it, if that was `lost`.
    Exited { status: i32, note: Option<String>, lost: bool },
    /// The daemon is gone, or has lost the streams; what was in `pipes` is missing.
    Cut { error: ApiError, pipes: bool },
}

/// What stands between a job and the user.
struct Client {
    link: Arc<Link>,
    /// The size that the terminal had, if the job has one of its own.
    size: Option<WindowSize>,
    detach: bool,
    restart: Restart,
    job: Option<u32>,
    control: Arc<Control>,
    streams: Streams,
    /// The relay of our stdin, once the job takes its input through the connection.
    input: Option<Input>,
    /// How much of that the command has read, once it has ended.
    input_len: Option<u64>,
    /// What the command has inherited.
    granted: Granted,
    /// Taken when the command has started.
    warnings: Option<Warnings>,
    /// The status of the run that was lost, while another is waited for.
    lost_status: Option<i32>,
    /// Since when no daemon has given the job back.
    away_since: Option<Instant>,
    /// Why the job's stderr is being discarded.
    stderr_error: Option<std::io::Error>,
    /// Why a part of its other streams is missing.
    stream_errors: Vec<ApiError>,
}

impl Client {
    /// Sends the request for a command, as a new job or `within` one.
    fn start(
        args: &Args,
        run: &RunArgs,
        mut spec: RunSpec,
        signals: &SigSet,
        within: Option<u32>,
    ) -> Result<Self, ApiError> {
        let cant =
            |error: std::io::Error| ApiError::new(Code::RunFailed, "cannot start the job", error);
        check_len(&spec)?;
        let connection =
            if run.queue { await_daemon(args, signals) } else { client::connect(args) };
        let link = Arc::new(Link::new(connection?));
        let client = Self {
            control: Control::start(&link, &spec, signals).map_err(|it| cant(it.into()))?,
            link,
            size: spec.terminal,
            detach: run.detach,
            restart: run.restart.unwrap_or_default().into(),
            job: None,
            streams: Streams::of(&spec).map_err(cant)?,
            input: None,
            input_len: None,
            granted: Granted::default(),
            warnings: Some(Warnings::of(&spec)),
            lost_status: None,
            away_since: None,
            stderr_error: None,
            stream_errors: Vec::new(),
        };
        spec.inherited.take_if(|_| client::session().is_some_and(|it| !it.inherits()));
        let request = match within {
            None => Request::Run(Box::new(spec)),
            Some(job) => Request::JobExec { job, spec: Box::new(spec) },
        };
        client::send(&client.link.connection(), &request, &client.streams.fds).map(|()| client)
    }

    fn tell(&self, note: &str) {
        let job = self.job.map(|job| format!("job {job}: ")).unwrap_or_default();
        output::note(&format!("clusterctl: {job}{note}"));
    }

    /// Writes what the command writes, until it ends or we lose it.
    fn take_output(&mut self) -> Result<End, Stopped> {
        let (connection, control) = (self.link.connection(), self.control.clone());
        let mut pipes = false;
        loop {
            let (reply, bytes) = match client::receive(&connection) {
                Ok(received) => received,
                Err(error) if self.job.is_some() && error.code == Code::NotReady => {
                    return Ok(End::Cut { error, pipes });
                }
                Err(error) => return Err(error.into()),
            };
            if matches!(reply, Reply::Stdout | Reply::Stderr) {
                control.has_output();
            }
            match reply {
                Reply::Inherited(granted) => self.granted = granted,
                Reply::Started { job, streamed, .. } => {
                    self.job = Some(job);
                    pipes = streamed && self.size.is_none();
                    self.started(streamed)?;
                    if self.detach {
                        return Ok(End::Detached(job));
                    }
                }
                Reply::Stopped { signal } => self.control.on_stopped(signal),
                Reply::Continued => {}
                Reply::StdinRead { len } => self.input_len = Some(len),
                Reply::Stdout => control.writing(|| match &self.streams.terminal {
                    Some(terminal) => write(terminal, &bytes),
                    None => write(std::io::stdout().lock(), &bytes),
                })?,
                Reply::Stderr => control.writing(|| self.write_stderr(&bytes))?,
                Reply::StdinTaken => self.link.input_taken(),
                Reply::Progress { line } => self.tell(&line),
                Reply::Exited { status, note, again } => {
                    self.warn_after_exit(&connection);
                    return Ok(End::Exited { status, note, lost: again });
                }
                Reply::Cut { why } => {
                    let error = ApiError::new(Code::RunFailed, "lost contact with the job", why)
                        .fix("see `clusterctl job list`");
                    return Ok(End::Cut { error, pipes });
                }
                other => {
                    let why = format!("unexpected reply from holond: {other:?}");
                    return Err(
                        ApiError::new(Code::RunFailed, "lost contact with the job", why).into()
                    );
                }
            }
        }
    }

    /// Prints the warnings for a short command, whose exit has overtaken the report of its start.
    fn warn_after_exit(&mut self, connection: &Connection) {
        let has_any = |it: &Warnings| !it.lines(Granted::default()).is_empty();
        let Some(warnings) = self.warnings.take().filter(has_any) else { return };
        while let Ok((reply, _)) = client::receive(connection) {
            match reply {
                Reply::Inherited(granted) => self.granted = granted,
                Reply::Started { job, .. } => {
                    self.job = Some(job);
                    return warnings.lines(self.granted).iter().for_each(|line| self.tell(line));
                }
                _ => {}
            }
        }
    }

    /// Few programs stop because they cannot write to stderr, so the job continues.
    fn write_stderr(&mut self, bytes: &[u8]) -> Result<(), Stopped> {
        if self.stderr_error.is_none() {
            match write(std::io::stderr().lock(), bytes) {
                Err(Stopped::Unwritten(error)) => self.stderr_error = Some(error),
                other => other?,
            }
        }
        Ok(())
    }

    /// Passes on the last output of a command that has ended, and gives back its unread input.
    fn finish_streams(&mut self) {
        self.stream_errors.extend(self.streams.finish().err().as_ref().map(unwritten));
        match self.input.take().map_or(Ok(None), |input| input.finish(self.input_len)) {
            Ok(note) => note.iter().for_each(|note| self.tell(note)),
            Err(why) => self.stream_errors.push(
                ApiError::new(Code::RunFailed, "cannot read the job's input", why)
                    .fix("the input may be incomplete; if the job needs none, add </dev/null"),
            ),
        }
    }

    /// The exit status for a command that has ended with `status`, but not 0 if data is missing.
    fn status(&mut self, args: &Args, status: i32) -> u8 {
        let error = output::flush().err().or_else(|| self.stderr_error.as_ref().map(unwritten));
        self.stream_errors.extend(error);
        self.stream_errors.iter().for_each(|error| output::error(args, error));
        match exit_status(status) {
            0 if !self.stream_errors.is_empty() => Code::RunFailed.status(),
            status => status,
        }
    }

    /// Hangs up on a job whose output cannot be written, waits for its end, and returns `status`.
    /// Exiting at once would leave the files of a `--via` job behind.
    fn hang_up(&self, args: &Args, status: i32) -> Result<u8, ApiError> {
        let (connection, mut started) = (self.link.connection(), self.job);
        while started.is_none() {
            match client::receive(&connection)?.0 {
                Reply::Started { job, .. } => started = Some(job),
                Reply::Exited { .. } => break,
                _ => {}
            }
        }
        let _ = connection.socket().shutdown(std::net::Shutdown::Both);
        if let Some(job) = started {
            client::ask(args, &Request::JobWait { job, warn: false })?;
        }
        Ok(exit_status(status))
    }

    /// The job is there, and has our streams or gets them through the connection.
    fn started(&mut self, streamed: bool) -> Result<(), ApiError> {
        self.away_since = None;
        match self.warnings.take() {
            Some(warnings) => warnings.lines(self.granted).iter().for_each(|line| self.tell(line)),
            // A client that has reconnected only to wait for the exit is not told of stops.
            None => self.granted.job_control &= streamed,
        }
        if self.detach {
            return Ok(());
        }
        self.control.connected(self.granted, streamed);
        if streamed && self.input.is_none() {
            let input = Input::start(&self.link, &self.control, self.size.is_none());
            let failed =
                |error| ApiError::new(Code::RunFailed, "cannot read the job's input", error);
            self.input = Some(input.map_err(failed)?);
        }
        Ok(())
    }

    /// Whether the job may go on and is asked for again. Never if something that it wrote would be
    /// missing without a word.
    fn goes_on(&mut self, args: &Args, end: &End) -> bool {
        match end {
            End::Exited { status, lost: true, .. } if self.restart == Restart::Exec => {
                self.lost_status = Some(*status);
            }
            End::Cut { pipes: false, .. } => {}
            End::Detached(_) | End::Exited { .. } | End::Cut { .. } => return false,
        }
        self.job.is_some_and(|job| self.attach(args, job))
    }

    /// Asks for the job again; false if there is no daemon to ask.
    fn attach(&mut self, args: &Args, job: u32) -> bool {
        let terminal = self.size.map(|before| own_size().unwrap_or(before));
        let lost = self.lost_status.is_some();
        let request = Request::Attach(Attach { job, terminal, lost, detached: false });
        let fds: &[i32] = if self.size.is_none() { &self.streams.fds } else { &[] };
        let since = *self.away_since.get_or_insert_with(Instant::now);
        while since.elapsed() < RESTART_TIME {
            // A daemon that is not there yet tells nobody when it is.
            thread::sleep(RESTART_PAUSE);
            let Ok(connection) = client::connect(args) else { continue };
            if client::send(&connection, &request, fds).is_ok() {
                self.link.renew(connection);
                return true;
            }
        }
        false
    }
}

/// The request for a job with this process's environment, directory and limits.
pub(crate) fn spec(run: &RunArgs) -> Result<RunSpec, ApiError> {
    let cwd = match &run.cwd {
        Some(dir) => Ok(dir.clone()),
        None => std::env::current_dir(),
    };
    let cwd = cwd.map_err(|error| {
        ApiError::new(
            Code::RunFailed,
            "cannot start the job",
            format!("cannot determine the current directory: {error}"),
        )
    })?;
    let mask = umask(Mode::empty());
    umask(mask);
    let mut env = environment();
    Environment(&mut env).leave_job();
    let ours = [
        std::io::stdin().is_terminal(),
        std::io::stdout().is_terminal(),
        std::io::stderr().is_terminal(),
    ];
    let terminal = match run.detach {
        true => run.tty.then(|| own_size().unwrap_or(UNATTENDED_SIZE)),
        false => wants_terminal(run.tty, ours).then(|| own_size().unwrap_or_default()),
    };
    let mut spec = RunSpec {
        argv: run.command.iter().map(|word| Arg::from(word.as_os_str())).collect(),
        env,
        cwd: Arg::from(cwd.as_os_str()),
        umask: mask.bits(),
        limits: sys::limits(),
        on: run.on.clone(),
        restart: run.restart.unwrap_or_default().into(),
        uid: run.uid.clone(),
        detach: run.detach,
        queue: run.queue,
        terminal,
        balance: (run.balance || run.no_balance).then_some(run.balance),
        name: run.name.clone(),
        resources: Resources { memory_bytes: run.memory, cpu_percent: run.cpus },
        portable: run.portable,
        carry: run.carry.iter().map(|it| carried(it)).collect::<Result<_, _>>()?,
        checkpoint_every_ms: run.checkpoint_every,
        hold_output: run.hold_output,
        tandem: run.tandem,
        addresses: run.addresses.clone(),
        may_leave: run.may_leave,
        node_cpus: run.node_cpus,
        all_cpu_features: run.all_cpu_features,
        accept_loss: run.accept_loss,
        reset_connections: run.reset_connections,
        workspace: None,
        login: false,
        service: None,
        inherited: None,
    };
    spec.add_implied();
    Ok(spec)
}

fn carried(directory: &std::path::Path) -> Result<Arg, ApiError> {
    std::path::absolute(directory).map(|it| it.as_os_str().into()).map_err(|error| {
        ApiError::new(Code::RunFailed, format!("cannot carry {}", directory.display()), error)
    })
}

/// This process's environment.
pub(crate) fn environment() -> Vec<Arg> {
    let entries = std::env::vars_os().map(|(name, value)| {
        Arg::from(OsStr::from_bytes(&[name.as_bytes(), b"=", value.as_bytes()].concat()))
    });
    entries.collect()
}

/// The daemon reads no more than that of anybody.
fn check_len(spec: &RunSpec) -> Result<(), ApiError> {
    let longest = Request::JobExec { job: u32::MAX, spec: Box::new(spec.clone()) };
    let len = serde_json::to_vec(&longest).map_or(0, |json| json.len());
    if len <= REQUEST_LEN_MAX {
        return Ok(());
    }
    let why = format!(
        "its arguments and environment are too long: {len} bytes when encoded, and the limit is \
         {REQUEST_LEN_MAX}"
    );
    Err(ApiError::new(Code::RunFailed, "cannot start the job", why)
        .fix("put long lists into a file, or run it with `env -i`"))
}

/// Whether the job gets a terminal. With one, what it writes to stdout and stderr is one stream
/// with other line ends, which is nothing for a file.
fn wants_terminal(forced: bool, ours: [bool; 3]) -> bool {
    forced || ours == [true; 3]
}

pub(crate) fn own_size() -> Option<WindowSize> {
    let (stdin, stdout) = (std::io::stdin(), std::io::stdout());
    sys::window_size(stdin.as_fd()).or_else(|_| sys::window_size(stdout.as_fd())).ok()
}

fn write(stream: impl AsFd, bytes: &[u8]) -> Result<(), Stopped> {
    output::write_all(stream, bytes).map_err(|error| match error.kind() {
        std::io::ErrorKind::BrokenPipe => Stopped::NoReader,
        _ => Stopped::Unwritten(error),
    })
}

fn unwritten(error: &std::io::Error) -> ApiError {
    ApiError::new(Code::RunFailed, "cannot write the job's output", error)
        .fix("the output is incomplete; run the job again when it can be written")
}

/// Why there is no more output to take.
#[derive(Debug)]
enum Stopped {
    /// Nobody reads ours.
    NoReader,
    /// Ours has failed, for example because the disk is full.
    Unwritten(std::io::Error),
    /// The daemon said so, or is gone.
    Failed(ApiError),
}

impl From<ApiError> for Stopped {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}

impl Stopped {
    /// The error; without a reader we end as any program would. The job is told by our hanging up.
    fn into_error(self) -> ApiError {
        match self {
            Self::Failed(error) => error,
            Self::Unwritten(error) => unwritten(&error),
            Self::NoReader => {
                let _ = sys::default_action(Signal::SIGPIPE);
                let _ = nix::sys::signal::raise(Signal::SIGPIPE);
                ApiError::new(Code::RunFailed, "cannot write the job's output", "broken pipe")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_is_made_for_a_terminal_alone() {
        assert!(wants_terminal(false, [true, true, true]));
        assert!(!wants_terminal(false, [true, false, true]), "run -- ls >file");
        assert!(!wants_terminal(false, [false, true, true]), "echo hi | run -- cat");
        assert!(wants_terminal(true, [false, false, false]), "-t");
    }

    #[test]
    fn nobody_reading_is_no_error_of_the_command() {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        assert!(write(&writer, b"x").is_ok());
        drop(reader);
        assert!(matches!(write(&writer, b"x"), Err(Stopped::NoReader)));
    }
}
