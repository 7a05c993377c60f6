//! The reference formats of message payloads.

use super::Rule::{Any, Bits, From, NotZero, Signed, Zero};
use super::{field, number, Field, Format};

const PAGE_LEN: usize = 4096;
const DATA_LEN_MAX: usize = 60 * 1024;

fn nothing(_: &[u8], rest: &[u8]) -> bool {
    rest.is_empty()
}

fn some_data(_: &[u8], rest: &[u8]) -> bool {
    rest.len() <= DATA_LEN_MAX
}

fn anything(_: &[u8], _: &[u8]) -> bool {
    true
}

/// Validates an image chunk. The image's length is at `total_at`, followed by the chunk's offset.
fn chunk(header: &[u8], rest: &[u8], total_at: usize) -> bool {
    let (total, offset) = (number(header, total_at, 4), number(header, total_at + 4, 4));
    let len = u64::try_from(rest.len()).expect("small");
    offset + len <= total && (len > 0 || total == 0)
}

/// Only the first record is described. The others are decoded in the same way.
fn stream_record(header: &[u8], rest: &[u8]) -> bool {
    number(header, 20, 2) <= u64::try_from(rest.len()).expect("small")
}

fn prepare(header: &[u8], rest: &[u8]) -> bool {
    chunk(header, rest, 24)
}

fn freeze_chunk(header: &[u8], rest: &[u8]) -> bool {
    chunk(header, rest, 8)
}

/// A wait status is either an exit code, or a signal with an optional core dump flag.
fn exited(header: &[u8], rest: &[u8]) -> bool {
    let (low, high) = (header[32], number(header, 33, 3));
    let is_exit = low == 0 && high <= 0xff;
    let is_death = !matches!(low & 0x7f, 0 | 0x7f) && high == 0;
    rest.is_empty() && (is_exit || is_death)
}

fn page_get(header: &[u8], rest: &[u8]) -> bool {
    let end = u128::from(number(header, 16, 8)) + u128::from(number(header, 24, 2));
    rest.is_empty() && end <= 1 << 52
}

fn page_data(header: &[u8], rest: &[u8]) -> bool {
    match header[28] {
        1 | 6 => rest.len() == PAGE_LEN,
        5 | 7 => rest.len() == 16,
        _ => rest.is_empty() && number(header, 24, 4) == 0,
    }
}

/// Validates a batch. Its items must have one of `statuses`, and have data only for `data_status`.
fn items(
    header: &[u8],
    rest: &[u8],
    statuses: std::ops::RangeInclusive<u8>,
    data_status: Option<u8>,
) -> bool {
    let count = usize::from(header[16]);
    if rest.len() < 24 * count {
        return false;
    }
    let (items, contents) = rest.split_at(24 * count);
    let items: Vec<&[u8]> = items.chunks(24).collect();
    let is_valid = |item: &&[u8]| {
        item[0] < 32
            && statuses.contains(&item[1])
            && match data_status == Some(item[1]) {
                true => (1..=4096).contains(&number(item, 2, 2)),
                false => number(item, 2, 2) == 0 && number(item, 8, 4) == 0,
            }
            && number(item, 12, 4) == 0
            && number(item, 16, 8) != 0
    };
    let len: u64 = items.iter().map(|item| number(item, 2, 2)).sum();
    items.iter().all(is_valid)
        && items.windows(2).all(|two| two[0][0] < two[1][0])
        && len <= 15 * 4096
        && u64::try_from(contents.len()) == Ok(len)
}

fn store(header: &[u8], rest: &[u8]) -> bool {
    items(header, rest, 0..=0, Some(0))
}

fn batch_request(header: &[u8], rest: &[u8]) -> bool {
    items(header, rest, 0..=0, None)
}

fn batch_reply(header: &[u8], rest: &[u8]) -> bool {
    items(header, rest, 1..=6, None)
}

fn pages(header: &[u8], rest: &[u8]) -> bool {
    items(header, rest, 1..=6, Some(1))
}

/// The header gives the lengths of the groups and the name. The rest is data.
fn fs_request(header: &[u8], rest: &[u8]) -> bool {
    let before =
        usize::try_from(4 * number(header, 100, 2) + number(header, 102, 2)).expect("small");
    rest.get(before..).is_some_and(|data| some_data(header, data))
}

