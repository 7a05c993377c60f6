//! Keeps the addresses of this home's services reachable, and fails a run whose link has failed.
//!
//! One thread compares the job table with what it has set up. A start, a move, a takeover and a
//! restart of the daemon therefore need no code of their own.

use super::hook::{Hook, HOOK_TIME};
use super::local::{self, Pair};
use super::{check_carrier, flags_of, inside, interfaces, ip, parent, INTERFACE};
use crate::cluster::failover::siting;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::cgroup::Instance;
use crate::host::tasks;
use crate::job::init_handle::InitHandle;
use crate::job::Jobs;
use anyhow::{bail, ensure, Result};
use ipnet::IpNet;
use nix::net::if_::InterfaceFlags;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

const CHECK_TIME: Duration = Duration::from_secs(1);
/// A link may be down for this long, which covers a renegotiation, or `ifdown` and `ifup`.
const FLAP_TIME: Duration = Duration::from_secs(10);
/// The longest pause between two attempts to set up a veth pair.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);

/// Starts the thread.
pub(crate) fn watch(jobs: &Arc<Jobs>) -> std::io::Result<()> {
    let jobs = jobs.clone();
    std::thread::Builder::new().name("addresses".into()).spawn(move || run(&jobs)).map(drop)
}

fn run(jobs: &Arc<Jobs>) {
    let news = jobs.cluster.state().jobs.watch_if(JobRecord::is_service);
    let mut stays = BTreeMap::<Instance, Stay>::new();
    loop {
        let is_ours = |it: &&JobRecord| {
            it.home == jobs.node.own()
                && it.is_service()
                && !it.addresses.is_empty()
                && !it.state().is_over()
        };
        let ours: Vec<_> = jobs.cluster.state().jobs.all().filter(is_ours).cloned().collect();
        let with_init = ours.iter().filter_map(|it| Some((it, jobs.inits.get(it.job)?)));
        let here: Vec<_> =
            with_init.filter(|(it, init)| init.instance.restarts == it.restarts()).collect();
        stays.retain(|instance, _| here.iter().any(|(_, init)| init.instance == *instance));
        for (record, init) in here {
            let stay = stays.entry(init.instance).or_insert_with(|| Stay::new(init, record));
            if stay.checked.is_none_or(|at| at.elapsed() >= CHECK_TIME) {
                stay.checked = Some(Instant::now());
                stay.tend(jobs, record);
            }
        }
        // A timeout is as good as news, and the table never drops a watcher that listens.
        let _ = if ours.is_empty() { news.recv().ok() } else { news.recv_timeout(CHECK_TIME).ok() };
    }
}

/// One run of a service on this node.
struct Stay {
    init: Arc<InitHandle>,
    /// During an update, the record already has those of the next run.
    addresses: Vec<IpNet>,
    checked: Option<Instant>,
    routing: Option<Routing>,
    /// Whether systemd was told to delete the veth pair.
    is_bound: bool,
    hook: Hook,
    /// Whether the last check has found a working parent, but no interface in the service.
    may_repair: bool,
    outage: Option<Outage>,
}

impl Drop for Stay {
    fn drop(&mut self) {
        local::disconnect(self.init.pid);
    }
}

impl Stay {
    fn new(init: Arc<InitHandle>, record: &JobRecord) -> Self {
        let (addresses, hook) = (record.addresses.clone(), Hook::default());
        Self {
            init,
            addresses,
            checked: None,
            routing: None,
            is_bound: false,
            hook,
            may_repair: false,
            outage: None,
        }
    }

    fn tend(&mut self, jobs: &Arc<Jobs>, record: &JobRecord) {
        let Ok(own) = interfaces() else { return };
        self.route(local::pairs(&own, &self.addresses));
        let parent = parent(&own, &self.addresses);
        if let (Some(path), Ok(parent)) = (&jobs.node.config.address_hook, &parent) {
            self.hook.poll(path, parent, &self.addresses, jobs.node.time(HOOK_TIME));
        }
        // A change of the record would disturb a start or a move.
        if record.state() != JobState::Running || record.moving_to.is_some() {
            return;
        }
        let Err(error) = self.check_link(jobs, parent) else {
            // A hook that fails would probably fail on the next node too, so it is only reported.
            self.outage = None;
            return report(jobs, record, self.hook.problem());
        };
        let (why, flap) = (format!("{error:#}"), jobs.node.time(FLAP_TIME));
        let outage = self.outage.get_or_insert_with(|| Outage::new(Instant::now(), flap));
        if outage.ends_run(Instant::now(), || has_other_place(jobs, record)) {
            jobs.supervisor().on_failure(record, format!("its link failed: {why}"));
        } else if outage.is_lasting {
            report(jobs, record, Some(why));
        }
    }

    /// Sets up the veth pair, unless this daemon or an earlier one has. A failure affects only the
    /// clients on this node.
    fn route(&mut self, pairs: Vec<Pair>) {
        let (instance, pid) = (self.init.instance, self.init.pid);
        let routing = self.routing.get_or_insert_with(|| Routing::new(pairs.clone()));
        if !routing.is_due(&pairs, Instant::now(), || local::is_routed(pid, &pairs)) {
            return;
        }
        let made = local::connect(pid, &pairs);
        routing.note(pairs, made.is_ok(), Instant::now());
        if let Err(error) = made {
            log::warn!("this node cannot reach the address of job {}: {error:#}", instance.job);
        }
        if !std::mem::replace(&mut self.is_bound, true) {
            tasks::spawn(move || {
                if let Err(error) = local::bind_to_scope(instance, pid) {
                    log::warn!("job {}: {error:#}", instance.job);
                }
            });
        }
    }

