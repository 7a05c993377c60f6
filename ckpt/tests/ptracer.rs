//! The record of `PR_SET_PTRACER` in a freeze image.

mod common;

use ckpt::image::{record::OPTIONAL, Record};
use ckpt::object::ptracer::Ptracer;
use ckpt::FreezeImage;
use holon_simkit::Rng;

#[test]
fn it_is_read_back_and_an_older_reader_may_skip_it() {
    for ptracer in [0, 77, u32::MAX].map(Ptracer) {
        let image = FreezeImage { ptracer, ..common::freeze_image(&mut Rng::new(1)) };
        assert_eq!(FreezeImage::decode(&image.encode().expect("encodes")), Ok(image));
    }
    assert_eq!(Ptracer::KIND.number(), OPTIONAL | 0x27);
}