const PROCESS: [Field; 2] = [field(0, 4, Any), field(4, 4, Any)];
const BATCH_COUNT: Field = field(16, 2, From(1, 32));
const BATCH_REQUEST: &[Field] =
    &[field(0, 8, Any), field(8, 8, Any), BATCH_COUNT, field(18, 2, Zero), field(20, 4, Zero)];
const BATCH_FETCHES: &[Field] =
    &[field(0, 8, Any), field(8, 8, Any), BATCH_COUNT, field(18, 2, Bits(3)), field(20, 4, Zero)];
const BATCH_REPLY: &[Field] =
    &[field(0, 8, Any), field(8, 8, Zero), BATCH_COUNT, field(18, 2, Zero), field(20, 4, Zero)];
const REASON: &[Field] = &[field(0, 8, Any), field(8, 2, Any), field(10, 6, Zero)];
const NUMBER: &[Field] = &[field(0, 8, Any)];
const EVICTION: &[Field] = &[field(0, 8, Any), field(8, 4, Any), field(12, 4, Zero)];
const RECALL: &[Field] =
    &[field(0, 8, Any), field(8, 8, Any), field(16, 8, Any), field(24, 8, Bits(15))];
const NUMBERS: &[Field] = &[field(0, 8, Any), field(8, 8, Any)];
const LIMIT: &[Field] = &[field(0, 8, NotZero), field(8, 4, Any), field(12, 4, Any)];
const EPOCH: Field = field(8, 8, Any);
const STATE_END: Field = field(18, 6, Zero);

const fn message(
    kind: u16,
    name: &'static str,
    len: usize,
    fields: &'static [Field],
    rest: fn(&[u8], &[u8]) -> bool,
) -> (u16, Format) {
    (kind, Format { name, len, fields, rest })
}

