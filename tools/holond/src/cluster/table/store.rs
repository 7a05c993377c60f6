//! Stores the job table on disk, for the next start of the daemon. A change is added to the file
//! with one write and one sync, and the file is replaced when it has no room left.

use super::layout::{self, Room};
use super::{can_be_forgotten, JobTable};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::Cluster;
use crate::host::time::now_rfc3339;
use holon_cluster_state::is_ahead;
use holon_filetree::publish;
use rustix::fs::{flock, renameat_with, FlockOperation, RenameFlags, CWD};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// The daemon's own directory.
pub(crate) const STATE_DIR: &str = "/var/lib/holon";
pub(crate) const RECORDS: &str = "jobs.json";
const NUMBER_MAX: &str = "job-max";
/// The file with the time since which the table has all running jobs of this home.
const WHOLE_SINCE: &str = "jobs-whole-since";
/// By this much, and by its own size, the table can grow on a full disk.
const RESERVE_LEN: u64 = 256 << 10;
/// The room for changes in a new file.
const ROOM_LEN: usize = 256 << 10;

/// Which version of the job table was last written, so that only its changes have to be.
#[derive(Default)]
pub(crate) struct Written {
    last_number: Option<u32>,
    generation: Option<u64>,
    /// The content of [`NUMBER_MAX`], which lags behind while the records show the last number.
    number_file: Option<u32>,
    /// The records of the last write, even if that has failed.
    records: BTreeMap<u32, JobRecord>,
    /// `None` if the file may differ from `records`, so that it has to be replaced.
    room: Option<Room>,
}

impl Written {
    /// Copies the records that have changed, and returns their numbers.
    fn follow(&mut self, jobs: &JobTable) -> Vec<u32> {
        self.records.retain(|job, record| {
            let is_known = jobs.get(*job).is_some();
            // The file keeps a forgotten record, so the next daemon must forget that version too.
            if !is_known && !can_be_forgotten(record) {
                self.room = None;
            }
            is_known
        });
        let mut changed = Vec::new();
        for record in jobs.all() {
            if self.records.get(&record.job) != Some(record) {
                self.records.insert(record.job, record.clone());
                changed.push(record.job);
            }
        }
        changed
    }
}

/// Whether the table on disk is up to date. Never waits for a write in progress.
pub(crate) fn is_current(cluster: &Cluster) -> bool {
    let Some(written) = cluster.written.try_lock() else { return false };
    let jobs = &cluster.state().jobs;
    written.generation == Some(jobs.generation()) && written.last_number == number_to_store(jobs)
}

/// The last job number, unless that job waits in the queue. Its file there gives the next daemon
/// the number, and storing it again would add three syncs to each submission.
fn number_to_store(jobs: &JobTable) -> Option<u32> {
    Some(jobs.last_number()).filter(|it| !jobs.is_reserved(*it))
}

/// Writes the table if it has changed since it was written last. A failure is only logged.
pub(crate) fn write(cluster: &Cluster) {
    let _ = commit(cluster);
}

/// Like [`write`], for a caller that must not continue unless the table is on disk.
pub(crate) fn commit(cluster: &Cluster) -> std::io::Result<()> {
    let (wanted, wanted_number) = {
        let jobs = &cluster.state().jobs;
        (Some(jobs.generation()), number_to_store(jobs))
    };
    // Held during the write, so that an older table never replaces a newer one.
    let mut written = cluster.written.lock();
    // The first of the callers that have waited together writes the changes of all.
    if written.generation >= wanted && written.last_number == wanted_number {
        return Ok(());
    }
    let (changed, generation, last_number) = {
        let jobs = &cluster.state().jobs;
        (written.follow(jobs), Some(jobs.generation()), number_to_store(jobs))
    };
    let dir = &cluster.node.state_dir;
    let kept = put_table(dir, &mut written, &changed, last_number);
    if kept.is_ok() {
        (written.generation, written.last_number) = (generation, last_number);
    }
    let problem = kept.as_ref().err();
    let problem =
        problem.map(|it| format!("cannot write the job table in {}: {it}", dir.display()));
    cluster.notes.lock().table.clone_from(&problem);
    if let Some(problem) = problem {
        log::warn!("{problem}");
        // The next daemon must not take a job that the table lacks for one that has ended.
        let _ = fs::remove_file(dir.join(WHOLE_SINCE)).and_then(|()| sync(dir));
    }
    kept
}

