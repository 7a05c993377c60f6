//! Stores the job table on disk, for the next start of the daemon.

use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::host::time::now_rfc3339;
use holon_cluster_state::is_ahead;
use holon_filetree::publish;
use rustix::fs::{flock, renameat_with, FlockOperation, RenameFlags, CWD};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The daemon's own directory.
pub(crate) const STATE_DIR: &str = "/var/lib/holon";
pub(crate) const RECORDS: &str = "jobs.json";
const NUMBER_MAX: &str = "job-max";
/// The file with the time since which the table has all running jobs of this home.
const WHOLE_SINCE: &str = "jobs-whole-since";
/// By this much, and by its own size, the table can grow on a full disk.
const RESERVE_LEN: u64 = 256 << 10;

/// Which version of the job table was last written, to avoid rewriting an unchanged one.
#[derive(Default)]
pub(crate) struct Written {
    last_number: Option<u32>,
    generation: Option<u64>,
    /// The content of [`NUMBER_MAX`], which lags behind while the records show the last number.
    number_file: Option<u32>,
}

/// Whether the table on disk is up to date. Never waits for a write in progress.
pub(crate) fn is_current(cluster: &Cluster) -> bool {
    let Some(written) = cluster.written.try_lock() else { return false };
    let jobs = &cluster.state().jobs;
    written.generation == Some(jobs.generation()) && written.last_number == Some(jobs.last_number())
}

/// Writes the table if it has changed since it was written last. A failure is only logged.
pub(crate) fn write(cluster: &Cluster) {
    let _ = commit(cluster);
}

/// Like [`write`], for a caller that must not continue unless the table is on disk.
pub(crate) fn commit(cluster: &Cluster) -> std::io::Result<()> {
    // Held during the write, so that an older table never replaces a newer one.
    let mut written = cluster.written.lock();
    let (records, generation, last_number) = {
        let state = cluster.state();
        let generation = Some(state.jobs.generation());
        let records = (written.generation != generation)
            .then(|| state.jobs.all().cloned().collect::<Vec<_>>());
        (records, generation, state.jobs.last_number())
    };
    let dir = &cluster.node.state_dir;
    let kept = put_table(dir, &mut written, records.as_deref(), last_number);
    if kept.is_ok() {
        (written.generation, written.last_number) = (generation, Some(last_number));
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

/// Writes the records if they have changed, and the last number unless [`load`] can derive it.
fn put_table(
    dir: &Path,
    written: &mut Written,
    records: Option<&[JobRecord]>,
    last_number: u32,
) -> std::io::Result<()> {
    let later = |last, it: &JobRecord| if is_ahead(it.job, last) { it.job } else { last };
    let derived = match records {
        Some(records) => written.number_file.map(|stored| records.iter().fold(stored, later)),
        None => written.last_number,
    };
    if derived != Some(last_number) {
        exchange(dir, NUMBER_MAX, last_number.to_string().as_bytes())?;
        written.number_file = Some(last_number);
    }
    records.map_or(Ok(()), |records| exchange(dir, RECORDS, &serde_json::to_vec(records)?))
}

/// Like [`put`], but also works on a full disk, because it overwrites a spare file and then swaps
/// the two. The text may get trailing spaces.
fn exchange(dir: &Path, name: &str, text: &[u8]) -> std::io::Result<()> {
    let (path, len) = (dir.join(name), text.len() as u64);
    let spare = path.with_extension("spare");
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
    // Until the last swap is durable, the spare file may still be the real one after a power cut.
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
    if bytes.is_empty() {
        return (Vec::new(), false);
    }
    let values = serde_json::from_slice::<Vec<serde_json::Value>>(bytes);
    let values = match values {
        Ok(values) => values,
        Err(error) => {
            log::error!(
                "cannot parse {RECORDS}: {error}; recovering the jobs from the other nodes"
            );
            return (Vec::new(), false);
        }
    };
    let count = values.len();
    let mut records = Vec::new();
    for value in values {
        match serde_json::from_value(value) {
            Ok(record) => records.push(record),
            Err(error) => log::error!("skipping an invalid record in {RECORDS}: {error}"),
        }
    }
    let is_whole = records.len() == count;
    (records, is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    /// As the release wrote it that had no group for users yet.
    const OLD: &str = r#"[{"job":7,"home":0,"account":{"uid":0,"gid":0,"groups":[0],"name":"root",
        "home":"/root","shell":"/bin/bash"},"restart":"exec","command":"make","state":"running",
        "main_pid":2,"started":"2026-11-21T08:09:55.291Z","restarts":0,"revision":1,"status":null,
        "spec":{"argv":["make"],"env":["A=1"],"cwd":"/","umask":18,
        "limits":[{"resource":7,"soft":1024,"hard":4096}],"on":null,"restart":"exec","uid":null,
        "detach":true,"terminal":null}}]"#;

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
            let records = job.map(|job| vec![record(job, 0)]);
            put_table(dir.path(), &mut written, records.as_deref(), last).expect("written");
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
}
