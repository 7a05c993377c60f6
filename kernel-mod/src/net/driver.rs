//! The thread `holon-driver`, which delivers events and messages to the subsystems.
//!
//! Their handlers may wait for locks that user tasks hold. Heartbeats continue meanwhile, because
//! they have their own thread ([`super::receive`]).

use kapi::thread;
use netproto::{Event, Message};

use super::{send::made_room, transport::Net};
use crate::base::{
    dispatch,
    peer::{Down, Why},
};

/// Runs until the thread is stopped.
pub(super) fn run(net: &'static Net) {
    while !thread::should_stop() {
        net.news.wait();
        while let Some(news) = next(net) {
            match news {
                Next::Event(event) => tell(net, event),
                Next::Message(message) => dispatch::message(message),
            }
        }
        // Consuming messages has opened the receive windows, so send the new credit.
        net.transmit(net.inner.lock());
        thread::cond_resched();
    }
}

enum Next {
    Event(Event),
    Message(Message),
}

/// Polls events first, so that a session's start is delivered before its messages. The lock is
/// released before the handler runs, because handlers may send.
fn next(net: &Net) -> Option<Next> {
    let mut inner = net.inner.lock();
    let transport = &mut inner.transport;
    let event = transport.poll_event().map(Next::Event);
    event.or_else(|| transport.poll_message().map(Next::Message))
}

fn tell(net: &Net, event: Event) {
    match event {
        Event::Up { slot, incarnation } => {
            net.set_up(slot, Some(incarnation));
            log::info!("node in slot {slot} is up");
            dispatch::peer_up(slot);
        }
        Event::Down { slot, incarnation, reason } => {
            net.set_up(slot, None);
            log::info!("node in slot {slot} is down: {reason:?}");
            made_room(net);
            dispatch::peer_down(slot, Down { why: Why::from(reason), incarnation });
        }
        Event::Restarted { slot, old, .. } => {
            net.set_up(slot, None);
            log::info!("node in slot {slot} has restarted");
            made_room(net);
            dispatch::peer_down(slot, Down { why: Why::Restarted, incarnation: old });
        }
        Event::Writable { slot, class } => {
            made_room(net);
            dispatch::writable(slot, class);
        }
    }
}
