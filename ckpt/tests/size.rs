//! The image of a process has room for any number of separate runs of pages.

mod common;

use ckpt::image::Part;
use ckpt::limits::{image_len_max, IMAGE_LEN_MAX, PAGE_LEN};
use ckpt::object::pagemap::Pagemap;
use ckpt::object::vma::{Vma, VmaFlags, VmaKind, Vmas};
use ckpt::{diff, tree, Body, DiffLimits, FreezeImage, Manifest};
use holon_simkit::Rng;

const FIRST: u64 = 1 << 20;

/// `count` single pages at a distance of `stride`, of which the first is `offset` after `FIRST`.
fn scattered(offset: u64, count: u64, stride: u64) -> Pagemap {
    let mut pagemap = Pagemap::new();
    for index in 0..count {
        assert_eq!(pagemap.push(FIRST + offset + index * stride, 1), Ok(true));
    }
    pagemap
}

/// A process with one reservation of 64 TiB.
fn process(pagemap: Pagemap) -> Manifest {
    let mut manifest = common::live(&mut Rng::new(7));
    let Body::Live(memory) = &mut manifest.body else { unreachable!("it runs") };
    let (start, flags) = (FIRST * PAGE_LEN, VmaFlags::READ | VmaFlags::WRITE);
    memory.vmas = Vmas(vec![Vma { start, end: start + (1 << 46), flags, kind: VmaKind::Anon }]);
    memory.pagemap = pagemap;
    manifest
}

#[test]
fn only_a_long_list_is_packed() {
    for (count, run_len) in [(1 << 18, 16), ((1 << 18) + 1, 2)] {
        let manifest = process(scattered(0, count, 2));
        let image = manifest.encode().expect("encodes");
        assert_eq!(image.len() as u64 / count, run_len);
        assert!(Manifest::decode(&image) == Ok(manifest), "{count} runs");
    }
}

/// 65 GiB in single pages, in a table of 8 TiB.
#[test]
fn a_pagemap_may_exceed_the_limits_of_all_other_records() {
    const COUNT: u64 = 17_000_000;
    let manifest = process(scattered(0, COUNT, 130));
    let image = manifest.encode().expect("encodes");
    assert!((IMAGE_LEN_MAX..image_len_max(COUNT as usize)).contains(&image.len()));
    assert!(Manifest::decode(&image) == Ok(manifest));
    assert_eq!(tree::parts(&image).map(|it| it.len()), Ok(1));
}

/// 500 GiB, in which huge pages alternate with small ones.
#[test]
fn no_huge_page_is_forgotten() {
    const HUGE: u64 = 128_000;
    let mut pagemap = Pagemap::new();
    assert_eq!(pagemap.push(FIRST, HUGE * 1024), Ok(true));
    for index in 0..HUGE {
        assert_eq!(pagemap.push_huge(FIRST / 512 + 2 * index, 1), Ok(true));
    }
    let manifest = process(pagemap);
    assert!(Manifest::decode(&manifest.encode().expect("encodes")) == Ok(manifest));
}

#[test]
fn a_freeze_image_adds_any_number_of_runs() {
    const COUNT: u64 = 1_000_000;
    let (before, now) = (process(scattered(0, COUNT, 4)), process(scattered(0, 2 * COUNT, 2)));
    let added = diff(&before, &now, DiffLimits { changes_max: 0 }).expect("compatible").pagemap;
    assert!(added == scattered(2, COUNT, 4));
    let frozen = FreezeImage { pagemap: added, ..common::freeze_image(&mut Rng::new(9)) };
    assert!(FreezeImage::decode(&frozen.encode().expect("encodes")) == Ok(frozen));
}

#[test]
fn the_ranges_of_a_tree_are_counted_without_decoding_them() {
    const LONG: u64 = (1 << 18) + 1;
    let mut short = scattered(0, 5, 2);
    assert_eq!(short.push_huge(FIRST / 512, 1), Ok(true));
    let manifests = [scattered(0, LONG, 200), short].map(|it| process(it).encode());
    let image = manifests.map(|it| it.expect("encodes")).concat();
    assert_eq!(tree::count_ranges(&image, Part::Manifest), Ok(LONG as usize + 6));
    let pagemap = scattered(0, LONG, 2);
    let frozen = FreezeImage { pagemap, ..common::freeze_image(&mut Rng::new(9)) };
    let image = frozen.encode().expect("encodes");
    assert_eq!(tree::count_ranges(&image, Part::FreezeImage), Ok(LONG as usize));
}

#[test]
fn page_tables_are_counted() {
    assert_eq!(Pagemap::new().tables(), 0);
    assert_eq!(scattered(0, 1024, 1).tables(), 2 + 1);
    assert_eq!(scattered(511, 512, 2).tables(), 3 + 1);
    assert_eq!(scattered(0, 1024, 512).tables(), 1024 + 2);
    assert_eq!(scattered(0, 1000, 1 << 18).tables(), 1000 + 1000);
}
