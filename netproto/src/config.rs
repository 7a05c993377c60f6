//! The configuration of a transport.

use crate::error::ConfigError;
use crate::id::{Incarnation, Slot};
use crate::limits::{MTU_PAYLOAD_DEFAULT, MTU_PAYLOAD_MAX, MTU_PAYLOAD_MIN, TIMESCALE_MAX};
use crate::pool::{allocate, AllocateFn};
use crate::time::Duration;

/// The default heartbeat interval, before the time scale is applied.
pub const HEARTBEAT: Duration = Duration::from_ms(200);

/// The default silence after which a peer is marked down, before the time scale is applied.
pub const SILENCE: Duration = Duration::from_ms(4000);

/// Returns 64 unpredictable random bits. It must not block.
pub type RandomFn = fn() -> u64;

/// The maximum number of pooled buffers of each size.
const BUFFERS_MAX: usize = 1 << 16;

/// Settings of a [`crate::Transport`]. Times are for real hardware; `timescale` multiplies them.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// This node's slot.
    pub slot: Slot,
    /// This node's incarnation. It must not be [`Incarnation::NONE`].
    pub incarnation: Incarnation,
    /// The maximum UDP payload in bytes: the path MTU minus [`crate::limits::IP_UDP_LEN`].
    /// [`crate::Transport::set_mtu`] overrides it for one peer.
    pub mtu_payload: u16,
    /// The interval between unanswered pings, or between hellos while there is no session.
    pub heartbeat: Duration,
    /// The silence after which a peer is marked down, and the term of the lease. It must be at
    /// least four heartbeats.
    pub silence: Duration,
    /// Retransmission timeout before the first round trip was measured.
    pub rto_initial: Duration,
    /// The minimum margin between the round-trip time and the retransmission timeout.
    pub rto_min: Duration,
    /// Longest retransmission timeout.
    pub rto_max: Duration,
    /// The queueing delay that congestion control ignores as noise.
    pub queue_slack: Duration,
    /// How long the acknowledgement of a single packet may wait for a reply to carry it. One that
    /// travels alone wakes both nodes, and so costs about as much as the reply.
    pub ack_delay: Duration,
    /// Multiplies all durations. Use 1 on hardware, and more on emulated CPUs.
    pub timescale: u32,
    /// The module version advertised in the handshake. The transport does not interpret it.
    pub module_version: u32,
    /// The feature bits advertised in the handshake.
    pub features: u64,
    /// The number of preallocated buffers for each size in [`crate::limits::BUFFER_LEN`].
    pub buffers: [usize; 3],
    /// The source of randomness for session numbers.
    pub random: RandomFn,
    /// Allocates a buffer when the pool has none. It must not block.
    pub allocate: AllocateFn,
}

impl Config {
    /// The defaults for a node.
    #[must_use]
    pub const fn new(slot: Slot, incarnation: Incarnation, random: RandomFn) -> Self {
        Self {
            slot,
            incarnation,
            mtu_payload: MTU_PAYLOAD_DEFAULT,
            heartbeat: HEARTBEAT,
            silence: SILENCE,
            rto_initial: Duration::from_ms(50),
            rto_min: Duration::from_ms(10),
            rto_max: Duration::from_ms(500),
            queue_slack: Duration::from_us(50),
            ack_delay: Duration::from_ms(1),
            timescale: 1,
            module_version: 1,
            features: 0,
            buffers: [256, 512, 64],
            random,
            allocate,
        }
    }

    /// Checks the settings and applies the time scale once.
    ///
    /// # Errors
    /// Names the first setting that is out of its range.
    pub(crate) fn scaled(mut self) -> Result<Self, ConfigError> {
        if self.incarnation.is_none() {
            return Err(ConfigError::Incarnation);
        }
        if !(MTU_PAYLOAD_MIN..=MTU_PAYLOAD_MAX).contains(&self.mtu_payload) {
            return Err(ConfigError::MtuPayload);
        }
        if self.timescale == 0 || self.timescale > TIMESCALE_MAX {
            return Err(ConfigError::Timescale);
        }
        if self.heartbeat < Duration::from_ms(1) || self.silence < self.heartbeat.times(4) {
            return Err(ConfigError::Heartbeat);
        }
        let rto_in_order = Duration::from_ms(1) <= self.rto_min
            && self.rto_min <= self.rto_initial
            && self.rto_initial <= self.rto_max;
        if !rto_in_order || self.ack_delay > self.rto_min {
            return Err(ConfigError::Retransmission);
        }
        if self.buffers.iter().any(|count| *count > BUFFERS_MAX) {
            return Err(ConfigError::Buffers);
        }
        let scale = u64::from(self.timescale);
        for time in [
            &mut self.heartbeat,
            &mut self.silence,
            &mut self.rto_initial,
            &mut self.rto_min,
            &mut self.rto_max,
            &mut self.queue_slack,
            &mut self.ack_delay,
        ] {
            *time = time.times(scale);
        }
        Ok(self)
    }
}
