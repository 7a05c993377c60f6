//! Decides which process forks which, so that all get their original sessions and groups.

use ckpt::id::Pid;
use ckpt::tree::{ProcessIds, INIT};
use std::collections::BTreeSet;

/// A process to create.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) ids: ProcessIds,
    /// The index of its manifest. Without one, it stands in for a leader that has exited.
    pub(super) member: Option<usize>,
}

impl Node {
    /// The process that forks it, or [`INIT`] for the first helper. A session can only be
    /// inherited, so an orphan comes from the leader of its session.
    pub(super) fn creator(&self) -> Pid {
        match self.ids {
            ProcessIds { parent: INIT, pid, session, .. } if session == pid => INIT,
            ProcessIds { parent: INIT, session, .. } => session.max(INIT),
            ProcessIds { parent, .. } => parent,
        }
    }
}

/// The members, followed by the stand-ins. `None` if no sequence of forks leads to these IDs.
pub(super) fn nodes(members: &[ProcessIds], zombies: &BTreeSet<Pid>) -> Option<Vec<Node>> {
    let mut nodes: Vec<Node> =
        (0..).zip(members).map(|(index, ids)| Node { ids: *ids, member: Some(index) }).collect();
    let mut known: BTreeSet<Pid> = members.iter().map(|it| it.pid).collect();
    for &ProcessIds { group, session, .. } in members {
        for pid in [session, group] {
            if pid > INIT && !zombies.contains(&pid) && known.insert(pid) {
                let ids = ProcessIds { pid, parent: INIT, group: pid, session };
                nodes.push(Node { ids, member: None });
            }
        }
    }
    let (mut creators, mut reached) = (vec![INIT], 0);
    while let Some(creator) = creators.pop() {
        for node in nodes.iter().filter(|it| it.creator() == creator) {
            creators.push(node.ids.pid);
            reached += 1;
        }
    }
    (reached == nodes.len()).then_some(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The PID and the creator of each node, from rows of PID, parent, group and session.
    fn plan(rows: &[[u32; 4]], zombies: &[u32]) -> Option<Vec<(u32, u32)>> {
        let ids =
            |[pid, parent, group, session]: [Pid; 4]| ProcessIds { pid, parent, group, session };
        let members: Vec<_> = rows.iter().map(|row| ids(row.map(Pid))).collect();
        let nodes = nodes(&members, &zombies.iter().copied().map(Pid).collect())?;
        Some(nodes.iter().map(|it| (it.ids.pid.0, it.creator().0)).collect())
    }

    #[test]
    fn dead_leaders_get_one_stand_in_each() {
        let login = [[11, 1, 11, 10], [13, 1, 12, 10], [14, 13, 12, 10], [21, 1, 20, 20]];
        let expected = [(11, 10), (13, 10), (14, 13), (21, 20), (10, 1), (12, 10), (20, 1)];
        assert_eq!(plan(&login, &[]), Some(expected.into()));
    }

    #[test]
    fn living_leaders_and_zombies_need_none() {
        let rows = [[10, 1, 10, 10], [11, 1, 10, 10], [13, 10, 12, 10], [30, 1, 1, 1]];
        assert_eq!(plan(&rows, &[12]), Some(vec![(10, 1), (11, 10), (13, 10), (30, 1)]));
    }

    #[test]
    fn impossible_sessions_are_refused() {
        assert_eq!(plan(&[[10, 1, 11, 11], [11, 10, 11, 11]], &[]), None);
        assert_eq!(plan(&[[10, 1, 10, 10], [12, 1, 11, 11]], &[11]), None);
    }
}
