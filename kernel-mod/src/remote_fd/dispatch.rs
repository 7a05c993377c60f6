//! Decodes the messages about remote files, and passes each to its handler.

use netproto::{
    msg::{file as wire, stream::Ready},
    Kind, Message,
};

use super::{counters, server, state::FILES, stream};

pub(super) fn message(message: Message) {
    let Some(files) = FILES.get() else { return };
    let from = message.from;
    let decoded = match message.kind {
        Kind::FILE_REQUEST => wire::Request::decode(&message.payload)
            .map(|(request, data)| server::handle_request(files, from, request, data)),
        Kind::FILE_REPLY => wire::Reply::decode(&message.payload)
            .map(|(reply, data)| files.calls.handle_reply(from, reply, data)),
        Kind::FILE_CANCEL => {
            wire::Cancel::decode(&message.payload).map(|cancel| server::cancel(files, from, cancel))
        }
        Kind::FILE_REF => wire::Ref::decode(&message.payload)
            .map(|change| server::handle_ref(files, from, change)),
        Kind::FILE_EVENT => {
            wire::Event::decode(&message.payload).map(|event| files.clients.event(from, event))
        }
        Kind::FILE_READY => Ready::decode(&message.payload).and_then(|(ready, reply)| {
            files.clients.ready(from, ready, reply.is_empty());
            if !reply.is_empty() {
                let (reply, data) = wire::Reply::decode(reply)?;
                files.calls.handle_reply(from, reply, data);
            }
            Ok(())
        }),
        Kind::FILE_STREAMS => stream::message(from, &message.payload),
        _ => {
            counters::MALFORMED.add(1);
            return;
        }
    };
    if decoded.is_err() {
        counters::MALFORMED.add(1);
    }
}
