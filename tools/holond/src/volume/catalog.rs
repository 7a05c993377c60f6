//! Reads and changes the volumes in the replicated log.

use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::{agreement, Cluster};
use crate::host::turns::Turns;
use crate::rpc::ACTION_TIME;
use anyhow::{anyhow, bail, ensure, Context, Result};
use holon_api::rows::EventRow;
use holon_api::{ApiError, Code, EventKind};
use holon_cluster_state::volumes::{self, Action, Change, Storage, Volume};
use holon_cluster_state::{Entry, Outcome};
use holon_filetree::publish;
use parking_lot::Mutex;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

/// The directory of what this node knows about volumes until it reboots.
pub(super) const RUN_DIR: &str = "/run/holon/volumes";

/// A volume as this node's copy of the log had it, which may lag.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) name: String,
    pub(super) volume: Volume,
}

/// The files in [`RUN_DIR`] with this extension.
pub(super) fn files(extension: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(RUN_DIR).into_iter().flatten().flatten().map(|it| it.path());
    files.filter(|it| it.extension().is_some_and(|it| it == extension)).collect()
}

/// Fails unless every node can apply the log entries for stamps, growth and repair.
pub(super) fn require_upgrade(cluster: &Cluster) -> Result<()> {
    let Some(slot) = agreement::upgrade::older_node(cluster) else { return Ok(()) };
    let name = cluster.node.config.name(slot);
    bail!("{name} is not known to run this release; start it, or upgrade it")
}

pub(super) fn all(cluster: &Cluster) -> Vec<Named> {
    agreement::read(cluster, |agreed| {
        let valid = agreed.volumes.all().filter(|(name, _)| holon_api::volume::name(name).is_ok());
        valid.map(|(name, it)| Named { name: name.clone(), volume: it.clone() }).collect()
    })
}

pub(super) fn find(cluster: &Cluster, name: &str) -> Result<Named, ApiError> {
    let volume = agreement::read(cluster, |it| it.volumes.get(name).cloned());
    let volume = volume.filter(|_| holon_api::volume::name(name).is_ok());
    volume.map(|volume| Named { name: name.into(), volume }).ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("cannot use volume {name}"), "it does not exist")
            .fix("see `clusterctl volume list`, or create it with `clusterctl volume create`")
    })
}

/// Like [`find`], with every change that was committed before the call.
pub(super) fn latest(cluster: &Cluster, name: &str) -> Result<Named, ApiError> {
    agreement::require(cluster)?;
    agreement::sync(cluster)?;
    find(cluster, name)
}

/// The outcome is unknown after any error other than a [`volumes::Refusal`].
pub(super) fn propose(cluster: &Cluster, change: Change) -> Result<()> {
    match agreement::propose(cluster, Entry::Volume(change))? {
        Outcome::Done => Ok(()),
        Outcome::Volume(refusal) => Err(refusal.into()),
        other => bail!("unexpected outcome in the replicated log: {other:?}"),
    }
}

impl Named {
    pub(super) fn propose(&self, cluster: &Cluster, action: Action) -> Result<()> {
        propose(cluster, Change { name: self.name.clone(), id: self.volume.id, action })
    }

    /// Marks the copy on `node` as stale.
    pub(super) fn exclude(&self, cluster: &Cluster, node: u32) -> Result<()> {
        self.propose(cluster, Action::Exclude { by: cluster.node.own(), node })?;
        self.note_exclusion(cluster, node);
        Ok(())
    }

    /// Logs the event for a copy that has become stale, unless that was planned.
    pub(super) fn note_exclusion(&self, cluster: &Cluster, node: u32) {
        let is_planned = || super::is_in_backup(cluster, &self.name, node) == Some(true);
        if self.volume.stale.is_none() && !is_planned() {
            self.note(cluster, EventKind::VolumeDegraded, node);
        }
    }

    /// Logs an event about the copy on `node`.
    pub(super) fn note(&self, cluster: &Cluster, kind: EventKind, node: u32) {
        let reason = format!("the copy of {} on {}", self.name, cluster.node.config.name(node));
        let event = EventRow { kind: kind.into(), reason: Some(reason), ..EventRow::default() };
        cluster.node.note(event);
    }

    /// The command that makes the copy on `node` the only current one, for use in a message.
    pub(super) fn accept_command(&self, cluster: &Cluster, node: u32, is_older: bool) -> String {
        let (node, flag) = (cluster.node.config.name(node), if is_older { " --older" } else { "" });
        format!("`clusterctl volume accept {} {node}{flag}`", self.name)
    }

