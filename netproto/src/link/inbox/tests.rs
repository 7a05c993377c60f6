//! Unit tests of the receive queue.

use super::*;
use crate::pool::allocate;

fn fragment(number: u64, len: u32, offset: u16, after: After, data: &[u8]) -> Fragment<'_> {
    let info = MessageInfo { kind: Kind(7), message_len: len, after };
    Fragment { class: Class::Bulk, number, info, offset, data }
}

fn fixture() -> (Inbox, Pool) {
    (Inbox::new(Class::Bulk).expect("memory"), Pool::new([64, 8, 8], allocate).expect("memory"))
}

#[test]
fn joins_out_of_order_and_drops_duplicates() {
    let (mut inbox, mut pool) = fixture();
    let mut take = |inbox: &mut Inbox, offset: u16, data: &[u8]| {
        inbox.on_fragment(&fragment(0, 6, offset, After::All, data), &mut pool)
    };
    assert_eq!(take(&mut inbox, 4, b"ef"), Ok(FragmentResult::New));
    assert_eq!(take(&mut inbox, 4, b"ef"), Ok(FragmentResult::Duplicate));
    assert_eq!(take(&mut inbox, 2, b"cd"), Ok(FragmentResult::New));
    assert!(!inbox.is_ready());
    // Fragments may overlap after the sender has refragmented the message.
    assert_eq!(take(&mut inbox, 0, b"abc"), Ok(FragmentResult::New));
    assert_eq!(inbox.pop(), Some((Kind(7), b"abcdef".to_vec())));
    assert_eq!(take(&mut inbox, 0, b"abcdef"), Ok(FragmentResult::Duplicate));
    assert_eq!(inbox.held_bytes, 0);
}

#[test]
fn a_slow_consumer_closes_the_window() {
    let (mut inbox, mut pool) = fixture();
    let mut number = 0;
    while inbox.on_fragment(&fragment(number, 1, 0, After::All, b"x"), &mut pool)
        == Ok(FragmentResult::New)
    {
        number += 1;
    }
    assert_eq!(number, 1024);
    assert!(!inbox.is_credit_pending());
    for _ in 0..256 {
        assert!(inbox.pop().is_some());
    }
    assert!(inbox.is_credit_pending());
    assert_eq!(inbox.credit().messages, 1024 + 256);
    inbox.on_credit_sent();
    assert!(!inbox.is_credit_pending());
    inbox.on_credit_lost();
    assert!(inbox.is_credit_pending());
    assert_eq!(
        inbox.on_fragment(&fragment(number, 1, 0, After::All, b"x"), &mut pool),
        Ok(FragmentResult::New)
    );
}

#[test]
fn a_blocked_message_does_not_delay_independent_ones() {
    let (mut inbox, mut pool) = fixture();
    let mut give = |inbox: &mut Inbox, number: u64, after: After| {
        let taken = inbox.on_fragment(&fragment(number, 1, 0, after, b"x"), &mut pool);
        assert_eq!(taken, Ok(FragmentResult::New));
        inbox.ready.iter().map(|(number, _, _)| *number).collect::<Vec<_>>()
    };
    assert_eq!(give(&mut inbox, 3, After::Distance(2)), []);
    assert_eq!(give(&mut inbox, 2, After::Nothing), [2]);
    assert_eq!(give(&mut inbox, 4, After::All), [2]);
    assert_eq!(give(&mut inbox, 5, After::Distance(60_000)), [2, 5]);
    assert_eq!(give(&mut inbox, 1, After::Distance(1)), [2, 5]);
    assert_eq!(give(&mut inbox, 0, After::Nothing), [2, 5, 0, 1, 3, 4]);
    let forgotten = inbox.reset(&mut Pool::new([1, 1, 1], allocate).expect("memory"));
    assert_eq!(forgotten, 6);
}

#[test]
fn partial_messages_are_limited() {
    let (mut inbox, mut pool) = fixture();
    for number in 0..128 {
        let taken = inbox.on_fragment(&fragment(number, 2, 0, After::Nothing, b"x"), &mut pool);
        assert_eq!(taken, Ok(FragmentResult::New));
    }
    let next = fragment(128, 2, 0, After::Nothing, b"x");
    assert_eq!(inbox.on_fragment(&next, &mut pool), Ok(FragmentResult::Refused));
    let end = fragment(5, 2, 1, After::Nothing, b"y");
    assert_eq!(inbox.on_fragment(&end, &mut pool), Ok(FragmentResult::New));
    assert_eq!(inbox.on_fragment(&next, &mut pool), Ok(FragmentResult::New));
}
