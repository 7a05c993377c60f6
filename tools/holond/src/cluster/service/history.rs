//! The versions of a service's settings, and which of them have worked.

use crate::cluster::record::{JobRecord, JobState};
use crate::host::users::Account;
use holon_api::request::RunSpec;
use holon_api::service::Health;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// What a rollback needs, and what tells the clients of updates their outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    /// Counts the changes of the settings, including rollbacks.
    pub(crate) version: u32,
    /// Whether the present settings have yet to work.
    pub(crate) is_untried: bool,
    /// Set while an update is on trial.
    pub(crate) fallback: Option<Box<Fallback>>,
    /// The versions that the latest rollback has undone, and the failure that caused it.
    pub(crate) undone: Option<(Range<u32>, String)>,
}

/// The last settings that have worked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fallback {
    pub(crate) version: u32,
    pub(crate) spec: RunSpec,
    pub(crate) account: Account,
}

/// What has become of one version of the settings.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    OnTrial,
    /// It has worked, and a later update has replaced it.
    Replaced,
    Undone(&'a str),
    /// It stays, whether it works or not.
    Kept,
}

impl History {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Why the latest update was rolled back, if it was.
    pub(super) fn rolled_back(&self) -> Option<&str> {
        let (versions, why) = self.undone.as_ref()?;
        (versions.end == self.version).then_some(why.as_str())
    }

    pub(crate) fn verdict(&self, version: u32) -> Verdict<'_> {
        match (&self.undone, &self.fallback) {
            (Some((versions, why)), _) if versions.contains(&version) => Verdict::Undone(why),
            (_, Some(fallback)) if fallback.version < version => Verdict::OnTrial,
            (_, Some(_)) => Verdict::Replaced,
            (_, None) => Verdict::Kept,
        }
    }
}

impl JobRecord {
    /// Whether it is an active service that runs, and passes its check if it has one.
    pub(crate) fn works(&self) -> bool {
        self.state() == JobState::Running
            && self.service.as_ref().is_some_and(|it| {
                it.mode.is_active()
                    && matches!(it.health_in(self.state()), Health::Healthy | Health::Unchecked)
            })
    }

    /// The settings to return to if an update of this record fails. The data of a service that is
    /// stopped or in maintenance may have been converted, so that its old settings could harm it.
    pub(crate) fn fallback(&self) -> Option<Box<Fallback>> {
        let history = &self.service.as_ref().filter(|it| it.mode.is_active())?.history;
        history.fallback.clone().or_else(|| {
            let spec = self.spec.as_deref().filter(|_| !history.is_untried || self.works())?;
            let (version, account) = (history.version, self.command_account());
            Some(Box::new(Fallback { version, spec: spec.clone(), account }))
        })
    }
}
