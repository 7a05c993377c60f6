//! Returns ordinary jobs to their disk nodes, and removes the files that none needs any more.

use super::requests::MoveHome;
use super::{group, HomeMoves};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::store::STATE_DIR;
use crate::cluster::Cluster;
use crate::host::tasks;
use crate::job::inventory;
use crate::job_files::blocked::Cause;
use crate::job_files::disk_node::disk;
use crate::job_files::disk_node::temporary::{self, numbered, Store};
use crate::job_files::libraries::store;
use crate::rpc::{request, QUERY_TIME};
use ckpt::object::fs::RETURNED_COPIES_DIR;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a failed return doubles from a second up to this.
const PAUSE_MAX: Duration = Duration::from_secs(32);
/// A node that has just booted refuses the first attempts, which is not worth an event.
const REPORTED_FAILURE: u32 = 4;
/// After this many failures, which take two minutes, a job's stubs stop waiting for the return.
const PATIENT_FAILURES: u32 = 8;
/// The longest pause for a job that keeps working, and that each attempt may freeze.
const CARRIED_PAUSE_MAX: Duration = Duration::from_secs(256);
const ROOT: u32 = 0;

/// What a node remembers about displaced jobs between two ticks.
#[derive(Default)]
pub(crate) struct State {
    attempts: Mutex<HashMap<u32, Return>>,
    /// The generation of the job table at the last sweep.
    swept: Mutex<Option<u64>>,
}

#[derive(Default)]
struct Return {
    is_running: bool,
    not_before: Option<Instant>,
    failures: u32,
    reason: String,
}

/// Asks a temporary home which jobs keep failing to return.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListStuckJobs;
request!(ListStuckJobs => Vec<u32>);

pub(crate) fn register(handle: &Arc<HomeMoves>) {
    handle.cluster.handlers.add(handle, |it, _: ListStuckJobs, _| {
        let returns = it.returns.attempts.lock();
        let stuck = returns.iter().filter(|(_, it)| it.failures >= REPORTED_FAILURE);
        Ok(stuck.map(|(job, _)| *job).collect())
    });
}

/// The jobs that cannot return, and those whose results cannot be written back. All users can read
/// this, so it names no file.
pub(crate) fn warnings(cluster: &Arc<Cluster>) -> Vec<String> {
    let (mut away, mut kept) = (Vec::new(), Vec::new());
    for record in cluster.state().jobs.all() {
        let job = record.job;
        if !record.state().is_over() {
            away.extend(record.disk_node().map(|disk| (job, record.home, disk)));
        } else if record.has_conflict() {
            kept.push(format!(
                "the results of job {job} were not written back: see `clusterctl job show {job}`"
            ));
        }
    }
    let mut homes = cluster.all_up();
    homes.retain(|slot| away.iter().any(|(_, home, _)| home == slot));
    let replies = cluster.call_each(&homes, &ListStuckJobs, QUERY_TIME);
    let stuck: Vec<u32> = replies.into_iter().flat_map(|(_, it)| it.unwrap_or_default()).collect();
    let describe = |(job, _, disk)| {
        let name = cluster.node.config.name(disk);
        format!("job {job} cannot return to {name}: see `clusterctl job move {job} --to {name}`")
    };
    let stuck = away.into_iter().filter(|(job, ..)| stuck.contains(job)).map(describe);
    stuck.chain(kept).chain(group::reunion::warnings(cluster)).collect()
}

/// Called once a second while the node has jobs or their records change. It may block.
pub(crate) fn tick(it: &Arc<HomeMoves>) {
    group::reunion::tick(it);
    start_returns(it);
    limit_waits(it);
    let generation = it.cluster.state().jobs.generation();
    let last = it.returns.swept.lock().replace(generation);
    if last.is_none() {
        // This happens early, before other programs take the names, and even if the jobs have
        // ended, because the files may be their results. A return tries again.
        for_each_store(&it.node.state_dir, "restore", |store| store.restore().map(drop));
    }
    if last != Some(generation) {
        sweep(it);
    }
}

fn start_returns(it: &Arc<HomeMoves>) {
    let mut due: HashMap<u32, u32> = {
        let state = it.cluster.state();
        let is_open = |slot: &u32| state.up.contains(slot) && !state.cordons.has(*slot);
        let ours =
            state.jobs.all().filter(|job| job.home == it.node.own() && !job.state().is_over());
        ours.filter_map(|job| Some((job.job, job.disk_node().filter(is_open)?))).collect()
    };
    // One member returns for its whole group. The reunion of a divided one has its own attempts.
    let leads = |record: JobRecord| group::leader(it, &record) == record.job && !record.is_held();
    due.retain(|job, _| it.cluster.job(*job).is_some_and(leads));
    let mut returns = it.returns.attempts.lock();
    returns.retain(|job, entry| entry.is_running || due.contains_key(job));
    // A command of `job exec` cannot move. Attempts would use up the patience of the job's stubs.
    for (job, to) in due.into_iter().filter(|(job, _)| !it.jobs.execs.runs_in(*job)) {
        // Once it has needed a file, it returns like a drained job, even if that call has failed.
        if !returns.contains_key(&job) && stays_away(it, job) {
            continue;
        }
        let entry = returns.entry(job).or_default();
        if !entry.is_running && entry.not_before.is_none_or(|time| time <= Instant::now()) {
            let it = it.clone();
            entry.is_running = tasks::spawn(move || try_return(&it, job, to));
        }
    }
}

