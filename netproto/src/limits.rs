//! The protocol's sizes and limits, and compile-time checks of the relations between them.

/// Slots in a cluster: one bit each in a 64-bit set of nodes.
pub const SLOT_COUNT: u8 = 64;

/// The length of the header fields that all datagrams share.
pub const COMMON_HEADER_LEN: usize = 40;

/// The header length outside a session: the common fields and both incarnations.
pub const HEADER_LEN: usize = COMMON_HEADER_LEN + 32;

/// The header length within a session: the common fields and the incarnation tag.
pub const LINK_HEADER_LEN: usize = COMMON_HEADER_LEN + 8;

/// The length of a fragment frame without its data.
pub const FRAGMENT_HEADER_LEN: usize = 22;

/// The maximum length of an acknowledgement frame.
pub const ACK_LEN_MAX: usize = 16 + (RANGES_MAX - 1) * 8;

/// The length of a credit frame.
pub const CREDIT_LEN: usize = 20;

/// The length of a ping or pong frame.
pub const PING_LEN: usize = 12;

/// The number of priority classes.
pub const CLASS_COUNT: usize = 3;

/// The maximum payload of a reliable message.
pub const MESSAGE_LEN_MAX: usize = 64 * 1024;

/// The suggested chunk size for a stream such as an image. It leaves room for any message header.
pub const CHUNK_LEN_MAX: usize = 60 * 1024;

/// The combined length of the IP and UDP headers for IPv6, which exceeds that for IPv4.
pub const IP_UDP_LEN: u16 = 48;

/// The smallest configurable datagram size. It fits the minimum IPv6 MTU of 1280 bytes.
pub const MTU_PAYLOAD_MIN: u16 = 1280 - IP_UDP_LEN;

/// The default datagram size. It fits an Ethernet frame, with room for a tunnel header.
pub const MTU_PAYLOAD_DEFAULT: u16 = 1392;

/// The largest configurable datagram size. It fits a jumbo frame.
pub const MTU_PAYLOAD_MAX: u16 = 9000 - IP_UDP_LEN;

/// Bytes in a page. The cluster has one page size.
pub const PAGE_LEN: usize = 4096;

/// The length of the header of a page request or reply.
pub const PAGE_HEADER_LEN: usize = 32;

/// The maximum number of pages in a reply that is sent over a link.
pub const REPLY_PAGES_MAX: usize = 15;

const _: () = assert!(REPLY_PAGES_MAX * (PAGE_HEADER_LEN + PAGE_LEN) <= MESSAGE_LEN_MAX);

/// The maximum number of datagrams into which the reply to a fault is split.
pub const FRAGMENTS_MAX: usize = 4;

/// The maximum number of pages in a request: one fault's readahead window (128 KiB).
pub const PAGE_COUNT_MAX: u16 = 32;

/// The maximum number of pages in a remote swap batch. Each takes one bit of a `u32` mask.
pub const SWAP_PAGES_MAX: u16 = 32;

/// The maximum number of bytes of page data in one remote swap message.
pub const SWAP_CONTENTS_LEN_MAX: usize = 15 * PAGE_LEN;

/// Longest datagram of any kind.
pub const DATAGRAM_LEN_MAX: usize = 9000 - 48;

/// The receive window of each class (fault, control, bulk) in messages, counted from the oldest
/// that the receiver's caller has not consumed. Both sides must use the same values.
pub const WINDOW_MESSAGES: [usize; CLASS_COUNT] = [256, 256, 1024];

/// The receive window of each class in bytes. Both sides must use the same values.
pub const WINDOW_BYTES: [usize; CLASS_COUNT] = [MIB, MIB, 4 * MIB];

/// The maximum number of partially received messages in each class.
pub const ASSEMBLIES_MAX: [usize; CLASS_COUNT] = [64, 64, 128];

/// The maximum number of disjoint byte ranges in a partially received message.
pub const BYTE_RANGES_MAX: usize = 32;

/// The capacity of each class's send queue in messages, including unacknowledged ones.
pub const SEND_QUEUE_MESSAGES: [usize; CLASS_COUNT] = [256, 256, 1024];

/// The capacity of each class's send queue in bytes.
pub const SEND_QUEUE_BYTES: [usize; CLASS_COUNT] = [MIB, MIB, 4 * MIB];

const MIB: usize = 1 << 20;

/// The maximum number of zero-copy buffers in one message.
pub const ZERO_COPY_BUFFERS_MAX: usize = REPLY_PAGES_MAX;

