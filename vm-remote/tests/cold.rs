//! Tests the order in which pages are selected for eviction.

use vm_remote::cold::bits::PageBitmap;
use vm_remote::cold::regions::{RegionId, Regions};

fn bits(pages: impl IntoIterator<Item = u16>) -> PageBitmap {
    let mut bits = PageBitmap::NONE;
    pages.into_iter().for_each(|page| bits.insert(page));
    bits
}

/// Runs `count` rounds in which the pages `touched[n]` of region `n` are accessed.
fn rounds(regions: &mut Regions, count: u32, touched: &[PageBitmap]) {
    for _ in 0..count {
        for (id, touched) in (0..).zip(touched) {
            regions.sample(RegionId(id), bits(0..64), *touched);
        }
        regions.end_round();
    }
}

fn regions(count: u32) -> Regions {
    let mut regions = Regions::new(count).expect("memory");
    assert!((0..count).all(|id| regions.add(RegionId(id))));
    assert!(!regions.add(RegionId(count)));
    regions
}

#[test]
fn the_oldest_pages_are_evicted_first() {
    let mut regions = regions(3);
    assert_eq!(regions.next_cold(), None, "no sample yet");
    rounds(&mut regions, 10, &[bits(0..64), bits(0..64), bits(0..64)]);
    rounds(&mut regions, 4, &[bits(0..64), PageBitmap::NONE, bits(0..60)]);
    let (id, pages) = regions.next_cold().expect("region 1");
    assert_eq!((id, pages.count()), (RegionId(1), 64));
    pages.iter().for_each(|page| regions.evicted(id, page));
    let (id, pages) = regions.next_cold().expect("region 2");
    assert_eq!((id, pages), (RegionId(2), bits(60..64)), "not those that are in use");
    pages.iter().for_each(|page| regions.reset_age(id, page));
    assert_eq!(regions.next_cold(), None, "what is left is in use");
}

#[test]
fn skipped_pages_keep_their_age() {
    let mut regions = regions(2);
    rounds(&mut regions, 1, &[PageBitmap::NONE, PageBitmap::NONE]);
    rounds(&mut regions, 9, &[PageBitmap::NONE, bits(60..64)]);
    let first = regions.next_cold().expect("region 0");
    assert_eq!(first.0, RegionId(0));
    regions.skip(first.0);
    let (id, pages) = regions.next_cold().expect("region 1");
    assert_eq!((id, pages), (RegionId(1), bits(0..60)), "the next one has its turn");
    pages.iter().for_each(|page| regions.begin_eviction(id, page));
    assert!(regions.is_any_skipped());
    regions.retry_skipped();
    assert!(!regions.is_any_skipped());
    assert_eq!(regions.next_cold(), Some(first), "without another round");
    first.1.iter().for_each(|page| regions.evicted(first.0, page));
    assert_eq!(regions.next_cold(), None);
    regions.retry_skipped();
    assert_eq!(regions.next_cold(), None, "nothing was skipped");
    regions.cancel_eviction(id, 0);
    rounds(&mut regions, 1, &[PageBitmap::NONE, PageBitmap::NONE]);
    assert_eq!(regions.next_cold(), Some((id, bits(0..1))), "its eviction was cancelled");
}

#[test]
fn a_region_stays_skipped_until_it_is_retried() {
    let mut regions = regions(2);
    rounds(&mut regions, 1, &[PageBitmap::NONE, PageBitmap::NONE]);
    rounds(&mut regions, 9, &[PageBitmap::NONE, bits(0..64)]);
    rounds(&mut regions, 3, &[PageBitmap::NONE, PageBitmap::NONE]);
    let (busy, _) = regions.next_cold().expect("region 0");
    assert_eq!(busy, RegionId(0));
    regions.skip(busy);
    let (id, pages) = regions.next_cold().expect("region 1, of a later generation");
    assert_eq!(id, RegionId(1));
    pages.iter().for_each(|page| regions.reset_age(id, page));
    assert_eq!(regions.next_cold(), None);
    rounds(&mut regions, 3, &[PageBitmap::NONE, PageBitmap::NONE]);
    assert_eq!(regions.next_cold().map(|cold| cold.0), Some(id), "rounds don't end it");
    assert!(regions.is_any_skipped());
    regions.retry_skipped();
    assert_eq!(regions.next_cold().map(|cold| cold.0), Some(busy), "and it is the coldest");
}

