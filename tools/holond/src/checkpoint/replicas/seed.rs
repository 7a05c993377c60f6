//! Fills and replicates the next file of a tandem job while the job is being restored. Its first
//! checkpoint, for which all replies wait, is then an increment.
//!
//! The restored file is not extended, because much of it is garbage, and the old home may have
//! appended other bytes to its copies.

use super::commit;
use super::state::Chain;
use crate::checkpoint::sections::{Processes, PROCESSES};
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::job_files::libraries::save::{SystemFile, SYSTEM_FILES};
use crate::job_files::{carry, kernel_state};
use anyhow::Result;
use holon_checkpoint_file::{Reader, Writer};
use std::sync::Arc;
use std::thread;

/// Runs `restore`, and meanwhile prepares a file for the run `job` if that is in tandem.
pub(super) fn during<T>(
    cluster: &Arc<Cluster>,
    job: &JobRecord,
    reader: &Reader,
    restore: impl FnOnce() -> T,
) -> (T, Option<Chain>) {
    if !job.checkpoints.tandem {
        return (restore(), None);
    }
    let prepare = || {
        commit::prepare(cluster, job, |writer| copy_blocks(reader, writer))
            .inspect_err(|it| log::info!("job {}: cannot prepare a replica: {it:#}", job.job))
    };
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, prepare);
        let result = restore();
        (result, thread.ok().and_then(|it| it.join().ok()?.ok()))
    })
}

/// A checkpoint finds these blocks by their hash, so one that is left out only costs time.
fn copy_blocks(reader: &Reader, writer: &mut Writer) -> Result<()> {
    let mut all = reader.section::<Processes>(PROCESSES)?.memory;
    let software: Vec<SystemFile> = reader.optional_section(SYSTEM_FILES)?.unwrap_or_default();
    all.extend(software.into_iter().filter_map(|it| it.content));
    all.extend(carry::save::contents(reader)?);
    all.extend(kernel_state::stored::contents(reader)?);
    all.iter().try_for_each(|it| reader.read(it, &mut |_, bytes| writer.store(bytes).map(drop)))
}