/// The maximum number of queued zero-copy messages per class: about a send queue full of pages.
pub const ZERO_COPY_MESSAGES_MAX: [usize; CLASS_COUNT] = [0, 0, 64];

/// The number of keyed lanes per class. Only the sender depends on it.
pub const LANE_COUNT: usize = 64;

/// The maximum number of sent packets that are tracked for one peer.
pub const FLIGHT_MAX: usize = 2048;

/// The maximum number of fragment and credit frames in a packet.
pub const PACKET_FRAMES_MAX: usize = 8;

/// The maximum number of packet ranges that a receiver records and acknowledges.
pub const RANGES_MAX: usize = 32;

/// The number of received packets that triggers an immediate acknowledgement.
pub const ACK_EVERY: u32 = 2;

/// The packets of a request or reply that are neither paced nor acknowledged ahead of the answer.
/// They hold a page with its headers, and fit into the smallest congestion window.
pub const EXCHANGE_PACKETS: u32 = 4;

/// The maximum number of pending pongs per peer. In a flood of pings, the oldest go unanswered.
pub const PENDING_PONGS_MAX: usize = 2;

/// The capacity of the event queue.
pub const EVENTS_MAX: usize = 1024;

/// The free space that the event queue needs for a datagram to be accepted. It covers the end of
/// every peer's session, and the events that one datagram can cause.
pub const EVENTS_SPARE: usize = 128;

/// A packet is lost once a packet this many numbers later is acknowledged, unless reordering has
/// been observed (RFC 8985).
pub const REORDER_PACKETS_MAX: u64 = 3;

/// The maximum number of times that the retransmission timeout doubles.
pub const RTO_DOUBLINGS_MAX: u32 = 6;

/// Largest time scale: a simulated machine 1000 times slower than a real one.
pub const TIMESCALE_MAX: u32 = 1000;

/// The size classes of the buffer pool.
pub const BUFFER_LEN: [usize; 3] = [512, PAGE_LEN + 256, MESSAGE_LEN_MAX];

const _: () = {
    assert!(SLOT_COUNT <= 64, "sets of slots are u64 masks");
    assert!(
        MESSAGE_LEN_MAX > CHUNK_LEN_MAX + 256,
        "a chunk and any message head fit in one message"
    );
    assert!(
        MTU_PAYLOAD_MIN <= MTU_PAYLOAD_DEFAULT && MTU_PAYLOAD_DEFAULT <= MTU_PAYLOAD_MAX,
        "the default must be a legal setting"
    );
    // All control frames that can be pending at once fit in the smallest datagram.
    assert!(
        1232 >= LINK_HEADER_LEN
            + ACK_LEN_MAX
            + CLASS_COUNT * CREDIT_LEN
            + (1 + PENDING_PONGS_MAX) * PING_LEN
            && MTU_PAYLOAD_MIN == 1232
    );
    // A message's fragments fit a u64 mask, and its byte ranges can be tracked even if every second
    // fragment is missing.
    assert!(MESSAGE_LEN_MAX.div_ceil(1232 - LINK_HEADER_LEN - FRAGMENT_HEADER_LEN) <= 64);
    assert!(BYTE_RANGES_MAX * 2 >= 64);
    // A distance between messages fits the fragment's field and leaves its special values free.
    let [fault, control, bulk] = WINDOW_MESSAGES;
    assert!(fault < 65_535 && control < 65_535 && bulk < 65_535);
    assert!(fault >= 4 && control >= 4 && bulk >= 4, "credit is told in quarters");
    let [fault, control, bulk] = WINDOW_BYTES;
    let two = 2 * MESSAGE_LEN_MAX;
    assert!(fault >= two && control >= two && bulk >= two, "the longest message can be sent");
    let [fault, control, bulk] = SEND_QUEUE_BYTES;
    let one = MESSAGE_LEN_MAX;
    assert!(fault >= one && control >= one && bulk >= one, "the longest message can be queued");
    assert!(DATAGRAM_LEN_MAX == 8952 && MTU_PAYLOAD_MAX == 8952);
    // The page data, items and header of the largest batch fit in one message.
    assert!(SWAP_CONTENTS_LEN_MAX + 32 * 24 + 24 <= MESSAGE_LEN_MAX && SWAP_PAGES_MAX == 32);
    assert!(EVENTS_SPARE > 64 + 8 && EVENTS_MAX > EVENTS_SPARE);
    assert!(RTO_DOUBLINGS_MAX < 32, "doubling is a shift");
    let [_, page, large] = BUFFER_LEN;
    assert!(page >= PAGE_HEADER_LEN + PAGE_LEN && large == MESSAGE_LEN_MAX);
};