/// Writes the records that have `changed`, and the last number unless [`load`] can derive it.
fn put_table(
    dir: &Path,
    written: &mut Written,
    changed: &[u32],
    last_number: Option<u32>,
) -> std::io::Result<()> {
    let (room, records) = (written.room.take(), &written.records);
    let later = |last, job: &u32| if is_ahead(*job, last) { *job } else { last };
    let derived = written.number_file.map(|stored| records.keys().fold(stored, later));
    if let Some(last_number) = last_number.filter(|it| derived != Some(*it)) {
        exchange(dir, NUMBER_MAX, last_number.to_string().as_bytes())?;
        written.number_file = Some(last_number);
    }
    let left = match room {
        Some(room) if changed.is_empty() => Some(room),
        // A failed sync is not repeated, because the second would succeed without the data.
        Some(room) => append(dir, room, changed.iter().filter_map(|job| records.get(job)))
            .inspect_err(|error| log::warn!("cannot add to {RECORDS}: {error}; replacing it"))
            .unwrap_or(None),
        None => None,
    };
    written.room = Some(left.map_or_else(|| replace(dir, records), Ok)?);
    Ok(())
}

/// Returns the room that is left, or `None` if the records do not fit. It overwrites blank sectors,
/// so it needs no free space, and the sync has no metadata to write.
fn append<'a>(
    dir: &Path,
    room: Room,
    records: impl Iterator<Item = &'a JobRecord>,
) -> std::io::Result<Option<Room>> {
    let Some((line, left)) = room.fill(records)? else { return Ok(None) };
    let file = OpenOptions::new().write(true).open(dir.join(RECORDS))?;
    flock(&file, FlockOperation::LockExclusive)?;
    file.write_all_at(&line, room.start as u64)?;
    // A child that is being forked shares the lock, and would keep it after the close.
    flock(&file, FlockOperation::Unlock)?;
    file.sync_data().map(|()| Some(left))
}

fn replace(dir: &Path, records: &BTreeMap<u32, JobRecord>) -> std::io::Result<Room> {
    let with_room = |len| -> std::io::Result<Room> {
        let (text, room) = layout::file(records.values(), len)?;
        exchange(dir, RECORDS, &text).map(|()| room)
    };
    with_room(ROOM_LEN).or_else(|error| match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => with_room(0),
        _ => Err(error),
    })
}

/// Like [`put`], but also works on a full disk, because it overwrites a spare file and then swaps
/// the two. The text may get trailing spaces.
fn exchange(dir: &Path, name: &str, text: &[u8]) -> std::io::Result<()> {
    let (path, len) = (dir.join(name), text.len() as u64);
    let spare = path.with_extension("spare");
    // Until the last swap is durable, the spare file may still be the real one after a power cut.
    sync(dir)?;
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(&spare)?;
    // A reader may have opened it before the previous swap.
    flock(&file, FlockOperation::LockExclusive)?;
    // Truncating it frees the reserve too.
    let mut excess = file.metadata()?.len().saturating_sub(len);
    if excess > RESERVE_LEN {
        file.set_len(len)?;
        excess = 0;
    }
    file.write_all(&[text, &vec![b' '; excess as usize]].concat())?;
    let reserve = |file: &File| holon_raft::preallocate(file, len, len + RESERVE_LEN);
    // This fails if the disk is full already, or if the file system cannot do it.
    let _ = reserve(&file);
    file.sync_all()?;
    drop(file);
    match renameat_with(CWD, &spare, CWD, &path, RenameFlags::EXCHANGE) {
        Err(Errno::NOENT | Errno::INVAL) => fs::rename(&spare, &path)?,
        swapped => swapped?,
    }
    sync(dir)?;
    let _ = options.open(&spare).and_then(|next| reserve(&next));
    Ok(())
}

/// Replaces a file atomically, so that it has its old or its new content after a power failure.
pub(crate) fn put(dir: &Path, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    // Records contain users' environments, so the file must be private.
    publish::replace(&dir.join(name), bytes, 0o600)
}

