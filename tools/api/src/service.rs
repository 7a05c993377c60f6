//! The settings and the state of a service. Job records store the settings.

use crate::arg::Arg;
use crate::request::RunSpec;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::path::{Component, Path, PathBuf};

/// The range of each time in the settings.
pub const TIME_MS: RangeInclusive<u64> = 1000..=24 * 3_600_000;
/// The range of [`HealthCheck::failures`].
pub const FAILURES: RangeInclusive<u32> = 1..=1000;

/// The directories that the root of a portable job provides itself.
const PROVIDED: &str = "/.holon /.replaced /bin /dev /etc /lib /lib32 /lib64 /libx32 /opt /proc \
    /run/NetworkManager /run/dbus /run/nscd /run/resolvconf /run/systemd /sbin /sys /tmp /usr \
    /var/lib/sss /var/log/holon /var/run /var/tmp /vol";

/// What a service has in addition to the settings of any job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSpec {
    /// After which exits it is restarted.
    pub policy: Policy,
    /// How to tell whether it works.
    pub health: Option<HealthCheck>,
    /// What it is expected to use.
    pub weight: Weight,
    /// The names of its volumes.
    pub volumes: Vec<String>,
    /// Its further temporary directories.
    pub scratch: Vec<PathBuf>,
    /// How long it may take to exit after `SIGTERM`.
    pub stop_timeout_ms: u64,
    /// The UID of the caller. The daemon sets it.
    pub started_by: u32,
    /// The names of the services that must work before each of its runs begins.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// The names of the services whose node it shares.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
    /// The names of the services whose nodes it avoids.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<String>,
}

impl ServiceSpec {
    /// The settings that name other services.
    pub fn relations(&self) -> [(Setting, &[String]); 3] {
        [(Setting::After, &self.after), (Setting::With, &self.with), (Setting::Apart, &self.apart)]
    }
}

/// A request of `clusterctl service`, for root or for the user who has started the service.
///
/// A change gets the reply `Started` when a majority has stored it, and `Done` when it has taken
/// effect. Each may follow any number of `Progress`. A client that disconnects cancels nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum ServiceRequest {
    /// Returns [`ServiceReply::Settings`].
    Settings {
        /// The service's job.
        job: u32,
    },
    /// Creates a service, or replaces its settings. If these fail, the cluster returns to the last
    /// ones that have worked. The reply may be [`ServiceReply::Outdated`] instead of `Started`.
    Apply {
        /// All settings.
        spec: Box<RunSpec>,
        /// The settings that they were derived from, or `None` for a new service.
        basis: Option<Basis>,
    },
    /// Stops or starts a service, or begins or ends its maintenance.
    SetMode {
        /// The service's job.
        job: u32,
        /// The new mode.
        mode: Mode,
    },
    /// Begins a new run of a service, which becomes [`Mode::Active`].
    Restart {
        /// The service's job.
        job: u32,
    },
    /// Ends a service for good.
    Remove {
        /// The service's job.
        job: u32,
    },
}

/// Identifies one version of a service's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    /// The service's job.
    pub job: u32,
    /// Grows with each change of the settings.
    pub version: u32,
}

/// A reply to a [`ServiceRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "service", rename_all = "kebab-case")]
pub enum ServiceReply {
    /// The present settings.
    Settings {
        /// They include the variables. `uid` has the name of the user, and `on` is not set.
        spec: Box<RunSpec>,
        /// Their version.
        basis: Basis,
    },
    /// Another update, or the creation of the service, has come first, and nothing was changed. The
    /// client has to look the service up again, and to apply its changes to the new settings.
    Outdated,
}

/// What the cluster does for a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// It keeps it running.
    #[default]
    Active,
    /// It only reserves its name, addresses and volumes.
    Stopped,
    /// It provides its namespaces, addresses and volumes, but neither checks it nor starts its
    /// command.
    Maintenance,
}

