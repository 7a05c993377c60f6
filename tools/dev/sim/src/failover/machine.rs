//! A node's clock and kernel: the transport, and the fence that kills a job when the lease lapses.

use holon_simkit::{Net, Rng};
use netproto::lease::VoterSet;
use netproto::{Config, Duration, Incarnation, Instant, PeerState, Transport};

use super::daemon::Daemon;
use super::SECOND;
use crate::node::slot;

/// The clock's reading when the module is loaded.
const LOADED: Instant = Instant::from_ns(SECOND);
/// The most that a clock is fast or slow, in thousandths. That is far more than real ones are.
const DRIFT_MAX: u64 = 20;

/// A run of the service, from its claim until the daemon has cleaned up after it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Run {
    pub(super) number: u32,
    /// The lease's count of lapses before the claim.
    pub(super) lapses: u64,
    pub(super) lapsed_at_ns: Option<u64>,
    pub(super) has_started: bool,
    pub(super) is_dead: bool,
}

/// All that a node loses with its power.
pub(super) struct Machine {
    pub(super) transport: Transport,
    pub(super) clock: Instant,
    /// The speed of the clock, in thousandths.
    rate: u64,
    pub(super) received: Vec<Vec<u8>>,
    pub(super) run: Option<Run>,
    pub(super) daemon: Daemon,
    /// The end of the lease that it may have held when its clock last stood still.
    pub(super) excused_until: Instant,
}

impl Machine {
    pub(super) fn boot(own: usize, count: usize, rng: &mut Rng) -> Self {
        let config = Config::new(slot(own), Incarnation([(); 16].map(|()| rng.byte())), || 0);
        let mut transport = Transport::new(config).expect("good settings");
        for peer in (0..count).filter(|peer| *peer != own) {
            transport.add_peer(LOADED, slot(peer)).expect("a free slot");
        }
        transport.set_voters(LOADED, &[VoterSet::of((1 << count) - 1)], 0);
        Self {
            transport,
            clock: LOADED,
            rate: rng.between(1000 - DRIFT_MAX, 1000 + DRIFT_MAX),
            received: Vec::new(),
            run: None,
            daemon: Daemon::default(),
            excused_until: Instant::ZERO,
        }
    }

    pub(super) fn advance_clock(&mut self, ns: u64) {
        self.clock = self.clock.after(Duration::from_ns(ns * self.rate / 1000));
    }

    pub(super) fn drive_transport(
        &mut self,
        own: usize,
        now_ns: u64,
        net: &mut Net,
        rng: &mut Rng,
    ) {
        let (transport, now) = (&mut self.transport, self.clock);
        transport.set_lease_in_use(self.run.is_some());
        if self.received.is_empty() && transport.poll_timeout().is_none_or(|at| at > now) {
            return;
        }
        let mut buffer = [0; 2000];
        for input in self.received.drain(..).map(Some).chain([None]) {
            if let Some(datagram) = input {
                // Those of an earlier session are refused.
                let _ = transport.handle_datagram(now, &datagram);
            } else {
                transport.handle_timeout(now);
            }
            while transport.poll_event().is_some() {}
            while let Some(transmit) = transport.poll_transmit(now, &mut buffer) {
                let bytes = transport.parts(&transmit, &buffer).collect::<Vec<_>>().concat();
                net.send(now_ns, (own, transmit.slot().index()), &bytes, rng);
            }
        }
    }

    /// The count of lapses, if the lease is held.
    pub(super) fn lease(&self) -> Option<u64> {
        let lease = self.transport.lease();
        (self.clock < lease.expiry()).then(|| lease.lapses())
    }

    /// For how long a peer has not been heard; `None` while there is a session with it.
    pub(super) fn silence(&self, peer: usize) -> Option<Duration> {
        let info = self.transport.peer(slot(peer)).filter(|it| it.state != PeerState::Up)?;
        Some(self.clock.since(info.last_heard.unwrap_or(LOADED)))
    }
}