/// Makes the directory's entries durable.
fn sync(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Whether an earlier daemon has stored a job table here.
pub(crate) fn has_records(dir: &Path) -> bool {
    dir.join(NUMBER_MAX).exists()
}

/// Loads the job table and the last job number that the previous daemon stored.
pub(crate) fn load(cluster: &Cluster) {
    let dir = &cluster.node.state_dir;
    // The previous daemon may have exited between a write or a swap and its sync.
    let _ = File::open(dir.join(RECORDS)).and_then(|file| file.sync_data());
    let _ = sync(dir);
    let last_number = fs::read_to_string(dir.join(NUMBER_MAX)).unwrap_or_default();
    let (records, is_whole) = read_from(dir);
    let whole_since = whole_since(dir, is_whole);
    let mut state = cluster.state();
    state.jobs.note_number(last_number.trim().parse().unwrap_or(0));
    state.jobs_whole_since = Some(whole_since);
    for record in records {
        state.jobs.merge(record);
    }
}

/// The records that an earlier daemon has stored.
pub(crate) fn read() -> Vec<JobRecord> {
    read_from(Path::new(STATE_DIR)).0
}

/// The time since which the table is complete: a job of this home that started later and is not in
/// the table has ended.
fn whole_since(dir: &Path, is_whole: bool) -> String {
    let known = fs::read_to_string(dir.join(WHOLE_SINCE)).ok();
    known.filter(|known| is_whole && !known.is_empty()).unwrap_or_else(|| whole_from_now(dir))
}

/// Records that the table is complete only from now on, and returns that time.
pub(crate) fn whole_from_now(dir: &Path) -> String {
    let now = now_rfc3339();
    if let Err(error) = put(dir, WHOLE_SINCE, now.as_bytes()) {
        log::warn!("cannot write {WHOLE_SINCE}: {error}");
    }
    now
}

fn read_from(dir: &Path) -> (Vec<JobRecord>, bool) {
    let mut bytes = Vec::new();
    let read = File::open(dir.join(RECORDS)).and_then(|mut file| {
        flock(&file, FlockOperation::LockShared)?;
        file.read_to_end(&mut bytes)
    });
    match read {
        Ok(_) => parse(&bytes),
        Err(_) => (Vec::new(), false),
    }
}

/// Parses the valid records, and returns whether all were valid. One record from another version
/// must not cause the loss of the others.
fn parse(bytes: &[u8]) -> (Vec<JobRecord>, bool) {
    let content = layout::read(bytes);
    if content.is_damaged {
        log::error!("{RECORDS} is damaged; recovering the affected jobs from the other nodes");
    }
    let numbered = content.records.into_iter().enumerate();
    let latest: BTreeMap<_, _> =
        numbered.map(|(index, value)| (value["job"].as_u64(), (index, value))).collect();
    let (mut records, mut is_whole) = (Vec::new(), !content.is_damaged);
    for (index, value) in latest.into_values() {
        match serde_json::from_value::<JobRecord>(value) {
            // The damaged line may have recorded its end, and it must not run again.
            Ok(record)
                if index < content.doubtful
                    && !matches!(record.state(), JobState::Ended | JobState::Lost) => {}
            Ok(record) => records.push(record),
            Err(error) => {
                log::error!("skipping an invalid record in {RECORDS}: {error}");
                is_whole = false;
            }
        }
    }
    (records, is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use std::sync::Arc;

    /// As the release wrote it that had no group for users yet.
    const OLD: &str = r#"[{"job":7,"home":0,"account":{"uid":0,"gid":0,"groups":[0],"name":"root",
        "home":"/root","shell":"/bin/bash"},"restart":"exec","command":"make","state":"running",
        "main_pid":2,"started":"2026-11-21T08:09:55.291Z","restarts":0,"revision":1,"status":null,
        "spec":{"argv":["make"],"env":["A=1"],"cwd":"/","umask":18,
        "limits":[{"resource":7,"soft":1024,"hard":4096}],"on":null,"restart":"exec","uid":null,
        "detach":true,"terminal":null}}]"#;

    /// A node that has stored so many running jobs.
    fn node(dir: &Path, count: u32) -> Arc<Cluster> {
        let cluster = crate::daemon::tests::daemon_storing_in(dir, 3, 0).cluster.clone();
        for job in 1..=count {
            cluster.state().jobs.merge(record(job, 0));
        }
        commit(&cluster).expect("written");
        cluster
    }

    fn end(cluster: &Cluster, job: u32) {
        cluster.state().jobs.change(job, |it| it.forge().state = JobState::Ended).expect("known");
    }

    fn assert_stored(cluster: &Cluster) {
        let records = Vec::from_iter(cluster.state().jobs.all().cloned());
        assert_eq!(read_from(&cluster.node.state_dir), (records, true));
    }

    /// Commits, and returns the kernel's counts of the writes and of their bytes.
    fn cost(cluster: &Cluster) -> [u64; 2] {
        let counts = || {
            let text = fs::read_to_string("/proc/thread-self/io").expect("read");
            ["syscw: ", "wchar: "].map(|name| {
                let value = text.lines().find_map(|line| line.strip_prefix(name));
                value.expect("listed").parse::<u64>().expect("a number")
            })
        };
        let before = counts();
        commit(cluster).expect("written");
        let after = counts();
        [after[0] - before[0], after[1] - before[1]]
    }

    #[test]
    fn one_changed_record_among_335_takes_at_most_4_kb() {
        let dir = tempfile::tempdir_in("/dev/shm").expect("made");
        let cluster = node(dir.path(), 335);
        let change = |index: u32| {
            cluster.state().jobs.change(index % 335 + 1, |it| it.forge().main_pid += 1);
            cost(&cluster)
        };
        let costs = Vec::from_iter((0..1100).map(change));
        let large = costs.iter().filter(|[writes, bytes]| *writes != 1 || *bytes > 4000).count();
        assert!((1..=5).contains(&large), "the file was replaced {large} times");
        let bytes: u64 = costs.iter().map(|[_, bytes]| bytes).sum();
        assert!(bytes <= 4000 * 1100, "{bytes} bytes, including the replacements");
        assert_stored(&cluster);
    }

    #[test]
    fn the_changes_of_several_callers_share_a_write() {
        let dir = tempfile::tempdir().expect("made");
        let cluster = node(dir.path(), 9);
        (1..=8).for_each(|job| end(&cluster, job));
        assert_eq!([cost(&cluster)[0], cost(&cluster)[0]], [1, 0]);
        assert_stored(&cluster);
    }

    #[test]
    fn the_previous_release_reads_the_changes() {
        let dir = tempfile::tempdir().expect("made");
        let cluster = node(dir.path(), 3);
        end(&cluster, 2);
        commit(&cluster).expect("written");
        let (bytes, mut old) = (fs::read(dir.path().join(RECORDS)), JobTable::default());
        for record in serde_json::from_slice::<Vec<_>>(&bytes.expect("read")).expect("an array") {
            old.merge(record);
        }
        assert!(old.all().eq(cluster.state().jobs.all()));
    }

    #[test]
    fn after_a_failed_sync_the_whole_table_is_written() {
        let dir = tempfile::tempdir().expect("made");
        let (cluster, path) = (node(dir.path(), 3), dir.path().join(RECORDS));
        let spare = path.with_extension("spare");
        // This device accepts the write, and refuses the sync.
        for path in [&path, &spare] {
            fs::remove_file(path).expect("removed");
            std::os::unix::fs::symlink("/dev/null", path).expect("linked");
        }
        whole_from_now(dir.path());
        end(&cluster, 2);
        commit(&cluster).expect_err("nothing is durable");
        assert!(!is_current(&cluster) && !dir.path().join(WHOLE_SINCE).exists());
        fs::remove_file(spare).expect("removed");
        commit(&cluster).expect("written");
        assert_stored(&cluster);
    }

    #[test]
    fn changes_and_replacements_need_no_new_space() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir_in("/dev/shm").expect("made");
        let blocks = || -> u64 {
            let files = fs::read_dir(dir.path()).expect("listed").flatten();
            files.flat_map(|it| it.metadata()).map(|it| it.blocks()).sum()
        };
        let (cluster, allocated) = (node(dir.path(), 20), blocks());
        for index in 0..1100 {
            end(&cluster, index % 20 + 1);
            commit(&cluster).expect("written");
        }
        assert_eq!(blocks(), allocated);
    }

    #[test]
    fn a_forgotten_job_does_not_return_as_running() {
        let dir = tempfile::tempdir().expect("made");
        let cluster = node(dir.path(), 1);
        for job in 1..300 {
            let ended = record(job, 0).in_state(JobState::Ended).forged(|life| life.revision = 1);
            cluster.state().jobs.merge(ended);
        }
        assert!(cluster.job(1).is_none());
        commit(&cluster).expect("written");
        assert_stored(&cluster);
    }

    #[test]
    fn a_job_whose_end_is_damaged_does_not_return_as_running() {
        let dir = tempfile::tempdir().expect("made");
        let cluster = node(dir.path(), 2);
        for job in [1, 2] {
            end(&cluster, job);
            commit(&cluster).expect("written");
        }
        let mut bytes = fs::read(dir.path().join(RECORDS)).expect("read");
        let last = bytes.iter().rposition(|byte| *byte == b'}').expect("a record");
        bytes[last] ^= 1;
        assert_eq!(parse(&bytes), (Vec::from_iter(cluster.job(1)), false));
    }

    #[test]
    fn the_table_of_an_older_release_is_read() {
        let (read, is_whole) = parse(OLD.as_bytes());
        assert!(is_whole);
        let specs: Vec<_> = read.iter().map(|r| (r.job, r.spec.is_some())).collect();
        assert_eq!(specs, [(7, true)]);
    }

    #[test]
    fn the_last_number_is_written_only_if_no_record_has_it() {
        let (dir, mut written) = (tempfile::tempdir().expect("made"), Written::default());
        let mut stored = |job: Option<u32>, last| {
            if let Some(job) = job {
                written.records = [(job, record(job, 0))].into();
            }
            put_table(dir.path(), &mut written, job.as_slice(), Some(last)).expect("written");
            fs::read_to_string(dir.path().join(NUMBER_MAX)).expect("read")
        };
        assert_eq!(stored(Some(1), 1), "1");
        assert_eq!(stored(Some(2), 2), "1");
        assert_eq!(stored(Some(1), 2), "2", "its record was forgotten");
        assert_eq!(stored(None, 3), "3", "a peer has reported it");
    }

    #[test]
    fn a_table_that_shrinks_and_grows_needs_no_new_space() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir_in("/dev/shm").expect("made");
        let store = |count: u32| {
            let records = Vec::from_iter((1..=count).map(|job| record(job, 0)));
            exchange(dir.path(), RECORDS, &serde_json::to_vec(&records).expect("JSON"))
                .expect("written");
            assert_eq!(read_from(dir.path()), (records, true));
            let files = fs::read_dir(dir.path()).expect("listed").flatten();
            let files = files.flat_map(|it| it.metadata()).map(|it| (it.ino(), it.blocks()));
            std::collections::BTreeSet::from_iter(files)
        };
        let allocated = store(9);
        for count in [20, 1, 2, 40] {
            assert_eq!(store(count), allocated);
        }
        store(2000);
        store(1);
        store(1);
        assert!(fs::metadata(dir.path().join(RECORDS)).expect("there").len() < RESERVE_LEN);
    }

    #[test]
    fn one_bad_record_costs_no_other() {
        let mut values: Vec<serde_json::Value> =
            [1, 2, 3].map(|job| serde_json::to_value(record(job, 0)).expect("JSON")).into();
        values[1]["state"] = "of a later version".into();
        let (read, is_whole) = parse(&serde_json::to_vec(&values).expect("JSON"));
        assert_eq!(read.iter().map(|r| r.job).collect::<Vec<_>>(), [1, 3]);
        assert!(!is_whole);
        assert_eq!(
            [parse(b"[{"), parse(b"")].map(|(read, is_whole)| (read.len(), is_whole)),
            [(0, false); 2]
        );
    }

    #[test]
    fn a_table_is_whole_until_a_record_is_lost() {
        let dir = tempfile::tempdir().expect("created");
        fs::write(dir.path().join(WHOLE_SINCE), "2026-01-01T00:00:00.000Z").expect("written");
        assert_eq!(whole_since(dir.path(), true), "2026-01-01T00:00:00.000Z");
        let anew = whole_since(dir.path(), false);
        assert!(anew.as_str() > "2026-01-01T00:00:00.000Z");
        assert_eq!(whole_since(dir.path(), true), anew);
    }

    #[test]
    fn the_number_of_a_waiting_job_is_stored_only_when_it_leaves_the_queue() {
        let dir = tempfile::tempdir().expect("created");
        let cluster = node(dir.path(), 1);
        assert!(cluster.state().jobs.reserve(7));
        assert_eq!(cost(&cluster), [0, 0]);
        cluster.state().jobs.release(7);
        assert!(!is_current(&cluster));
        commit(&cluster).expect("written");
        assert_eq!(fs::read_to_string(dir.path().join(NUMBER_MAX)).expect("read").trim(), "7");
    }
}