/// Each format's kind, name, header length, fields and validator.
pub(crate) const MESSAGES: &[(u16, Format)] = &[
    message(0x0111, "EVICT", 16, EVICTION, nothing),
    message(0x0112, "EVICTED", 16, EVICTION, nothing),
    message(
        0x0201,
        "MIGRATE_PREPARE",
        40,
        &[
            field(0, 8, Any),
            field(8, 4, Any),
            field(12, 4, Any),
            field(16, 8, Any),
            field(24, 4, Any),
            field(28, 4, Any),
            field(32, 1, From(0, 63)),
            field(33, 1, From(1, 2)),
            field(34, 6, Zero),
        ],
        prepare,
    ),
    message(0x0202, "MIGRATE_PREPARED", 8, NUMBER, nothing),
    message(0x0203, "MIGRATE_REFUSED", 16, REASON, nothing),
    message(
        0x0204,
        "MIGRATE_FREEZE_CHUNK",
        16,
        &[field(0, 8, Any), field(8, 4, Any), field(12, 4, Any)],
        freeze_chunk,
    ),
    message(
        0x0205,
        "MIGRATE_CAS",
        32,
        &[
            field(0, 8, Any),
            field(8, 4, Any),
            field(12, 4, Any),
            field(16, 8, Any),
            field(24, 1, From(0, 63)),
            field(25, 7, Zero),
        ],
        nothing,
    ),
    message(
        0x0206,
        "MIGRATE_CAS_RESULT",
        24,
        &[field(0, 8, Any), EPOCH, field(16, 1, From(0, 2)), field(17, 1, From(0, 63)), STATE_END],
        nothing,
    ),
    message(
        0x0207,
        "MIGRATE_COMMITTED",
        24,
        &[field(0, 8, Any), EPOCH, field(16, 8, Any)],
        nothing,
    ),
    message(0x0208, "MIGRATE_ABORT", 16, REASON, nothing),
    message(0x0209, "MIGRATE_PROGRESS", 8, NUMBER, nothing),
    message(
        0x0301,
        "SURROGATE_SIGNAL",
        48,
        &[
            PROCESS[0],
            PROCESS[1],
            EPOCH,
            field(16, 4, From(1, 64)),
            field(20, 4, Any),
            field(24, 4, Any),
            field(28, 4, Any),
            field(32, 4, Bits(15)),
            field(36, 4, Any),
            field(40, 8, Any),
        ],
        nothing,
    ),
    message(
        0x0302,
        "SURROGATE_EXITED",
        152,
        &[
            PROCESS[0],
            PROCESS[1],
            EPOCH,
            field(16, 8, Any),
            field(24, 8, Any),
            field(32, 4, Any),
            field(36, 4, Zero),
            field(40, 8, Any),
            field(48, 8, Any),
            field(56, 8, Any),
            field(64, 8, Any),
            field(72, 8, Any),
            field(80, 8, Any),
            field(88, 8, Any),
            field(96, 8, Any),
            field(104, 8, Any),
            field(112, 8, Any),
            field(120, 8, Any),
            field(128, 8, Any),
            field(136, 8, Any),
            field(144, 8, Any),
        ],
        exited,
    ),
    message(
        0x0303,
        "SURROGATE_STOPPED",
        24,
        &[PROCESS[0], PROCESS[1], EPOCH, field(16, 2, From(1, 64)), STATE_END],
        nothing,
    ),
    message(
        0x0304,
        "SURROGATE_CONTINUED",
        24,
        &[PROCESS[0], PROCESS[1], EPOCH, field(16, 2, Zero), STATE_END],
        nothing,
    ),
    message(
        0x0306,
        "SURROGATE_EXITED_ACK",
        24,
        &[PROCESS[0], PROCESS[1], EPOCH, field(16, 2, Zero), STATE_END],
        nothing,
    ),
    message(0x0401, "SPACE_DONE", 8, NUMBER, nothing),
    message(
        0x0501,
        "FILE_REQUEST",
        40,
        &[
            field(0, 8, Any),
            field(8, 8, Any),
            field(16, 8, Any),
            field(24, 8, Any),
            field(32, 2, Any),
            field(34, 2, Any),
            field(36, 4, Zero),
        ],
        some_data,
    ),
    message(
        0x0502,
        "FILE_REPLY",
        16,
        &[field(0, 8, Any), field(8, 8, Signed(-4095, i64::MAX))],
        some_data,
    ),
    message(0x0503, "FILE_CANCEL", 16, NUMBERS, nothing),
    message(
        0x0504,
        "FILE_REF",
        16,
        &[field(0, 8, Any), field(8, 4, NotZero), field(12, 4, Zero)],
        nothing,
    ),
    message(
        0x0505,
        "FILE_EVENT",
        16,
        &[field(0, 8, Any), field(8, 4, Any), field(12, 4, Zero)],
        nothing,
    ),
    message(
        0x0510,
        "FILE_READY",
        14,
        &[field(0, 8, Any), field(8, 4, Any), field(12, 1, From(0, 1)), field(13, 1, From(0, 1))],
        anything,
    ),
    message(
        0x0511,
        "FILE_STREAMS",
        24,
        &[
            field(0, 8, Any),
            field(8, 8, Any),
            field(16, 4, Any),
            field(20, 2, Any),
            field(22, 1, From(1, 6)),
            field(23, 1, From(0, 1)),
        ],
        stream_record,
    ),
    message(
        0x0801,
        "FS_REQUEST",
        104,
        &[
            field(0, 8, Any),
            field(8, 8, Any),
            field(16, 8, Any),
            field(32, 8, Any),
            field(72, 8, Any),
            field(80, 4, Any),
            field(92, 4, From(0, 60 * 1024)),
            field(96, 2, Any),
            field(100, 2, From(0, 512)),
            field(102, 2, From(0, 255)),
        ],
        fs_request,
    ),
    message(
        0x0802,
        "FS_REPLY",
        190,
        &[
            field(0, 8, Any),
            field(16, 8, Any),
            field(24, 8, Signed(-511, i64::MAX)),
            field(40, 8, Any),
            field(66, 8, Any),
            field(154, 4, Any),
            field(186, 4, Any),
        ],
        some_data,
    ),
    message(0x0803, "FS_RECALL", 32, RECALL, nothing),
    message(0x0804, "FS_RECALL_ACK", 32, RECALL, nothing),
    message(0x0601, "SWAP_RESERVE", 16, LIMIT, nothing),
    message(0x0602, "SWAP_GRANT", 16, LIMIT, nothing),
    message(0x0603, "SWAP_STORE", 24, BATCH_REQUEST, store),
    message(0x0604, "SWAP_STORED", 24, BATCH_REPLY, batch_reply),
    message(0x0605, "SWAP_FETCH", 24, BATCH_FETCHES, batch_request),
    message(0x0606, "SWAP_PAGES", 24, BATCH_REPLY, pages),
    message(0x0607, "SWAP_RELEASE", 24, BATCH_REQUEST, batch_request),
    message(0x0608, "SWAP_RELEASED", 24, BATCH_REPLY, batch_reply),
    message(
        0x0609,
        "SWAP_HAND_BACK",
        16,
        &[field(0, 4, Any), field(4, 4, Any), field(8, 2, From(1, 2)), field(10, 6, Zero)],
        nothing,
    ),
    message(0x060a, "SWAP_OFFER", 8, &[field(0, 4, Any), field(4, 4, Zero)], nothing),
    message(
        0x0701,
        "PAGE_DATA",
        32,
        &[
            field(0, 8, Any),
            field(8, 8, Any),
            field(16, 8, From(0, (1 << 52) - 1)),
            field(24, 4, Any),
            field(28, 1, From(1, 7)),
            field(29, 3, Zero),
        ],
        page_data,
    ),
    // Formats that are not messages of their own.
    message(HELLO, "hello", 16, &[field(0, 4, From(4096, 4096)), field(4, 4, Any), EPOCH], nothing),
    message(
        PAGE_GET,
        "page get",
        32,
        &[
            field(0, 8, Any),
            field(8, 8, Any),
            field(16, 8, Any),
            field(24, 2, From(1, 32)),
            field(26, 2, Bits(15)),
            field(28, 4, Any),
        ],
        page_get,
    ),
    message(
        HELD,
        "held page",
        16,
        &[field(0, 8, NotZero), field(8, 4, Any), field(12, 4, Zero)],
        nothing,
    ),
    message(
        SWAP_GET,
        "swap get",
        32,
        &[
            field(0, 8, Any),
            field(8, 8, NotZero),
            field(16, 4, Any),
            field(20, 2, Bits(3)),
            field(22, 8, Zero),
            field(30, 2, Zero),
        ],
        nothing,
    ),
    message(
        FAULT_REPLY,
        "fault reply",
        32,
        &[
            field(0, 8, Any),
            field(8, 8, Any),
            field(16, 4, Any),
            field(20, 1, From(1, 2)),
            field(21, 1, From(1, 6)),
            field(22, 1, From(0, 3)),
            field(23, 1, From(0, 4)),
            field(24, 2, From(0, 4096)),
            field(26, 6, Zero),
        ],
        fragment,
    ),
    message(STATUS, "file status", 48, FILE_STATUS, anything),
];

