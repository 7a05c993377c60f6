//! `clusterctl job exec`: starts another command in a job's namespaces on its home.

pub(in crate::job) mod table;

use super::loss;
use super::start::{self, Started};
use super::status::is_kill;
use super::status::status_code;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::users::Account;
use crate::host::{rights, tasks};
use crate::init::proto::InitRequest;
use crate::job::carried::STUB_OWNER;
use crate::job::stdio::session::{self, Client, Purpose};
use crate::job::stdio::{self, Stdio};
use crate::job::Jobs;
use crate::rpc::QUERY_TIME;
use holon_api::arg::Arg;
use holon_api::request::RunSpec;
use holon_api::rows::LossRow;
use holon_api::{ApiError, Code, ProcessId, EXIT_NODE_LOST};
use nix::errno::Errno;
use nix::fcntl::{openat2, OFlag, OpenHow, ResolveFlag};
use nix::sys::stat::fstat;
use std::fs::File;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use table::Command;

/// Starts a command in a job whose home is this node.
pub(crate) fn start(
    jobs: &Arc<Jobs>,
    job: u32,
    (mut spec, account): (RunSpec, Account),
    client: Client,
    mut fds: Vec<OwnedFd>,
) -> Result<Started, ApiError> {
    let refuse = |why: String| {
        ApiError::new(Code::RunFailed, format!("cannot run a command in job {job}"), why)
    };
    let runs = |state| matches!(state, JobState::Running | JobState::Finishing);
    let record = jobs.cluster.job(job).filter(|it| it.home == jobs.node.own() && runs(it.state()));
    let Some((record, init)) = record.zip(jobs.inits.get(job)) else {
        return Err(refuse(format!("it is not running on {}", jobs.node.name())));
    };
    let _starting = init.admission.begin().ok_or_else(|| refuse("it has ended".into()))?;
    if record.moving_to.is_some() || record.is_held() {
        return Err(refuse("its home is moving".into()).fix("try again"));
    }
    if record.account.uid != account.uid {
        return Err(refuse(format!("the job belongs to {}", record.account.name)));
    }
    if let Some(disk) = record.disk_node().map(|slot| jobs.node.config.name(slot)) {
        if record.is_displaced() {
            return Err(refuse(format!("it is displaced from {disk}, which has its files"))
                .fix("try again when it has returned"));
        }
        if has_stayed_behind(init.pid, &account, &spec.cwd) {
            let why = format!("it has not taken {} along from {disk}", spec.cwd.to_lossy());
            return Err(refuse(why).fix("add --cwd /"));
        }
        spec.env.retain(|entry| !names_a_working_directory(entry));
    }
    if record.checkpoints.tandem && record.holds_output() {
        let why = "it runs in tandem, and its clients would get no reply until the command exits";
        return Err(refuse(why.into())
            .fix(format!("connect to its address, or use `clusterctl job fetch {job}`")));
    }
    if spec.uid.is_some() && !record.limits.is_empty() {
        // The job's user controls the command, and must not gain root's limits through it.
        spec.limits.clone_from(&record.limits);
    }
    // The init's session is for the job's first command, and the input is the client's own.
    spec.change_inherited(|it| (it.job_control, it.input) = (None, None));
    let has_own_terminal = spec.terminal.is_some() && record.is_portable();
    stdio::settle(&mut spec, &mut fds, init.inherits() && !has_own_terminal);
    let streams = match spec.terminal.filter(|_| record.is_portable()) {
        Some(size) => stdio::extra_portable_terminal(init.pid, account.uid, size),
        None => stdio::attended(&spec, account.uid, fds),
    };
    let Stdio { command, ours } = streams.map_err(|error| refuse(format!("{error:#}")))?;
    let session = session::begin(jobs, job, client, ours, Purpose::Exec)
        .map_err(|error| refuse(format!("cannot set up its standard streams: {error}")))?;
    start::set_env(jobs, &mut spec, &record);

    let raw: Vec<_> = command.iter().map(AsRawFd::as_raw_fd).collect();
    let spawn =
        || start::spawn(jobs, &init, &spec, &account, &raw).map(|pid| ProcessId { job, pid });
    let process = watch(jobs, Command::new(&session, &record), spawn)?;
    spec.inherited.take_if(|_| !init.inherits());
    Ok(Started::with(process, session.id, &spec))
}

/// Starts a command with `spawn`, and sees to it that its exit is not missed.
fn watch(
    jobs: &Arc<Jobs>,
    running: Command,
    spawn: impl FnOnce() -> Result<ProcessId, ApiError>,
) -> Result<ProcessId, ApiError> {
    jobs.execs.table().starting += 1;
    let spawned = spawn();
    let mut table = jobs.execs.table();
    table.starting -= 1;
    match spawned.as_ref().map(|process| (process, table.early.remove(process))) {
        Ok((process, Some(status))) => finish(jobs, running, *process, status),
        Ok((process, None)) => drop(table.running.insert(*process, running)),
        Err(_) => jobs.sessions.discard(running.session.id),
    }
    if table.starting == 0 {
        table.early.clear();
    }
    spawned
}

