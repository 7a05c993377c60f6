//! Runs this node's hook for the notices whose attempts the log grants to it.

use super::{hook, is_ready, propose, read, PERIOD};
use crate::cluster::{agreement, Cluster};
use crossbeam_channel::Select;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use holon_cluster_state::notices::{Change, Notice, Ticket, ATTEMPTS_MAX, RUN_S};
use std::path::Path;
use std::time::{Duration, Instant};

/// How long the quorum has to be lost before that is reported, and the pause between attempts.
const OUTAGE_TIME: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Delivery {
    /// Why the hook was last ignored.
    complaint: Option<String>,
    /// The first ticket, and since when this node has seen it.
    seen: Option<(Ticket, Instant)>,
    /// The result of an attempt, until the log has it.
    result: Option<Change>,
    /// When the loss of the quorum is to be reported, and the number of attempts so far.
    outage: Option<(Instant, u32)>,
}

/// The loop of the thread.
pub(super) fn run(cluster: &Cluster) {
    let (changes, mut delivery) = (agreement::watch(cluster), Delivery::default());
    loop {
        let has_hook = delivery.has_hook(cluster);
        delivery.report_outage(cluster, has_hook);
        if is_ready(cluster) && delivery.step(cluster, has_hook).is_none() {
            std::thread::sleep(PERIOD);
        }
        // `recv_timeout` would first yield the CPU four times, every second and on every node.
        let mut select = Select::new();
        select.recv(&changes);
        let _ = select.select_timeout(PERIOD).map(|ready| ready.recv(&changes));
    }
}

fn note(cluster: &Cluster, kind: EventKind, reason: String) {
    cluster.node.note(EventRow { kind: kind.into(), reason: Some(reason), ..EventRow::default() });
}

/// Runs the hook, and returns whether it has succeeded.
fn attempt(cluster: &Cluster, notice: &Notice, id: Option<u64>, number: u32) -> bool {
    let limit = cluster.node.time(Duration::from_secs(RUN_S));
    let Err(error) = hook::run(Path::new(hook::PATH), notice, id, limit) else { return true };
    let reason = format!("attempt {number} of {ATTEMPTS_MAX}: {error:#}");
    note(cluster, EventKind::NotifyFailed, reason);
    false
}

impl Delivery {
    fn has_hook(&mut self, cluster: &Cluster) -> bool {
        let found = hook::exists(Path::new(hook::PATH)).map_err(|error| format!("{error:#}"));
        let previous = std::mem::replace(&mut self.complaint, found.clone().err());
        if let Some(why) = self.complaint.clone().filter(|_| self.complaint != previous) {
            note(cluster, EventKind::NotifyFailed, why);
        }
        found == Ok(true)
    }

    /// Returns `None` if the log has not answered.
    fn step(&mut self, cluster: &Cluster, has_hook: bool) -> Option<()> {
        let (own, up) = (cluster.node.own(), cluster.all_up());
        if let Some(result) = self.result.clone() {
            propose(cluster, result)?;
            self.result = None;
        }
        if read(cluster, |it| it.listeners.contains(&own)) != has_hook {
            propose(cluster, Change::Listen(own, has_hook))?;
        }
        let first = read(cluster, |all| {
            let (ticket, notice) = all.first().filter(|_| has_hook)?.clone();
            Some((ticket, notice, Duration::from_secs(all.delay_s(ticket, own, &up))))
        });
        let Some((ticket, notice, delay)) = first else { return Some(()) };
        self.seen.take_if(|(seen, _)| *seen != ticket);
        let (_, since) = *self.seen.get_or_insert((ticket, Instant::now()));
        let is_due = since.elapsed() >= cluster.node.time(delay);
        if is_due && propose(cluster, Change::Begin(ticket, own))? {
            let ticket = ticket.begun_by(own);
            let has_succeeded = attempt(cluster, &notice, Some(ticket.id), ticket.attempts);
            self.result = Some(Change::End(ticket, has_succeeded));
        }
        Some(())
    }

    /// The log cannot report that it has no quorum, so the first listener of each partition does.
    fn report_outage(&mut self, cluster: &Cluster, has_hook: bool) {
        if cluster.has_quorum() {
            self.outage = None;
            return;
        }
        let next = || Instant::now() + cluster.node.time(OUTAGE_TIME);
        let (due, attempts) = *self.outage.get_or_insert((next(), 0));
        if Instant::now() < due || attempts == ATTEMPTS_MAX {
            return;
        }
        let listeners = read(cluster, |it| it.listeners.clone());
        let responds = |slot: &u32| cluster.state().loads.contains_key(slot);
        let is_first = !listeners.range(..cluster.node.own()).any(responds);
        let message = format!("{} has no quorum, so jobs are not restarted", cluster.node.name());
        let event = EventRow { kind: EventKind::NoQuorum.into(), ..EventRow::default() };
        let notice = hook::notice(&event, 0, &message, None);
        let is_done = !(has_hook && is_first) || attempt(cluster, &notice, None, attempts + 1);
        self.outage = Some((next(), if is_done { ATTEMPTS_MAX } else { attempts + 1 }));
        if attempts == 0 {
            cluster.node.note(event);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_loss_of_the_quorum_is_reported_once() {
        let (cluster, mut delivery) =
            (crate::daemon::tests::daemon().cluster.clone(), Delivery::default());
        let mut events = |is_due: bool| {
            delivery.outage.iter_mut().filter(|_| is_due).for_each(|it| it.0 = Instant::now());
            delivery.report_outage(&cluster, false);
            cluster.node.events.after(0).0.len()
        };
        assert_eq!([false, false, true, true].map(&mut events), [0, 0, 1, 1]);
    }
}
