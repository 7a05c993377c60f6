//! Continues a log whose quorum is lost for good, as a new generation with one member.

use crate::engine::{Engine, View};
use crate::format::slots;
use crate::node::Node;
use crate::types::random;
use crate::wire::{Reply, Request, SERVE_TIME};
use crate::{journal, serve, LogName, NodeId};
use std::fs::{self, File};
use std::io;
use std::path::Path;

const REQUEST: &str = "force";

/// Has the log in this directory continue without the unreachable members when it is next opened.
/// They must never return with a quorum of their own.
pub fn request_force(dir: &Path) -> io::Result<()> {
    if dir.join(journal::FILE).exists() {
        File::create(dir.join(REQUEST))?;
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

pub(crate) fn is_requested(node: &Node) -> bool {
    node.options.dir.join(REQUEST).exists()
}

/// Lets the survivor with the latest log take over, because this node may lack committed entries.
pub(crate) fn carry_out(node: &Node, engine: &Engine) -> io::Result<()> {
    let no_answer = |slot| io::Error::other(format!("the daemon in slot {slot} does not respond"));
    let (link, mut best) = (&engine.link, engine.identity());
    if let Some(log) = best.log.filter(|_| is_requested(node)) {
        let mut is_done = false;
        for slot in slots(&engine.view().members.all) {
            if slot == link.id.slot() || !link.is_up(slot) {
                continue;
            }
            let peer = link.identify(slot).ok_or_else(|| no_answer(slot))?;
            is_done |= peer.log.is_some_and(|theirs| supersedes(theirs, log));
            if peer.log == best.log && (peer.last, peer.id) > (best.last, best.id) {
                best = peer;
            }
        }
        let force = || serve::call(node, engine, best.id, Request::Force, SERVE_TIME);
        if !is_done && !matches!(force(), Reply::Done) {
            return Err(no_answer(best.id.slot()));
        }
    }
    withdraw(node)
}

/// A request that stayed on disk could split the cluster at a later start.
pub(crate) fn withdraw(node: &Node) -> io::Result<()> {
    if is_requested(node) {
        fs::remove_file(node.options.dir.join(REQUEST))?;
        File::open(&node.options.dir)?.sync_all()?;
    }
    Ok(())
}

pub(crate) fn supersedes(new: LogName, old: LogName) -> bool {
    new.origin == old.origin && new.generation > old.generation
}

/// Makes this node, under the given ID, the only member of a new generation.
pub(crate) fn take_over(node: &Node, engine: &Engine, id: NodeId) -> io::Result<()> {
    let Some(&old) = engine.link.log.get() else { return Ok(()) };
    // The step is random, so that logs that were forced separately never mix.
    let generation = old.generation.saturating_add(1 + (random() >> 32));
    node.found(engine, Some(old), LogName { generation, ..old }, &[id].into())?;
    log::warn!("log: continuing from this node's copy; the other nodes have to join it again");
    withdraw(node)
}

/// Takes over if the other of two voters has lost its log. Nothing was committed without this node.
pub(crate) fn recover_pair(node: &Node, engine: &Engine, view: &View) -> io::Result<()> {
    let own = engine.link.id;
    let is_lost = |id: &NodeId| {
        engine.link.identify(id.slot()).is_some_and(|peer| peer.id != *id && peer.log.is_none())
    };
    match &view.members.voters[..] {
        [set] if set.len() == 2 && set.contains(&own) && set.iter().any(is_lost) => {
            take_over(node, engine, own)
        }
        _ => Ok(()),
    }
}
