//! Sorting for code that runs in the kernel.
//!
//! The sorts of `core` recurse with frames of almost 1 KiB, to a depth that depends on the input. A
//! process with tens of thousands of mappings makes them overflow the kernel's 16 KiB stack.

/// Sorts in place, in O(n log n) time and constant stack space. Equal items may be reordered.
pub fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    if items.is_sorted_by_key(&key) {
        return;
    }
    for root in (0..items.len() / 2).rev() {
        sift_down(items, root, items.len(), &key);
    }
    for end in (1..items.len()).rev() {
        items.swap(0, end);
        sift_down(items, 0, end, &key);
    }
}

/// Restores the max-heap below `root` in the first `len` items.
fn sift_down<T, K: Ord>(items: &mut [T], mut root: usize, len: usize, key: impl Fn(&T) -> K) {
    loop {
        // `None` is less than any key, so a child beyond the heap is never chosen.
        let key_at = |at: usize| items.get(at).filter(|_| at < len).map(&key);
        let left = 2 * root + 1;
        let child = if key_at(left + 1) > key_at(left) { left + 1 } else { left };
        if key_at(child) <= key_at(root) {
            return;
        }
        items.swap(root, child);
        root = child;
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    #[test]
    fn agrees_with_the_standard_sort() {
        for len in (0..70).chain([65_536u64]) {
            let mut ours: Vec<u64> = (0..len).map(|at| (at * 7919 + len) % 1009).collect();
            let mut wanted = ours.clone();
            wanted.sort_unstable();
            super::by_key(&mut ours, |item| *item);
            assert_eq!(ours, wanted, "{len} items");
        }
    }
}
