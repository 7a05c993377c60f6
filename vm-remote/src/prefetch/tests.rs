use super::*;
use alloc::vec::Vec;

fn after(faults: impl IntoIterator<Item = u64>) -> (Prefetcher, Plan) {
    let mut prefetch = Prefetcher::new();
    let mut plan = prefetch.fault(1_000_000);
    for page in faults {
        plan = prefetch.fault(page);
    }
    (prefetch, plan)
}

#[test]
fn finds_strides() {
    for stride in [1, 3, -1, -7] {
        let faults = (1..10).map(|step| 500_u64.saturating_add_signed(stride * step));
        let (_, plan) = after(faults);
        assert_eq!(plan.shape(), Shape::Stride(stride));
        let first = 500_u64.saturating_add_signed(stride * 10);
        assert_eq!(plan.clone().next(), Some(first));
        assert_eq!(plan.count(), 8);
    }
}

#[test]
fn a_majority_survives_noise() {
    let faults = [10, 12, 14, 900, 902, 904, 906, 13, 15, 17];
    let (_, plan) = after(faults);
    assert_eq!(plan.shape(), Shape::Stride(2));
}

#[test]
fn prefetches_the_block_if_there_is_no_stride() {
    let (_, plan) = after([77, 3, 900, 41, 500, 13]);
    assert_eq!(plan.shape(), Shape::Around);
    assert_eq!(plan.collect::<Vec<_>>(), [14, 15, 8, 9, 10, 11, 12]);
}

#[test]
fn the_window_follows_the_hit_rate() {
    let mut prefetch = Prefetcher::new();
    let stride = Shape::Stride(1);
    (0..200).for_each(|_| prefetch.hit(stride, None));
    assert_eq!(prefetch.windows(), [WINDOW_MAX, AROUND_MAX]);
    (0..200).for_each(|_| prefetch.miss(stride));
    (0..200).for_each(|_| prefetch.miss(Shape::Around));
    assert_eq!(prefetch.windows(), [0, 0]);
    let probes = (0..320).filter(|page| prefetch.fault(page * 7919 % 1000).count() > 0).count();
    assert_eq!(probes, 10, "occasional probes");
    (0..16).for_each(|_| prefetch.hit(stride, None));
    assert_eq!(prefetch.windows(), [2, 0], "hits reopen the window");
}

#[test]
fn page_numbers_do_not_wrap() {
    let (_, plan) = after((0..9).map(|step| u64::MAX - 8 + step));
    assert_eq!(plan.collect::<Vec<_>>(), [], "nothing past the last page");
    let (_, plan) = after((0..9).map(|step| 8 - step));
    assert_eq!(plan.collect::<Vec<_>>(), []);
}

/// Simulates a scan from `page`, in which each fault also maps the prefetched pages that follow.
/// Returns the pages requested at each fault.
fn scan(prefetch: &mut Prefetcher, page: u64, stride: i64, faults: usize) -> Vec<Vec<u64>> {
    let mut requested = Vec::new();
    let mut at = page;
    for _ in 0..faults {
        let waiting: Vec<u64> = requested.iter().flatten().copied().collect();
        let plan = if requested.is_empty() { prefetch.fault(at) } else { prefetch.reached(at) };
        let plan: Vec<u64> = plan.collect();
        let mut end = at;
        while waiting.contains(&end.saturating_add_signed(stride)) && end.abs_diff(at) < 7 {
            end = end.saturating_add_signed(stride);
        }
        prefetch.mapped(at.min(end), at.max(end));
        at = end.saturating_add_signed(stride);
        requested.push(plan);
    }
    requested
}

#[test]
fn a_chunk_is_requested_when_the_previous_one_is_reached() {
    for stride in [1, -1] {
        let faults = (0..=3).map(|step| 5_000_u64.saturating_add_signed(stride * step));
        let (mut prefetch, plan) = after(faults);
        assert_eq!(plan.shape(), Shape::Around, "too early to tell");
        let from = 5_000_u64.saturating_add_signed(stride * 4);
        let requested = scan(&mut prefetch, from, stride, 40);
        assert_eq!(requested.iter().take(2).map(Vec::len).collect::<Vec<_>>(), [8, 8]);
        let mut all: Vec<u64> = requested.into_iter().flatten().collect();
        let count = all.len();
        assert!(count >= 40, "{count}");
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count, "no page twice");
        let span = all.last().zip(all.first()).map(|(a, b)| a - b + 1);
        assert_eq!(span, u64::try_from(count).ok(), "and none left out");
    }
}

#[test]
fn a_jump_starts_a_pattern_with_the_same_stride() {
    let (mut prefetch, _) = after((0..10).map(|step| 500 + step));
    let plan = prefetch.fault(90_000);
    assert_eq!((plan.shape(), plan.clone().next()), (Shape::Stride(1), Some(90_001)));
    assert_eq!(prefetch.reached(90_001).next(), Some(90_009));
    assert_eq!(prefetch.reached(90_002).count(), 0, "both chunks were requested");
}

#[test]
fn finds_a_wide_stride_among_isolated_faults() {
    let (_, plan) = after((1..12).map(|step| 500 + 5_000 * step));
    assert_eq!((plan.shape(), plan.clone().next()), (Shape::Stride(5_000), Some(500 + 60_000)));
}
