//! `holond force-membership`, which drops lost nodes without a quorum.

use super::{list, refused, Members};
use crate::cluster::agreement;
use crate::cluster::membership::persist;
use crate::cluster::table::store::STATE_DIR;
use crate::config::{self, joined, Config};
use crate::lifecycle::teardown;
use crate::rpc::{request, ACTION_TIME};
use anyhow::{bail, ensure, Context, Result};
use holon_api::frame::Connection;
use holon_api::members::MembersRequest;
use holon_api::request::{Reply, Request};
use holon_api::{ApiError, SOCKET_PATH};
use serde::{Deserialize, Serialize};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// A forced list skips this many versions, so that it supersedes any that this node has missed.
const FORCED_LEAD: u64 = 1 << 32;

/// Asks a node whether it agrees that only these slots are left, and that they have no quorum. The
/// reply is its objection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ConfirmSurvivors(pub(super) Vec<u32>);
request!(ConfirmSurvivors => Option<String>);

/// `lost` names the nodes to drop from a list that is not hand-written.
pub fn force_membership(lost: &[String]) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "only root may force the membership");
    let config = Config::load(Path::new(config::PATH))?;
    if !config.joined {
        ensure!(lost.is_empty(), "instead of --without, remove the nodes from {}", config::PATH);
        let dir = Path::new(STATE_DIR);
        persist::force(dir, config.members())?;
        request_force(dir)?;
        log::info!("the membership is now that of nodes.toml; run `systemctl start holond`");
        return Ok(());
    }
    ensure!(!lost.is_empty(), "name the nodes that are permanently lost with --without");
    let kept = survivors(&config, lost)?;
    ask_daemon(&kept)?;
    log::info!("restarting holond without {}", lost.join(", "));
    teardown::call("systemctl", &["stop", "holond.service"])?;
    let stored = store(&kept);
    stored.and(teardown::call("systemctl", &["start", "holond.service"]))
}

fn survivors(config: &Config, lost: &[String]) -> Result<Vec<u32>> {
    let mut kept: Vec<u32> = config.nodes.iter().map(|it| it.slot).collect();
    for name in lost {
        let slot = config.slot_of(name, "cannot force the membership")?;
        ensure!(slot != config.own, "{name} is this node: name the nodes that are lost");
        kept.retain(|it| *it != slot);
    }
    Ok(kept)
}

fn ask_daemon(kept: &[u32]) -> Result<()> {
    let socket = UnixStream::connect(SOCKET_PATH)
        .context("holond has to ask the remaining nodes, so run `systemctl start holond` first")?;
    let connection = Connection::new(socket);
    connection.send(&Request::Members(MembersRequest::CheckForce { kept: kept.into() }))?;
    match connection.receive::<Reply>()?.context("holond closed the connection")?.value {
        Reply::Done { .. } => Ok(()),
        Reply::Error(error) => bail!(error),
        _ => bail!("holond gave an unexpected reply"),
    }
}

fn store(kept: &[u32]) -> Result<()> {
    let dir = Path::new(STATE_DIR);
    let mut nodes = joined::read_list(dir)?;
    nodes.list.retain(|it| kept.contains(&it.slot));
    nodes.list.iter_mut().for_each(|it| it.leaving = false);
    nodes.version = nodes.version.saturating_add(FORCED_LEAD);
    // In this order, a crash leaves a quorum with which `node remove` can do the rest.
    request_force(dir)?;
    list::write(dir, &nodes)
}

fn request_force(dir: &Path) -> Result<()> {
    holon_raft::request_force(&dir.join(agreement::DIRECTORY)).context("cannot change the log")
}

impl Members {
    /// A forced list and log replace those of every node that is kept, so each has to agree. One
    /// that does not respond may be part of a majority.
    pub(crate) fn check_force(&self, kept: &[u32]) -> Result<(), ApiError> {
        let request = ConfirmSurvivors(kept.into());
        for (slot, reply) in self.cluster.call_each(kept, &request, ACTION_TIME) {
            let silent = "does not respond; start it, or add it to --without if it is lost too";
            if let Some(objection) = reply.unwrap_or_else(|_| Some(silent.into())) {
                return Err(refused(format!("{} {objection}", self.node.config.name(slot))));
            }
        }
        Ok(())
    }

    pub(super) fn objection(&self, kept: &[u32]) -> Option<String> {
        if let Some(slot) = self.cluster.all_up().into_iter().find(|it| !kept.contains(it)) {
            let name = self.node.config.name(slot);
            return Some(format!("is connected to {name}; repair that node, or power it off"));
        }
        self.cluster.has_quorum().then(|| "has a quorum; use `clusterctl node remove`".into())
    }
}

#[cfg(test)]
mod tests {
    use crate::daemon::tests::daemon_in;
    use crate::rpc::{CallError, Envelope};

    /// Forces slots 0 and 1 out of `count`. `seen` are the peers of slot 1.
    fn refusal(count: u32, seen: &'static [u32]) -> Option<String> {
        let [first, second] = [0, 1].map(|slot| daemon_in(count, slot));
        first.cluster.state().up.extend(seen.contains(&0).then_some(1u32));
        second.cluster.state().up.extend(seen);
        let handlers = second.cluster.handlers.clone();
        let answer = move |_: u32, request: &[u8], _: &[u8]| match seen.contains(&0) {
            true => Ok(handlers.handle(request, Envelope { from: 0, blob: Vec::new() })),
            false => Err(CallError::Down),
        };
        assert!(first.cluster.fake_peers.set(Box::new(answer)).is_ok());
        super::Members::new(&first.jobs).check_force(&[0, 1]).err().map(|error| error.why)
    }

    #[test]
    fn a_forced_list_cannot_reach_a_living_majority() {
        assert_eq!(refusal(4, &[0]), None);
        for (why, expected) in [
            (refusal(4, &[0, 2, 3]), "node2 is connected to node3"),
            (refusal(4, &[2, 3]), "node2 does not respond"),
            (refusal(3, &[0]), "node1 has a quorum"),
        ] {
            assert!(why.as_ref().is_some_and(|it| it.starts_with(expected)), "{why:?}");
        }
    }
}
