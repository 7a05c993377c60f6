//! Tests that the prefetcher predicts each thread's accesses when their faults are interleaved.

use std::collections::BTreeSet;

use vm_remote::prefetch::{Prefetcher, Shape};

/// Simulates threads that each scan their own region, interleaved at random. Returns the number of
/// faults on pages that were not prefetched.
fn scans(prefetch: &mut Prefetcher, starts: &[u64], stride: i64, steps: u64) -> u64 {
    let mut requested = BTreeSet::new();
    let (mut seed, mut faults) = (1_u64, 0);
    let mut done: Vec<u64> = starts.iter().map(|_| 0).collect();
    while done.iter().any(|done| *done < steps) {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let thread = usize::try_from(seed >> 33).expect("small") % starts.len();
        if done[thread] == steps {
            continue;
        }
        let offset = stride * i64::try_from(done[thread]).expect("small");
        let page = starts[thread].saturating_add_signed(offset);
        done[thread] += 1;
        let plan = if requested.contains(&page) {
            prefetch.hit(Shape::Stride(stride), None);
            prefetch.reached(page)
        } else {
            faults += 1;
            prefetch.fault(page)
        };
        requested.extend(plan);
    }
    faults
}

#[test]
fn interleaved_scans_are_told_apart() {
    for count in 1..=6_usize {
        for stride in [1, -1, 3] {
            let starts = (1..=count).map(|at| 1_000_000 * u64::try_from(at).expect("small"));
            let starts: Vec<u64> = starts.collect();
            let faults = scans(&mut Prefetcher::new(), &starts, stride, 2_000);
            let max = 6 * u64::try_from(count).expect("small");
            assert!(faults <= max, "{count} scans by {stride}: {faults} faults");
        }
    }
}

#[test]
fn a_scan_survives_random_faults() {
    let mut prefetch = Prefetcher::new();
    let (mut seed, mut at, mut faults) = (1_u64, 500_u64, 0);
    let mut requested = BTreeSet::new();
    for turn in 0..20_000_u32 {
        // One access in eight belongs to the scan.
        if turn % 8 == 0 {
            let plan = if requested.contains(&at) {
                prefetch.hit(Shape::Stride(1), None);
                prefetch.reached(at)
            } else {
                faults += 1;
                prefetch.fault(at)
            };
            requested.extend(plan);
            at += 1;
            continue;
        }
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let plan = prefetch.fault(10_000_000 + (seed >> 33) % 50_000_000);
        let shape = plan.shape();
        (0..plan.count()).for_each(|_| prefetch.miss(shape));
    }
    assert!(faults <= 10, "{faults} of 2500 steps were not prefetched");
    let [stride, around] = prefetch.windows();
    assert!(stride >= 8 && around == 0, "{stride} along, {around} around");
}

#[test]
fn a_scan_continues_after_fault_around() {
    let mut prefetch = Prefetcher::new();
    for step in 0..8 {
        prefetch.fault(1_000 + step);
        prefetch.fault(900_000 - step);
    }
    prefetch.mapped(1_007, 1_030);
    prefetch.mapped(899_970, 899_993);
    assert_eq!(prefetch.fault(1_031).next(), Some(1_032));
    assert_eq!(prefetch.fault(899_969).next(), Some(899_968));
    assert_eq!(prefetch.fault(1_032).shape(), Shape::Stride(1));
    assert_eq!(prefetch.fault(899_968).shape(), Shape::Stride(-1));
}

#[test]
fn a_repeated_fault_keeps_the_stride() {
    let mut prefetch = Prefetcher::new();
    for step in 0..8 {
        prefetch.fault(1_000 + step);
        // The access faults again once the page has arrived.
        prefetch.reached(1_000 + step);
    }
    assert_eq!(prefetch.fault(1_008).shape(), Shape::Stride(1));
}
