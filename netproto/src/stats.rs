//! Counters of a transport. They only grow.

use crate::error::DatagramError;

/// The cumulative counters of a [`crate::Transport`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Datagrams handed out for sending.
    pub tx_datagrams: u64,
    /// Bytes in those datagrams.
    pub tx_bytes: u64,
    /// Messages queued for sending.
    pub tx_messages: u64,
    /// Replies that were not queued because the same reply was still unacknowledged.
    pub tx_answers_spared: u64,
    /// Buffers queued without copying.
    pub tx_contents_held: u64,
    /// Buffers copied because a zero-copy limit was reached.
    pub tx_contents_copied: u64,
    /// Packets declared lost.
    pub tx_packets_lost: u64,
    /// Tail loss probes.
    pub tx_probes: u64,
    /// Retransmission timeouts.
    pub tx_timeouts: u64,
    /// Fallbacks to the minimum datagram size after larger datagrams were lost.
    pub mtu_fallbacks: u64,
    /// Fallbacks to single datagrams after bursts to a peer were found not to arrive.
    pub burst_fallbacks: u64,
    /// Fallbacks to checking all bytes of each datagram, after pages were damaged.
    pub checksum_fallbacks: u64,
    /// Buffer requests that the pool passed to the fallback allocator.
    pub buffer_misses: u64,
    /// Retransmitted fragments.
    pub tx_fragments_again: u64,
    /// Sends refused because a queue was full.
    pub tx_busy: u64,
    /// Accepted datagrams.
    pub rx_datagrams: u64,
    /// Bytes in those datagrams.
    pub rx_bytes: u64,
    /// Complete messages received.
    pub rx_messages: u64,
    /// Duplicate fragments.
    pub rx_fragments_again: u64,
    /// Fragments dropped because they were outside the window or there was no room.
    pub rx_fragments_refused: u64,
    /// Complete messages dropped because their session ended before they were polled.
    pub rx_messages_dropped: u64,
    /// Times that a peer came up.
    pub peer_up: u64,
    /// Times that a peer went down, restarts included.
    pub peer_down: u64,
    /// Stalls of this node, after which it extended its peers' silence deadlines.
    pub stalls: u64,
    /// Times that the transport turned to a link, for an input, an output or a timer.
    pub link_visits: u64,
    /// Refused datagrams by [`DatagramError::index`].
    pub rx_bad: [u64; DatagramError::COUNT],
}

impl Counters {
    pub(crate) fn count_bad(&mut self, error: DatagramError) {
        if let Some(count) = self.rx_bad.get_mut(error.index()) {
            *count = count.saturating_add(1);
        }
    }
}
