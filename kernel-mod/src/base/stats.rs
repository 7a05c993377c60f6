//! The counters that `/proc/sys/holon/stats` and the `STATS` ioctl report.

use alloc::vec::Vec;
use core::{
    ffi::CStr,
    sync::atomic::{AtomicU64, Ordering},
};

use holon_uapi::base;
use kapi::{
    mm::stable_page,
    sysctl::{Entry, Table, Value},
    Result,
};
use netproto::{stats::Counters, DatagramError};

/// A named counter.
pub(crate) struct Counter {
    name: &'static CStr,
    value: AtomicU64,
}

impl Counter {
    /// Use [`counters`] or [`counters_of`] instead, which also add the counter to a list.
    pub(crate) const fn new(name: &'static CStr) -> Self {
        Self { name, value: AtomicU64::new(0) }
    }

    pub(crate) fn add(&self, count: u64) {
        self.value.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, value: u64) {
        self.value.store(value, Ordering::Relaxed);
    }

    /// The counter's sysctl.
    pub(crate) const fn entry(&'static self) -> Entry {
        Entry { name: self.name, value: Value::Counter(&self.value) }
    }
}

/// Declares a static for each counter, with its sysctl name, and lists them in `ALL`.
macro_rules! counters {
    ($($(#[$doc:meta])* $vis:vis static $counter:ident: $name:literal;)*) => {
        $(
            $(#[$doc])*
            $vis static $counter: $crate::base::stats::Counter =
                $crate::base::stats::Counter::new($name);
        )*
        /// All counters, in the order of their declaration.
        pub(crate) static ALL: &[&$crate::base::stats::Counter] = &[$(&$counter),*];
    };
}

/// Declares counters that mirror a state machine's statistics, and a function that updates them.
/// Each line has a field, optionally an expression to report instead, and the sysctl name. Omitting
/// a field is a compile error.
macro_rules! counters_of {
    (
        static $all:ident;
        $(#[$doc:meta])*
        $vis:vis fn $publish:ident($stats:ident) {
            $($field:ident $(= $number:expr)? => $name:literal,)*
        }
    ) => {
        static $all: [$crate::base::stats::Counter; [$($name),*].len()] =
            [$($crate::base::stats::Counter::new($name)),*];

        $(#[$doc])*
        $vis fn $publish(stats: &$stats) {
            let $stats { $($field),* } = *stats;
            let numbers = [$($crate::base::stats::counters_of!(@ $field $(, $number)?)),*];
            for (counter, number) in $all.iter().zip(numbers) {
                counter.set(number);
            }
        }
    };
    (@ $field:ident) => { $field };
    (@ $field:ident, $number:expr) => { $number };
}

pub(crate) use counters;
pub(crate) use counters_of;

/// Registers a sysctl directory with the counters and the entries in `more`.
pub(crate) fn directory(
    path: &'static CStr,
    counters: impl Iterator<Item = &'static Counter> + Clone,
    more: &[Entry],
) -> Result<Table> {
    let mut entries = Vec::new();
    entries.try_reserve(counters.clone().count() + more.len())?;
    entries.extend(counters.map(Counter::entry));
    entries.extend_from_slice(more);
    Table::new(path, &entries)
}

counters! {
    /// Failed ioctls.
    pub(crate) static IOCTL_REFUSED: c"ioctl_refused";
    /// Events dropped because the queue was full or allocation failed.
    pub(crate) static EVENTS_LOST: c"events_lost";
    /// Messages of a kind that this module does not know.
    pub(crate) static RX_UNKNOWN_KIND: c"rx_unknown_kind";
    /// Datagrams whose source address does not match their source slot.
    pub(crate) static RX_WRONG_ADDRESS: c"rx_wrong_address";
    /// Valid page requests, reply fragments and pages received.
    pub(crate) static RX_PAGE: c"rx_page";
    /// Page requests and replies rejected as invalid.
    pub(crate) static RX_PAGE_BAD: c"rx_page_bad";
    /// Page requests and replies sent.
    pub(crate) static TX_PAGE: c"tx_page";
    /// Bytes of bulk data that were queued ahead of the requests and manifests of frozen jobs.
    pub(crate) static FROZEN_BYTES_AHEAD: c"frozen_bytes_ahead";
    /// Requests and manifests of frozen jobs that bypassed a bulk queue with data in it.
    pub(crate) static FROZEN_OVERTAKES: c"frozen_overtakes";
    /// Sends that the socket rejected.
    pub(crate) static TX_FAILED: c"tx_failed";
    /// Bursts sent with UDP segmentation offload.
    pub(crate) static TX_BURSTS: c"tx_bursts";
    /// Bursts received through GRO.
    pub(crate) static RX_BURSTS: c"rx_bursts";
    /// Iterations of the main loop of `holon-net`.
    pub(crate) static DRIVER_TURNS: c"driver_turns";
}

counters_of! {
    static TRANSPORT;
    fn publish_transport(Counters) {
        tx_datagrams => c"tx_datagrams",
        tx_bytes => c"tx_bytes",
        tx_messages => c"tx_messages",
        tx_fragments_again => c"tx_fragments_again",
        tx_busy => c"tx_busy",
        tx_answers_spared => c"tx_answers_spared",
        tx_contents_held => c"tx_contents_held",
        tx_contents_copied => c"tx_contents_copied",
        tx_packets_lost => c"tx_packets_lost",
        tx_probes => c"tx_probes",
        tx_timeouts => c"tx_timeouts",
        mtu_fallbacks => c"mtu_fallbacks",
        burst_fallbacks => c"burst_fallbacks",
        checksum_fallbacks => c"checksum_fallbacks",
        buffer_misses => c"buffer_misses",
        rx_datagrams => c"rx_datagrams",
        rx_bytes => c"rx_bytes",
        rx_messages => c"rx_messages",
        rx_fragments_again => c"rx_fragments_again",
        rx_fragments_refused => c"rx_fragments_refused",
        rx_messages_dropped => c"rx_messages_dropped",
        rx_bad = rx_bad.iter().sum() => c"rx_bad",
        peer_up => c"peer_up",
        peer_down => c"peer_down",
        stalls => c"stalls",
        link_visits => c"link_visits",
    }
}

const fn refused_name(error: DatagramError) -> &'static CStr {
    match error {
        DatagramError::TooShort => c"rx_bad_too_short",
        DatagramError::TooLong => c"rx_bad_too_long",
        DatagramError::BadMagic => c"rx_bad_magic",
        DatagramError::BadVersion => c"rx_bad_version",
        DatagramError::BadLength => c"rx_bad_length",
        DatagramError::BadChecksum => c"rx_bad_checksum",
        DatagramError::BadKind => c"rx_bad_kind",
        DatagramError::BadField => c"rx_bad_field",
        DatagramError::NotForUs => c"rx_bad_not_for_us",
        DatagramError::UnknownPeer => c"rx_bad_unknown_peer",
        DatagramError::WrongPath => c"rx_bad_wrong_path",
        DatagramError::StaleIncarnation => c"rx_bad_stale_incarnation",
        DatagramError::StaleSession => c"rx_bad_stale_session",
        DatagramError::Malformed => c"rx_bad_malformed",
        DatagramError::BadAck => c"rx_bad_ack",
        DatagramError::Violation => c"rx_bad_violation",
        DatagramError::Overrun => c"rx_bad_overrun",
    }
}

/// Rejected datagrams, indexed by [`DatagramError::index`].
static REFUSED: [Counter; DatagramError::COUNT] = {
    let mut counters = [const { Counter::new(c"") }; DatagramError::COUNT];
    let mut at = 0;
    while at < DatagramError::COUNT {
        let error = DatagramError::ALL[at];
        counters[error.index()] = Counter::new(refused_name(error));
        at += 1;
    }
    counters
};

/// Updates the sysctls from the transport's counters.
pub(crate) fn publish(counters: &Counters) {
    publish_transport(counters);
    for (counter, value) in REFUSED.iter().zip(counters.rx_bad) {
        counter.set(value);
    }
}

fn all() -> impl Iterator<Item = &'static Counter> + Clone {
    ALL.iter().copied().chain(&TRANSPORT).chain(&REFUSED)
}

/// Registers `/proc/sys/holon/stats`.
pub(crate) fn table() -> Result<Table> {
    let value = Value::Counter(stable_page::count());
    directory(c"holon/stats", all(), &[Entry { name: c"pages_referred_to", value }])
}

/// The result of the `STATS` ioctl.
pub(crate) fn list() -> Result<Vec<base::Counter>> {
    let mut list = Vec::new();
    list.try_reserve(all().count())?;
    list.extend(all().map(|counter| {
        let mut name = [0; 32];
        let bytes = counter.name.to_bytes();
        let len = bytes.len().min(name.len());
        name[..len].copy_from_slice(&bytes[..len]);
        base::Counter { name, value: counter.get() }
    }));
    Ok(list)
}
