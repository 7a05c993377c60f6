//! The thread `holon-driver`, which delivers events and messages to the subsystems.
//!
//! Their handlers may wait for locks that user tasks hold. Heartbeats continue meanwhile, because
//! they have their own thread ([`super::receive`]).

use kapi::thread;
use netproto::{Event, Message};

use super::{send::wake_senders, transport::Net};
use crate::base::{
    dispatch,
    peer::{Down, DownCause},
};

/// Runs until the thread is stopped.
pub(super) fn run(net: &'static Net) {
    while !thread::should_stop() {
        net.driver.wait();
        while let Some(news) = next(net) {
            match news {
                Next::Event(event) => handle_event(net, event),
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

fn handle_event(net: &Net, event: Event) {
    match event {
        Event::Up { slot, incarnation } => {
            net.set_session(slot, Some(incarnation));
            log::info!("node in slot {slot} is up");
            dispatch::peer_up(slot);
        }
        Event::Down { slot, incarnation, reason } => {
            net.set_session(slot, None);
            log::info!("node in slot {slot} is down: {reason:?}");
            wake_senders(net);
            dispatch::peer_down(slot, Down { cause: DownCause::from(reason), incarnation });
        }
        Event::Restarted { slot, old, .. } => {
            net.set_session(slot, None);
            log::info!("node in slot {slot} has restarted");
            wake_senders(net);
            dispatch::peer_down(slot, Down { cause: DownCause::Restarted, incarnation: old });
        }
        Event::Writable { slot, class } => {
            wake_senders(net);
            dispatch::writable(slot, class);
        }
    }
}
