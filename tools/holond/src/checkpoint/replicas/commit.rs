//! Makes a checkpoint the job's last one, and keeps two copies of it.
//!
//! A record names a checkpoint only when its copies are durable. Earlier files become garbage only
//! when a majority has that record. Whichever record a takeover finds, its checkpoint exists.

use super::copies::{self, Prefer};
use super::share::Bounded;
use super::state::{Chain, Live, Timer, Work};
use super::vetting::{self, Choice, Placed};
use super::{disk, stream};
use crate::checkpoint::save::Saved;
use crate::checkpoint::Checkpoints;
use crate::cluster::failover::takeover;
use crate::cluster::record::checkpoints::{Stored, COPIES};
use crate::cluster::record::JobRecord;
use crate::cluster::requests::UpdateJobs;
use crate::cluster::table::store;
use crate::cluster::Cluster;
use crate::host::tasks;
use crate::host::time::{age, now_rfc3339};
use crate::job::logs::held;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::Progress;
use anyhow::{bail, ensure, Context, Result};
use holon_checkpoint_file::{Commit, Format, Writer};
use holon_cluster_state::stream::Stream;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A file is replaced when it exceeds twice the size of its last checkpoint by this much.
const SLACK_LEN: u64 = 8 << 20;
/// The same for a tandem job, whose replies wait while the new file is filled.
const TANDEM_SLACK_LEN: u64 = 64 << 20;
/// How long a restored tandem job has to run before its checkpoints count as progress. It takes one
/// at once, and would otherwise escape the limit on restores.
const PROBATION_TIME: Duration = Duration::from_secs(60);

fn failed(error: anyhow::Error) -> Blocked {
    Blocked::new(Cause::Job, error)
}

/// Stores the checkpoint that `save` appends to a file. `job` is the present record.
pub(crate) fn store(
    cluster: &Arc<Cluster>,
    job: &JobRecord,
    work: &mut Work,
    progress: Progress<'_>,
    save: impl FnOnce(&mut Chain) -> Result<Saved, Blocked>,
) -> Result<Stored, Blocked> {
    if !cluster.has_quorum() {
        return Err(Blocked::new(Cause::Job, "there is no quorum").fix("see `clusterctl status`"));
    }
    let job = &*finish_previous(cluster, job, work).map_err(failed)?;
    let usable = work.chain.take().filter(|chain| can_extend(cluster, job, chain));
    let mut chain = usable.map_or_else(|| begin(cluster, job), Ok).map_err(failed)?;
    if job.checkpoints.tandem {
        chain.writer.defer_sync();
    }
    let seed = chain.seed.take();
    let previous = seed.as_ref().or(job.checkpoints.last.as_ref());
    let previous = previous.filter(|it| it.file == chain.file);
    let (taken, began) = (now_rfc3339(), Instant::now());
    let result = save(&mut chain).and_then(|saved| {
        let mut stored = Stored {
            file: chain.file,
            taken,
            total_us: u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX),
            new_bytes: saved.commit.len - previous.map_or(0, |it| it.len),
            ..describe(job, &saved)
        };
        let release = || held::release_packets(&cluster.node, job, saved.packets);
        if let Some(live) = work.live.take_if(|live| stream::takes(cluster, job, live, &stored)) {
            match in_stream(cluster, job, live, &mut stored, &mut chain.writer, release) {
                Ok(live) => {
                    work.live = Some(live);
                    return Ok(stored);
                }
                Err(error) => log::info!("job {}: its stream has failed: {error:#}", job.job),
            }
        }
        if job.checkpoints.tandem {
            chain.writer.sync().map_err(failed)?;
        }
        replicate(cluster, job, &mut stored, previous, progress).map_err(failed)?;
        progress("recording the checkpoint".into());
        // Replies have waited long enough for the first checkpoint of a file.
        let is_first = stored.number == stored.file.first;
        let live = if is_first { None } else { stream::open(cluster, job, &stored) };
        let opened = live.as_ref().map(|it| it.stream);
        let stored = publish_then(cluster, job, stored, opened, release).map_err(failed)?;
        work.live = live;
        Ok(stored)
    });
    // Even after an error, the record may name the new checkpoint.
    let last = cluster.job(job.job).and_then(|now| now.checkpoints.last);
    match last.filter(|last| last.file >= chain.file) {
        None if seed.is_some() && !chain.writer.is_broken() => {
            work.chain = Some(Chain { seed, ..chain });
        }
        None => disk::cut(&cluster.node, job.job, chain.file, 0),
        Some(last) if last.file == chain.file && chain.writer.is_broken() => {
            disk::cut(&cluster.node, job.job, chain.file, last.len);
        }
        Some(_) => work.chain = Some(chain),
    }
    result
}

