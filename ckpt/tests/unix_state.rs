//! The record of descriptors in flight.

mod common;

use ckpt::id::Pid;
use ckpt::image::{record::OPTIONAL, Kind, Record, Writer};
use ckpt::object::fd::epoll::Source;
use ckpt::object::unix_state::{Addition, Attributes, Passed, UnixState};
use ckpt::FreezeImage;
use holon_simkit::Rng;

fn sample() -> UnixState {
    let attributes = Some(Attributes {
        options: 8,
        mode: 9,
        owner: (10, 11),
        creator: Pid(12),
        creator_ids: (13, 14),
        is_disconnected: true,
    });
    let passed = [3, 4].map(|message| Passed { message, source: Source { member: 5, fd: 6 } });
    let additions = vec![
        Addition { group: 2, is_second: true, attributes: None, passed: passed.to_vec() },
        Addition { group: 7, is_second: false, attributes, passed: Vec::new() },
    ];
    UnixState { hidden: vec![6], additions }
}

fn image(unix_state: UnixState) -> FreezeImage {
    FreezeImage { unix_state, ..common::freeze_image(&mut Rng::new(1)) }
}

#[test]
fn the_encoding_is_fixed_and_cannot_be_skipped() {
    let words = |all: &[u32]| all.iter().flat_map(|it| it.to_le_bytes()).collect::<Vec<_>>();
    let passed = |message| [words(&[message]), vec![5, 0], words(&[6])].concat();
    let first = [words(&[2]), vec![1, 0], words(&[2]), passed(3), passed(4)].concat();
    let second = [words(&[7]), vec![0, 1], words(&[8, 9, 10, 11, 12, 13, 14]), vec![1]].concat();
    let mut out = Writer::new();
    sample().encode(&mut out).expect("encodes");
    assert_eq!(out.into_bytes(), [words(&[1, 6, 2]), first, second, words(&[0])].concat());
    assert_eq!(Kind::UnixState.number() & OPTIONAL, 0);
    let bytes = image(sample()).encode().expect("encodes");
    assert_eq!(FreezeImage::decode(&bytes), Ok(image(sample())));
}

#[test]
fn additions_are_found_by_their_ends() {
    let state = sample();
    assert_eq!(state.of(2), [None, state.additions.first()]);
    assert_eq!(state.of(7), [state.additions.last(), None]);
    assert_eq!(state.of(3), [None, None]);
}

#[test]
fn lists_out_of_order_are_refused() {
    let changes: [fn(&mut UnixState); 3] = [
        |it| it.hidden.push(6),
        |it| it.additions.reverse(),
        |it| it.additions[0].passed.reverse(),
    ];
    for change in changes {
        let mut state = sample();
        change(&mut state);
        assert!(image(state).encode().is_err());
    }
}
