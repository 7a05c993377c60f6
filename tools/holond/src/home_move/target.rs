//! The part of a job's new home in a move.

use super::handover::target::Stage;
use super::requests::OfferHome;
use super::{handover, HomeMoves};
use crate::cluster::record::files::Location;
use crate::cluster::record::life::Event;
use crate::cluster::record::{log_path, JobRecord};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::table::{merge, store};
use crate::host::mounts::{self, NfsMount};
use crate::host::systemd;
use crate::host::time::now_rfc3339;
use crate::init::carried::{CarriedMount, Source};
use crate::init::proto::{Displaced, View};
use crate::init::software::{Place, Software};
use crate::job::lifecycle::{adopt, end, failure};
use crate::job::namespaces::{self, awaits_arrival};
use crate::job::{address, stdio};
use crate::job_files::arriving::{allocator, Copies};
use crate::job_files::carry::moving;
use crate::job_files::copy::receive::Receiver;
use crate::job_files::etc;
use crate::job_files::libraries::store::create_root;
use crate::job_files::software::needs;
use crate::job_files::stubs;
use crate::transfer::arrival::{arrival, portable_view};
use crate::transfer::terminal;
use anyhow::{bail, ensure, Context, Result};
use holon_api::{ApiError, Code};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::iter::repeat;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;

/// The jobs whose home this node is about to become.
#[derive(Default)]
pub(crate) struct Incoming {
    /// The processes of those that are handed over. Each is locked before its [`Copies`].
    pub(super) stages: Mutex<HashMap<u32, Arc<Mutex<Stage>>>>,
    /// The generation of the job table for which stale logs were last removed.
    swept: Mutex<Option<u64>>,
}

/// Handles [`OfferHome`].
pub(super) fn consider(it: &HomeMoves, offer: &OfferHome) -> Result<()> {
    let OfferHome { record, nfs, files, ports } = offer;
    ensure!(it.node.device.is_some(), "{}", it.node.module_problem);
    ensure!(!systemd::shutdown_has_begun(), "it is shutting down");
    // The sender may not have heard of the cordon yet.
    ensure!(!it.cluster.state().cordons.has(it.node.own()) || record.is_held(), "it is cordoned");
    if let Some(why) = record.account.stranger(&it.node.config.name(record.home), it.node.name()) {
        bail!(why);
    }
    own_mounts(nfs)?;
    handover::target::check_volumes(it, record)?;
    address::check_reachable(&record.addresses)?;
    crate::transfer::ports::check_free(&it.transfers, ports, None)?;
    it.files.digests.compare(Path::new("/"), files)
}

/// This node's mounts of the same NFS directories, with its own addresses and options.
pub(super) fn own_mounts(wanted: &[NfsMount]) -> Result<Vec<NfsMount>> {
    // Looking at a directory lets an automounter mount it.
    wanted.iter().for_each(|it| drop(std::fs::metadata(it.path().join("."))));
    let ours = mounts::nfs_of("self")?;
    let find = |wanted: &NfsMount| {
        let (source, path) = (&wanted.source, wanted.path());
        let found = ours.iter().find(|it| it.path() == path && it.source == *source);
        let found = found.with_context(|| format!("mount {source} at {} there", path.display()))?;
        let found = found.clone().read_only_if(wanted.is_read_only());
        let is_alike = found.is_read_only() == wanted.is_read_only();
        ensure!(is_alike, "{} is read-only on only one of the nodes", path.display());
        Ok(found)
    };
    wanted.iter().map(find).collect()
}

