//! The job inits of this node: starts them, tracks them, and finds them again after a daemon
//! restart.

use super::init_handle::{InitEvent, InitHandle};
use crate::host::cgroup::{self, Instance};
use crate::host::systemd;
use crate::init::proto::InitConfig;
use anyhow::{bail, Context, Result};
use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs;
use std::io::Read;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

const DIR: &str = "/run/holon/jobs";
/// How often the creation of a job's scope is attempted, and how often a stopping slice is polled.
const LAUNCHES_MAX: u32 = 6;
const SLICE_POLL: Duration = Duration::from_millis(200);

/// Where a job's init listens.
pub(crate) fn socket_path(instance: Instance) -> PathBuf {
    PathBuf::from(DIR).join(format!("{instance}.sock"))
}

fn pid_path(instance: Instance) -> PathBuf {
    PathBuf::from(DIR).join(format!("{instance}.pid"))
}

fn exit_path(instance: Instance) -> PathBuf {
    PathBuf::from(DIR).join(format!("{instance}.exit"))
}

/// The file with the losses that a job's home has yet to learn of.
pub(super) fn losses_path(instance: Instance) -> PathBuf {
    PathBuf::from(DIR).join(format!("{instance}.lost"))
}

/// Saves the exit status of a job's first process, for a move or a checkpoint that is under way,
/// and for the next daemon.
pub(crate) fn note_exit(instance: Instance, pid: u32, status: i32) {
    if let Err(error) = fs::write(exit_path(instance), format!("{pid} {status}")) {
        log::warn!("cannot record the exit status of job {instance}: {error}");
    }
}

/// The exit status that [`note_exit`] has saved.
pub(crate) fn noted_exit(instance: Instance, pid: u32) -> Option<i32> {
    let text = fs::read_to_string(exit_path(instance)).ok()?;
    let (of, status) = text.split_once(' ')?;
    (of.parse() == Ok(pid)).then(|| status.parse().ok())?
}

/// The init of one job, with a lock that serializes its creation and removal.
#[derive(Default)]
pub(crate) struct Slot {
    turn: Mutex<()>,
    init: Mutex<Option<Arc<InitHandle>>>,
}

impl Slot {
    /// The current init.
    pub(crate) fn get(&self) -> Option<Arc<InitHandle>> {
        self.init.lock().clone()
    }

    /// Replaces the init. The caller must be inside [`Inits::with`].
    pub(crate) fn set(&self, init: Option<Arc<InitHandle>>) {
        *self.init.lock() = init;
    }
}

/// All job inits of this node, at most one for each job.
#[derive(Default)]
pub(crate) struct Inits {
    slots: Mutex<HashMap<u32, Arc<Slot>>>,
}

impl Inits {
    /// The job's init on this node. This does not wait for one that is being created, which can
    /// block in the mount of a home that has died.
    pub(crate) fn get(&self, job: u32) -> Option<Arc<InitHandle>> {
        self.slots.lock().get(&job)?.get()
    }

    /// Returns the job's init, and calls `make` to create it if there is none.
    pub(crate) fn get_or_make(
        &self,
        job: u32,
        make: impl FnOnce() -> Result<Arc<InitHandle>>,
    ) -> Result<Arc<InitHandle>> {
        self.with(job, |slot| match slot.get() {
            Some(init) => Ok(init),
            None => {
                let made = make()?;
                slot.set(Some(made.clone()));
                Ok(made)
            }
        })
    }

    /// Calls `act` while no other thread can create or remove the job's init.
    pub(crate) fn with<T>(&self, job: u32, act: impl FnOnce(&Slot) -> T) -> T {
        let slot = {
            let mut slots = self.slots.lock();
            slots.entry(job).or_default().clone()
        };
        let turn = slot.turn.lock();
        let result = act(&slot);
        drop(turn);
        let mut slots = self.slots.lock();
        // Only the table and we hold references, and a new one would need the table's lock.
        if Arc::strong_count(&slot) == 2 && slot.get().is_none() {
            slots.remove(&job);
        }
        result
    }

    /// The PIDs of all inits.
    pub(crate) fn pids(&self) -> Vec<i32> {
        self.jobs().into_iter().filter_map(|job| self.get(job)).map(|init| init.pid).collect()
    }

