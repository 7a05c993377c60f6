//! Images survive a round trip, and their encoding is stable.

mod common;

use ckpt::{FreezeImage, Manifest};
use holon_simkit::Rng;

#[test]
fn manifests_round_trip() {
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
fn freeze_images_round_trip() {
    for seed in 0..1500 {
        let rng = &mut Rng::new(seed);
        let last = common::freeze_image(rng);
        let image = last.encode().expect("encodes");
        assert_eq!(FreezeImage::decode(&image), Ok(last), "seed {seed}");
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
        ("final", common::freeze_image(&mut Rng::new(9)).encode()),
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
fn pages_mapped_during_the_inspection_are_left_out() {
    let mut manifest = common::live(&mut Rng::new(7));
    let ckpt::Body::Live(memory) = &mut manifest.body else { unreachable!("it runs") };
    assert_eq!(memory.pagemap.push(1 << 40, 3), Ok(true));
    memory.clip().expect("memory");
    assert_eq!(manifest, common::live(&mut Rng::new(7)));
}

#[test]
fn file_pages_are_found_in_their_files() {
    use ckpt::object::{pagemap::PageRange, vma::VmaKind};
    let mut checked = 0;
    for seed in 0..50 {
        let mut manifest = common::live(&mut Rng::new(seed));
        let ckpt::Body::Live(memory) = &mut manifest.body else { unreachable!() };
        let found = memory.vmas.0.iter().enumerate().find_map(|(index, vma)| match &vma.kind {
            VmaKind::FilePrivate(file) => Some((index, vma, file.page_offset)),
            _ => None,
        });
        let Some((index, vma, offset)) = found else { continue };
        // The range begins at the mapping's last page and extends beyond it.
        let last = (vma.end - vma.start) / 4096 - 1;
        memory.file_pages.0.push(PageRange { start: vma.start / 4096 + last, count: 3 });
        let first = memory.file_pages.in_files(&memory.vmas).next();
        assert_eq!(first, Some((index, PageRange { start: offset + last, count: 1 })));
        let decoded = Manifest::decode(&manifest.encode().expect("encoded"));
        assert_eq!(decoded, Ok(manifest));
        checked += 1;
    }
    assert!(checked > 0);
}

#[test]
fn audit_ids_come_back_for_each_thread() {
    let ids = |session| Some(ckpt::object::audit::AuditIds { login_uid: 1000, session });
    for seed in 0..50 {
        let rng = &mut Rng::new(seed);
        for mut manifest in [common::live(rng), common::exec(rng)] {
            manifest.attributes.audit = ids(7);
            assert_eq!(Manifest::decode(&manifest.encode().expect("encodes")), Ok(manifest));
        }
        let mut last = common::freeze_image(rng);
        last.threads.0.iter_mut().for_each(|it| it.attributes.audit = ids(it.id.0));
        assert_eq!(FreezeImage::decode(&last.encode().expect("encodes")), Ok(last));
    }
}
