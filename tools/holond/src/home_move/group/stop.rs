//! Stops and continues the processes of jobs by signals. Unlike a freeze, such a stop moves with a
//! process, and outlasts the daemon.
//!
//! A parent stops before its children and continues after them, so `wait` never reports their stop.
//! The child of a `vfork` thus also runs until its parent can stop.

use anyhow::{bail, Result};
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(1);

fn threads(pid: i32) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().map(|it| it.path())
}

/// The state of a thread and the PID of its parent, unless it is gone.
fn status(thread: &Path) -> Option<(char, i32)> {
    let stat = fs::read(thread.join("stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let mut words = stat.rsplit_once(')')?.1.split_whitespace();
    Some((words.next()?.chars().next()?, words.next()?.parse().ok()?))
}

/// By PID, the parents of those processes that still exist.
fn parents(pids: &[i32]) -> BTreeMap<i32, i32> {
    let parent = |pid: &i32| Some((*pid, status(format!("/proc/{pid}").as_ref())?.1));
    pids.iter().filter_map(parent).collect()
}

pub(super) fn is_stopped(pid: i32) -> bool {
    threads(pid).filter_map(|it| status(&it)).all(|(state, _)| matches!(state, 'T' | 'Z' | 'X'))
}

/// How often each thread of these processes has been switched out, or `None` if one is running.
/// Equal results show that none has run in between.
pub(super) fn switches(pids: impl Iterator<Item = i32>) -> Option<BTreeMap<PathBuf, String>> {
    let pids = Vec::from_iter(pids);
    let counts = |thread: PathBuf| {
        let status = String::from_utf8_lossy(&fs::read(thread.join("status")).ok()?).into_owned();
        Some((thread, status.lines().filter(|it| it.contains("_ctxt_switches:")).collect()))
    };
    let all = pids.iter().flat_map(|pid| threads(*pid)).filter_map(counts).collect();
    pids.into_iter().all(is_stopped).then_some(all)
}

/// Whether a thread has stopped while it was reading the clock, so that it could not move.
fn is_in_vdso(pid: i32) -> bool {
    let number = |text: &str| u64::from_str_radix(text.trim().trim_start_matches("0x"), 16).ok();
    let is_inside = |thread: PathBuf| {
        // Outside a system call, this has the stack pointer and the program counter.
        let call = fs::read_to_string(thread.join("syscall")).ok()?;
        let counter = number(call.strip_prefix("-1 ")?.split(' ').nth(1)?)?;
        let maps = fs::read(thread.join("maps")).ok()?;
        let maps = String::from_utf8_lossy(&maps);
        let range = maps.lines().find(|line| line.ends_with(" [vdso]"))?.split(' ').next()?;
        let (start, end) = range.split_once('-')?;
        Some((number(start)?..number(end)?).contains(&counter))
    };
    threads(pid).any(|thread| is_inside(thread) == Some(true))
}

fn send(pid: i32, signal: Signal) {
    // This fails only if the process has exited.
    let _ = kill(Pid::from_raw(pid), signal);
}

/// Stops the processes that `list` returns, including those that they create meanwhile.
pub(super) fn all(list: impl Fn() -> Result<Vec<i32>>, time: Duration) -> Result<()> {
    let end = Instant::now() + time;
    let (mut signalled, mut stopped) = (BTreeSet::new(), BTreeSet::new());
    loop {
        // A process is in `stopped` before this list is made, so its children are listed too.
        let all = parents(&list()?);
        let mut running = Vec::from_iter(all.iter().filter(|(pid, _)| !stopped.contains(*pid)));
        let Some((&late, _)) = running.first().copied() else { return Ok(()) };
        if Instant::now() > end {
            let name = fs::read_to_string(format!("/proc/{late}/comm")).unwrap_or_default();
            bail!("the process {:?} does not stop; try again", name.trim_end());
        }
        running.retain(|(_, parent)| !all.contains_key(*parent) || stopped.contains(*parent));
        for (&pid, _) in running {
            if !is_stopped(pid) {
                signalled.insert(pid);
                send(pid, Signal::SIGSTOP);
            } else if signalled.contains(&pid) && is_in_vdso(pid) {
                send(pid, Signal::SIGCONT);
            } else {
                stopped.insert(pid);
            }
        }
        std::thread::sleep(PAUSE);
    }
}

pub(super) fn resume(pids: &[i32]) {
    let all = parents(pids);
    let depth =
        |pid: &i32| std::iter::successors(Some(pid), |it| all.get(*it)).take(all.len() + 1).count();
    let mut ordered: Vec<i32> = all.keys().copied().collect();
    ordered.sort_by_cached_key(|pid| std::cmp::Reverse(depth(pid)));
    ordered.into_iter().for_each(|pid| send(pid, Signal::SIGCONT));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    fn in_group(group: i32) -> Vec<i32> {
        let all = procfs::process::all_processes().expect("listed").flatten();
        all.flat_map(|it| it.stat()).filter(|it| it.pgrp == group).map(|it| it.pid).collect()
    }

    #[test]
    fn a_process_that_was_continued_is_noticed_although_it_is_stopped_again() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
        let pid = child.id().cast_signed();
        let stopped = || {
            all(|| Ok(vec![pid]), Duration::from_secs(30)).expect("stopped");
            switches([pid].into_iter())
        };
        let before = stopped();
        resume(&[pid]);
        let (running, again) = (switches([pid].into_iter()), stopped());
        child.kill().and_then(|()| child.wait()).expect("ended");
        assert!(before.is_some() && running.is_none() && again.is_some() && again != before);
    }

    #[test]
    fn no_parent_sees_a_stop_and_no_process_stops_while_it_reads_the_clock() {
        const SCRIPT: &str = "use POSIX; $| = 1; $SIG{TERM} = sub { $over = 1 }; print qq(on\\n);
            until ($over) {
                my $child = fork;
                if (!$child) { time for 1 .. 100000; _exit(0) }
                waitpid($child, WUNTRACED);
                exit 1 if WIFSTOPPED(${^CHILD_ERROR_NATIVE});
            }";
        let mut command = Command::new("perl");
        command.args(["-e", SCRIPT]).process_group(0).stdout(Stdio::piped());
        let mut parent = command.spawn().expect("perl");
        let (group, output) = (parent.id().cast_signed(), parent.stdout.take().expect("piped"));
        BufReader::new(output).read_line(&mut String::new()).expect("started");
        let round = |_| {
            let result = all(|| Ok(in_group(group)), Duration::from_secs(30));
            let pids = in_group(group);
            let is_still = pids.iter().all(|pid| is_stopped(*pid) && !is_in_vdso(*pid));
            resume(&pids);
            result.is_ok() && is_still
        };
        let has_stopped = (0..30).all(round);
        send(group, Signal::SIGTERM);
        assert!(parent.wait().expect("a child").success() && has_stopped);
    }
}