fn describe(job: &JobRecord, saved: &Saved) -> Stored {
    Stored {
        number: job.checkpoints.number() + 1,
        len: saved.commit.len,
        digest: saved.commit.digest.clone(),
        pause_us: saved.pause_us,
        total_bytes: saved.total_bytes,
        log_len: saved.log_len,
        log: saved.log,
        relies: Some(saved.cpu.seen.bits()),
        requires: saved.cpu.required.words().into(),
        restores: inherited_restores(job),
        trees: saved.trees.clone(),
        is_marked: saved.is_marked,
        // It still holds in a stream, whose holders and software stay the same.
        obstacle: job.restore_obstacle().cloned(),
        ..Stored::default()
    }
}

/// Completes what the last attempt, or the last daemon, has left undone. Returns the new record.
fn finish_previous<'a>(
    cluster: &Arc<Cluster>,
    job: &'a JobRecord,
    work: &Work,
) -> Result<Cow<'a, JobRecord>> {
    // The claim of the run has recorded the restored checkpoint, and replies are waiting.
    let restored = job.checkpoints.restored.filter(|_| job.is_restored_run());
    let claimed = restored.filter(|_| job.checkpoints.tandem).map(|it| it.number);
    let is_open = |last: &&Stored| !last.is_committed && Some(last.number) != claimed;
    let uncommitted = job.checkpoints.last.as_ref().filter(is_open);
    match (stream::abandoned(job, work.live.as_ref()), uncommitted) {
        // A new checkpoint ends the stream too, but may reuse a number that a witness has noted.
        (Some(stream), _) if stream.run == job.restarts() => match end_of_stream(cluster, job) {
            Ok(last) => return close_stream(cluster, job, last).map(Cow::Owned),
            Err(error) => log::info!("job {}: cannot close its stream: {error:#}", job.job),
        },
        // Otherwise files would accumulate while the majority refuses.
        (None, Some(last)) => drop(publish(cluster, job, last.clone())?),
        _ => {}
    }
    Ok(Cow::Borrowed(job))
}

/// Finds and replicates the last checkpoint of an abandoned stream, which the record may lack.
fn end_of_stream(cluster: &Arc<Cluster>, job: &JobRecord) -> Result<Stored> {
    let sealed = stream::seal(cluster, job, false).context("it has no checkpoint")?;
    let mut last = sealed.expected.clone();
    if job.checkpoints.last.as_ref() != Some(&last) || !sealed.is_confirmed() {
        last = sealed.obtain(cluster, &drop)?.0;
        let has = |slot| copies::has(cluster, slot, job.job, &last, true).unwrap_or(false);
        let mut sound = last.clone();
        sound.holders.retain(|slot| *slot == cluster.node.own() || has(*slot));
        replicate(cluster, job, &mut last, Some(&sound), &drop)?;
    }
    Ok(last)
}

/// Returns the record afterwards.
fn close_stream(cluster: &Arc<Cluster>, job: &JobRecord, last: Stored) -> Result<JobRecord> {
    publish(cluster, job, last)?;
    let now = cluster.job(job.job).context("it has ended in the meantime")?;
    Ok(JobRecord { checkpoints: now.checkpoints, ..job.clone() })
}

