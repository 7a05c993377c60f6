//! `clusterctl events`: merges the event logs of all nodes in time order.

use super::hidepid;
use crate::cluster::Cluster;
use crate::host::caller::Caller;
use crate::rpc::{request, QUERY_TIME};
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::rows::{EventRow, List};
use holon_api::ApiError;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The interval for polling the other nodes while a client follows the log.
const FOLLOW_TIME: Duration = Duration::from_millis(500);
/// The size limit of one list. A client accepts messages of up to 16 MiB.
const LIST_LEN_MAX: usize = 8 << 20;
/// The approximate size of an event without its reason and object.
const EVENT_LEN: usize = 400;

/// Sends the logged events. With `follow`, it then sends new ones until the client disconnects.
pub(crate) fn serve(
    cluster: &Arc<Cluster>,
    connection: &Arc<Connection>,
    caller: Caller,
    follow: bool,
) -> Result<(), ApiError> {
    let mut seen = HashMap::new();
    let mut first = true;
    loop {
        let list = collect(cluster, &mut seen);
        if first || !list.items.is_empty() {
            let shown =
                hidepid::filtered(cluster, caller, connection.socket(), Reply::Events(list));
            if connection.send(&shown).is_err() {
                return Ok(());
            }
        }
        if !follow || is_closed(connection) {
            return Ok(());
        }
        first = false;
        // A local event ends this wait early. Other nodes' events are polled.
        let own = seen.get(&cluster.node.own()).copied().unwrap_or(0);
        cluster.node.events.wait_after(own, FOLLOW_TIME);
    }
}

/// Fetches from all nodes the events after the sequence numbers in `seen`, and updates those.
fn collect(cluster: &Arc<Cluster>, seen: &mut HashMap<u32, u64>) -> List<EventRow> {
    let mut list = List::new("EventList", Vec::new());
    let threads: Vec<_> = cluster
        .all_up()
        .into_iter()
        .map(|slot| {
            let after_seq = seen.get(&slot).copied().unwrap_or(0);
            let cluster = cluster.clone();
            let ask = move || cluster.call(slot, &ListEvents { after_seq }, QUERY_TIME);
            (slot, std::thread::spawn(ask))
        })
        .collect();
    for (slot, thread) in threads {
        match thread.join() {
            Ok(Ok((events, last_seq))) => {
                // A lower number means that the node has lost its log and counts from zero again.
                // The next poll fetches its new events.
                let has_lost = seen.get(&slot).is_some_and(|seen| *seen > last_seq);
                seen.insert(slot, if has_lost { 0 } else { last_seq });
                list.items.extend(events);
            }
            _ => list.missing.push(cluster.node.config.name(slot)),
        }
    }
    list.items.sort_by(|a, b| (&a.time, &a.node, a.seq).cmp(&(&b.time, &b.node, b.seq)));
    keep_latest(&mut list.items, LIST_LEN_MAX);
    list
}

/// Drops the oldest events if all take up more than `room`.
fn keep_latest(events: &mut Vec<EventRow>, mut room: usize) {
    let fits = |event: &&EventRow| {
        let len =
            EVENT_LEN + event.reason.iter().chain(&event.object).map(String::len).sum::<usize>();
        let is_room = len <= room;
        room = room.saturating_sub(len);
        is_room
    };
    let kept = events.iter().rev().take_while(fits).count();
    events.drain(..events.len() - kept);
}

/// Whether a client that sends only one request has disconnected.
pub(super) fn is_closed(connection: &Connection) -> bool {
    use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
    use std::os::fd::AsFd;
    let mut fds = [PollFd::new(connection.socket().as_fd(), PollFlags::POLLIN)];
    // The client sends nothing more, so a readable socket means that it has closed.
    matches!(poll(&mut fds, PollTimeout::ZERO), Ok(n) if n > 0)
}

/// Returns the receiver's events after a sequence number, oldest first, and its latest number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListEvents {
    pub(crate) after_seq: u64,
}
request!(ListEvents => (Vec<EventRow>, u64));

/// Adds the handler of [`ListEvents`].
pub(crate) fn register(cluster: &Arc<Cluster>) {
    cluster.handlers.add(cluster, |cluster, ListEvents { after_seq }, _| {
        Ok(cluster.node.events.after(after_seq))
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_too_many_events_the_latest_are_told() {
        let event = |seq| EventRow { seq, reason: Some("x".repeat(100)), ..EventRow::default() };
        let mut events: Vec<EventRow> = (1..=10).map(event).collect();
        keep_latest(&mut events, 1600);
        assert_eq!(events.iter().map(|e| e.seq).collect::<Vec<_>>(), [8, 9, 10]);
    }
}