#[test]
fn an_early_refault_protects_the_page() {
    let mut regions = regions(2);
    rounds(&mut regions, 10, &[bits(0..64), bits(0..64)]);
    rounds(&mut regions, 3, &[PageBitmap::NONE, bits(0..64)]);
    let (id, _) = regions.next_cold().expect("region 0");
    (0..8).for_each(|page| regions.evicted(id, page));
    assert!(regions.refaulted(id, 3), "too soon");
    // The page is protected although it is not accessed again.
    regions.sample(RegionId(0), bits(8..64).or(bits([3])), bits([3]));
    regions.sample(RegionId(1), bits(0..64), bits(0..64));
    regions.end_round();
    regions.sample(RegionId(0), bits(8..64).or(bits([3])), PageBitmap::NONE);
    regions.sample(RegionId(1), bits(0..64), bits(0..64));
    regions.end_round();
    let (_, pages) = regions.next_cold().expect("region 0");
    assert!(pages.contains(8) && !pages.contains(3));
}

#[test]
fn sampling_detects_refaults() {
    let mut regions = regions(2);
    rounds(&mut regions, 10, &[bits(0..64), bits(0..64)]);
    rounds(&mut regions, 3, &[PageBitmap::NONE, bits(0..64)]);
    let (id, _) = regions.next_cold().expect("region 0");
    (0..8).for_each(|page| regions.evicted(id, page));
    for touched in [bits([3]), PageBitmap::NONE] {
        regions.sample(RegionId(0), bits(8..64).or(bits([3])), touched);
        regions.sample(RegionId(1), bits(0..64), bits(0..64));
        regions.end_round();
    }
    let (_, pages) = regions.next_cold().expect("region 0");
    assert!(pages.contains(8) && !pages.contains(3));
}

#[test]
fn a_distant_refault_is_not_early() {
    let mut regions = regions(2);
    rounds(&mut regions, 3, &[bits(0..64), bits(0..64)]);
    regions.evicted(RegionId(0), 1);
    (0..64).cycle().take(200).for_each(|page| regions.evicted(RegionId(1), page));
    assert!(!regions.refaulted(RegionId(0), 1));
}

#[test]
fn an_abandoned_region_is_evicted_before_a_periodic_one() {
    let mut regions = regions(2);
    // Region 0 is accessed in every eighth round, and region 1 in every round.
    for round in 0..64 {
        let now = if round % 8 == 0 { bits(0..64) } else { PageBitmap::NONE };
        rounds(&mut regions, 1, &[now, bits(0..64)]);
    }
    // Region 1 is now abandoned, while region 0 is accessed once more.
    for round in 0..7 {
        let now = if round == 1 { bits(0..64) } else { PageBitmap::NONE };
        rounds(&mut regions, 1, &[now, PageBitmap::NONE]);
    }
    let (id, _) = regions.next_cold().expect("some");
    assert_eq!(id, RegionId(1));
}

#[test]
fn a_removed_region_has_no_candidates() {
    let mut regions = regions(1);
    rounds(&mut regions, 4, &[PageBitmap::NONE]);
    regions.remove(RegionId(0));
    regions.end_round();
    assert_eq!(regions.next_cold(), None);
    regions.sample(RegionId(0), bits(0..64), PageBitmap::NONE);
    regions.end_round();
    assert_eq!(regions.next_cold(), None);
}
