//! Quorum queries, based on the membership and on which nodes are connected.

use crate::cluster::Cluster;
use std::time::Duration;

impl Cluster {
    /// All nodes that are up and have a vote.
    pub(crate) fn voters(&self) -> Vec<u32> {
        let mut up = self.all_up();
        let state = self.state();
        up.retain(|slot| state.membership.has_vote(*slot));
        up
    }

    /// Whether these nodes are a quorum.
    pub(crate) fn is_majority(&self, slots: &[u32]) -> bool {
        self.state().membership.is_majority(slots)
    }

    /// Whether the nodes that are up are a quorum.
    pub(crate) fn has_quorum(&self) -> bool {
        self.is_majority(&self.all_up())
    }

    /// Whether this node has exchanged state with a quorum.
    pub(crate) fn is_synced(&self) -> bool {
        let mut synced: Vec<u32> = self.state().synced.iter().copied().collect();
        synced.push(self.node.own());
        self.is_majority(&synced)
    }

    /// Whether the unreachable nodes, counting `absent` among them, could form a quorum. Nodes that
    /// have announced their departure do not count.
    pub(crate) fn others_may_decide(&self, absent: impl IntoIterator<Item = u32>) -> bool {
        let mut up = self.all_up();
        absent.into_iter().for_each(|absent| up.retain(|slot| *slot != absent));
        let state = self.state();
        let left: Vec<u32> = state.left.iter().copied().collect();
        state.membership.others_may_decide(&up, &left)
    }

    /// For how long every machine that may run this home's jobs has been disconnected; `None` if
    /// one is connected. Such a machine may have been removed from nodes.toml or replaced.
    pub(crate) fn home_down_for(&self, slot: u32) -> Option<Duration> {
        let state = self.state();
        let members = &state.membership;
        let is_heard = slot == self.node.own() || state.up.contains(&slot);
        if is_heard || state.removed.contains(&slot) || members.changes_hands(slot) {
            return None;
        }
        let down_since = state.down_since.get(&slot).copied();
        Some(down_since.map_or(members.since, |since| since.max(members.since)).elapsed())
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::requests::GetJob;
    use crate::host::users;
    use crate::job::lifecycle::start;
    use crate::rpc::ACTION_TIME;
    use holon_api::request::{Restart, RunSpec};
    use holon_raft::NodeId;

    #[test]
    fn a_home_that_was_taken_out_or_replaced_is_down_when_its_machine_is() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let is_down = |slot| cluster.home_down_for(slot).is_some();
        assert_eq!([0, 1, 7].map(is_down), [false, true, true]);
        cluster.state().removed.insert(7);
        assert!(!is_down(7), "the module still hears it");
        let before = cluster.state().membership.since;
        cluster.state().peer_down(7, false);
        assert!(
            is_down(7) && cluster.state().membership.since > before,
            "it has its time to notice"
        );
        cluster.state().membership.log.members.extend([NodeId(1), NodeId(257)]);
        assert!(!is_down(1), "the machine that had the slot may run on");
    }

    #[test]
    fn a_quorum_is_heard_when_the_old_nodes_are_too() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().up.insert(1);
        cluster.state().mark_synced(1);
        assert!(cluster.is_synced());
        cluster.state().membership.log.sets.insert(0, [0, 4, 5].into());
        assert!(!cluster.is_synced());
    }

    #[test]
    fn who_got_another_machines_slot_does_not_say_that_its_jobs_have_ended() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        cluster.state().jobs_whole_since = Some("2026-01-01T00:00:00.000Z".into());
        let whole_since =
            || cluster.call(0, &GetJob { job: 3 }, ACTION_TIME).expect("a reply").whole_since;
        assert!(whole_since().is_some());
        cluster.state().membership.log.members.insert(NodeId(256));
        assert_eq!(whole_since(), None);
    }

    #[test]
    fn no_restartable_job_is_started_where_others_could_start_it_too() {
        let daemon = crate::daemon::tests::daemon();
        let cluster = &daemon.cluster;
        let spec = |restart| RunSpec {
            cwd: "/nowhere".into(),
            restart,
            detach: true,
            ..RunSpec::default()
        };
        let account = users::account("root").expect("everywhere");
        let refused = start::start(&daemon.jobs, spec(Restart::Exec), account, None, vec![]);
        let why = refused.map(|_| ()).expect_err("one of three").to_string();
        assert!(why.contains("no quorum"), "{why}");
        assert!(cluster.state().jobs.all().all(|record| record.state().is_over()));
        cluster.state().up.insert(1);
        assert!(!cluster.others_may_decide(None) && cluster.others_may_decide(Some(1)));
    }
}
