//! Derives the bonds between services from their settings `with` and `apart`.

use super::label;
use crate::cluster::record::JobRecord;
use crate::cluster::service::named;
use crate::cluster::Cluster;
use holon_api::service::Setting;
use holon_api::{ApiError, Code};
use std::collections::{BTreeMap, BTreeSet};

/// The settings that bind the services of one user: that user's own, and root's. Each works in both
/// directions, but root's services are bound only by root's, so nobody can steer another's service.
#[derive(Default)]
pub(super) struct Relations {
    with: BTreeMap<u32, BTreeSet<u32>>,
    apart: BTreeMap<u32, BTreeSet<u32>>,
}

impl Relations {
    pub(super) fn of(records: &[&JobRecord], user: u32) -> Self {
        let mut all = Self::default();
        for record in records {
            let settings = record.live_service().map(|it| &it.settings);
            let Some(settings) = settings.filter(|it| [0, user].contains(&it.started_by)) else {
                continue;
            };
            for (names, edges) in
                [(&settings.with, &mut all.with), (&settings.apart, &mut all.apart)]
            {
                for other in
                    names.iter().filter_map(|it| named(records.iter().copied(), record, it))
                {
                    edges.entry(record.job).or_default().insert(other.job);
                    edges.entry(other.job).or_default().insert(record.job);
                }
            }
        }
        all
    }

    /// A service, and all that a chain of `with` ties to it.
    fn group(&self, job: u32) -> BTreeSet<u32> {
        let (mut group, mut todo) = (BTreeSet::from([job]), vec![job]);
        while let Some(job) = todo.pop() {
            todo.extend(self.with.get(&job).into_iter().flatten().filter(|it| group.insert(**it)));
        }
        group
    }

    /// The pairs of a member of `group` and a service that it avoids.
    fn avoided<'a>(&'a self, group: &'a BTreeSet<u32>) -> impl Iterator<Item = (u32, u32)> + 'a {
        group.iter().flat_map(|job| self.apart.get(job).into_iter().flatten().map(|it| (*job, *it)))
    }

    /// For each service that this one is bound to, whether they belong together.
    pub(super) fn bonds(&self, job: u32) -> BTreeMap<u32, bool> {
        let (group, mut bonds) = (self.group(job), BTreeMap::new());
        for (_, other) in self.avoided(&group) {
            if !bonds.contains_key(&other) {
                bonds.extend(self.group(other).into_iter().map(|it| (it, false)));
            }
        }
        // Root's settings can contradict a user's earlier ones. `with` wins then.
        bonds.extend(group.into_iter().map(|it| (it, true)));
        bonds.remove(&job);
        bonds
    }

    /// Two services of this one's group that also have to be apart.
    pub(super) fn contradiction(&self, job: u32) -> Option<(u32, u32)> {
        let group = self.group(job);
        let pair = self.avoided(&group).find(|(_, other)| group.contains(other));
        pair
    }
}

/// Calls `look` with the live services, among which `new` replaces its previous version.
pub(super) fn with_records<T>(
    cluster: &Cluster,
    new: Option<&JobRecord>,
    look: impl FnOnce(&[&JobRecord]) -> T,
) -> T {
    let state = cluster.state();
    let is_kept =
        |it: &&JobRecord| it.live_service().is_some() && new.is_none_or(|new| new.job != it.job);
    look(&Vec::from_iter(state.jobs.all().filter(is_kept).chain(new)))
}

/// Describes a contradiction in the settings that bind a service.
pub(super) fn contradiction(
    records: &[&JobRecord],
    relations: &Relations,
    job: u32,
) -> Option<String> {
    let name = |job: u32| {
        let name = records.iter().find(|it| it.job == job).and_then(|it| it.name.as_deref());
        // A new service has no number yet.
        if job == 0 {
            name.unwrap_or("the new service").into()
        } else {
            label(job, name)
        }
    };
    let (one, other) = relations.contradiction(job)?;
    Some(format!(
        "`with` puts {} and {} on one node, but `apart` separates them",
        name(one),
        name(other)
    ))
}

/// Refuses new settings that contradict themselves or those of other services.
pub(crate) fn check_relations(cluster: &Cluster, new: &JobRecord) -> Result<(), ApiError> {
    let Some(service) = &new.service else { return Ok(()) };
    let settings = &service.settings;
    let found = with_records(cluster, Some(new), |records| {
        contradiction(records, &Relations::of(records, settings.started_by), new.job)
    });
    let setting = if settings.apart.is_empty() { Setting::With } else { Setting::Apart };
    found.map_or(Ok(()), |why| {
        Err(ApiError::new(Code::RunFailed, "cannot place the service", why)
            .fix("remove one of these settings; `clusterctl service show NAME` prints them")
            .about(setting))
    })
}
