//! The list of hot pages in a freeze image.

mod common;

use ckpt::image::{record::OPTIONAL, Record, Writer};
use ckpt::object::hot_pages::{HotPages, PAGES_MAX};
use ckpt::FreezeImage;
use holon_simkit::Rng;

#[test]
fn the_encoding_is_fixed_and_an_older_reader_may_skip_it() {
    let mut out = Writer::new();
    HotPages(vec![0x0102]).encode(&mut out).expect("encodes");
    assert_eq!(out.into_bytes(), [1, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
    assert_ne!(HotPages::KIND.number() & OPTIONAL, 0);
}

#[test]
fn only_a_short_ascending_list_passes() {
    let with = |pages| FreezeImage {
        hot_pages: HotPages(pages),
        ..common::freeze_image(&mut Rng::new(1))
    };
    let good = with((0..).take(PAGES_MAX).collect());
    assert_eq!(FreezeImage::decode(&good.encode().expect("encodes")), Ok(good));
    for bad in [vec![2, 1], vec![1, 1], vec![u64::MAX], (0..).take(PAGES_MAX + 1).collect()] {
        assert!(with(bad).encode().is_err());
    }
}