impl Mode {
    /// As in the JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Stopped => "stopped",
            Self::Maintenance => "maintenance",
        }
    }

    /// Whether it is the default.
    pub fn is_active(&self) -> bool {
        *self == Self::Active
    }
}

/// A setting that only the daemon can check, in the order of its checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Setting {
    /// The name.
    Name,
    /// The first home.
    On,
    /// The services that start before it.
    After,
    /// The services whose node it shares.
    With,
    /// The services whose nodes it avoids.
    Apart,
    /// The volumes.
    Volume,
    /// The user.
    Uid,
    /// The addresses.
    Addr,
    /// The scratch directories.
    Scratch,
    /// The working directory.
    Cwd,
    /// The command.
    Command,
    /// The command of the health check.
    HealthCommand,
    /// One of a later release.
    #[serde(other)]
    Unknown,
}

/// After which exits a service is restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// After any.
    #[default]
    Always,
    /// Unless the status is 0.
    OnFailure,
}

impl Policy {
    /// As on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::OnFailure => "on-failure",
        }
    }
}

/// A command that runs in a service, and exits with status 0 if that works.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The command.
    pub argv: Vec<Arg>,
    /// The pause between two checks.
    pub every_ms: u64,
    /// How long a check may take.
    pub timeout_ms: u64,
    /// How many checks in a row must fail for a restart.
    pub failures: u32,
    /// For how long after the start failures are not counted, unless a check has passed.
    pub grace_ms: u64,
}

/// The resources that a service uses. 0 means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Weight {
    /// In per cent of one CPU.
    pub cpu_percent: u32,
    /// Memory.
    pub memory_bytes: u64,
}

/// Whether a service works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// No check of this run has passed yet.
    #[default]
    Starting,
    /// The last check has passed.
    Healthy,
    /// The last check or the last run has failed.
    Failing,
    /// It runs, and has no check.
    Unchecked,
    /// It will not be restarted.
    Stopping,
}

impl Health {
    /// As in the JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Failing => "failing",
            Self::Unchecked => "unchecked",
            Self::Stopping => "stopping",
        }
    }
}

/// The part of a job's row that describes a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRow {
    /// Whether it works.
    pub health: Health,
    /// How many runs in a row have failed.
    pub failures: u32,
    /// Where and why a run has last failed.
    pub last_failure: Option<String>,
    /// What it is expected to use.
    pub weight: Weight,
    /// What it has been seen to use.
    pub measured: Option<Weight>,
    /// The names of its volumes.
    pub volumes: Vec<String>,
    /// Its further temporary directories.
    pub scratch: Vec<PathBuf>,
    /// What the cluster does for it. Clients of release 0.2.0 cannot decode further values of
    /// `health`, which is `stopping` if it is stopped, and `unchecked` during maintenance.
    pub mode: Mode,
    /// See [`ServiceSpec::after`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// See [`ServiceSpec::with`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub with: Vec<String>,
    /// See [`ServiceSpec::apart`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<String>,
    /// The service that its next run is waiting for, and why, as in "db, which is stopped".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// Why its latest update was rolled back, if it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<String>,
    /// The UID of the user who has started it, and to whom its name belongs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_by: Option<u32>,
}

/// Whether the paths are equal, or one is below the other.
pub fn overlap(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Checks the path of a scratch directory, which follows the `earlier` ones.
pub fn check_scratch(path: &Path, earlier: &[PathBuf]) -> Result<(), String> {
    if !path.is_absolute() || path.components().any(|it| it == Component::ParentDir) {
        return Err(format!("{} is not an absolute path without \"..\"", path.display()));
    }
    let mut taken = PROVIDED.split(' ').map(PathBuf::from).chain(earlier.iter().cloned());
    taken.find(|it| overlap(path, it)).map_or(Ok(()), |it| {
        Err(format!("{} overlaps {}, which the service already has", path.display(), it.display()))
    })
}