    /// Jobs that have an init here.
    pub(crate) fn jobs(&self) -> Vec<u32> {
        let slots = self.slots.lock();
        slots.keys().copied().collect()
    }
}

/// Creates the init of a job of the user `uid`. `news` is called on a separate thread.
pub(crate) fn make(
    config: &InitConfig,
    uid: u32,
    time: Duration,
    news: impl Fn(&InitHandle, InitEvent) + Send + 'static,
) -> Result<Arc<InitHandle>> {
    fs::create_dir_all(DIR).with_context(|| format!("cannot create {DIR}"))?;
    fs::create_dir_all(crate::init::STAGE)
        .context("cannot create the mount point for the job's root")?;
    let lines = launch_when_possible(config, uid, Instant::now() + time)?;
    let pid = lines.first().and_then(|text| text.parse::<i32>().ok());
    match (pid, lines.get(1).map(String::as_str)) {
        (Some(pid), Some(crate::init::READY)) => {
            let noted = fs::write(pid_path(config.instance), pid.to_string());
            let made = noted.context("cannot write the PID file of the job's init");
            let made = made.and_then(|()| connect(config.instance, config.home, pid, news));
            if made.is_err() {
                let _ = cgroup::kill(config.instance);
            }
            made
        }
        (_, said) => {
            forget_files(config.instance);
            bail!(
                "the job's init failed: {}",
                said.unwrap_or("it did not become ready; see `journalctl -u holond`")
            )
        }
    }
}

/// Launches the init and returns the lines that it printed.
///
/// systemd stops a user's slice when its last unit ends, and refuses to create a scope in it while
/// that stop is queued. So if the scope cannot be created, this waits for the slice to settle
/// and tries again. No command of the job has run at that point.
fn launch_when_possible(config: &InitConfig, uid: u32, end: Instant) -> Result<Vec<String>> {
    let slice = cgroup::user_slice(uid);
    let may_retry = || Instant::now() < end && !systemd::shutdown_is_near();
    for attempt in 0..LAUNCHES_MAX - 1 {
        let why = match launch(config, uid, end) {
            Err(error) if may_retry() => format!("{error:#}"),
            // The new scope may have been stopped together with the slice.
            Ok(lines) if lines.is_empty() && may_retry() => "its init has exited".into(),
            result => return result,
        };
        log::info!("job {}: {why}; trying again", config.instance);
        // systemd may also be restarting, or still have the scope of the job's previous visit.
        std::thread::sleep(SLICE_POLL * attempt);
        while systemd::has_job(&slice) {
            if Instant::now() >= end {
                bail!(
                    "systemd is still stopping {slice}; try again when `systemctl list-jobs` no \
                     longer shows it"
                );
            }
            std::thread::sleep(SLICE_POLL);
        }
    }
    launch(config, uid, end)
}

fn launch(config: &InitConfig, uid: u32, end: Instant) -> Result<Vec<String>> {
    let _ = fs::remove_file(&config.socket);
    // The running executable, which an upgrade may have replaced on disk.
    let program = format!("/proc/{}/exe", std::process::id());
    let mut child = Command::new(program)
        .arg("job-init")
        .arg(serde_json::to_string(config)?)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .context("cannot start the job's init")?;
    let stdout = child.stdout.take().context("the job's init has no output pipe")?;
    let create = if config.shares_scope { cgroup::shared::create } else { cgroup::create_scope };
    let created = create(config.instance, uid, config.resources, child.id(), end);
    let lines = created.map(|()| {
        // The child waits for this, so that everything that it creates belongs to the cgroup.
        drop(child.stdin.take());
        lines_within(stdout, 2, end.saturating_duration_since(Instant::now()))
    });
    if lines.as_ref().map_or(0, Vec::len) < 2 {
        // It has failed or is blocked, for example on a home that is down.
        let _ = cgroup::kill(config.instance);
        let _ = child.kill();
    }
    let _ = child.wait();
    lines.with_context(|| format!("cannot create the job's scope in {}", cgroup::user_slice(uid)))
}