    /// Fails unless the service's interface works. The kernel deletes that with its parent, so it
    /// is created again once there is a new parent, which keeps the service's connections.
    fn check_link(&mut self, jobs: &Jobs, parent: Result<&str>) -> Result<()> {
        let may_repair = std::mem::take(&mut self.may_repair);
        let (job, pid) = (self.init.instance.job, self.init.pid);
        check_carrier(parent?)?;
        if let Some(flags) = inside(pid, || flags_of(INTERFACE))? {
            let is_running = flags.contains(InterfaceFlags::IFF_RUNNING);
            ensure!(is_running, "its {INTERFACE} is down; run `clusterctl service restart {job}`");
            return Ok(());
        }
        if !may_repair {
            // The default route, which the service inherits, comes after the parent's address.
            self.may_repair = true;
            bail!("it has lost its interface {INTERFACE}");
        }
        log::info!("job {job} has lost its interface; creating it again");
        // The veth pair could not be set up without it, and need not wait for its next attempt.
        self.routing = None;
        // The namespace must keep its gate meanwhile.
        jobs.inits.with(job, |slot| {
            ensure!(slot.get().is_some_and(|it| it.pid == pid), "its run has ended");
            // The module announces the address on the interface that was created first.
            local::disconnect(pid);
            super::connect(&jobs.node, pid, &self.addresses).inspect_err(|_| {
                let _ = inside(pid, || ip(&["link", "delete", "dev", INTERFACE]));
            })
        })
    }
}

/// Publishes why the service cannot be reached, if that has changed.
fn report(jobs: &Jobs, seen: &JobRecord, why: Option<String>) {
    let problem = why.map(|why| format!("on {}: {why}", jobs.node.name()));
    let is_news = seen.service.as_ref().is_some_and(|it| it.link_problem != problem);
    if is_news && jobs.cluster.job(seen.job).as_ref() == Some(seen) {
        log::info!("job {}: {}", seen.job, problem.as_deref().unwrap_or("its address works again"));
        jobs.cluster.change_job(seen.job, |it| it.change_service(|it| it.link_problem = problem));
    }
}

fn has_other_place(jobs: &Jobs, record: &JobRecord) -> bool {
    !record.is_in_maintenance()
        && jobs.cluster.has_quorum()
        && siting::for_drain(&jobs.cluster).get(&record.job).is_some_and(Result::is_ok)
}

/// Decides when to set up the veth pair.
struct Routing {
    /// What it was last set up for.
    pairs: Vec<Pair>,
    /// When that has failed, and the pause until the next attempt. The kernel refuses a route whose
    /// source is missing, or is an IPv6 address that is still being checked for duplicates.
    failure: Option<(Instant, Duration)>,
}

impl Routing {
    fn new(pairs: Vec<Pair>) -> Self {
        Self { pairs, failure: None }
    }

    fn is_due(&self, pairs: &[Pair], now: Instant, is_routed: impl FnOnce() -> bool) -> bool {
        match self.failure {
            _ if self.pairs != pairs => true,
            Some((at, pause)) => now >= at + pause,
            None => !pairs.is_empty() && !is_routed(),
        }
    }

    fn note(&mut self, pairs: Vec<Pair>, has_worked: bool, now: Instant) {
        let last = self.failure.filter(|_| self.pairs == pairs);
        let pause = last.map_or(CHECK_TIME, |(_, pause)| RETRY_TIME_MAX.min(pause * 2));
        (self.pairs, self.failure) = (pairs, (!has_worked).then_some((now, pause)));
    }
}

/// Decides when the loss of its link ends a run. That helps only if another node has the link.
struct Outage {
    flap: Duration,
    next_review: Instant,
    /// Whether it is more than a flap.
    is_lasting: bool,
    /// Whether the last review has found no other place.
    was_alone: bool,
}

impl Outage {
    fn new(now: Instant, flap: Duration) -> Self {
        Self { flap, next_review: now + flap, is_lasting: false, was_alone: false }
    }

    /// The ports of a switch do not return all at once, so a place that is new has to last until
    /// the next review.
    fn ends_run(&mut self, now: Instant, has_place: impl FnOnce() -> bool) -> bool {
        if now < self.next_review {
            return false;
        }
        (self.next_review, self.is_lasting) = (now + self.flap, true);
        let was_alone = std::mem::replace(&mut self.was_alone, !has_place());
        !was_alone && !self.was_alone
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of an outage in which the run ends.
    fn end(has_place: impl Fn(u64) -> bool) -> Option<u64> {
        let start = Instant::now();
        let mut outage = Outage::new(start, FLAP_TIME);
        (0..600).find(|at| outage.ends_run(start + Duration::from_secs(*at), || has_place(*at)))
    }

    #[test]
    fn a_route_that_is_refused_is_tried_again_until_it_works() {
        let pairs: Vec<Pair> = vec![([192, 0, 2, 7].into(), [192, 0, 2, 1].into())];
        let (start, mut routing) = (Instant::now(), Routing::new(pairs.clone()));
        let (mut attempts, mut is_routed) = (Vec::new(), false);
        for second in 0..600 {
            let now = start + Duration::from_secs(second);
            if routing.is_due(&pairs, now, || is_routed) {
                attempts.push(second);
                is_routed = second > 150;
                routing.note(pairs.clone(), is_routed, now);
            }
        }
        assert_eq!(attempts, [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert!(routing.is_due(&[], start, || true), "the node has lost its address");
    }

    #[test]
    fn a_run_outlasts_a_flap_but_not_the_loss_of_its_link() {
        assert_eq!(end(|_| true), Some(10));
    }

    #[test]
    fn a_run_stays_while_no_node_has_the_link() {
        assert_eq!(end(|_| false), None);
        assert_eq!(end(|at| (55..65).contains(&at)), None);
        assert_eq!(end(|at| at >= 60), Some(70));
    }
}
