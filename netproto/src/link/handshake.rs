//! Opens and closes sessions, and rejects datagrams from other sessions. See [`super`].

use super::payload::SharedBuffer;
use super::state::{Candidate, Context, Identity, Link, PendingHello};
use crate::error::DatagramError;
use crate::event::DownReason;
use crate::id::Incarnation;
use crate::msg::hello::Hello;
use crate::time::Instant;
use crate::wire::header::{tag, Header, Incarnations};

impl<C: SharedBuffer> Link<C> {
    /// Handles a hello addressed to this node's slot.
    pub(super) fn on_hello(
        &mut self,
        now: Instant,
        header: &Header,
        body: &[u8],
        cx: &mut Context<'_>,
    ) -> Result<(), DatagramError> {
        let hello = Hello::decode(body).map_err(|_| DatagramError::Malformed)?;
        if header.source_session == 0 {
            return Err(DatagramError::BadField);
        }
        if self.is_closed {
            return Err(DatagramError::StaleSession);
        }
        let (identity, named) = identities_of(header).ok_or(DatagramError::BadField)?;
        let candidate = Candidate { identity, hello };
        let is_unnamed = named.0.is_none();
        let own = cx.config.incarnation;
        if let Some(session) = self.session.as_mut().filter(|session| session.peer == identity) {
            if is_unnamed {
                self.pending_hello =
                    Some(PendingHello { own_session: session.own_session, to: Some(identity) });
            } else if named == (own, session.own_session) {
                // The peer may still be waiting for confirmation of the session.
                session.is_ping_pending = true;
            } else {
                return Err(DatagramError::StaleSession);
            }
            return Ok(());
        }
        if named == (own, self.next_session) {
            self.establish(now, candidate, cx);
            return Ok(());
        }
        // Ignore replies to an outdated hello. Otherwise an old hello that is replayed to the peer
        // would trigger a reply that ends a healthy session here.
        if !is_unnamed || self.is_outdated(identity) {
            return Err(DatagramError::StaleSession);
        }
        self.candidate = Some(candidate);
        self.pending_hello =
            Some(PendingHello { own_session: self.next_session, to: Some(identity) });
        Ok(())
    }

    /// Whether the peer has since begun a later session in the same incarnation.
    fn is_outdated(&self, identity: Identity) -> bool {
        let session = self.session.as_ref().map(|session| session.peer);
        let known = self.last_peer.map(|known| known.peer.identity);
        let candidate = self.candidate.map(|candidate| candidate.identity);
        [session, known, candidate].into_iter().flatten().any(|later| {
            later.incarnation == identity.incarnation && later.session > identity.session
        })
    }

    /// Handles the peer's goodbye.
    pub(super) fn on_bye(
        &mut self,
        now: Instant,
        header: &Header,
        body: &[u8],
        cx: &mut Context<'_>,
    ) -> Result<(), DatagramError> {
        if !body.is_empty() {
            return Err(DatagramError::Malformed);
        }
        self.check_session(header)?;
        self.end(now, DownReason::Left, cx);
        Ok(())
    }

    /// Establishes the session if a link datagram from the candidate echoes our `next_session`
    /// number. If another hello has replaced the candidate, a new hello asks the sender to identify
    /// itself. The caller has checked the destination incarnation.
    pub(super) fn on_confirmation(&mut self, now: Instant, header: &Header, cx: &mut Context<'_>) {
        if self.is_closed || header.destination_session != self.next_session {
            return;
        }
        match self.candidate {
            Some(candidate) if is_from(header, candidate.identity, cx.config.incarnation) => {
                self.establish(now, candidate, cx);
            }
            Some(_) | None => {
                self.pending_hello =
                    Some(PendingHello { own_session: self.next_session, to: None });
            }
        }
    }

    /// Checks that a datagram belongs to the current session. The caller has checked the
    /// destination incarnation.
    pub(super) fn check_session(&self, header: &Header) -> Result<(), DatagramError> {
        let Some(session) = &self.session else {
            return Err(DatagramError::StaleSession);
        };
        let are_these = match header.incarnations {
            Incarnations::Tag(tag) => tag == session.tag_in,
            Incarnations::Full { source, .. } => source == session.peer.incarnation,
        };
        if !are_these {
            return Err(DatagramError::StaleIncarnation);
        }
        if header.source_session != session.peer.session
            || header.destination_session != session.own_session
        {
            return Err(DatagramError::StaleSession);
        }
        Ok(())
    }
}

/// The sender of a hello, and the incarnation and session to which it is addressed.
fn identities_of(header: &Header) -> Option<(Identity, (Incarnation, u64))> {
    let Incarnations::Full { source, destination } = header.incarnations else {
        return None;
    };
    let identity = Identity { incarnation: source, session: header.source_session };
    Some((identity, (destination, header.destination_session)))
}

/// Whether a link datagram is from `peer` and addressed to the incarnation `own`.
fn is_from(header: &Header, peer: Identity, own: Incarnation) -> bool {
    header.incarnations == Incarnations::Tag(tag(peer.incarnation, own))
        && header.source_session == peer.session
}