/// Creates the job's namespaces and an empty log, in place of those of an earlier attempt. Returns
/// a version if the job needs no copy of `/etc`.
pub(crate) fn prepare(
    it: &HomeMoves,
    record: JobRecord,
    nfs: &[NfsMount],
    etc: Option<etc::Version>,
    software: &Software,
) -> Result<Option<etc::Version>> {
    let (job, nfs) = (record.job, own_mounts(nfs)?);
    {
        let _deciding = it.transfers.deciding.lock();
        merge::take(&it.cluster, vec![record.clone()]);
        ensure!(expected(it, &record).is_some(), "it has a newer record of the job");
        end::forget(&it.jobs, job, record.restarts() + 1)?;
    }
    // A restarted daemon would kill an init for which it has no record.
    store::commit(&it.cluster).context("cannot write the job table")?;
    stdio::log(job, &record.account, false)?;
    let etc = etc.filter(|_| !record.is_service());
    let (mut view, mut mount) = (view(it, &record, nfs, software)?, None);
    if let View::Portable(portable) = &mut view {
        mount = etc.and_then(|version| it.files.etc.mount(version));
        let link = |fd| format!("/proc/{}/fd/{fd}", std::process::id()).into();
        portable.shared_etc = mount.as_ref().map(AsRawFd::as_raw_fd).map(link);
    }
    let init = namespaces::create_for_arrival(&it.jobs, &record, view)?;
    let shared = mount.and(etc);
    if let Some(version) = shared {
        it.files.etc.add_user(version, Arc::downgrade(&init));
    }
    let etc = etc.filter(|_| shared.is_none()).map(|version| (version, Arc::downgrade(&init)));
    // Fencing finds the init only if the quorum is lost from here on.
    ensure!(!record.both_fence || !it.cluster.others_may_decide(None), "it has no quorum");
    terminal::create(&it.transfers, &record, &init)?;
    let root = format!("/proc/{}/root", init.pid);
    let create =
        if record.files_at(it.node.own()).is_portable() { Receiver::new } else { Receiver::of_log };
    let receiver = create(Path::new(&root), &log_path(job), allocator(&it.files, init))?;
    it.incoming.stages.lock().insert(job, Arc::default());
    it.files.arriving.lock().insert(
        job,
        Arc::new(Mutex::new(Copies { receiver, state: None, renumbered: Vec::new(), etc })),
    );
    Ok(shared.or(record.is_service().then(etc::Version::default)))
}

/// The files that an arriving job will see here.
fn view(
    it: &HomeMoves,
    record: &JobRecord,
    nfs: Vec<NfsMount>,
    software: &Software,
) -> Result<View> {
    let (arrival, log) = (arrival(record), log_path(record.job));
    let carried = moving::prepare(&it.files, record)?;
    Ok(match record.files_at(it.node.own()) {
        Location::Portable | Location::Carried(_) => {
            let found = needs::locate(&it.files, software, &record.account)?;
            ensure!(!found.is_upgraded, "its software has just changed; try again");
            create_mount_points(record, &found.software, &carried)?;
            View::Portable(portable_view(&it.transfers, record, nfs, carried, found.software)?)
        }
        Location::Local | Location::Leaving if record.copies_files() => View::CarriedBack(arrival),
        Location::Local | Location::Leaving => View::Returned(arrival),
        Location::Displaced(_) => {
            let placeholders = create_root(&it.files, record.job)?;
            View::Displaced(Displaced { placeholders, nfs, log, arrival })
        }
    })
}

/// Makes room for the places that are inside the job's copies.
fn create_mount_points(
    record: &JobRecord,
    software: &Software,
    all: &[CarriedMount],
) -> Result<()> {
    let is_outermost = |place: &&Place| {
        !software.present().any(|it| it.path != place.path && place.path().starts_with(it.path()))
    };
    for (place, mount) in software.present().filter(is_outermost).flat_map(|it| repeat(it).zip(all))
    {
        let inside = place.path().strip_prefix(mount.path());
        if let (Ok(path), Source::Copy(copy)) = (inside, &mount.source) {
            let is_directory = place.open(&record.account)?.metadata()?.is_dir();
            stubs::create_mount_point(copy, path, is_directory)?;
        }
    }
    Ok(())
}

/// This node's record of the same run, if it says that the job is moving here.
fn expected(it: &HomeMoves, record: &JobRecord) -> Option<JobRecord> {
    it.cluster.job(record.job).filter(|known| {
        let is_same = (&known.started, known.restarts()) == (&record.started, record.restarts());
        is_same && known.moving_to == Some(it.node.own()) && !known.state().is_over()
    })
}

