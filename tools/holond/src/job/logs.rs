//! Bounds the size of the log files of detached jobs.
//!
//! When a log exceeds its limit, its older part is discarded. This is never silent: the file then
//! starts with a notice, the job record is marked, and an event is logged once.

pub(crate) mod final_log;
pub(crate) mod held;
pub(crate) mod held_log;
pub(crate) mod reader;

use super::lifecycle::end;
use super::Jobs;
use crate::cluster::record::checkpoints::LogMark;
use crate::cluster::record::life::Event;
use crate::cluster::record::{log_path, JobRecord, JobState, LOG_DIR};
use crate::host::tasks;
use crate::host::time::{age, ago};
use held_log::NOTICE;
use held_log::{HELD_LEN_MAX, LOG_LEN_MAX};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use holon_uapi::proc::ROLE_SURROGATE;
use nix::fcntl::{fallocate, fcntl, FallocateFlags, FcntlArg, OFlag};
use std::cell::LazyCell;
use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The size limit for all logs of one user, which that user's running jobs share.
const USER_LEN_MAX: u64 = 256 << 20;
/// The smallest limit for a log, however many jobs its user has.
const LOG_LEN_LEAST: u64 = 256 << 10;
/// For this long after its job's end, a log is checked like that of a running one.
const ENDING_TIME: Duration = Duration::from_secs(3);
/// How long readers have for the output that the end of a job has released.
const READING_TIME: Duration = Duration::from_secs(600);
/// The size limit for all such logs of one user.
const UNREAD_LEN_MAX: u64 = 2 * HELD_LEN_MAX;
/// The least space that a file is assumed to occupy.
const BLOCK_LEN: u64 = 4096;
/// The unit of `st_blocks`.
const BLOCKS_UNIT: u64 = 512;
/// The flags with which `fallocate` punches a hole.
const PUNCH: FallocateFlags =
    FallocateFlags::FALLOC_FL_PUNCH_HOLE.union(FallocateFlags::FALLOC_FL_KEEP_SIZE);

/// Trims the logs of this home's jobs that have grown too long. Called once a second. The last
/// output of an ended job may have exceeded the limit too, but there are hundreds of those, so they
/// are checked only just after their end, and `with_all`.
pub(crate) fn cut(jobs: &Arc<Jobs>, with_all: bool) {
    let lately = ago(ENDING_TIME);
    let ours: Vec<(u32, u32, bool)> = {
        let state = jobs.cluster.state();
        // The log of a job whose home is moving is being copied.
        let ours = state.jobs.all().filter(|r| r.home == jobs.node.own() && r.moving_to.is_none());
        let is_recent = |r: &JobRecord| r.ended().is_some_and(|ended| *ended >= *lately);
        let ours = ours.filter(|r| with_all || !r.state().is_over() || is_recent(r));
        ours.map(|r| (r.job, r.account.uid, !r.state().is_over())).collect()
    };
    jobs.trimmed().retain(|job, _| jobs.cluster.state().jobs.get(*job).is_some());
    // This is needed only if a log is too long.
    let away = LazyCell::new(|| jobs_with_processes_elsewhere(jobs));
    let running = |of: u32| ours.iter().filter(|(_, uid, runs)| *runs && *uid == of).count();
    let mut shares: HashMap<u32, u64> = HashMap::new();
    for (job, uid, _) in &ours {
        let is_held = |it: &&JobRecord| it.checkpoints.hold_output;
        let held = jobs.cluster.state().jobs.get(*job).filter(is_held).cloned();
        if let Some(record) = held {
            if let Err(error) = cut_held(jobs, &record) {
                log::warn!("cannot trim the log of job {job}: {error}");
            }
            continue;
        }
        let share = *shares.entry(*uid).or_insert_with(|| {
            let count = u64::try_from(running(*uid)).unwrap_or(u64::MAX).max(1);
            (USER_LEN_MAX / count).clamp(LOG_LEN_LEAST, LOG_LEN_MAX)
        });
        // That of a tenant's job is a link to its disk.
        let path = fs::read_link(log_path(*job)).unwrap_or_else(|_| log_path(*job));
        let mut trimmed = jobs.trimmed();
        match cut_one(&path, share, || away.contains(job)) {
            Ok(Some(shift)) => {
                *trimmed.entry(*job).or_default() += shift;
                drop(trimmed);
                report_dropped(jobs, *job, share);
            }
            Ok(None) => {}
            Err(error) => log::warn!("cannot trim {}: {error}", path.display()),
        }
    }
}