/// Placeholder kinds for the formats that have none.
pub(crate) const HELLO: u16 = 1;
pub(crate) const PAGE_GET: u16 = 2;
pub(crate) const STATUS: u16 = 3;
pub(crate) const SWAP_GET: u16 = 4;
pub(crate) const FAULT_REPLY: u16 = 5;
pub(crate) const HELD: u16 = 6;

/// Validates a fault reply. Status 1 means that data follows, for both post-copy and swap.
fn fragment(header: &[u8], rest: &[u8]) -> bool {
    let (name, index) = (number(header, 0, 8), number(header, 8, 8));
    let is_page = match number(header, 20, 1) {
        1 => index < 1 << 52 && number(header, 21, 1) != 5,
        _ => index != 0 && name < 1 << 32,
    };
    let (fragment, count) = (number(header, 22, 1), number(header, 23, 1));
    let len = number(header, 24, 2);
    let is_part = match (number(header, 21, 1), number(header, 20, 1)) {
        (1 | 6, 1) => fragment < count && len == 4096,
        // No fragment is empty.
        (1, _) => fragment < count && fragment * len.div_ceil(count) < len,
        _ => fragment == 0 && count == 0 && len == 0 && number(header, 16, 4) == 0,
    };
    is_page && is_part && rest.is_empty()
}

/// The file attributes at the start of some replies.
const FILE_STATUS: &[Field] = &[
    field(0, 4, Any),
    field(4, 4, Any),
    field(8, 4, Any),
    field(12, 4, Any),
    field(16, 4, Any),
    field(20, 4, Any),
    field(24, 4, Any),
    field(28, 4, Any),
    field(32, 8, Any),
    field(40, 8, Signed(0, i64::MAX)),
];
