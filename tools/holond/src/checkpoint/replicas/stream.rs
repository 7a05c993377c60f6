//! Commits the checkpoints of a tandem job with one sync on the home and one on the holder, at the
//! same time. [`holon_cluster_state::stream`] has the rules, which the simulator runs too.

use super::copies::{self, Missing};
use super::notes;
use super::state::{Live, Timer};
use crate::cluster::agreement::{grants, upgrade};
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::job_files::blocked::refusal;
use crate::job_files::Progress;
use crate::rpc::{request, ACTION_TIME, QUERY_TIME};
use anyhow::{anyhow, Result};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use holon_checkpoint_file::{Reader, Writer};
use holon_cluster_state::stream::{choose, Answer, Choice, Notes, Stream};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// How often the other nodes are told of the commits of a job that never rests.
pub(super) const ANNOUNCE_TIME: Duration = Duration::from_secs(2);

/// Asks a witness to begin the notes of a stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct OpenStream {
    job: u32,
    stream: Stream,
    base: Stored,
}
request!(OpenStream => ());

/// Asks a witness to refuse further checkpoints of a stream. The reply has its notes.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SealStream {
    job: u32,
    stream: Stream,
}
request!(SealStream => Option<Notes<Stored>>);

pub(super) fn register(cluster: &Arc<Cluster>) {
    cluster.handlers.add(&cluster.node, |node, OpenStream { job, stream, base }, _| {
        notes::create(node, job, stream, &base).map_err(refusal)
    });
    cluster.handlers.add(&cluster.node, |node, SealStream { job, stream }, _| {
        notes::seal(node, job, stream).map_err(refusal)
    });
}

/// A node of release 0.2.0 would restore the checkpoint in the record, and so would a lender.
fn is_allowed(cluster: &Cluster, job: &JobRecord) -> bool {
    job.checkpoints.tandem && !job.checkpoints.may_leave && upgrade::older_node(cluster).is_none()
}

/// Prepares a stream that follows `base`. It may be used once the log has both.
pub(super) fn open(cluster: &Arc<Cluster>, job: &JobRecord, base: &Stored) -> Option<Live> {
    let witnesses = <[u32; 2]>::try_from(&base.holders[..]).ok()?;
    if witnesses[0] != cluster.node.own() || !is_allowed(cluster, job) {
        return None;
    }
    let nonce = jiff::Timestamp::now().as_microsecond();
    let stream =
        Stream { run: job.restarts(), base: base.number, is_closed: false, nonce, witnesses };
    let request = OpenStream { job: job.job, stream, base: base.clone() };
    for (slot, reply) in cluster.call_each(&witnesses, &request, ACTION_TIME) {
        let name = cluster.node.config.name(slot);
        reply.inspect_err(|it| log::info!("job {}: no stream on {name}: {it}", job.job)).ok()?;
    }
    Some(Live { stream, announcement: Timer::after(cluster.node.time(ANNOUNCE_TIME)) })
}

/// The open stream of a job, unless this daemon knows that the record has its last checkpoint.
pub(super) fn abandoned(job: &JobRecord, live: Option<&Live>) -> Option<Stream> {
    job.checkpoints.open_stream().filter(|it| live.is_none_or(|live| live.stream != *it))
}

/// Whether the checkpoint `new` can be committed in a stream.
///
/// The record on disk lags behind the stream, and must still show which part of the log is valid.
pub(super) fn takes(cluster: &Cluster, job: &JobRecord, live: &Live, new: &Stored) -> bool {
    let is_continued = |last: &Stored| {
        last.file == new.file
            && last.trees == new.trees
            && last.holders == live.stream.witnesses
            && (last.log.generation, last.log.start) == (new.log.generation, new.log.start)
    };
    job.checkpoints.stream == Some(live.stream)
        && job.checkpoints.last.as_ref().is_some_and(is_continued)
        && is_allowed(cluster, job)
}

/// Has both witnesses sync and note a checkpoint, whose new bytes begin at `start`.
pub(super) fn append(
    cluster: &Arc<Cluster>,
    (job, stream): (u32, Stream),
    (new, start): (&Stored, u64),
    writer: &mut Writer,
) -> Result<()> {
    let (handle, copy) = (cluster.clone(), new.clone());
    let wait = notes::meanwhile(move || copies::send_noted(&handle, (job, stream), &copy, start));
    notes::add(&cluster.node, (job, stream), new, || writer.sync()).and(wait())
}

/// Where a job continues.
pub(super) struct Sealed {
    job: u32,
    /// For the record of the next run.
    pub(super) stream: Option<Stream>,
    /// The checkpoint that is going to be restored, unless it is damaged or unfinished.
    pub(super) expected: Stored,
    choice: Choice<Stored>,
    /// Whether the user could still choose an earlier checkpoint.
    has_previous: bool,
}

/// Ends the stream of a job, if it has one. Returns `None` if it has no checkpoint.
pub(super) fn seal(cluster: &Arc<Cluster>, record: &JobRecord, by_hand: bool) -> Option<Sealed> {
    let (job, mut known) = (record.job, record.checkpoints.clone());
    if let Some(granted) = grants::tandem_checkpoints(cluster, record) {
        known.catch_up(granted);
    }
    let recorded = known.last.clone()?;
    let [choice, widest] = match known.open_stream() {
        None => {
            let (candidates, bound) = (vec![recorded.clone()], recorded.number);
            let choice = Choice { candidates, bound, is_final: true };
            [choice.clone(), choice]
        }
        Some(stream) => {
            let request = SealStream { job, stream };
            let replies = cluster.call_each(&stream.witnesses, &request, 3 * QUERY_TIME);
            let answer = |index: usize| match &replies[index] {
                (_, Ok(Some(notes))) => Answer::Sealed(notes.clone()),
                (slot, Err(_)) if cluster.node.config.node(*slot).is_some() => Answer::Silent,
                _ => Answer::Blank,
            };
            [by_hand, true].map(|by_hand| choose(&recorded, &[answer(0), answer(1)], by_hand))
        }
    };
    let expected = choice.candidates.first().cloned().unwrap_or(recorded);
    let has_previous = widest.candidates.len() > choice.candidates.len();
    Some(Sealed { job, stream: known.stream.map(Stream::closed), expected, choice, has_previous })
}

impl Sealed {
    /// Whether a witness has shown that the `expected` checkpoint has all the released output.
    pub(super) fn is_confirmed(&self) -> bool {
        !self.choice.candidates.is_empty()
    }

    /// Opens a verified copy of a checkpoint that has all the released output.
    pub(super) fn obtain(
        &self,
        cluster: &Cluster,
        progress: Progress<'_>,
    ) -> Result<(Stored, Reader), Missing> {
        let (job, bound) = (self.job, self.choice.bound);
        for stored in &self.choice.candidates {
            let reader = match copies::obtain(cluster, job, stored, progress) {
                Err(Missing::ForGood) => continue,
                reader => reader?,
            };
            if stored.number < bound {
                let why = format!("checkpoint {bound} looks unfinished; using the one before");
                let (kind, job) = (EventKind::RestoreRefused.into(), Some(job));
                cluster.node.note(EventRow { kind, job, object: Some(why), ..EventRow::default() });
            }
            return Ok((stored.clone(), reader));
        }
        Err(match self.choice.is_final {
            true if self.has_previous => Missing::InDoubt(job),
            true => Missing::ForGood,
            false => Missing::ForNow(anyhow!("a node that knows which one it is does not respond")),
        })
    }
}