/// Frees the part of a held log that its readers no longer get.
fn cut_held(jobs: &Arc<Jobs>, record: &JobRecord) -> io::Result<()> {
    let (job, mark) = (record.job, record.checkpoints.released);
    let is_long = |it: fs::Metadata| it.blocks() * BLOCKS_UNIT > LOG_LEN_MAX;
    let runs = matches!(record.state(), JobState::Running | JobState::Finishing);
    if mark.start != 0 {
        report_dropped(jobs, job, LOG_LEN_MAX);
    }
    let was_read = record.state() == JobState::Ended && has_ended_for(record, READING_TIME);
    if !(runs || was_read) || !log_path(job).metadata().is_ok_and(is_long) {
        return Ok(());
    }
    if record.holds_output() && held_log::held_len(record) > HELD_LEN_MAX {
        let why = format!("{} GiB of its output was waiting for a checkpoint", HELD_LEN_MAX >> 30);
        let (jobs, run) = (jobs.clone(), record.restarts());
        tasks::spawn(move || _ = end::handle(&jobs, (job, run), Event::Failed, Some(why)));
        return Ok(());
    }
    let mut options = OpenOptions::new();
    let log = options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open(log_path(job))?;
    let next = trim_held(&log, mark)?;
    // No checkpoint advances the mark after the command's exit.
    if !record.holds_output() && next != mark {
        jobs.cluster.change_job(job, |it| it.checkpoints.released = next);
    }
    Ok(())
}

/// Frees the bytes before the start of `mark`, and returns the next mark.
pub(super) fn trim_held(log: &File, mark: LogMark) -> io::Result<LogMark> {
    if mark.start != 0 && held_log::extends(log, mark)? {
        take_out(log, mark.start, PUNCH)?;
        log.write_all_at(NOTICE, 0)?;
    }
    held_log::advance(log, mark)
}

fn has_ended_for(record: &JobRecord, time: Duration) -> bool {
    record.ended().is_some_and(|ended| age(ended) > time)
}

/// The held logs of exited jobs that may not have been read and trimmed yet.
fn unread_logs(jobs: &Jobs) -> BTreeSet<PathBuf> {
    let is_unread = |it: &&JobRecord| {
        it.checkpoints.final_log.is_some() && !has_ended_for(it, 2 * READING_TIME)
    };
    let paths = |it: &JobRecord| [log_path(it.job), final_log::path(it.job)];
    jobs.cluster.state().jobs.all().filter(is_unread).flat_map(paths).collect()
}

fn report_dropped(jobs: &Arc<Jobs>, job: u32, limit: u64) {
    if jobs.cluster.job(job).is_none_or(|record| record.output_dropped) {
        return;
    }
    jobs.cluster.change_job(job, |record| record.output_dropped = true);
    let reason = format!(
        "{} exceeded {} KiB, so older output is discarded; redirect the output to a file to keep \
         all of it",
        log_path(job).display(),
        limit >> 10
    );
    jobs.node.note(EventRow {
        kind: EventKind::OutputDropped.into(),
        job: Some(job),
        reason: Some(reason),
        ..EventRow::default()
    });
}

fn jobs_with_processes_elsewhere(jobs: &Jobs) -> BTreeSet<u32> {
    let known = jobs.node.device.as_ref().and_then(|device| device.processes().ok());
    let surrogates = known.into_iter().flatten().filter(|it| it.role == ROLE_SURROGATE);
    surrogates.map(|it| it.job).collect()
}

