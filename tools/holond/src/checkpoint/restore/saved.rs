//! Reads all sections of a checkpoint, and checks them before anything is changed.

use super::processes::Processes;
use super::{device, refused, rights};
use crate::checkpoint::sections;
use crate::checkpoint::Checkpoints;
use crate::cluster::record::JobRecord;
use crate::host::mounts::{self, NfsMount};
use crate::host::rights::as_user;
use crate::host::users::Account;
use crate::job::address;
use crate::job_files::carry::restore::Files;
use crate::job_files::digest::{path_of, Cache};
use crate::job_files::libraries::restore::Software;
use crate::job_files::software::needs::{self, Located};
use crate::job_files::stubs::Continuity;
use crate::job_files::{kernel_state, Audience, Progress};
use crate::transfer::terminal;
use anyhow::{ensure, Context, Result};
use holon_api::arg::shortened;
use holon_api::request::Limit;
use holon_api::ApiError;
use holon_checkpoint_file::Reader;

const HOSTNAME_LEN_MAX: usize = 64;
const MOUNTS_MAX: usize = 1024;

/// A checkpoint whose sections are valid. The file is read again only for the content of files and
/// memory, so its owner gains nothing by changing it.
pub(super) struct Saved<'a> {
    pub(super) reader: &'a Reader,
    pub(super) audience: Audience,
    pub(super) job: sections::Job,
    pub(super) processes: Processes,
    pub(super) located: Located,
    pub(super) software: Software,
    pub(super) files: Files,
    pub(super) state: kernel_state::stored::Saved,
    pub(super) continuity: Continuity,
    pub(super) terminal: Option<terminal::State>,
}

impl<'a> Saved<'a> {
    /// Reads a file whose job uses the software of this node.
    pub(super) fn read(digests: &Cache, reader: &'a Reader, account: &Account) -> Result<Self> {
        let kind = (Audience::User, Located::default());
        Self::read_with(digests, reader, account, kind, &|job| Processes::read(reader, job))
    }

    /// Reads an exported file, and fetches its installation if another node has saved it.
    pub(super) fn read_exported(
        it: &Checkpoints,
        reader: &'a Reader,
        account: &Account,
        progress: Progress<'_>,
    ) -> Result<Self> {
        let named = reader.optional_section(needs::SECTION)?.unwrap_or_default();
        let is_here = read_job(reader)?.node == it.node.name();
        let located = needs::import(&it.files, named, (account, is_here), progress);
        let (kind, digests) = ((Audience::User, located), &it.files.digests);
        Self::read_with(digests, reader, account, kind, &|job| Processes::read(reader, job))
    }

    /// Reads one of the cluster's own checkpoints, whose software this node must have.
    pub(super) fn read_trusted(
        it: &Checkpoints,
        reader: &'a Reader,
        account: &Account,
    ) -> Result<Self> {
        let software = reader.optional_section(needs::SECTION)?.unwrap_or_default();
        let kind = (Audience::Cluster, needs::locate(&it.files, &software, account)?);
        Self::read_with(&it.files.digests, reader, account, kind, &|job| {
            Processes::read(reader, job)
        })
    }

    /// Reads a stored checkpoint that a lender may have written. It is confined like an exported
    /// file, and also to what the job had when it was started.
    pub(super) fn read_untrusted(
        it: &Checkpoints,
        reader: &'a Reader,
        job: &JobRecord,
    ) -> Result<Self> {
        let account = job.command_account();
        ensure!(account.sandbox.is_some(), "the record of the job has no sandbox");
        let mut saved = Self::read(&it.files.digests, reader, &account)?;
        saved.job.node = it.node.config.name(job.home);
        saved.files.bind(&it.files, job)?;
        saved.confine(&account, &job.limits).map(|()| saved)
    }

