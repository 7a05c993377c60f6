//! The part of a job's new home in a move.

use super::carry::moving;
use super::continuity::Renumbered;
use super::copy::receive::{Allocate, Receiver};
use super::copy::Op;
use super::displace::placeholders::create_root;
use super::requests::OfferHome;
use super::state::transfer::Arriving;
use super::{etc, handover, terminal, Relocator};
use crate::cluster::record::{log_path, JobRecord, JobState};
use crate::cluster::requests::UpdateJobs;
use crate::cluster::{merge, store};
use crate::host::mounts::{self, NfsMount};
use crate::host::systemd;
use crate::host::time::now_rfc3339;
use crate::init::carried::CarriedMount;
use crate::init::portable::below;
use crate::init::proto::{Arrival, Displaced, InitReply, InitRequest, Portable, View};
use crate::job::init_handle::InitHandle;
use crate::job::namespaces::{self, awaits_arrival};
use crate::job::{address, adopt, end, failure, service, stdio};
use crate::rpc::ACTION_TIME;
use anyhow::{bail, ensure, Context, Result};
use ckpt::object::fs::COPIES_DIR;
use holon_api::{ApiError, Code};
use nix::errno::Errno;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::{DirBuilder, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::{Arc, Weak};

/// What an arriving job has been sent so far.
pub(super) struct Copies {
    pub(super) receiver: Receiver,
    pub(super) state: Option<Arriving>,
    pub(super) renumbered: Vec<Renumbered>,
    pub(super) processes: handover::target::Stage,
    /// Set while it receives a copy of `/etc` that other jobs can share.
    etc: Option<(etc::Version, Weak<InitHandle>)>,
}

/// The jobs whose home this node is about to become.
#[derive(Default)]
pub(super) struct Incoming {
    receivers: Mutex<HashMap<u32, Arc<Mutex<Copies>>>>,
    /// Held while an arrival is abandoned or completed, and while the next one is announced.
    deciding: Mutex<()>,
    /// The generation of the job table for which stale logs were last removed.
    swept: Mutex<Option<u64>>,
}

/// Handles [`OfferHome`].
pub(super) fn consider(it: &Relocator, offer: &OfferHome) -> Result<()> {
    let OfferHome { record, nfs, files, ports } = offer;
    ensure!(it.node.device.is_some(), "{}", it.node.module_problem);
    ensure!(!systemd::shutdown_has_begun(), "it is shutting down");
    // The sender may not have heard of the cordon yet.
    ensure!(!it.cluster.state().cordons.has(it.node.own()), "it is cordoned");
    if let Some(why) = record.account.stranger(&it.node.config.name(record.home), it.node.name()) {
        bail!(why);
    }
    own_mounts(nfs)?;
    handover::target::check_volumes(it, record)?;
    address::check_reachable(&record.addresses)?;
    super::ports::check_free(it, ports, None)?;
    it.digests.compare(Path::new("/"), files)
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
pub(super) fn prepare(
    it: &Relocator,
    record: JobRecord,
    nfs: &[NfsMount],
    etc: Option<etc::Version>,
) -> Result<Option<etc::Version>> {
    let (job, nfs) = (record.job, own_mounts(nfs)?);
    {
        let _deciding = it.incoming.deciding.lock();
        merge::take(&it.cluster, vec![record.clone()]);
        ensure!(expected(it, &record).is_some(), "it has a newer record of the job");
        end::forget(&it.jobs, job, record.restarts + 1)?;
    }
    // A restarted daemon would kill an init for which it has no record.
    store::commit(&it.cluster).context("cannot write the job table")?;
    stdio::log(job, &record.account, false)?;
    let etc = etc.filter(|_| !record.is_service());
    let (mut view, mut mount) = (view(it, &record, nfs)?, None);
    if let View::Portable(portable) = &mut view {
        mount = etc.and_then(|version| it.etc.mount(version));
        let link = |fd| format!("/proc/{}/fd/{fd}", std::process::id()).into();
        portable.shared_etc = mount.as_ref().map(AsRawFd::as_raw_fd).map(link);
    }
    let init = namespaces::create_for_arrival(&it.jobs, &record, view)?;
    let shared = mount.and(etc);
    if let Some(version) = shared {
        it.etc.add_user(version, Arc::downgrade(&init));
    }
    let etc = etc.filter(|_| shared.is_none()).map(|version| (version, Arc::downgrade(&init)));
    // Fencing finds the init only if the quorum is lost from here on.
    ensure!(!record.both_fence || !it.cluster.others_may_decide(None), "it has no quorum");
    terminal::create(it, &record, &init)?;
    let root = format!("/proc/{}/root", init.pid);
    let create =
        if record.is_portable_at(it.node.own()) { Receiver::new } else { Receiver::of_log };
    let receiver = create(Path::new(&root), &log_path(job), allocator(it, init))?;
    it.incoming.receivers.lock().insert(
        job,
        Arc::new(Mutex::new(Copies {
            receiver,
            state: None,
            renumbered: Vec::new(),
            processes: Default::default(),
            etc,
        })),
    );
    Ok(shared.or(record.is_service().then(etc::Version::default)))
}

/// Has a job's init allocate the pages of its files in memory.
pub(super) fn allocator(it: &Relocator, init: Arc<InitHandle>) -> Allocate {
    let time = it.node.time(ACTION_TIME);
    Box::new(move |file: &File, offset, len| {
        let reply = init.call(&InitRequest::Allocate { offset, len }, &[file.as_raw_fd()], time)?;
        match reply {
            InitReply::Failed { errno, .. } => {
                bail!("cannot allocate memory for them: {}", Errno::from_raw(errno).desc())
            }
            _ => Ok(()),
        }
    })
}

fn arrival(record: &JobRecord) -> Arrival {
    Arrival {
        command: (record.state == JobState::Running).then_some(record.main_pid.cast_signed()),
    }
}

/// The files that an arriving job will see here.
fn view(it: &Relocator, record: &JobRecord, nfs: Vec<NfsMount>) -> Result<View> {
    let (arrival, log) = (arrival(record), log_path(record.job));
    let carried = moving::prepare(it, record)?;
    Ok(if record.is_portable_at(it.node.own()) {
        View::Portable(portable_view(it, record, nfs, carried)?)
    } else if record.is_carried_away() {
        View::CarriedBack(arrival)
    } else if record.disk_node == Some(it.node.own()) {
        View::Returned(arrival)
    } else {
        let placeholders = create_root(it, record.job)?;
        View::Displaced(Displaced { placeholders, nfs, log, arrival })
    })
}

/// The root of a portable job whose processes are going to be restored here.
pub(super) fn portable_view(
    it: &Relocator,
    record: &JobRecord,
    nfs: Vec<NfsMount>,
    carried: Vec<CarriedMount>,
) -> Result<Portable> {
    let root = if record.account.is_tenant {
        let parent = crate::job::carried::Place::parent_of(&it.node, record);
        std::fs::create_dir_all(&parent).map(|()| parent)?
    } else {
        create_root(it, record.job)?
    };
    let copies = below(&root, COPIES_DIR);
    // Only a process that knows the identity of an original can find its copy.
    DirBuilder::new().mode(0o711).create(&copies).with_context(|| copies.display().to_string())?;
    let (log, arrival) = (log_path(record.job), Some(arrival(record)));
    let (will_return, copies) = (record.disk_node_at(it.node.own()).is_some(), Some(copies));
    let scratch = service::scratch(record);
    Ok(Portable {
        scratch,
        nfs,
        log,
        carried,
        has_node_etc: record.is_service(),
        shared_etc: None,
        will_return,
        arrival,
        copies,
    })
}

/// This node's record of the same run, if it says that the job is moving here.
fn expected(it: &Relocator, record: &JobRecord) -> Option<JobRecord> {
    it.cluster.job(record.job).filter(|known| {
        let is_same = (&known.started, known.restarts) == (&record.started, record.restarts);
        is_same && known.moving_to == Some(it.node.own()) && !known.state.is_over()
    })
}

pub(super) fn copies(it: &Relocator, job: u32) -> Result<Arc<Mutex<Copies>>> {
    let receiver = it.incoming.receivers.lock().get(&job).cloned();
    receiver.context("its holond was restarted during the move")
}

/// Applies a batch of the copy.
pub(super) fn receive(it: &Relocator, job: u32, ops: &[Op], blob: &[u8]) -> Result<()> {
    let copies = copies(it, job)?;
    let mut copies = copies.lock();
    copies.receiver.apply(ops, blob, &it.digests)?;
    if let Some((version, init)) = copies.etc.take_if(|_| matches!(ops.last(), Some(Op::Finish))) {
        it.etc.add_user(version, init);
    }
    Ok(())
}

/// Makes this node the home of a job whose processes have arrived.
pub(super) fn become_home(
    it: &Relocator,
    before: &JobRecord,
) -> Result<Option<JobRecord>, ApiError> {
    let (job, own) = (before.job, it.node.own());
    let _deciding = it.incoming.deciding.lock();
    let copies = it.incoming.receivers.lock().remove(&job);
    let runs = copies.is_some_and(|it| it.try_lock().is_some_and(|it| it.processes.is_running()));
    if handover::applies_to(before) && !runs && expected(it, before).is_some() {
        end::forget_logged(&it.jobs, job, before.restarts + 1);
    }
    let init = it.jobs.inits.get(job).filter(|init| awaits_arrival(init.instance, before));
    if expected(it, before).is_some() && init.is_some() {
        // A client may attach as soon as the record has changed.
        terminal::serve(it, before);
        let hostname = before.hostname.clone().unwrap_or_else(|| it.node.config.name(before.home));
        let mut next = JobRecord {
            home: own,
            restarts: before.restarts + 1,
            moves: before.moves + 1,
            moved_in_run: before.restarts + 1,
            moving_to: None,
            takes_files: false,
            both_fence: false,
            is_portable: before.is_portable_at(own),
            carried: moving::after_arrival(it, before),
            disk_node: before.disk_node_at(own),
            hostname: Some(hostname),
            taken_over: Some(now_rfc3339()),
            ..before.clone()
        };
        let survives = before.survives_command() && before.both_fence;
        next.checkpoints.surviving_run = survives.then_some(next.restarts);
        moving::resume_originals(it, &next);
        it.cluster.state().jobs.merge(next);
    }
    let is_next = |it: &JobRecord| it.started == before.started && it.restarts > before.restarts;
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

/// Kills the arriving run `run` of a job, or returns the record that shows that it has begun.
pub(super) fn abandon(it: &Relocator, job: u32, run: u32) -> Result<Option<JobRecord>, ApiError> {
    let _deciding = it.incoming.deciding.lock();
    if let Some(later) = it.cluster.job(job).filter(|known| known.restarts >= run) {
        return Ok(Some(later));
    }
    let failed = |error| ApiError::new(Code::Failure, format!("cannot stop job {job}"), error);
    end::forget(&it.jobs, job, run).map(|()| None).map_err(failed)
}

/// Removes the namespaces and logs of moves that the old home has given up.
pub(super) fn remove_abandoned(it: &Relocator) {
    let _deciding = it.incoming.deciding.lock();
    let is_coming =
        |record: &JobRecord| record.moving_to == Some(it.node.own()) && !record.state.is_over();
    for job in it.jobs.inits.jobs() {
        let Some((init, record)) = it.jobs.inits.get(job).zip(it.cluster.job(job)) else {
            continue;
        };
        if awaits_arrival(init.instance, &record) && !is_coming(&record) {
            end::forget_abandoned(&it.jobs, &init);
        }
    }
    it.incoming.receivers.lock().retain(|job, _| {
        let record = it.cluster.job(*job);
        if record.as_ref().is_some_and(|it_is| !is_coming(it_is) && it_is.home != it.node.own()) {
            let _ = std::fs::remove_file(log_path(*job));
        }
        record.as_ref().is_some_and(is_coming)
    });
    terminal::remove_stale(it);
    remove_stale_logs(it);
}

/// Removes this node's copies of the logs that other homes have, which remain if this daemon was
/// restarted during a move. The log of a run that ended in a restart is not a copy, and is kept.
fn remove_stale_logs(it: &Relocator) {
    let (own, mut swept) = (it.node.own(), it.incoming.swept.lock());
    let stale: Vec<u32> = {
        let state = it.cluster.state();
        if swept.replace(state.jobs.generation()) == Some(state.jobs.generation()) {
            return;
        }
        let is_elsewhere = |it: &&JobRecord| it.home != own && it.moving_to != Some(own);
        let has_one_log =
            |it: &&JobRecord| (it.is_portable || it.moves > 0) && it.restarts == it.moves;
        state.jobs.all().filter(is_elsewhere).filter(has_one_log).map(|it| it.job).collect()
    };
    stale.into_iter().for_each(|job| drop(std::fs::remove_file(log_path(job))));
}
