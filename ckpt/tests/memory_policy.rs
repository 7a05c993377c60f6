//! Which NUMA memory policies an image can have, and their record.

mod common;

use ckpt::id::Pid;
use ckpt::image::{record::OPTIONAL, Reader, Record, Writer};
use ckpt::object::change::Span;
use ckpt::object::memory_policy::{MemoryPolicies, Policy};
use ckpt::FreezeImage;
use holon_simkit::Rng;

const PREFERRED: u32 = 1;
const BIND: u32 = 2;
const INTERLEAVE: u32 = 3;
const LOCAL: u32 = 4;
const PREFERRED_MANY: u32 = 5;
const STATIC_NODES: u32 = 1 << 15;

fn sample() -> MemoryPolicies {
    let policy = |mode, nodes| Policy::portable(mode, nodes, 0b11).expect("portable");
    MemoryPolicies {
        threads: vec![(Pid(7), policy(INTERLEAVE, 0b11))],
        ranges: vec![(Span { start: 0x1000, end: 0x3000 }, policy(PREFERRED, 0))],
    }
}

#[test]
fn only_policies_that_fit_every_machine_are_portable() {
    let on_two_nodes = |mode, nodes| Policy::portable(mode, nodes, 0b11);
    assert_eq!(on_two_nodes(0, 0), Some(Policy::DEFAULT));
    assert_eq!(on_two_nodes(PREFERRED, 0), on_two_nodes(LOCAL, 0));
    for (mode, nodes) in [(LOCAL, 0), (PREFERRED, 1), (PREFERRED_MANY, 1), (BIND, u64::MAX)] {
        assert!(on_two_nodes(mode, nodes).is_some(), "{mode} {nodes:#b}");
    }
    let tied = [(BIND, 1), (PREFERRED, 2), (INTERLEAVE, 0), (BIND | STATIC_NODES, 3), (99, 3)];
    for (mode, nodes) in tied {
        assert_eq!(on_two_nodes(mode, nodes), None, "{mode} {nodes:#b}");
    }
    assert_eq!(Policy::portable(BIND, 1, 1), on_two_nodes(BIND, 0b11), "both name every node");
}

#[test]
fn the_encoding_is_fixed_and_an_older_reader_must_refuse_it() {
    let mut out = Writer::new();
    sample().encode(&mut out).expect("encodes");
    let thread = [1, 0, 0, 0, 7, 0, 0, 0, 3, 2];
    let range = [1, 0, 0, 0, 0, 16, 0, 0, 0, 0, 0, 0, 0, 48, 0, 0, 0, 0, 0, 0, 4, 0];
    assert_eq!(out.into_bytes(), [&thread[..], &range[..]].concat());
    assert_eq!(MemoryPolicies::KIND.number() & OPTIONAL, 0);

    let image = FreezeImage { memory_policies: sample(), ..common::freeze_image(&mut Rng::new(1)) };
    assert_eq!(FreezeImage::decode(&image.encode().expect("encodes")), Ok(image));
}

#[test]
fn invalid_records_are_refused() {
    for (mode, nodes) in [(0, 0), (2, 0), (2, 1), (4, 2), (7, 2), (3, 3)] {
        let bytes = [1, 0, 0, 0, 7, 0, 0, 0, mode, nodes, 0, 0, 0, 0];
        let read = MemoryPolicies::decode(&mut Reader::new(&bytes));
        assert!(!read.is_ok_and(|it| it.check().is_ok()), "{mode} {nodes}");
    }
    let MemoryPolicies { threads, ranges } = sample();
    assert!(MemoryPolicies { threads: threads.repeat(2), ranges: Vec::new() }.check().is_err());
    assert!(MemoryPolicies { threads, ranges: ranges.repeat(2) }.check().is_err());
}