    pub(super) fn read_with(
        digests: &Cache,
        reader: &'a Reader,
        account: &Account,
        (audience, located): (Audience, Located),
        read_processes: &dyn Fn(&sections::Job) -> Result<Processes>,
    ) -> Result<Self> {
        let job = read_job(reader)?;
        let terminal = reader.optional_section::<terminal::State>(sections::TERMINAL)?;
        let is_isolated = job.nfs.is_empty()
            && job.unused_nfs.is_empty()
            && job.addresses.is_empty()
            && terminal.is_none();
        ensure!(
            account.sandbox.is_none() || is_isolated,
            "a job in a sandbox cannot have NFS mounts, an address or a terminal"
        );
        Ok(Self {
            reader,
            audience,
            processes: read_processes(&job)?,
            files: Files::read(reader, account, audience)?,
            software: Software::read(reader, digests, account, audience, &located.software)?,
            located,
            state: kernel_state::stored::Saved::read(reader)?,
            continuity: Continuity::read(reader)?,
            terminal,
            job,
        })
    }

    /// Takes away whatever a new program of `account` with these limits would not have.
    pub(super) fn confine(&mut self, account: &Account, limits: &[Limit]) -> Result<()> {
        if rights::is_unrestricted(account) {
            return Ok(());
        }
        self.terminal.iter_mut().try_for_each(|state| state.confine(account))?;
        self.state.confine(account)?;
        self.processes.confine(account, limits)
    }

    /// Checks that this node has what the job needs.
    pub(super) fn check_node(&self, it: &Checkpoints, account: &Account) -> Result<(), ApiError> {
        let check = || {
            self.processes.check(device(it)?, self.reader, account)?;
            self.nfs_mounts(account)?;
            address::check_reachable(&self.job.addresses)?;
            self.software.check_space(account.tenant_disk().as_ref().unwrap_or(&it.node.state_dir))
        };
        let fix = format!("restore it on another node; it was saved on {}", self.job.node);
        check().map_err(|error| refused(error).fix(fix))
    }

    /// This node's mounts of the job's NFS directories.
    pub(super) fn nfs_mounts(&self, account: &Account) -> Result<Vec<NfsMount>> {
        let wanted = &Vec::from_iter(self.job.nfs.iter().chain(&self.job.unused_nfs));
        // Looking at a directory lets an automounter mount it.
        as_user(account, || {
            wanted.iter().for_each(|it| drop(std::fs::metadata(path_of(&it.path).join("."))));
            Ok(())
        })?;
        let is_same = |ours: &NfsMount, saved: &sections::Nfs| {
            ours.path() == path_of(&saved.path) && ours.source == saved.source
        };
        let ours = mounts::nfs_of("self")?;
        for saved in &self.job.nfs {
            let (source, path) = (&saved.source, path_of(&saved.path));
            let found = ours.iter().find(|it| is_same(it, saved));
            let found = found.with_context(|| format!("{source:?} is not mounted at {path:?}"))?;
            ensure!(saved.is_read_only || !found.is_read_only(), "{path:?} is read-only here");
        }
        let as_saved = |it: NfsMount| {
            let saved = wanted.iter().find(|saved| is_same(&it, saved))?;
            Some(it.read_only_if(saved.is_read_only))
        };
        Ok(ours.into_iter().filter_map(as_saved).collect())
    }
}

/// Its texts go into the job table of every node, and to the terminals of other users.
fn read_job(reader: &Reader) -> Result<sections::Job> {
    let mut job: sections::Job = reader.section(sections::JOB)?;
    let is_host = |it: &str| it.len() <= HOSTNAME_LEN_MAX && !it.contains(char::is_control);
    let is_valid = is_host(&job.hostname)
        && is_host(&job.node)
        && job.nfs.len() + job.unused_nfs.len() <= MOUNTS_MAX
        && job.main_pid.cast_signed() > 1
        && job.status.is_none_or(|it| u8::try_from(it).is_ok());
    ensure!(is_valid, "its description of the job is invalid");
    job.command = shortened(job.command).replace(char::is_control, "?");
    Ok(job)
}
