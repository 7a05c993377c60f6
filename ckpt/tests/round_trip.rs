//! What is encoded is decoded, and looks on the wire as it always did.

mod common;

use ckpt::{Final, Manifest};
use holon_simkit::Rng;

#[test]
fn any_manifest_comes_back() {
    for seed in 0..1500 {
        let rng = &mut Rng::new(seed);
        let manifest = if rng.coin() { common::live(rng) } else { common::exec(rng) };
        let image = manifest.encode().expect("encodes");
        assert_eq!(Manifest::decode(&image).as_ref(), Ok(&manifest), "seed {seed}");
        let again = Manifest::decode(&image).expect("decodes").encode();
        assert_eq!(again, Ok(image), "seed {seed}");
    }
}

#[test]
fn any_final_part_comes_back() {
    for seed in 0..1500 {
        let rng = &mut Rng::new(seed);
        let last = common::last(rng);
        let image = last.encode().expect("encodes");
        assert_eq!(Final::decode(&image), Ok(last), "seed {seed}");
    }
}

/// The bytes of images of format 1, made once. If this fails, nodes of two versions can't talk:
/// add fields at the end of a record and raise its version instead.
///
/// `UPDATE_GOLDEN=1` writes them again, for a format that was never released.
#[test]
fn golden_bytes() {
    let images = [
        ("live", common::live(&mut Rng::new(7)).encode()),
        ("exec", common::exec(&mut Rng::new(8)).encode()),
        ("final", common::last(&mut Rng::new(9)).encode()),
    ];
    for (name, image) in images {
        let image = image.expect("encodes");
        let path = format!("{}/tests/golden/{name}.image", env!("CARGO_MANIFEST_DIR"));
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(&path, &image).expect("written");
        }
        let golden = std::fs::read(&path).expect("read");
        assert!(golden == image, "{name} is encoded differently from {path}");
    }
}

#[test]
fn pages_that_were_mapped_during_the_look_are_left_out() {
    let mut manifest = common::live(&mut Rng::new(7));
    let ckpt::Body::Live(memory) = &mut manifest.body else { unreachable!("it runs") };
    assert_eq!(memory.pagemap.push(1 << 40, 3), Ok(true));
    memory.clip().expect("memory");
    assert_eq!(manifest, common::live(&mut Rng::new(7)));
}
