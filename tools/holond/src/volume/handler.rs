//! DRBD's fence-peer handler, during which a primary without its peer completes no write.

use super::drbd::Resource;
use super::{catalog, stamp};
use crate::cluster::Cluster;
use anyhow::{Context, Result};
use holon_api::frame::Connection;
use holon_api::request::{Reply, Request};
use holon_api::volume::{VolumeReply, VolumeRequest};
use holon_api::Code;
use holon_cluster_state::volumes::{Action, Refusal};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::time::Duration;

/// The exit status that lets DRBD continue alone. With a plain failure it stays suspended.
const PEER_IS_OUTDATED: u8 = 4;
const RETRY_TIME: Duration = Duration::from_millis(500);
const TURN_TIME: Duration = Duration::from_secs(1);

/// Asks the daemon until the log has decided, because DRBD runs the handler only once.
pub fn fence_peer(name: &str) -> ExitCode {
    let ask = || {
        let connection = Connection::new(UnixStream::connect(holon_api::SOCKET_PATH).ok()?);
        connection.send(&Request::Volume(VolumeRequest::FencePeer { name: name.into() })).ok()?;
        Some(connection.receive::<Reply>().ok()??.value)
    };
    loop {
        match ask() {
            Some(Reply::Volume(VolumeReply::MayContinue(true))) => return PEER_IS_OUTDATED.into(),
            Some(Reply::Volume(_)) => return ExitCode::FAILURE,
            Some(Reply::Error(it)) if matches!(it.code, Code::NotFound | Code::Permission) => {
                return ExitCode::FAILURE
            }
            _ => std::thread::sleep(RETRY_TIME),
        }
    }
}

/// The daemon's side. It must not depend on the volume's turn, whose holder may be waiting for it.
pub(super) fn may_continue(cluster: &Cluster, name: &str) -> Result<bool> {
    let named = catalog::latest(cluster, name)?;
    let resource = Resource::of(&cluster.node.config, &named);
    let is_alone = |it: &Resource<'_>| it.is(|it| !it.is_connected && it.has_data());
    let Some(resource) = resource.filter(is_alone) else { return Ok(false) };
    let (turn, time) = (named.turn(), cluster.node.time(TURN_TIME));
    let is_waiting = || resource.is(|it| it.is_primary && it.is_suspended);
    let turn = if is_waiting() { turn.try_lock_for(time) } else { None };
    // Even if the copy is stale already, this defeats an `Include` that is on its way.
    let exclude = |()| {
        named.propose(cluster, Action::Exclude { by: cluster.node.own(), node: resource.peer })
    };
    match stamp::record_last_shared(cluster, &named).and_then(exclude) {
        Err(error) if error.is::<Refusal>() => {
            log::warn!("volume {name} stays suspended: {error}");
            return Ok(false);
        }
        result => result.context("the log has not decided")?,
    }
    // The exit status would resume it too, but `w_after_conn_state_ch` then sleeps under
    // `rcu_read_lock`, which causes a kernel warning.
    if turn.is_some() && is_waiting() {
        if let Err(error) = resource.resume_alone() {
            log::warn!("volume {name}: {error:#}");
        }
    }
    // This may ask the other node, for which the writes must not wait.
    named.note_exclusion(cluster, resource.peer);
    Ok(true)
}
