//! Sends requests to the daemons of the cluster, and serves theirs.
//!
//! All timeouts are given at timescale 1. A request to this node takes the same path as one from a
//! peer, apart from the transport, and has the same timeout.

use super::Cluster;
use crate::host::tasks;
use crate::rpc::{self, CallError, Envelope, Incoming, Request, ACTION_TIME};
use std::collections::HashMap;
use std::sync::mpsc::{channel, Receiver};
use std::sync::Arc;
use std::time::Duration;

/// The slot of a node, with its reply to `R`.
type NodeReply<R> = (u32, Result<<R as Request>::Reply, CallError>);

#[cfg(test)]
pub(crate) type FakePeers =
    Box<dyn Fn(u32, &[u8], &[u8]) -> Result<Vec<u8>, CallError> + Send + Sync>;

impl Cluster {
    /// Sends a request to one node and waits for the reply.
    pub(crate) fn call<R: Request>(
        &self,
        slot: u32,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Reply, CallError> {
        self.call_with_blob(slot, request, &[], timeout)
    }

    /// Like [`Self::call`], with raw data that the handler finds in its [`Envelope`].
    pub(crate) fn call_with_blob<R: Request>(
        &self,
        slot: u32,
        request: &R,
        blob: &[u8],
        timeout: Duration,
    ) -> Result<R::Reply, CallError> {
        let (request, timeout) = (rpc::encode_request(request)?, self.node.time(timeout));
        let reply = if slot == self.node.own() {
            let envelope = Envelope { from: slot, blob: blob.to_vec() };
            self.handlers.handle_within(request, envelope, timeout)?
        } else {
            #[cfg(test)]
            if let Some(answer) = self.fake_peers.get() {
                return rpc::decode_reply::<R>(&answer(slot, &request, blob)?);
            }
            let device =
                self.node.device.as_ref().filter(|_| self.is_up(slot)).ok_or(CallError::Down)?;
            self.rpc.call(&**device, slot, request, blob, timeout, R::IS_URGENT)?
        };
        rpc::decode_reply::<R>(&reply)
    }

    /// Among several nodes, this one gets at least [`ACTION_TIME`], so that it does not list itself
    /// as missing when it is slow.
    fn timeout_for(&self, slot: u32, timeout: Duration) -> Duration {
        match slot == self.node.own() {
            true => timeout.max(ACTION_TIME),
            false => timeout,
        }
    }

    /// Starts calls to several nodes at once. The replies can be received in order of arrival.
    pub(crate) fn start_calls<R: Request>(
        self: &Arc<Self>,
        slots: &[u32],
        request: &R,
        timeout: Duration,
    ) -> Receiver<NodeReply<R>> {
        let (sender, replies) = channel();
        for &slot in slots {
            let (cluster, request, sender) = (self.clone(), request.clone(), sender.clone());
            let timeout = self.timeout_for(slot, timeout);
            // Sending fails if the caller has stopped reading replies.
            tasks::spawn(move || drop(sender.send((slot, cluster.call(slot, &request, timeout)))));
        }
        replies
    }

    /// Calls several nodes at once, and returns all replies in the order of `slots`.
    pub(crate) fn call_each<R: Request>(
        self: &Arc<Self>,
        slots: &[u32],
        request: &R,
        timeout: Duration,
    ) -> Vec<NodeReply<R>> {
        // This thread would only wait, so it makes one of the calls itself.
        let Some((&last, others)) = slots.split_last() else { return Vec::new() };
        let pending = self.start_calls(others, request, timeout);
        let reply = self.call(last, request, self.timeout_for(last, timeout));
        let mut replies: HashMap<u32, _> = pending.iter().chain([(last, reply)]).collect();
        let not_sent = || Err(CallError::Busy("cannot create a thread".into()));
        slots.iter().map(|slot| (*slot, replies.remove(slot).unwrap_or_else(not_sent))).collect()
    }

    /// Sends an update to all connected peers without waiting. A peer that misses it is included in
    /// the next periodic state exchange.
    pub(crate) fn broadcast<R: Request<Reply = ()>>(self: &Arc<Self>, request: R) {
        let peers: Vec<u32> = self.state().up.iter().copied().collect();
        for slot in peers {
            let (cluster, request) = (self.clone(), request.clone());
            tasks::spawn(move || {
                if let Err(error) = cluster.call(slot, &request, ACTION_TIME) {
                    log::info!(
                        "cannot send an update to {}: {error}",
                        cluster.node.config.name(slot)
                    );
                    cluster.state().behind.insert(slot);
                }
            });
        }
    }

    /// Takes a message fragment from a peer. A complete request is handled on its own thread,
    /// because handlers may block.
    pub(crate) fn on_fragment(self: &Arc<Self>, slot: u32, fragment: &[u8]) {
        let Some(Incoming { slot, id, request, blob }) = self.rpc.take(slot, fragment) else {
            return;
        };
        let cluster = self.clone();
        tasks::spawn(move || {
            let reply = cluster.handlers.handle(&request, Envelope { from: slot, blob });
            if let Some(device) = &cluster.node.device {
                cluster.rpc.reply(&**device, slot, id, reply);
            }
        });
    }
}