/// Shells and `tmux` look these directories up when they start, and would wait at a stub.
fn names_a_working_directory(entry: &Arg) -> bool {
    ["PWD=", "OLDPWD="].iter().any(|name| entry.as_bytes().starts_with(name.as_bytes()))
}

/// Whether a job that a drain has carried away lacks a directory. The start of a command would wait
/// at its stub.
fn has_stayed_behind(init_pid: i32, account: &Account, directory: &Arg) -> bool {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let Ok(root) = File::open(format!("/proc/{init_pid}/root")) else { return false };
    let look = || match openat2(&root, directory.as_bytes(), how).and_then(fstat) {
        Ok(found) => Ok(found.st_uid == STUB_OWNER),
        Err(errno) => Ok(errno == Errno::ENOENT),
    };
    rights::as_user(account, look).unwrap_or(false)
}

/// Handles the exit of a command that a job's init has started.
pub(crate) fn exited(jobs: &Arc<Jobs>, process: ProcessId, status: i32) {
    let mut table = jobs.execs.table();
    match table.running.remove(&process) {
        Some(command) => finish(jobs, command, process, status),
        None if table.starting > 0 => drop(table.early.insert(process, status)),
        None => {}
    }
}

/// Hangs up on the commands in a run that is ending. An idle shell ignores `SIGTERM`, and the next
/// run would wait for it.
pub(crate) fn hang_up(jobs: &Jobs, job: u32) {
    let Some(init) = jobs.inits.get(job) else { return };
    let commands = Vec::from_iter(jobs.execs.table().running.keys().copied());
    for ProcessId { pid, .. } in commands.into_iter().filter(|it| it.job == job) {
        let request = InitRequest::Signal { pid: -pid.cast_signed(), signal: libc::SIGHUP };
        if let Err(error) = init.call(&request, &[], jobs.node.time(QUERY_TIME)) {
            log::warn!("job {job}: cannot hang up on process {pid}: {error:#}");
        }
    }
}

/// Ends the sessions of a job whose init has been killed, and so cannot report their exits.
pub(super) fn job_killed(jobs: &Arc<Jobs>, job: u32) {
    jobs.execs.table().running.retain(|process, command| {
        if process.job == job {
            let (jobs, session) = (jobs.clone(), command.session.clone());
            let (status, note) = (status_code(libc::SIGKILL), "the job was ended".into());
            tasks::spawn(move || session.finish(&jobs, status, Some(note)));
        }
        process.job != job
    });
}

/// Other nodes may be slow to reply, and the client to read, so this uses another thread.
fn finish(jobs: &Arc<Jobs>, command: Command, process: ProcessId, status: i32) {
    let jobs = jobs.clone();
    tasks::spawn(move || {
        let record = || jobs.cluster.job(process.job);
        if is_kill(status) || record().is_some_and(|it| !it.keeps_status()) {
            loss::collect(&jobs, process.job);
        }
        let (status, note) = match record() {
            Some(record) => outcome(&record, command.lost_before, process.pid, status),
            None => (status_code(status), None),
        };
        command.session.finish(&jobs, status, note);
    });
}

/// The exit status and the note for a command that has ended with the wait status `status`. Any
/// process that the job has lost meanwhile may have been its descendant.
fn outcome(record: &JobRecord, before: LossRow, pid: u32, status: i32) -> (i32, Option<String>) {
    let mut processes = record.lost().map(|it| it.processes.clone()).unwrap_or_default();
    processes.retain(|it| !before.processes.contains(it));
    let is_lost = is_kill(status) && record.has_lost(pid);
    let code = status_code(status);
    if processes.is_empty() || !is_lost && record.keeps_status() {
        return (code, None);
    }
    let lost = LossRow { processes, omitted: 0 }.describe().join(", and ");
    (if is_lost || code == 0 { EXIT_NODE_LOST } else { code }, Some(format!("the job {lost}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::life::Event;
    use crate::cluster::record::tests::record;
    use holon_api::rows::LostProcess;

    #[test]
    fn a_command_answers_for_the_losses_during_its_run() {
        let mut job = record(3, 0);
        let process = Some(ProcessId { job: 3, pid: 12 });
        job.note(Event::ProcessesLost(vec![LostProcess { process, ..LostProcess::default() }]));
        let earlier = job.lost().cloned().expect("a loss");
        assert_eq!(outcome(&job, earlier, 11, 0), (0, None));
        let ends = [(11, 0), (11, 2 << 8), (11, libc::SIGKILL), (12, libc::SIGKILL)];
        let all =
            |job: &_| ends.map(|(pid, status)| outcome(job, LossRow::default(), pid, status).0);
        assert_eq!(all(&job), [245, 2, 137, 245]);
        assert_eq!(all(&JobRecord { is_login: true, ..job }), [0, 2, 137, 245]);
    }
}