/// Makes this node the home of a job whose processes have arrived.
pub(super) fn become_home(
    it: &HomeMoves,
    before: &JobRecord,
) -> Result<Option<JobRecord>, ApiError> {
    let (job, own) = (before.job, it.node.own());
    let _deciding = it.transfers.deciding.lock();
    it.files.arriving.lock().remove(&job);
    let stage = it.incoming.stages.lock().remove(&job);
    let runs = stage.is_some_and(|it| it.try_lock().is_some_and(|it| it.is_running()));
    if handover::applies_to(before) && !runs && expected(it, before).is_some() {
        end::forget_logged(&it.jobs, job, before.restarts() + 1);
    }
    let init = it.jobs.inits.get(job).filter(|init| awaits_arrival(init.instance, before));
    if expected(it, before).is_some() && init.is_some() {
        // A client may attach as soon as the record has changed.
        terminal::serve(&it.transfers, before);
        let hostname = before.hostname.clone().unwrap_or_else(|| it.node.config.name(before.home));
        let mut next = JobRecord {
            home: own,
            moving_to: None,
            both_fence: false,
            files: before.files_at(own),
            carried: moving::after_arrival(&it.files, before),
            hostname: Some(hostname),
            taken_over: Some(now_rfc3339()),
            ..before.clone()
        };
        next.note(Event::Moved);
        let survives = before.survives_command() && before.both_fence;
        next.checkpoints.surviving_run = survives.then_some(next.restarts());
        moving::resume_originals(&it.files, &next);
        it.cluster.state().jobs.merge(next);
    }
    let is_next =
        |it: &JobRecord| it.started == before.started && it.restarts() > before.restarts();
    let Some(record) = it.cluster.job(job).filter(is_next) else { return Ok(None) };
    store::commit(&it.cluster)
        .map_err(|error| ApiError::new(Code::Failure, "cannot write the job table", error))?;
    it.cluster.broadcast(UpdateJobs { records: vec![record.clone()] });
    if let Some(init) = init.filter(|_| record.home == own && record.moving_to.is_none()) {
        adopt::confirm_arrival(&it.jobs, &init);
    }
    // The job is restartable again, and this node may have no quorum.
    failure::fence_own(&it.jobs);
    Ok(Some(record))
}

/// Removes the namespaces and logs of moves that the old home has given up.
pub(crate) fn remove_abandoned(it: &HomeMoves) {
    let _deciding = it.transfers.deciding.lock();
    let is_coming =
        |record: &JobRecord| record.moving_to == Some(it.node.own()) && !record.state().is_over();
    for job in it.jobs.inits.jobs() {
        let Some((init, record)) = it.jobs.inits.get(job).zip(it.cluster.job(job)) else {
            continue;
        };
        if awaits_arrival(init.instance, &record) && !is_coming(&record) {
            end::forget_abandoned(&it.jobs, &init);
        }
    }
    it.files.arriving.lock().retain(|job, _| {
        let record = it.cluster.job(*job);
        if record.as_ref().is_some_and(|it_is| !is_coming(it_is) && it_is.home != it.node.own()) {
            let _ = std::fs::remove_file(log_path(*job));
        }
        record.as_ref().is_some_and(is_coming)
    });
    it.incoming
        .stages
        .lock()
        .retain(|job, _| it.cluster.job(*job).is_some_and(|it| is_coming(&it)));
    terminal::remove_stale(&it.transfers);
    remove_stale_logs(it);
}

/// Removes this node's copies of the logs that other homes have, which remain if this daemon was
/// restarted during a move. The log of a run that ended in a restart is not a copy, and is kept.
fn remove_stale_logs(it: &HomeMoves) {
    let (own, mut swept) = (it.node.own(), it.incoming.swept.lock());
    let stale: Vec<u32> = {
        let state = it.cluster.state();
        if swept.replace(state.jobs.generation()) == Some(state.jobs.generation()) {
            return;
        }
        let is_elsewhere = |it: &&JobRecord| it.home != own && it.moving_to != Some(own);
        let has_one_log =
            |it: &&JobRecord| (it.is_portable() || it.moves > 0) && it.restarts() == it.moves;
        state.jobs.all().filter(is_elsewhere).filter(has_one_log).map(|it| it.job).collect()
    };
    stale.into_iter().for_each(|job| drop(std::fs::remove_file(log_path(job))));
}
