//! The table of request handlers, which serves both other nodes and this one.

use super::codec::{encode_error, encode_reply, split_request, CallError, Request};
use crate::host::tasks;
use holon_api::ApiError;
use parking_lot::RwLock;
use std::collections::HashMap;
use std::sync::mpsc::channel;
use std::sync::Arc;
use std::time::Duration;

const INVALID: &str = "invalid request from a peer";

/// What a handler receives besides the request.
pub(crate) struct Envelope {
    /// The slot of the calling node, which may be this one.
    pub(crate) from: u32,
    /// Raw data that was sent with the request.
    pub(crate) blob: Vec<u8>,
}

/// A typed request handler. `C` is the state that it needs.
type TypedHandler<C, R> = fn(&Arc<C>, R, Envelope) -> Result<<R as Request>::Reply, ApiError>;

/// Takes the JSON of a request and returns the encoded reply.
type Handler = Arc<dyn Fn(&[u8], Envelope) -> Vec<u8> + Send + Sync>;

/// The handlers of all requests, by [`Request::NAME`]. They are added once, at startup.
#[derive(Default)]
pub(crate) struct Handlers(RwLock<HashMap<&'static str, Handler>>);

impl Handlers {
    /// Adds the handler of `R`, and keeps `context` alive for it. Each call runs on its own thread,
    /// so a handler may block.
    pub(crate) fn add<C: Send + Sync + 'static, R: Request>(
        &self,
        context: &Arc<C>,
        handler: TypedHandler<C, R>,
    ) {
        let context = context.clone();
        let handler = move |json: &[u8], envelope| match serde_json::from_slice(json) {
            Ok(request) => encode_reply(&handler(&context, request, envelope)),
            Err(error) => encode_error(INVALID, error),
        };
        self.0.write().insert(R::NAME, Arc::new(handler));
    }

    /// Runs the handler of an encoded request on this thread, and returns the encoded reply.
    pub(crate) fn handle(&self, request: &[u8], envelope: Envelope) -> Vec<u8> {
        match split_request(request).and_then(|(name, json)| Some((self.get(name)?, json))) {
            Some((handler, json)) => handler(json, envelope),
            None => encode_error(INVALID, "its type is unknown (do the versions differ?)"),
        }
    }

    /// Like [`Self::handle`], with a timeout. As on another node, the handler runs to its end even
    /// if the caller has stopped waiting.
    pub(crate) fn handle_within(
        self: &Arc<Self>,
        request: Vec<u8>,
        envelope: Envelope,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let (handlers, (sender, reply)) = (self.clone(), channel());
        if !tasks::spawn(move || drop(sender.send(handlers.handle(&request, envelope)))) {
            return Err(CallError::Busy("cannot create a thread".into()));
        }
        reply.recv_timeout(timeout).map_err(|_| CallError::TimedOut)
    }

    fn get(&self, name: &str) -> Option<Handler> {
        self.0.read().get(name).cloned()
    }

    /// Lets go of the contexts, which would otherwise never be dropped.
    #[cfg(test)]
    pub(crate) fn clear(&self) {
        self.0.write().clear();
    }

    #[cfg(test)]
    pub(crate) fn names(&self) -> Vec<&'static str> {
        self.0.read().keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::{decode_reply, encode_request, request};
    use holon_api::Code;
    use serde::{Deserialize, Serialize};
    use std::sync::Barrier;

    #[derive(Clone, Serialize, Deserialize)]
    struct Halve(u32);
    request!(Halve => (u32, u32, Vec<u8>));

    fn envelope() -> Envelope {
        Envelope { from: 2, blob: b"blob".to_vec() }
    }

    #[test]
    fn replies_and_errors_arrive_typed() {
        let handlers = Handlers::default();
        handlers.add(&Arc::new(()), |_, Halve(number), envelope| match number % 2 {
            0 => Ok((number / 2, envelope.from, envelope.blob)),
            _ => Err(ApiError::new(Code::Usage, "cannot halve it", "it is odd")),
        });
        let call = |bytes: &[u8]| decode_reply::<Halve>(&handlers.handle(bytes, envelope()));
        let code = |bytes: &[u8]| match call(bytes) {
            Err(CallError::Refused(error)) => error.code,
            other => panic!("{other:?}"),
        };
        let encoded = |number| encode_request(&Halve(number)).expect("encodes");
        assert_eq!(call(&encoded(8)), Ok((4, 2, b"blob".to_vec())));
        assert_eq!(code(&encoded(7)), Code::Usage);
        for garbage in [&b""[..], b"{]", b"Halve\n{]", b"Double\n8", b"\xff\n8"] {
            assert_eq!(code(garbage), Code::Failure);
        }
        assert_eq!(decode_reply::<Halve>(br#"{"Ok":true}"#), Err(CallError::Malformed));
    }

    #[test]
    fn a_local_call_times_out_while_its_handler_continues() {
        let (handlers, barrier) = (Arc::new(Handlers::default()), Arc::new(Barrier::new(2)));
        handlers.add(&barrier, |barrier, Halve(_), _| {
            barrier.wait();
            Ok((0, 0, Vec::new()))
        });
        let request = encode_request(&Halve(0)).expect("encodes");
        let reply = handlers.handle_within(request, envelope(), Duration::from_millis(1));
        assert_eq!(reply, Err(CallError::TimedOut));
        barrier.wait();
    }
}
