//! The answers of a replica's node. These checkpoints have no processes, so none can be restored.

use super::{memory, Nodes, JOB, MIB};
use crate::checkpoint::replicas::commit;
use crate::checkpoint::replicas::state::Timer;
use crate::cluster::record::checkpoints::{unprotected, Unprotected, Wanted};
use crate::init::software::{Need, Place, TreeId};
use crate::job_files::software::needs;
use std::fs;
use std::path::Path;
use std::time::Duration;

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

impl Nodes {
    /// The job's checkpoint needs a place that the home has not listed. Its replica is on a node
    /// that has just been cordoned.
    fn with_forgotten(path: &Path) -> Self {
        let mut nodes = Self::new();
        let tree = Some(needs::version(&nodes.job(0).account, path));
        nodes.software.places = vec![Place { tree, ..Place::new(path, "node1", Need::Certain) }];
        assert_eq!(nodes.store(&memory(1, MIB)).expect("stored").holders, [0, 1]);
        let trees = Some(needs::wanted(&nodes.software));
        nodes.change_everywhere(|job| {
            job.checkpoints.last.as_mut().expect("stored").trees = trees.clone();
        });
        let cordon = nodes.cluster(0).state().cordons.next(1, Some("drain".into()));
        nodes.cluster(0).state().cordons.hear(1, cordon);
        nodes
    }

    /// Checks the copies, and returns whether that has brought the next checkpoint forward.
    fn check_needs_checkpoint(&mut self) -> bool {
        self.work.next_checkpoint = Timer::after(Duration::from_secs(3600));
        commit::repair(&self.all[0], &self.job(0), &mut self.work, false).expect("repaired");
        self.work.next_checkpoint.is_due()
    }
}

#[test]
fn a_new_holder_gets_software_whose_listing_the_home_has_forgotten() -> anyhow::Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let file = tempfile::NamedTempFile::new()?;
    let mut nodes = Nodes::with_forgotten(file.path());
    assert!(!nodes.check_needs_checkpoint());
    let id = nodes.software.trees().next().expect("one place");
    assert!(nodes.all[2].node.state_dir.join("software").join(id.as_str()).exists());
    Ok(())
}

#[test]
fn a_replica_that_cannot_leave_a_cordoned_node_causes_one_checkpoint() -> anyhow::Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let file = tempfile::NamedTempFile::new()?;
    let mut nodes = Nodes::with_forgotten(file.path());
    fs::write(&file, "upgraded")?;
    assert_eq!([(); 2].map(|()| nodes.check_needs_checkpoint()), [true, false]);
    assert_eq!(nodes.job(0).checkpoints.holders(), [0, 1]);
    nodes.work.follow_nodes(&[0, 2]);
    assert!(nodes.check_needs_checkpoint(), "other nodes are worth another attempt");
    Ok(())
}

#[test]
fn a_stranded_replica_does_not_hasten_the_checkpoint_of_a_restored_job() -> anyhow::Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let file = tempfile::NamedTempFile::new()?;
    let mut nodes = Nodes::with_forgotten(file.path());
    nodes.change_everywhere(|job| job.checkpoints.last.as_mut().expect("stored").restores = 1);
    fs::write(&file, "upgraded")?;
    assert!(!nodes.check_needs_checkpoint());
    assert!(nodes.work.is_stranded);
    Ok(())
}

#[test]
fn a_node_that_cannot_restore_does_not_replace_a_holder_without_room() -> anyhow::Result<()> {
    holon_simkit::needs_root!(Ok(()));
    let file = tempfile::NamedTempFile::new()?;
    let mut nodes = Nodes::with_forgotten(file.path());
    let job = nodes.job(0);
    needs::list_again(&nodes.all[0].files, &nodes.software, &job.account);
    nodes.trees = Some(needs::wanted(&nodes.software));
    fs::write(nodes.all[1].node.state_dir.join("software"), "in the way of the directory")?;
    let refused = nodes.store(&memory(2, MIB)).expect_err("node3 cannot restore it");
    assert!(refused.error.why.contains("no node takes its software"), "{}", refused.error.why);
    assert_eq!(nodes.job(0).checkpoints.last, job.checkpoints.last);
    Ok(())
}
