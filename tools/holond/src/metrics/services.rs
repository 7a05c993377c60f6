//! The metrics of services and mirrors. Every node reports all of them, so that their series do not
//! disappear with a node.

use crate::cluster::condition;
use crate::cluster::Cluster;
use crate::service::notify;
use holon_api::id::job_name;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Gauges = Family<Vec<(&'static str, String)>, Gauge>;

/// `mirrors` has the number of good copies of each.
pub(super) fn register(all: &mut Registry, cluster: &Cluster, mirrors: Vec<(String, u32)>) {
    let [up, failures, copies]: [Gauges; 3] = Default::default();
    let state = cluster.state();
    for record in state.jobs.all().filter(|it| notify::is_tended(it)) {
        let Some(service) = &record.service else { continue };
        // The page is public, and its encoder does not escape values.
        let is_public = |name: &String| service.settings.started_by == 0 && job_name(name).is_ok();
        let name = record.name.clone().filter(is_public);
        let id = record.job.to_string();
        let labels = vec![("service", name.unwrap_or_else(|| id.clone())), ("id", id)];
        up.get_or_create(&labels).set(notify::works(&state, record).into());
        failures.get_or_create(&labels).set(service.failures.into());
    }
    drop(state);
    for (name, count) in mirrors {
        copies.get_or_create(&vec![("volume", name)]).set(count.into());
    }
    all.register("service_up", "Whether a service is known to work", up);
    all.register("service_failures", "The runs of a service that have failed in a row", failures);
    all.register("volume_copies", "The copies of a mirror that are current and up", copies);
    let has_problem =
        condition::defect(cluster).is_some() || condition::full_directory(cluster).is_some();
    let problem: Gauge = Gauge::default();
    problem.set(has_problem.into());
    all.register("disk_problem", "Whether holond's disk is full, or fails", problem);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::{JobRecord, JobState};
    use holon_api::service::Mode;

    #[test]
    fn a_service_is_down_without_a_run_or_a_home_unless_it_is_stopped() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        for (job, home, state, started_by, mode) in [
            (1, 0, JobState::Running, 0, Mode::Active),
            (2, 0, JobState::Fenced, 0, Mode::Active),
            (3, 1, JobState::Running, 1000, Mode::Active),
            (4, 0, JobState::Fenced, 0, Mode::Stopped),
        ] {
            let (name, service) = (Some("db".into()), Some(Box::default()));
            let mut record = JobRecord { name, service, ..record(job, home) }.in_state(state);
            record.change_service(|it| (it.settings.started_by, it.mode) = (started_by, mode));
            assert!(cluster.state().jobs.merge(record));
        }
        let (mut all, mut page) = (Registry::default(), String::new());
        register(&mut all, &cluster, vec![("data".into(), 1)]);
        prometheus_client::encoding::text::encode(&mut page, &all).expect("encoded");
        let mut lines = Vec::from_iter(page.lines().filter_map(|it| it.strip_prefix("service_up")));
        lines.sort_unstable();
        let expected = [
            r#"{service="3",id="3"} 0"#,
            r#"{service="db",id="1"} 1"#,
            r#"{service="db",id="2"} 0"#,
        ];
        assert_eq!(lines, expected);
        assert!(page.contains("\nvolume_copies{volume=\"data\"} 1\n"), "{page}");
    }
}