/// Commits a checkpoint without the log, and calls `on_commit` as soon as no takeover can use an
/// earlier one.
fn in_stream(
    cluster: &Arc<Cluster>,
    job: &JobRecord,
    mut live: Live,
    stored: &mut Stored,
    writer: &mut Writer,
    on_commit: impl FnOnce(),
) -> Result<Live> {
    stored.holders = live.stream.witnesses.into();
    let start = stored.len - stored.new_bytes;
    stream::append(cluster, (job.job, live.stream), (&*stored, start), writer)?;
    {
        let jobs = &mut cluster.state().jobs;
        let is_same = jobs.get(job.job).is_some_and(|now| is_same_run(now, job));
        ensure!(is_same, "it has ended or moved in the meantime");
        stored.is_committed = true;
        jobs.advance_stream(job.job, stored.clone());
    }
    on_commit();
    if live.announcement.is_due() {
        live.announcement = Timer::after(cluster.node.time(stream::ANNOUNCE_TIME));
        let (cluster, record) = (cluster.clone(), job.clone());
        tasks::spawn(move || announce(&cluster, Some(record)));
    }
    Ok(live)
}

/// A move sends a copy of the record to the new home, which would miss a change.
fn is_same_run(now: &JobRecord, job: &JobRecord) -> bool {
    (&now.started, now.restarts(), now.moving_to) == (&job.started, job.restarts(), None)
        && now.can_be_saved()
}

/// Stores a checkpoint whose file is already complete and durable on this node.
pub(crate) fn adopt(
    cluster: &Arc<Cluster>,
    job: &JobRecord,
    mut stored: Stored,
    progress: Progress<'_>,
) -> Result<Stored> {
    let previous = job.checkpoints.last.as_ref().filter(|last| last.file == stored.file);
    replicate(cluster, job, &mut stored, previous, progress)?;
    publish(cluster, job, stored)
}

/// Begins a file for the run `job`, and replicates the blocks that `fill` puts into it.
pub(super) fn prepare(
    cluster: &Arc<Cluster>,
    job: &JobRecord,
    fill: impl FnOnce(&mut Writer) -> Result<()>,
) -> Result<Chain> {
    let mut chain = begin(cluster, job)?;
    let file = chain.file;
    let seed = fill(&mut chain.writer).and_then(|()| {
        let Commit { len, digest } = chain.writer.commit()?;
        let mut seed = Stored { file, len, digest, total_bytes: len, ..Stored::default() };
        replicate(cluster, job, &mut seed, None, &drop).map(|()| seed)
    });
    chain.seed = Some(seed.inspect_err(|_| disk::cut(&cluster.node, job.job, file, 0))?);
    Ok(chain)
}

fn inherited_restores(job: &JobRecord) -> u32 {
    let is_on_probation = job.checkpoints.tandem && age(job.at_home_since()) < PROBATION_TIME;
    job.checkpoints.last.as_ref().filter(|_| is_on_probation).map_or(0, |last| last.restores)
}

fn can_extend(cluster: &Cluster, job: &JobRecord, chain: &Chain) -> bool {
    let slack = if job.checkpoints.tandem { TANDEM_SLACK_LEN } else { SLACK_LEN };
    chain.seed.as_ref().or(job.checkpoints.last.as_ref()).is_some_and(|last| {
        last.file == chain.file
            && chain.writer.len() <= last.total_bytes.saturating_mul(2).saturating_add(slack)
            && disk::has(&cluster.node, job.job, last)
    })
}

fn begin(cluster: &Arc<Cluster>, job: &JobRecord) -> Result<Chain> {
    let (file, sink) = Bounded::create(cluster, job)?;
    let writer = Writer::with_format(Box::new(sink), Format::Pieces);
    let writer = writer.inspect_err(|_| disk::cut(&cluster.node, job.job, file, 0))?;
    Ok(Chain { file, writer, memo: Default::default(), seed: None })
}

