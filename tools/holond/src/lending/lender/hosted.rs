//! One job of a tenant: its restore, its checkpoints and its results.

use super::tenant::{self, Open};
use crate::checkpoint::{restore, save};
use crate::cluster::record::{JobRecord, JobState};
use crate::host::users::{account, Account, Denied};
use crate::host::{cgroup, shortage, systemd};
use crate::init::sandbox;
use crate::job_files::{carry, Audience};
use crate::lending::Lending;
use anyhow::{anyhow, bail, ensure, Context, Result};
use holon_api::request::{Limit, Resources, RunSpec};
use holon_api::tenancy::{Sandbox, TenancyReply, Tenant};
use holon_checkpoint_file::{Reader, Writer};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

const WAIT_TIME: Duration = Duration::from_millis(250);
/// A new file is begun when the present one exceeds twice its last checkpoint by this much.
const SLACK_LEN: u64 = 8 << 20;

/// A checkpoint file. The spool has only the part that has not been sent yet.
struct Chain {
    writer: Writer,
    memo: save::Memo,
    sent: u64,
}

impl Chain {
    fn unsent(&mut self) -> TenancyReply {
        let end = self.writer.len();
        TenancyReply::Saved { start: std::mem::replace(&mut self.sent, end), end }
    }
}

/// Kills the job and deletes its files when it is dropped.
pub(super) struct Hosted<'a> {
    it: &'a Lending,
    pub(super) job: u32,
    spool: File,
    chain: Option<Chain>,
    /// Keeps the disk mounted until the job has been removed.
    _tenant: Arc<Open>,
}

impl Drop for Hosted<'_> {
    fn drop(&mut self) {
        tenant::discard(self.it, |record| record.job == self.job);
    }
}

/// Both limits are always set, so that a kernel which cannot enforce them refuses the job.
fn spec(tenant: &Tenant, own: Resources) -> RunSpec {
    let resources = Resources {
        memory_bytes: Some(own.memory_bytes.unwrap_or(u64::MAX).min(tenant.memory_bytes)),
        cpu_percent: Some(own.cpu_percent.unwrap_or(u32::MAX).min(tenant.cpu_percent)),
    };
    // A core dump could be stored outside the tenant's disk.
    let limits = [libc::RLIMIT_CORE, libc::RLIMIT_NICE, libc::RLIMIT_RTPRIO];
    let limits = limits.map(|resource| Limit { resource, soft: 0, hard: 0 }).into();
    // The saved name could be mistaken for that of a local job.
    let name = Some(format!("lent-{:08x}", RandomState::new().hash_one(()) >> 32));
    RunSpec { resources, limits, name, ..RunSpec::default() }
}

impl<'a> Hosted<'a> {
    pub(super) fn start(
        it: &'a Lending,
        open: Arc<Open>,
        (settings, resources): (Sandbox, Resources),
        [checkpoint, spool]: [File; 2],
    ) -> Result<Self> {
        sandbox::check(&settings)?;
        let account = Account {
            denied: Denied { new_privileges: true, capabilities: 0 },
            sandbox: Some(Box::new(settings)),
            is_tenant: true,
            ..account(&open.tenant.uid.to_string())?
        };
        let (reader, spec) =
            (Reader::open(checkpoint, None, &|_, _| ())?, spec(&open.tenant, resources));
        let name = spec.name.clone();
        let process = restore::as_new_job(&it.checkpoints, &reader, account, spec, false, &|_| ());
        let process = process.map_err(|error| {
            tenant::discard(it, |record| record.name == name);
            anyhow!(error.why)
        })?;
        let job = process.context("it has not started")?.job;
        Ok(Self { it, job, spool, chain: None, _tenant: open })
    }

    /// Fails if a limit has affected the job, whose state must then not replace a good checkpoint.
    fn unharmed(&self) -> Result<JobRecord> {
        // A job that ends has its kills recorded before it loses its cgroup, so the order matters.
        let kills = self.it.jobs.inits.get(self.job).map_or(0, |it| cgroup::oom_kills(it.instance));
        let record = self.it.cluster.job(self.job).context("its record has expired")?;
        ensure!(kills == 0 && record.oom_kills().is_empty(), "it has run out of the lent memory");
        shortage::check(self.job).map(|()| record)
    }

    /// Fails if any write-back has failed since the spool was opened. The space of the disk's image
    /// cannot be reserved on every file system.
    fn check_disk(&self) -> Result<()> {
        rustix::fs::syncfs(&self.spool).context("the lender's disk has lost data")
    }

    /// Returns the exit status if the job ends soon.
    pub(super) fn wait(&self) -> Result<Option<u8>> {
        std::thread::sleep(WAIT_TIME);
        let record = self.unharmed()?;
        if !record.state().is_over() {
            // The nodes of its own cluster may have the feature.
            if let Some(why) = record.cpu.waiting_on(self.it.node.own()) {
                bail!("{why}");
            }
            return Ok(None);
        }
        // The job may have caught the `SIGTERM` of a shutdown, and exited with status 0.
        ensure!(!systemd::shutdown_is_near(), "the lender is shutting down");
        let status = record.status().filter(|_| record.state() == JobState::Ended);
        Ok(Some(status.context("it was lost")?.try_into()?))
    }

    fn take_chain(&mut self) -> Result<Chain> {
        if let Some(chain) = self.chain.take() {
            return Ok(chain);
        }
        let writer = Writer::create(Box::new(self.spool.try_clone()?))?;
        Ok(Chain { writer, memo: save::Memo::default(), sent: 0 })
    }

    pub(super) fn save(&mut self, stop: bool) -> Result<TenancyReply> {
        let mut chain = self.take_chain()?;
        let options = save::Options {
            audience: Audience::User,
            requester: 0,
            stop,
            reset_connections: false,
        };
        let saved = save::take(
            &self.it.checkpoints,
            self.job,
            &mut chain.writer,
            &mut chain.memo,
            options,
            &|_| (),
        );
        self.unharmed()?;
        self.check_disk()?;
        let (reply, is_kept) = match saved {
            Ok(saved) => (chain.unsent(), saved.commit.len <= 2 * saved.total_bytes + SLACK_LEN),
            Err(blocked) if chain.writer.is_broken() => return Err(anyhow!(blocked.error.why)),
            Err(blocked) => (TenancyReply::NotSaved { why: blocked.error.why }, true),
        };
        self.chain = is_kept.then_some(chain);
        Ok(reply)
    }

    pub(super) fn save_results(&mut self) -> Result<TenancyReply> {
        let (record, mut chain) = (self.unharmed()?, self.take_chain()?);
        chain.writer.begin();
        carry::save::ended(&self.it.files, &record, &mut chain.writer)?;
        chain.writer.commit()?;
        self.check_disk().map(|()| chain.unsent())
    }
}
