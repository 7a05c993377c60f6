//! Records whether the kernel has ever refused a job a resource, however the job has reacted.
//!
//! Each job has an instance in tracefs, which follows the descendants of its init. The kernel
//! writes an event before the process sees the error, and nothing removes it.

use super::text;
use anyhow::{bail, ensure, Context, Result};
use libc::{EAGAIN, EMFILE, ENFILE, ENOMEM, ENOSPC};
use nix::mount::{mount, MsFlags};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const TRACEFS: &str = "/sys/kernel/tracing";
const INSTANCES: &str = "/sys/kernel/tracing/instances";
/// `clone`, `fork`, `vfork` and `clone3`, and the first three on i386.
const FORKS: [u32; 7] = [56, 57, 58, 435, 120, 2, 190];
/// `msync`, `mincore`, `madvise` and `mlock`, whose `ENOMEM` says that nothing is mapped at an
/// address, or that the job has reached its own limit.
const PROBES: [u32; 4] = [26, 27, 28, 149];

fn check_overcommit() -> Result<()> {
    const STRICT: &str = "2";
    ensure!(
        text::read("/proc/sys/vm/overcommit_memory")?.trim() != STRICT,
        "strict overcommit could refuse a job memory unnoticed; set vm.overcommit_memory to 0"
    );
    Ok(())
}

/// Checks that this machine can record every refusal.
pub(crate) fn prepare() -> Result<()> {
    check_overcommit()?;
    if !Path::new(INSTANCES).exists() {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("tracefs"), TRACEFS, Some("tracefs"), flags, None::<&str>)
            .context("cannot mount tracefs, which shows whether a job has reached a limit")?;
    }
    for (event, _) in events() {
        ensure!(
            Path::new(TRACEFS).join("events").join(event).exists(),
            "the trace event {event} is missing, so a job could reach a limit unnoticed; use a \
             kernel with CONFIG_EVENT_TRACING and without lockdown=confidentiality"
        );
    }
    Ok(())
}

fn instance(job: u32) -> PathBuf {
    Path::new(INSTANCES).join(format!("holon-job-{job}"))
}

/// The events with their filters. A short write or a page fault returns no error, but without
/// delayed allocation, ext4 maps each new block in the context of the writer.
fn events() -> [(&'static str, String); 3] {
    let is_fork = FORKS.map(|it| format!("id == {it}")).join(" || ");
    let is_no_probe = PROBES.map(|it| format!("id != {it}")).join(" && ");
    let is_full = format!("ret == -{ENOSPC}");
    // `sigreturn` has the ID -1, and returns whatever the register held.
    let has_failed = format!(
        "ret < 0 && id >= 0 && ({is_full} || ret == -{ENFILE} || ret == -{EMFILE} || \
         (ret == -{ENOMEM} && {is_no_probe}) || (ret == -{EAGAIN} && ({is_fork})))"
    );
    [
        ("raw_syscalls/sys_exit", has_failed),
        ("ext4/ext4_ext_map_blocks_exit", is_full.clone()),
        ("ext4/ext4_ind_map_blocks_exit", is_full),
    ]
}

/// Starts recording. The init must have no children yet.
pub(crate) fn watch(job: u32, init_pid: i32) -> Result<()> {
    forget(job);
    let top = instance(job);
    fs::create_dir(&top).with_context(|| format!("cannot create {}", top.display()))?;
    let set = |name: &str, value: &str| {
        fs::write(top.join(name), value).with_context(|| format!("cannot set {name} in tracefs"))
    };
    set("buffer_size_kb", "4")?;
    set("options/overwrite", "0")?;
    set("options/pause-on-trace", "0")?;
    set("options/event-fork", "1")?;
    set("set_event_pid", &format!("{init_pid}\n"))?;
    for (event, filter) in events() {
        set(&format!("events/{event}/filter"), &filter)?;
        set(&format!("events/{event}/enable"), "1")?;
    }
    Ok(())
}

/// Fails if the job has been refused anything since [`watch`].
pub(crate) fn check(job: u32) -> Result<()> {
    check_overcommit()?;
    let read = |name: &str| text::read(instance(job).join(name)).context("cannot read its trace");
    let trace = read("trace")?;
    // `trace-cmd reset` stops all instances.
    let switches = events().map(|(event, _)| format!("events/{event}/enable"));
    for switch in switches.iter().map(String::as_str).chain(["tracing_on"]) {
        ensure!(read(switch)?.starts_with('1'), "another program has stopped its trace");
    }
    let Some(event) = trace.lines().find(|it| !it.starts_with('#')) else { return Ok(()) };
    log::info!("job {job} has reached a limit: {}", event.trim());
    bail!(explain(event))
}

/// Each of the events ends with its error number.
fn explain(event: &str) -> &'static str {
    match event.rsplit_once(" -").and_then(|(_, errno)| errno.parse::<i32>().ok()) {
        Some(ENOSPC) => "the lent disk space is full",
        Some(ENOMEM) => "the lender has refused it memory",
        Some(EAGAIN) => "the lent jobs have too many threads",
        Some(ENFILE | EMFILE) => "it has too many open files",
        _ => "it has reached a limit of the lender",
    }
}

/// Stops recording.
pub(crate) fn forget(job: u32) {
    match fs::remove_dir(instance(job)) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            log::warn!("cannot remove {}: {error}", instance(job).display());
        }
        _ => {}
    }
}