    /// Explains why no service can have the volume during a repair.
    pub(super) fn in_repair(&self, cluster: &Cluster) -> String {
        let (node, name) = (cluster.node.config.name(self.volume.node), &self.name);
        format!("it is mounted on {node}; end that with `clusterctl volume unmount {name}`")
    }

    /// The lock that serializes this node's work on the volume's devices.
    pub(super) fn turn(&self) -> Arc<Mutex<()>> {
        static TURNS: LazyLock<Turns> = LazyLock::new(Turns::default);
        TURNS.of(self.volume.id)
    }

    /// Calls `act` during the volume's turn, with every change that was committed before that.
    pub(super) fn during_turn<T>(
        cluster: &Cluster,
        name: &str,
        act: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let turn = latest(cluster, name)?.turn();
        let _turn = turn.try_lock_for(cluster.node.time(ACTION_TIME)).context("it is busy")?;
        act(&mut latest(cluster, name)?)
    }

    /// The device that has the file system.
    pub(super) fn device(&self) -> String {
        match &self.volume.storage {
            Storage::Disk { path } => path.clone(),
            Storage::Mirror(mirror) => format!("/dev/drbd{}", mirror.number),
        }
    }

    /// Checks that a device has the volume's file system, and returns the type of that.
    pub(super) fn identify(&self, path: &str) -> Result<String> {
        let found = super::device::file_system(path)?;
        ensure!(self.volume.file_system.as_ref() == Some(&found), "{path} has another file system");
        Ok(found.kind)
    }

    /// The same for the volume's own device, once that is writable. This also drops the blocks that
    /// were cached while another node could write.
    pub(super) fn file_system(&self) -> Result<String> {
        let (path, name) = (self.device(), &self.name);
        self.identify(&path).map_err(|why| {
            anyhow!(
                "{why:#}; run fsck or restore a backup with `clusterctl volume mount {name} \
                 --device`"
            )
        })
    }

    pub(super) fn key(&self) -> u64 {
        volumes::key(self.volume.id, self.volume.epoch)
    }

    /// A name that no earlier or later volume has.
    pub(super) fn label(&self) -> String {
        format!("holon-{}-{:08x}", self.name, self.volume.id)
    }

    pub(super) fn file(&self, extension: &str) -> PathBuf {
        Path::new(RUN_DIR).join(self.label()).with_extension(extension)
    }

    pub(super) fn write_file(&self, extension: &str, text: &str) -> Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(RUN_DIR)?;
        Ok(publish::replace(&self.file(extension), text.as_bytes(), 0o666)?)
    }

    /// The services that have the volume, including those that wait for a restart.
    pub(super) fn users(&self, cluster: &Cluster) -> Vec<u32> {
        let state = cluster.state();
        let alive =
            state.jobs.all().filter(|it| !it.state().is_over() || it.state() == JobState::Fenced);
        alive.filter(|it| it.volumes().contains(&self.name)).map(|it| it.job).collect()
    }

    /// A service that has the volume, and has not been stopped.
    pub(super) fn active_user(&self, cluster: &Cluster) -> Option<u32> {
        let is_idle = |it: JobRecord| it.is_stopped() && it.state() == JobState::Fenced;
        self.users(cluster).into_iter().find(|job| !cluster.job(*job).is_some_and(is_idle))
    }

    pub(super) fn permits(&self, record: &JobRecord) -> bool {
        let starter = record.service.as_ref().map(|it| it.settings.started_by);
        starter == Some(0) || starter == Some(self.volume.uid)
    }
}

/// Checks that a new or changed service may have its volumes.
pub(crate) fn admit(cluster: &Cluster, record: &JobRecord) -> Result<(), ApiError> {
    for name in record.volumes() {
        let (named, what) = (latest(cluster, name)?, format!("cannot use volume {name}"));
        if !named.permits(record) {
            return Err(ApiError::new(Code::Permission, what, "it belongs to another user")
                .fix("ask root to start the service, or to create a volume with --uid"));
        }
        if let Some(job) = named.users(cluster).into_iter().find(|job| *job != record.job) {
            return Err(ApiError::new(Code::Refused, what, format!("job {job} uses it"))
                .fix("end that job, or choose another volume"));
        }
    }
    Ok(())
}

/// The mirrors that have a copy on a node.
pub(crate) fn on_node(cluster: &Cluster, slot: u32) -> Vec<String> {
    let there = all(cluster).into_iter().filter(|it| it.volume.storage.sides(slot).is_some());
    there.map(|it| it.name).collect()
}
