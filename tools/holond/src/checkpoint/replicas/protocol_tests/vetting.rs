//! The answers of a replica's node. These checkpoints have no processes, so none can be restored.

use super::{memory, Nodes, JOB, MIB};
use crate::cluster::record::checkpoints::{unprotected, Unprotected, Wanted};
use crate::init::software::TreeId;

#[test]
fn a_replica_that_cannot_be_restored_is_kept_but_does_not_protect() {
    let mut nodes = Nodes::new();
    nodes.trees = Some(Vec::new());
    let stored = nodes.store(&memory(1, MIB)).expect("stored");
    assert_eq!(stored.holders, [0, 1]);
    assert!(stored.obstacle.is_some_and(|why| why.starts_with("node2: ")));
    let (cluster, job) = (nodes.cluster(0), nodes.job(0));
    let verdict = unprotected(&cluster.state(), &cluster.node.config, &job);
    assert_eq!(verdict, Some(Unprotected::Unrestorable(JOB)));
}

#[test]
fn a_checkpoint_without_its_software_does_not_replace_one_that_protects() {
    let mut nodes = Nodes::new();
    let first = nodes.store(&memory(1, MIB)).expect("stored");
    nodes.trees = Some(vec![Wanted { id: TreeId::new(Some(0), &[1]), is_optional: false }]);
    let refused = nodes.store(&memory(2, MIB)).expect_err("no node has that tree");
    assert!(refused.error.why.contains("no node takes its software"), "{}", refused.error.why);
    assert_eq!(nodes.job(0).checkpoints.last, Some(first));
    assert!(nodes.recover(1).is_ok_and(|bytes| bytes == memory(1, MIB)));
}