/// Copies a new checkpoint to another node, and notes its holders. `previous` is the part of its
/// file that has been copied before.
fn replicate(
    cluster: &Cluster,
    job: &JobRecord,
    new: &mut Stored,
    previous: Option<&Stored>,
    progress: Progress<'_>,
) -> Result<()> {
    let (own, present) = (cluster.node.own(), job.checkpoints.holders());
    let preferred = previous.map_or(present, |it| it.holders.as_slice());
    // The replies of a tandem job would wait for the checks, which the repairs make instead.
    let is_alike = |last: &&Stored| job.checkpoints.tandem && last.trees == new.trees;
    let vetted = job.checkpoints.last.as_ref().filter(is_alike).map_or(&[][..], |it| &it.holders);
    let searches = job.restore_obstacle().is_none();
    let choice = Choice { present: preferred, prefer: Prefer::Present, vetted, searches };
    let Placed { holders, errors, obstacle, .. } =
        vetting::place(cluster, (job, new), &choice, progress, |slot| {
            let send = |start| copies::send(cluster, job.job, new, (slot, start), progress);
            let has = |last: &Stored| copies::has(cluster, slot, job.job, last, false);
            match previous.filter(|it| it.holders.contains(&slot)) {
                _ if slot == own => Ok(()),
                // This saves a round trip, because a holder refuses bytes that would leave a gap.
                Some(last) if job.checkpoints.tandem => match send(last.len) {
                    Err(_) if !has(last)? => send(0),
                    sent => sent,
                },
                Some(last) if has(last)? => send(last.len),
                _ => send(0),
            }
        });
    // An older checkpoint that survives this node is worth more than a newer one that does not.
    let has_replica = present.iter().any(|slot| *slot != own && cluster.is_up(*slot));
    // A tandem job does without one only if there is no node to ask.
    let needs_replica = has_replica || job.checkpoints.tandem && !errors.is_empty();
    ensure!(
        holders.len() >= COPIES || !needs_replica,
        "no node takes a replica: {}",
        errors.join("; ")
    );
    errors.iter().for_each(|it| log::info!("job {}: cannot store a replica: {it}", job.job));
    // Nor does a newer one survive without its software. Held output cannot wait for that.
    let is_protected = has_replica && searches && !job.checkpoints.hold_output;
    if let Some(obstacle) = obstacle.as_ref().filter(|it| it.is_software && is_protected) {
        bail!("no node takes its software: {}", obstacle.why);
    }
    (new.holders, new.obstacle) = (holders, obstacle.map(|it| it.why));
    Ok(())
}

/// Puts a checkpoint into the record of the run `job`, and has a majority store that. This closes
/// its stream, so the checkpoint must include all released output.
fn publish(cluster: &Arc<Cluster>, job: &JobRecord, stored: Stored) -> Result<Stored> {
    publish_then(cluster, job, stored, None, || ())
}

/// Like [`publish`], but calls `on_commit` as soon as no takeover can use an earlier checkpoint.
fn publish_then(
    cluster: &Arc<Cluster>,
    job: &JobRecord,
    mut stored: Stored,
    opened: Option<Stream>,
    on_commit: impl FnOnce(),
) -> Result<Stored> {
    let change = |stored: &Stored| {
        let mut state = cluster.state();
        state.jobs.get(job.job).filter(|now| is_same_run(now, job))?;
        let set = |now: &mut JobRecord| {
            let empty = Stream::empty(job.restarts(), stored.number);
            now.checkpoints.stream = opened.or(now.checkpoints.stream.and(Some(empty)));
            now.checkpoints.last = Some(stored.clone());
            if stored.is_committed {
                now.checkpoints.released = stored.log;
            }
        };
        state.jobs.change_own(cluster.node.own(), job.job, set)
    };
    stored.is_committed = false;
    let record = change(&stored).context("it has ended or moved in the meantime")?;
    ensure!(
        takeover::is_accepted(cluster, &record),
        "no majority of the nodes has recorded the checkpoint"
    );
    on_commit();
    stored.is_committed = true;
    let record = change(&stored);
    // The next commit of a tandem job usually follows at once, and implies this one.
    if !job.checkpoints.tandem
        || [stored.file.first, job.checkpoints.number()].contains(&stored.number)
    {
        announce(cluster, record);
    }
    Ok(stored)
}

