//! Golden encodings of remote swap messages, and the rejection of invalid ones.

use netproto::limits::{PAGE_LEN, SWAP_CONTENTS_LEN_MAX};
use netproto::msg::rswap::{
    Batch, BatchFlags, HandBack, HandBackReason, Horizon, Item, Limit, Offer, PageCheck, Status,
};
use netproto::{DecodeError, Kind, RequestId};

/// An item without data.
fn item(position: u8, status: Status) -> Item {
    Item { position, status, entry: 0x0102_0304, check: PageCheck::NONE, generation: 5 }
}

fn with(position: u8, status: Status, len: usize) -> Item {
    let check = PageCheck { sum: 0, len: u16::try_from(len).expect("short") };
    Item { check, ..item(position, status) }
}

/// Encodes a batch, with data blocks of the given lengths. Each is filled with its index.
fn batch(items: &[Item], contents: &[usize]) -> Vec<u8> {
    let count = u16::try_from(items.len()).expect("few");
    let head = Batch {
        request: RequestId(0x1122),
        horizon: Horizon(0),
        count,
        flags: BatchFlags::empty(),
    };
    let mut bytes = head.encode().to_vec();
    items.iter().for_each(|item| bytes.extend(item.encode()));
    for (number, len) in (0..).zip(contents) {
        bytes.extend(vec![number; *len]);
    }
    bytes
}

#[test]
fn golden_bytes() {
    let check = PageCheck { sum: 0xaabb_ccdd, len: 0x0203 };
    let bytes = batch(&[Item { check, ..item(3, Status::Done) }], &[]);
    #[rustfmt::skip]
    assert_eq!(bytes, [
        0x22, 0x11, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0,
        3, 1, 3, 2, 4, 3, 2, 1, 0xdd, 0xcc, 0xbb, 0xaa, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0,
    ]);
    let limit = Limit { sequence: 1, limit: 2, spare: 3 };
    assert_eq!(limit.encode(), [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0]);
    assert_eq!(Limit::decode(&limit.encode()), Ok(limit));
    let back = HandBack { pages: 7, reason: HandBackReason::Drain, limit: 9 };
    assert_eq!(back.encode(), [7, 0, 0, 0, 9, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(HandBack::decode(&back.encode()), Ok(back));
    let offer = Offer { spare: 0x0102 };
    assert_eq!(offer.encode(), [2, 1, 0, 0, 0, 0, 0, 0]);
    assert_eq!(Offer::decode(&offer.encode()), Ok(offer));
    assert_eq!(Offer::decode(&[0, 0, 0, 0, 0, 0, 1, 0]), Err(DecodeError::value("padding")));
}

#[test]
fn only_a_fetch_may_have_flags() {
    let mut bytes = batch(&[item(0, Status::Request)], &[]);
    bytes[18] = 1;
    let flags = |kind, bytes: &[u8]| Batch::decode(kind, bytes).map(|(head, _)| head.flags);
    assert_eq!(flags(Kind::SWAP_FETCH, &bytes), Ok(BatchFlags::FAULT));
    assert_eq!(flags(Kind::SWAP_RELEASE, &bytes), Err(DecodeError::value("flags")));
    bytes[18] = 4;
    assert_eq!(flags(Kind::SWAP_FETCH, &bytes), Err(DecodeError::value("flags")));
}

#[test]
fn contents_go_with_the_items_that_have_one() {
    let items = [with(0, Status::Done, 7), item(4, Status::Gone), with(9, Status::Done, PAGE_LEN)];
    let bytes = batch(&items, &[7, PAGE_LEN]);
    let (head, parts) = Batch::decode(Kind::SWAP_PAGES, &bytes).expect("good");
    assert_eq!(head.count, 3);
    let parts: Vec<_> = parts.iter().collect();
    assert_eq!(parts.iter().map(|(item, _)| *item).collect::<Vec<_>>(), items);
    let contents: Vec<_> =
        parts.iter().map(|(_, content)| content.map(|it| (it[0], it.len()))).collect();
    assert_eq!(contents, [Some((0, 7)), None, Some((1, PAGE_LEN))]);
}

#[test]
fn invalid_batches_are_rejected() {
    let store = |items: &[Item], contents: &[usize]| {
        let bytes = batch(items, contents);
        Batch::decode(Kind::SWAP_STORE, &bytes).map(|(head, _)| head.count)
    };
    let request = |position| with(position, Status::Request, 9);
    assert_eq!(store(&[request(0), request(1)], &[9, 9]), Ok(2));
    assert_eq!(store(&[request(0), request(1)], &[17]), Err(DecodeError::Truncated));
    assert_eq!(store(&[request(0), request(1)], &[19]), Err(DecodeError::Trailing));
    assert_eq!(store(&[], &[]), Err(DecodeError::value("count")));
    assert_eq!(store(&[request(1), request(1)], &[18]), Err(DecodeError::value("position")));
    assert_eq!(store(&[request(32)], &[9]), Err(DecodeError::value("position")));
    assert_eq!(store(&[with(0, Status::Done, 9)], &[9]), Err(DecodeError::value("status")));
    let zero = Item { generation: 0, ..request(0) };
    assert_eq!(store(&[zero], &[9]), Err(DecodeError::value("generation")));
    for len in [0, PAGE_LEN + 1, usize::from(u16::MAX)] {
        let refused = store(&[with(0, Status::Request, len)], &[len]);
        assert_eq!(refused, Err(DecodeError::value("len")), "{len}");
    }
    let all: Vec<Item> = (0..32).map(request).collect();
    assert_eq!(store(&all, &[9; 32]), Ok(32));
    let mut full: Vec<Item> = (0..15).map(|at| with(at, Status::Request, PAGE_LEN)).collect();
    assert_eq!(store(&full, &[SWAP_CONTENTS_LEN_MAX]), Ok(15));
    full.push(with(15, Status::Request, 1));
    assert_eq!(store(&full, &[SWAP_CONTENTS_LEN_MAX + 1]), Err(DecodeError::value("len")));
    for check in [PageCheck { sum: 1, len: 0 }, PageCheck { sum: 0, len: 1 }] {
        let bytes = batch(&[Item { check, ..item(0, Status::Request) }], &[]);
        let refused = Batch::decode(Kind::SWAP_FETCH, &bytes).map(|_| ());
        assert_eq!(refused, Err(DecodeError::value("page_sum")));
    }
    let other = Batch::decode(Kind::SPACE_DONE, &batch(&[request(0)], &[])).map(|_| ());
    assert_eq!(other, Err(DecodeError::value("kind")));
    assert!(Limit::decode(&[0; 16]).is_err() && HandBack::decode(&[0; 16]).is_err());
}

#[test]
fn a_page_check_depends_on_the_data() {
    assert_eq!(PageCheck::of(&[]), PageCheck::NONE);
    assert_eq!(PageCheck::of(&[1; PAGE_LEN + 1]), PageCheck::NONE);
    assert_eq!(PageCheck::of(&[1; PAGE_LEN]).len, 4096);
    assert_ne!(PageCheck::of(&[1; 9]).sum, PageCheck::of(&[2; 9]).sum);
}
