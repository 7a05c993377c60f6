//! Tests the request table with reordered, duplicate, late and mismatched replies.

use netproto::msg::page::{GetFlags, PageData, PageStatus};
use netproto::{RequestId, Slot, SpaceId};
use vm_remote::fetch::{entry_of, shard_of, PageOutcome, PageRequest, Table};

fn slot(number: u8) -> Slot {
    Slot::new(number).expect("a slot")
}

fn range(first: u64, count: u16) -> PageRequest {
    PageRequest { source: slot(1), space: SpaceId(7), first, count, skipped: 0 }
}

fn data(request: RequestId, index: u64, status: PageStatus) -> PageData {
    PageData { request, space: SpaceId(7), index, status, page_sum: 0 }
}

fn table() -> Table<Vec<u64>> {
    Table::new(3, 4, 99).expect("memory")
}

#[test]
fn each_page_is_accepted_once() {
    let mut table = table();
    let request = table.begin(range(10, 3), Vec::new()).expect("room");
    assert_eq!(shard_of(request), 3);
    for (index, finished) in [(12, false), (10, false), (11, true)] {
        let accepted =
            table.accept(slot(1), &data(request, index, PageStatus::Data)).expect("open");
        assert_eq!((accepted.outcome, accepted.finished), (PageOutcome::Data, finished));
        accepted.payload.push(index);
        assert!(table.accept(slot(1), &data(request, index, PageStatus::Data)).is_none());
    }
    let (fetch, payload) = table.end(request).expect("pending");
    assert!(fetch.is_finished());
    assert_eq!(payload, [12, 10, 11]);
    assert!(table.end(request).is_none());
}

#[test]
fn pending_requests_have_distinct_entries_below_the_capacity() {
    let mut table = table();
    let requests = [1, 2, 3, 4].map(|page| table.begin(range(page, 1), Vec::new()).expect("room"));
    assert_eq!(requests.map(entry_of), [0, 1, 2, 3]);
    assert!(table.end(requests[2]).is_some());
    assert_eq!(entry_of(table.begin(range(5, 1), Vec::new()).expect("room")), 2);
}

#[test]
fn mismatched_replies_are_rejected() {
    let mut table = table();
    let request = table.begin(range(10, 3), Vec::new()).expect("room");
    let good = data(request, 10, PageStatus::Data);
    assert!(table.accept(slot(2), &good).is_none(), "another node");
    assert!(table.accept(slot(1), &PageData { space: SpaceId(8), ..good }).is_none());
    assert!(table.accept(slot(1), &PageData { index: 9, ..good }).is_none());
    assert!(table.accept(slot(1), &PageData { index: 13, ..good }).is_none());
    assert!(table.accept(slot(1), &PageData { index: u64::MAX, ..good }).is_none());
    for request in [0, u64::MAX, request.0 ^ 1 << 20, request.0 ^ 1 << 9] {
        assert!(table.accept(slot(1), &data(RequestId(request), 10, PageStatus::Data)).is_none());
    }
    assert!(table.accept(slot(1), &data(request, 10, PageStatus::Busy)).is_none(), "stays open");
    assert!(table.accept(slot(1), &good).is_some());
}

#[test]
fn late_replies_do_not_match_the_next_request() {
    let mut table = table();
    let first = table.begin(range(10, 1), Vec::new()).expect("room");
    table.end(first).expect("pending");
    let second = table.begin(range(10, 1), Vec::new()).expect("room");
    assert_ne!(first, second);
    assert!(table.accept(slot(1), &data(first, 10, PageStatus::Data)).is_none());
    assert_eq!(table.len(), 1);
}

#[test]
fn retransmissions_cover_only_open_pages() {
    let mut table = table();
    let request = table.begin(range(100, 32), Vec::new()).expect("room");
    let get = table.fetch(request).expect("pending").to_message(GetFlags::STREAM);
    assert_eq!((get.index, get.count), (100, 32));
    for index in (100..110).chain(120..132) {
        assert!(table.accept(slot(1), &data(request, index, PageStatus::Zero)).is_some());
    }
    let fetch = *table.fetch(request).expect("pending");
    let get = fetch.to_message(GetFlags::STREAM);
    assert_eq!((get.request, get.index, get.count), (request, 110, 10));
    assert_eq!(fetch.open_pages(), 10);
}