/// Reads `count` lines from a pipe, or as many as arrive in time.
fn lines_within(mut pipe: impl Read + AsFd, count: usize, time: Duration) -> Vec<String> {
    let end = Instant::now() + time;
    let mut text = Vec::new();
    while text.iter().filter(|byte| **byte == b'\n').count() < count {
        let left = end.saturating_duration_since(Instant::now());
        let wait = PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX);
        let ready = poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], wait);
        let mut piece = [0; 512];
        match ready {
            Err(Errno::EINTR) => {}
            Ok(0) | Err(_) => break,
            Ok(_) => match pipe.read(&mut piece) {
                Ok(got) if got > 0 => text.extend_from_slice(&piece[..got]),
                _ => break,
            },
        }
    }
    String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
}

/// Connects to an init that runs already.
fn connect(
    instance: Instance,
    home: u32,
    pid: i32,
    news: impl Fn(&InitHandle, InitEvent) + Send + 'static,
) -> Result<Arc<InitHandle>> {
    let handle = Arc::new(InitHandle::connect(instance, home, pid, socket_path(instance))?);
    let reader = handle.clone();
    std::thread::Builder::new()
        .name(format!("init-{instance}"))
        .spawn(move || reader.read(&news))
        .context("cannot create a thread")?;
    Ok(handle)
}

/// The inits that have a socket or a cgroup on this node, whether or not they still run.
pub(crate) fn present() -> Vec<Instance> {
    let entries = fs::read_dir(DIR).into_iter().flatten().flatten();
    let name = |e: fs::DirEntry| Instance::parse(e.file_name().to_str()?.strip_suffix(".sock")?);
    let mut found: Vec<Instance> = entries.filter_map(name).chain(cgroup::instances()).collect();
    found.sort_unstable();
    found.dedup();
    found
}

/// Connects to an init that an earlier daemon made.
pub(crate) fn adopt(
    instance: Instance,
    home: u32,
    news: impl Fn(&InitHandle, InitEvent) + Send + 'static,
) -> Result<Arc<InitHandle>> {
    let text = fs::read_to_string(pid_path(instance))
        .context("the PID file of its init is missing or invalid")?;
    let pid = text.trim().parse().context("the PID file of its init is missing or invalid")?;
    connect(instance, home, pid, news)
}

/// Removes the files and the cgroup of an init that has exited.
pub(crate) fn forget_files(instance: Instance) {
    let _ = fs::remove_file(socket_path(instance));
    let _ = fs::remove_file(pid_path(instance));
    let _ = fs::remove_file(exit_path(instance));
    let _ = fs::remove_file(losses_path(instance));
    // This fails while a process is still exiting, and `cgroup::shared::tidy` tries again later.
    let _ = cgroup::remove(instance);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_child_is_not_waited_for() {
        use std::io::Write;
        let (pipe, mut child) = std::io::pipe().expect("a pipe");
        child.write_all(b"12\nrea").expect("written");
        let short = Duration::from_millis(5);
        assert_eq!(lines_within(&pipe, 2, short), ["12", "rea"]);
        let (pipe, mut child) = std::io::pipe().expect("a pipe");
        child.write_all(b"12\nready\n").expect("written");
        assert_eq!(lines_within(&pipe, 2, Duration::from_secs(20)), ["12", "ready"]);
        let (pipe, child) = std::io::pipe().expect("a pipe");
        drop(child);
        assert!(lines_within(&pipe, 2, Duration::from_secs(20)).is_empty());
    }

    #[test]
    fn who_waits_for_a_jobs_turn_gets_the_same_slot() {
        let inits = Arc::new(Inits::default());
        let waiter = inits.with(7, |_| {
            let other = inits.clone();
            let waiter = std::thread::spawn(move || other.with(7, |_| other.jobs()));
            // The waiter has its share of the slot when the count says so.
            while Arc::strong_count(&inits.slots.lock()[&7]) < 3 {
                std::thread::yield_now();
            }
            assert!(inits.get(7).is_none(), "not waited for");
            waiter
        });
        assert_eq!(waiter.join().expect("no panic"), [7], "not taken out under the waiter");
        assert!(inits.jobs().is_empty(), "the last one takes it out");
    }
}