/// Whether a job was moved on request, and waits for none of the files that it has left behind.
fn stays_away(it: &HomeMoves, job: u32) -> bool {
    let waits = || {
        let Some((device, init)) = it.node.device.as_ref().zip(it.jobs.inits.get(job)) else {
            return false;
        };
        let rows = inventory::rows_of(&it.jobs, init.instance);
        rows.iter().any(|row| device.waiting_call(row.id).is_some())
    };
    it.cluster.job(job).is_some_and(|record| record.is_away_on_request()) && !waits()
}

/// Makes the calls that use a stub fail if no return is in sight, and otherwise wait.
fn limit_waits(it: &HomeMoves) {
    let Some(device) = &it.node.device else { return };
    let ours = it.cluster.state().jobs.alive_at(it.node.own());
    for record in ours.iter().filter(|it| it.is_carried_away()) {
        let is_member = record.disk_node().is_some_and(|slot| it.node.config.node(slot).is_some());
        let leader = group::leader(it, record);
        let failures = it.returns.attempts.lock().get(&leader).map_or(0, |it| it.failures);
        // This fails only if the job has just left or ended.
        let _ = device.set_stubs_wait(record.job, is_member && failures < PATIENT_FAILURES);
    }
}

fn try_return(it: &HomeMoves, job: u32, to: u32) {
    let result =
        group::relocate(it, &MoveHome { job, to, requester: ROOT, reset_connections: false });
    let is_carried = it.cluster.job(job).is_some_and(|record| record.is_carried_away());
    let mut returns = it.returns.attempts.lock();
    let (Some(last), Err(stays)) = (returns.remove(&job), result) else { return };
    let (name, reason, failures) = (it.node.config.name(to), stays.error.why, last.failures + 1);
    if reason != last.reason {
        log::warn!("job {job} cannot return to {name} yet: {reason}");
    }
    if failures == REPORTED_FAILURE {
        let why = match stays.cause {
            Cause::Job => "the job cannot move at present",
            Cause::Target => "its disk node cannot take it",
            Cause::Change => "the job keeps changing",
        };
        it.node.note(EventRow {
            kind: EventKind::ReturnRefused.into(),
            job: Some(job),
            // All users can read events, and the reason may contain paths.
            reason: Some(format!(
                "{why}; `clusterctl job move {job} --to {name}` shows its owner the details"
            )),
            to: Some(name),
            ..EventRow::default()
        });
    }
    let longest = if is_carried { CARRIED_PAUSE_MAX } else { PAUSE_MAX };
    let pause = Duration::from_secs(2_u64.saturating_pow(last.failures)).min(longest);
    let not_before = Some(Instant::now() + pause);
    returns.insert(job, Return { is_running: false, not_before, failures, reason });
}

/// Brings the archives of temporary files up to date at a shutdown. Their users may have changed
/// the files since the jobs left.
pub(crate) fn save_temporary_files(extend_timeout: impl Fn(Duration)) {
    for_each_store(Path::new(STATE_DIR), "save", |store| {
        extend_timeout(temporary::SAVE_TIME);
        store.save()
    });
}

/// For each user with displaced jobs who would lose a temporary file in a reboot, the reason.
pub(crate) fn unsaved_temporary_files(state_dir: &Path) -> Vec<String> {
    let complete = |dir: &Path| Store::at(dir)?.iter().try_for_each(Store::complete);
    numbered(&state_dir.join(temporary::DIR))
        .filter_map(|(_, dir)| complete(&dir).err().map(|error| format!("{error:#}")))
        .collect()
}

fn for_each_store(state_dir: &Path, verb: &str, act: impl Fn(&Store) -> anyhow::Result<()>) {
    for (uid, dir) in numbered(&state_dir.join(temporary::DIR)) {
        if let Err(error) = Store::at(&dir).and_then(|store| store.iter().try_for_each(&act)) {
            let dir = dir.display();
            log::warn!("cannot {verb} the temporary files of UID {uid} ({dir}): {error:#}");
        }
    }
}