#[test]
fn gone_pages_end_a_request_too() {
    let mut table = table();
    let request = table.begin(range(5, 2), Vec::new()).expect("room");
    let accepted = table.accept(slot(1), &data(request, 6, PageStatus::Gone)).expect("open");
    assert_eq!(
        (accepted.outcome, accepted.offset, accepted.finished),
        (PageOutcome::Gone, 1, false)
    );
    let accepted = table.accept(slot(1), &data(request, 5, PageStatus::Zero)).expect("open");
    assert_eq!((accepted.outcome, accepted.finished), (PageOutcome::Zero, true));
    let (fetch, _) = table.end(request).expect("pending");
    assert!(fetch.is_gone(1) && !fetch.is_gone(0) && !fetch.is_gone(40));
}

#[test]
fn a_full_table_or_invalid_range_returns_the_payload() {
    let mut table = table();
    assert_eq!(table.begin(range(1, 0), vec![1]), Err(vec![1]));
    assert_eq!(table.begin(range(1, 33), vec![2]), Err(vec![2]));
    assert_eq!(table.begin(range(u64::MAX, 2), vec![3]), Err(vec![3]));
    for _ in 0..4 {
        table.begin(range(1, 1), Vec::new()).expect("room");
    }
    assert_eq!(table.begin(range(1, 1), vec![4]), Err(vec![4]));
}

#[test]
fn missed_pages_are_requested_again_when_the_others_have_arrived() {
    let mut table = table();
    let request = table.begin(range(10, 2), Vec::new()).expect("room");
    table.transmit(request, GetFlags::FAULT).expect("pending");
    table.require_data(slot(1), &data(request, 11, PageStatus::Cached));
    assert_eq!(table.take_repeat(slot(1), request), None, "page 10 is still coming");
    table.accept(slot(1), &data(request, 10, PageStatus::Shared)).expect("open");
    assert_eq!(table.take_repeat(slot(2), request), None, "not from the source");
    let get = table.take_repeat(slot(1), request).expect("due");
    let flags = GetFlags::FAULT | GetFlags::DATA_REQUIRED;
    assert_eq!((get.index, get.count, get.flags), (11, 1, flags));
    assert_eq!(table.take_repeat(slot(1), request), None, "only once");
}

#[test]
fn an_unusable_local_copy_makes_the_request_require_data() {
    let mut table = table();
    let request = table.begin(range(10, 3), Vec::new()).expect("room");
    let held = data(request, 11, PageStatus::Held);
    assert!(table.accept(slot(1), &held).is_none(), "no content yet");
    assert!(matches!(table.open_page(slot(1), &held), Some((_, 1))));
    let flags = |table: &Table<Vec<u64>>| {
        table.fetch(request).expect("pending").to_message(GetFlags::STREAM).flags
    };
    table.require_data(slot(2), &held);
    assert_eq!(flags(&table), GetFlags::STREAM, "not from the source");
    table.require_data(slot(1), &held);
    assert_eq!(flags(&table), GetFlags::STREAM | GetFlags::DATA_REQUIRED);
    let content = PageData { status: PageStatus::Data, ..held };
    assert!(table.accept(slot(1), &content).is_some());
    assert!(table.open_page(slot(1), &held).is_none());
}

#[test]
fn a_request_is_found_by_its_range() {
    let mut table = table();
    let wanted = range(10, 1);
    table.begin(range(11, 1), Vec::new()).expect("room");
    let request = table.begin(wanted, Vec::new()).expect("room");
    let found = table.iter_mut().find(|(fetch, _)| *fetch.range() == wanted);
    assert_eq!(found.map(|(fetch, _)| fetch.request()), Some(request));
    let (fetch, payload) = table.get_mut(request).expect("pending");
    assert!(!fetch.is_finished());
    payload.push(1);
    assert_eq!(table.end(request).expect("pending").1, [1]);
    assert!(table.get_mut(request).is_none() && table.iter_mut().count() == 1);
}

#[test]
fn skipped_pages_are_neither_requested_nor_waited_for() {
    let mut table = Table::new(0, 4, 0).expect("memory");
    let request =
        table.begin(PageRequest { skipped: 0b0_1010, ..range(100, 5) }, ()).expect("room");
    let fetch = table.fetch(request).expect("pending");
    let get = fetch.to_message(GetFlags::STREAM);
    assert_eq!((get.index, get.count, get.skipped, fetch.open_pages()), (100, 5, 0b0_1010, 3));
    assert!(
        table.begin(PageRequest { skipped: 0b11, ..range(100, 2) }, ()).is_err(),
        "nothing is wanted"
    );
}