/// Tells the other nodes that the checkpoint in this home's `record` is committed.
pub(super) fn announce(cluster: &Arc<Cluster>, record: Option<JobRecord>) {
    // The commits of a stream get their revision only here. A home that is cut off must not outdate
    // the record in which a majority gives the job up.
    let record = match record {
        Some(job) if job.checkpoints.open_stream().is_some() && cluster.has_quorum() => {
            let jobs = &mut cluster.state().jobs;
            let is_same = jobs.get(job.job).is_some_and(|now| is_same_run(now, &job));
            is_same.then(|| jobs.change_own(cluster.node.own(), job.job, |_| ())).flatten()
        }
        record => record,
    };
    // After a reboot, this node must not report the loss of the job with a revision already in use.
    store::write(cluster);
    cluster.broadcast(UpdateJobs { records: Vec::from_iter(record) });
}

/// Replaces the copies of a job's last checkpoint that are missing, on a node that is down or
/// cordoned, or, with `verify`, damaged. A node with a better CPU takes the replica over.
///
/// A replica that cannot leave a cordoned node brings the next checkpoint forward, unless the job
/// has just been restored: that checkpoint would reset its count of restores.
pub(super) fn repair(
    it: &Checkpoints,
    job: &JobRecord,
    work: &mut Work,
    verify: bool,
) -> Result<()> {
    let cluster = &it.cluster;
    let closed = match stream::abandoned(job, work.live.as_ref()) {
        Some(_) => Some(close_stream(cluster, job, end_of_stream(cluster, job)?)?),
        None => None,
    };
    let job = closed.as_ref().unwrap_or(job);
    let Some(last) = &job.checkpoints.last else { return Ok(()) };
    let (mut sound, mut silent) = (Vec::new(), Vec::new());
    for &slot in &last.holders {
        match copies::has(cluster, slot, job.job, last, verify) {
            Ok(true) => sound.push(slot),
            Ok(false) => {
                let name = cluster.node.config.name(slot);
                log::warn!("the checkpoint of job {} is missing or damaged on {name}", job.job);
            }
            Err(_) => silent.push(slot),
        }
    }
    if !sound.contains(&cluster.node.own()) {
        work.chain = None;
    }
    // The user may have removed the obstacle, and the next checkpoint can be hours away.
    let asks_again = verify || last.obstacle.is_some() && !job.checkpoints.tandem;
    let (vetted, searches) =
        (if asks_again { &[] } else { &sound[..] }, verify || last.obstacle.is_none());
    let choice = Choice { present: &sound, prefer: Prefer::Cpu, vetted, searches };
    let Placed { mut holders, errors, obstacle, software_failure } =
        vetting::place(cluster, (job, last), &choice, &drop, |slot| {
            ensure!(!silent.contains(&slot), "{} does not respond", cluster.node.config.name(slot));
            let mut has_copy = sound.contains(&slot);
            for from in &sound {
                has_copy = has_copy || copies::relay(cluster, job.job, last, *from, slot)?;
            }
            ensure!(has_copy, "no intact copy is left");
            let may_lack_software = !sound.contains(&slot) || asks_again && last.obstacle.is_some();
            if slot != cluster.node.own() && may_lack_software {
                vetting::list_software(it, job, last);
            }
            Ok(())
        });
    let is_complete = holders.len() >= COPIES;
    if !is_complete {
        // They may come back with their copies.
        holders.extend(silent);
    }
    let obstacle = obstacle.map(|it| it.why);
    let is_cordoned =
        |slot: &u32| *slot != cluster.node.own() && cluster.state().cordons.has(*slot);
    let stranded =
        software_failure.filter(|_| !work.is_stranded && holders.iter().any(is_cordoned));
    if let Some(why) = &stranded {
        log::warn!("the checkpoint of job {} stays on a cordoned node: {why}", job.job);
        work.is_stranded = true;
    }
    if stranded.is_some() && last.restores == 0 || obstacle.is_some() && last.obstacle.is_none() {
        // No node may have the software of this checkpoint any more.
        work.next_checkpoint = Timer::default();
    }
    if holders != last.holders || obstacle != last.obstacle || !last.is_committed {
        publish(cluster, job, Stored { holders, obstacle, ..last.clone() })?;
    }
    ensure!(is_complete || errors.is_empty(), "{}", errors.join("; "));
    Ok(())
}