fn sweep(it: &HomeMoves) {
    let (own, dir) = (it.node.own(), &it.node.state_dir);
    let is_here =
        |job: &JobRecord| !job.state().is_over() && (job.home == own || job.moving_to == Some(own));
    let has_left = |job: &JobRecord| may_return(job, own);
    let remove_unless = |dir: &Path, is_needed_by: &dyn Fn(u32, &JobRecord) -> bool| {
        for (number, path) in numbered(dir) {
            let _sweeping = it.files.sweeping.lock();
            let is_needed = it.cluster.state().jobs.all().any(|job| is_needed_by(number, job));
            if is_needed {
                continue;
            }
            if let Err(error) = discard(&path) {
                log::warn!("cannot remove {}: {error}", path.display());
            }
        }
    };
    remove_unless(&dir.join(store::DIR), &|number, job| job.job == number && is_here(job));
    remove_unless(&dir.join(disk::MOUNTS_DIR), &|number, job| job.job == number && has_left(job));
    remove_unless(&dir.join(temporary::DIR), &|uid, job| job.account.uid == uid && has_left(job));
    remove_unless(Path::new(RETURNED_COPIES_DIR), &|number, job| {
        job.job == number && (is_here(job) || has_left(job))
    });
}

/// Whether a job or its results may come back to the disk of the node in slot `own`.
fn may_return(job: &JobRecord, own: u32) -> bool {
    // A job that counts as lost is still running if its temporary home was only cut off. After a
    // power failure here, the stored record of a job that has left may still say that it moves.
    let is_leaving = job.home == own && job.moving_to.is_some() && job.uses_home_disk();
    (job.disk_node() == Some(own) || is_leaving)
        && (job.state() != JobState::Ended || job.has_copies())
}

/// An archive that has the only copy of some files is set aside for the administrator.
fn discard(path: &Path) -> std::io::Result<()> {
    if path.parent().is_some_and(|dir| dir.ends_with(temporary::DIR)) && Store::is_unrestored(path)
    {
        let aside = path.with_extension(crate::host::time::now_rfc3339());
        log::warn!("temporary files that could not be restored are kept in {}", aside.display());
        return fs::rename(path, aside);
    }
    holon_filetree::discard::remove_own_tree(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::files::Location;
    use crate::cluster::record::tests::record;

    #[test]
    fn the_files_of_a_job_that_counts_as_lost_are_kept() {
        let job =
            |state| JobRecord { files: Location::Displaced(0), ..record(7, 1) }.in_state(state);
        assert!(may_return(&job(JobState::Lost), 0) && !may_return(&job(JobState::Ended), 0));
        assert!(!may_return(&job(JobState::Running), 2));
    }

    #[test]
    fn a_job_that_cannot_return_and_results_in_conflict_are_reported() {
        use crate::cluster::record::carried::Carried;
        let daemon = crate::daemon::tests::daemon();
        let copy = Carried { copy_on: Some(0), ..Carried::new(Path::new("/secret"), 1, true) };
        let kept = Carried { problem: Some("/secret/a has changed".into()), ..copy.clone() };
        for (job, carried) in [(5, copy), (6, kept)] {
            let ended = record(job, 0).in_state(JobState::Ended);
            daemon.cluster.state().jobs.merge(JobRecord { carried: vec![carried], ..ended });
        }
        for (job, failures) in [(7, REPORTED_FAILURE), (8, 1)] {
            let away = JobRecord { files: Location::Displaced(1), ..record(job, 0) };
            daemon.cluster.state().jobs.merge(away);
            let failed = Return { failures, ..Return::default() };
            daemon.home_moves.returns.attempts.lock().insert(job, failed);
        }
        let all = warnings(&daemon.cluster);
        let subjects: Vec<_> = all.iter().filter_map(|it| it.split(':').next()).collect();
        assert_eq!(
            subjects,
            ["job 7 cannot return to node2", "the results of job 6 were not written back"]
        );
    }

    #[test]
    fn only_a_job_that_was_carried_away_on_request_stays_away() {
        let it = crate::daemon::tests::daemon().home_moves.clone();
        for (job, files, is_asked, stays) in [
            (1, Location::Carried(1), true, true),
            (2, Location::Carried(1), false, false),
            // Release 0.2.0 passes the field on when it displaces a job that has returned.
            (3, Location::Displaced(1), true, false),
        ] {
            let away = JobRecord { files, stays_away: is_asked, ..record(job, 0) };
            it.cluster.state().jobs.merge(away);
            assert_eq!(stays_away(&it, job), stays, "job {job}");
        }
    }

    #[test]
    fn a_portable_job_that_was_lost_in_a_move_keeps_no_files() {
        let job = JobRecord { moving_to: Some(0), ..record(7, 1) }.in_state(JobState::Lost);
        assert!(may_return(&job, 1));
        assert!(!may_return(&JobRecord { files: Location::Portable, ..job }, 1));
    }
}
