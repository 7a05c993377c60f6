//! The driver's thread: hands to the areas what came for them. They may wait for locks that
//! programs hold; the link to the peers lives on meanwhile, on a thread of its own ([`receive`]).
//!
//! [`receive`]: super::receive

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
        // The peers may send more now.
        net.transmit(net.inner.lock());
        thread::cond_resched();
    }
}

enum Next {
    Event(Event),
    Message(Message),
}

/// Events first: a session's messages come after its beginning. A handler may send, so it must run
/// without the lock.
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