/// Discards the older part of a file that is longer than `len_max`. If it did, it returns by how
/// many bytes the rest has been shifted.
///
/// A process on another node appends at the file size that its node has cached. While the job has
/// such a process, the file therefore keeps its length and the old data becomes a hole.
fn cut_one(path: &Path, len_max: u64, is_away: impl FnOnce() -> bool) -> io::Result<Option<u64>> {
    let len = match fs::symlink_metadata(path) {
        Ok(meta) if meta.is_file() => meta.len(),
        Ok(_) => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if len <= len_max {
        return Ok(None);
    }
    // The owner, or a node that caches the log, may hold a lease on it. A non-blocking open starts
    // to break the lease, and the next call finds it gone. This thread serves all jobs, so it must
    // not wait.
    let mut options = OpenOptions::new();
    let file = match options.read(true).append(true).custom_flags(libc::O_NONBLOCK).open(path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
        file => file?,
    };
    let meta = file.metadata()?;
    let block = meta.blksize().max(1);
    let old = (len - len_max / 2) / block * block;
    let shift = if is_away() {
        // If the file system cannot punch holes, trimming waits until the processes are back.
        if meta.blocks() * BLOCKS_UNIT <= len_max || take_out(&file, old, PUNCH).is_err() {
            return Ok(None);
        }
        0
    } else if take_out(&file, old, FallocateFlags::FALLOC_FL_COLLAPSE_RANGE).is_ok() {
        old
    } else {
        // Not every file system can collapse a range.
        keep_end(&file, len_max / 2)?
    };
    // With O_APPEND, pwrite ignores the offset.
    let noted = fcntl(&file, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(io::Error::from);
    if let Err(error) = noted.and_then(|_| file.write_all_at(NOTICE, 0)) {
        log::warn!("cannot write the truncation notice to {}: {error}", path.display());
    }
    Ok(Some(shift))
}

/// Discards the first `len` bytes, which is safe while the file is being appended to.
fn take_out(file: &File, len: u64, how: FallocateFlags) -> nix::Result<()> {
    let len = i64::try_from(len).map_err(|_| nix::errno::Errno::EFBIG)?;
    fallocate(file, how, 0, len)
}

/// Rewrites the file with only its last `len` bytes, and returns their old offset. A concurrent
/// write may end up before them.
fn keep_end(mut file: &File, len: u64) -> io::Result<u64> {
    let mut end = Vec::new();
    let at = file.metadata()?.len().saturating_sub(len);
    file.seek(SeekFrom::Start(at))?;
    file.take(len).read_to_end(&mut end)?;
    file.set_len(0)?;
    file.write_all(&end).map(|()| at)
}

/// The log of a job that has ended.
#[derive(Debug)]
struct Old {
    path: PathBuf,
    uid: u32,
    len: u64,
    written: SystemTime,
}

/// Removes the oldest logs of users who exceed their limit. Called periodically.
pub(crate) fn remove_old(jobs: &Jobs) {
    let alive = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    let alive: BTreeSet<PathBuf> = alive.iter().map(|r| log_path(r.job)).collect();
    let entries = fs::read_dir(LOG_DIR).into_iter().flatten().flatten();
    let old = |entry: fs::DirEntry| {
        let path = Some(entry.path()).filter(|path| !alive.contains(path) && is_log(path))?;
        let meta = entry.metadata().ok()?;
        let len = meta.len().min(meta.blocks() * BLOCKS_UNIT).max(BLOCK_LEN);
        Some(Old { path, uid: meta.uid(), len, written: meta.modified().ok()? })
    };
    let unread = unread_logs(jobs);
    let (unread, read) = entries.filter_map(old).partition(|log| unread.contains(&log.path));
    for log in too_much(read, USER_LEN_MAX).into_iter().chain(too_much(unread, UNREAD_LEN_MAX)) {
        if let Err(error) = fs::remove_file(&log.path) {
            log::warn!("cannot remove the old log {}: {error}", log.path.display());
        }
    }
}

fn is_log(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    let job = name.and_then(|name| name.strip_prefix("job-")?.split_once('.'));
    job.is_some_and(|(job, kind)| job.parse::<u32>().is_ok() && ["out", "copy"].contains(&kind))
}

/// The oldest logs that must be removed to bring each user's total down to `len_max`.
fn too_much(mut logs: Vec<Old>, len_max: u64) -> Vec<Old> {
    logs.sort_by_key(|log| std::cmp::Reverse(log.written));
    let mut sums: HashMap<u32, u64> = HashMap::new();
    logs.retain(|log| {
        // Removing the older logs would not make room for this one.
        if log.len > len_max {
            return true;
        }
        let sum = sums.entry(log.uid).or_default();
        *sum = sum.saturating_add(log.len);
        *sum > len_max
    });
    logs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(name: &str, lines: u32) -> PathBuf {
        let path = std::env::temp_dir().join(format!("holon-cut-{}-{name}", std::process::id()));
        let text: String = (0..lines).map(|line| format!("{line:07}\n")).collect();
        fs::write(&path, text).expect("written");
        path
    }

    /// The file ends as it did, and its writer goes on at its end.
    fn check(path: &Path, mut writer: &File, lines: u32) {
        writer.write_all(b"more\n").expect("written");
        let text = fs::read_to_string(path).expect("read");
        assert!(text.ends_with(&format!("{:07}\nmore\n", lines - 1)));
        assert!(text.len() < 70_000 && text.len() > 30_000, "{}", text.len());
        fs::remove_file(path).expect("removed");
    }

    #[test]
    fn a_long_log_keeps_its_end() {
        const LINES: u32 = 20_000;
        let path = written("long", LINES);
        let writer = OpenOptions::new().append(true).open(&path).expect("opened");
        assert_eq!(cut_one(&path, 160_000, || false).expect("short enough"), None);
        assert_eq!(fs::metadata(&path).expect("there").len(), 160_000, "left as it is");
        let shift = cut_one(&path, 100_000, || false).expect("cut");
        assert_eq!(shift, Some(160_000 - fs::metadata(&path).expect("there").len()));
        assert!(fs::read(&path).expect("read").starts_with(NOTICE));
        check(&path, &writer, LINES);

        let path = written("other", LINES);
        let writer = OpenOptions::new().append(true).open(&path).expect("opened");
        let file = OpenOptions::new().read(true).append(true).open(&path).expect("opened");
        keep_end(&file, 50_000).expect("cut");
        check(&path, &writer, LINES);
        cut_one(&path, 1, || false).expect("one that is not there is short");
    }

    #[test]
    fn who_appends_from_elsewhere_finds_the_end_where_it_was() {
        const LINES: u32 = 20_000;
        let path = written("away", LINES);
        cut_one(&path, 100_000, || true).expect("cut");
        let text = fs::read(&path).expect("read");
        assert_eq!(text.len(), 160_000);
        assert!(text.ends_with(format!("{:07}\n", LINES - 1).as_bytes()));
        let writer = OpenOptions::new().append(true).open(&path).expect("opened");
        cut_one(&path, 100_000, || false).expect("cut as soon as all are back");
        check(&path, &writer, LINES);
    }

    #[test]
    fn a_held_log_is_trimmed_without_changing_its_offsets() -> io::Result<()> {
        let (log, len) = (tempfile::tempfile()?, LOG_LEN_MAX + 5);
        log.write_all_at(&vec![b'x'; len as usize], 0)?;
        let mark = (0..3).try_fold(LogMark::default(), |mark, _| trim_held(&log, mark))?;
        assert_eq!((mark.generation, mark.start, mark.len), (0, len - LOG_LEN_MAX / 2, len));
        let mut edge = [1; 2];
        log.read_exact_at(&mut edge, mark.start - 1)?;
        assert_eq!(edge, [0, b'x']);
        Ok(())
    }

    #[test]
    fn a_held_log_is_not_removed_before_it_can_be_read() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        for (job, ago) in [(3, Duration::ZERO), (4, 3 * READING_TIME)] {
            let mut record = crate::cluster::record::tests::record(job, 0);
            record.forge().state = JobState::Ended;
            record.forge().ended = Some((jiff::Timestamp::now() - ago).to_string());
            record.checkpoints.final_log = Some(Default::default());
            jobs.cluster.state().jobs.merge(record);
        }
        assert_eq!(unread_logs(&jobs), BTreeSet::from([log_path(3), final_log::path(3)]));
    }

    #[test]
    fn each_user_loses_his_own_oldest() {
        let log = |uid: u32, age: u64, len| Old {
            path: PathBuf::from(format!("{uid}-{age}")),
            uid,
            len,
            written: SystemTime::UNIX_EPOCH + Duration::from_secs(1000 - age),
        };
        let logs = vec![log(1, 3, 60), log(1, 1, 60), log(2, 9, 90), log(1, 2, 40), log(1, 4, 1)];
        let gone = too_much(logs, 100);
        let names: Vec<_> = gone.iter().map(|log| log.path.display().to_string()).collect();
        assert_eq!(names, ["1-3", "1-4"]);
        assert_eq!(too_much(vec![log(1, 1, 101), log(1, 2, 100)], 100).len(), 1);
        assert!(is_log(Path::new("/x/job-12.out")) && !is_log(Path::new("/x/job-x.out")));
    }
}
