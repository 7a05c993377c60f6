//! A cached, complete directory listing. It answers lookups of missing names without a request,
//! which matters because most of a compiler's lookups fail.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use netproto::msg::fs::DirEntry;
use netproto::wire::checksum;

/// The maximum size of a listing in bytes. Names in larger directories are looked up one by one.
pub const LEN_MAX: usize = 2 << 20;

/// Directories with more files than this are never looked up in batches.
const PREFETCH_FILES_MAX: usize = 1024;
/// The single lookups that a directory must have had before any batch.
const PREFETCH_LOOKUPS_MIN: u32 = 4;
/// About this many lookups in a batch cost as much as a single one with its round trip.
const LOOKUPS_PER_ROUND_TRIP: usize = 16;
/// `DT_REG` and `DT_LNK`.
const FILE_KINDS: [u8; 2] = [8, 10];

/// The entries of a directory, with sorted hashes of their names.
#[derive(Debug)]
pub struct Listing {
    entries: Vec<u8>,
    /// The sorted name hashes. A collision only costs a lookup on the home.
    hashes: Vec<u32>,
    /// The number of regular files and symbolic links.
    files: usize,
    end: i64,
}

/// Decodes directory entries and their names, and stops at the first invalid one.
pub fn entries(mut bytes: &[u8]) -> impl Iterator<Item = (&DirEntry, &[u8])> {
    core::iter::from_fn(move || {
        let (entry, name, rest) = DirEntry::decode(bytes).ok()?;
        bytes = rest;
        Some((entry, name))
    })
}

/// Whether `bytes` consists entirely of valid entries.
#[must_use]
pub fn is_valid(bytes: &[u8]) -> bool {
    entries(bytes).map(|(_, name)| size_of::<DirEntry>() + name.len()).sum::<usize>() == bytes.len()
}

/// Whether a directory of `size` bytes is worth listing after `misses` failed lookups.
#[must_use]
pub fn is_worth_listing(size: u64, misses: u32) -> bool {
    u64::from(misses) > size >> 14
}

/// Whether a directory of this size is worth listing after so many successful lookups, to find out
/// if its files are worth prefetching.
#[must_use]
pub fn is_worth_listing_for_prefetch(size: u64, lookups: u32) -> bool {
    lookups >= PREFETCH_LOOKUPS_MIN && is_worth_listing(size, lookups)
}

fn files(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    entries(bytes).filter(|(entry, _)| FILE_KINDS.contains(&entry.kind)).map(|(_, name)| name)
}

impl Listing {
    /// Indexes the encoded entries of a whole directory. `end` is the position after the last.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn new(all: Vec<u8>, end: i64) -> Result<Self, TryReserveError> {
        let mut hashes = Vec::new();
        hashes.try_reserve_exact(entries(&all).count())?;
        hashes.extend(entries(&all).map(|(_, name)| checksum(&[name])));
        netproto::sort::by_key(&mut hashes, |item| *item);
        let files = files(&all).count();
        Ok(Self { entries: all, hashes, files, end })
    }

    /// The names of the regular files and symbolic links.
    pub fn files(&self) -> impl Iterator<Item = &[u8]> {
        files(&self.entries)
    }

    /// Whether to look up all files at once, after so many single lookups. That happens when these
    /// have cost as much as the batch will, so a useless batch at most doubles the cost.
    #[must_use]
    pub fn is_worth_prefetching(&self, lookups: u32) -> bool {
        let count = usize::try_from(lookups).unwrap_or(usize::MAX);
        let paid_for = count.saturating_mul(LOOKUPS_PER_ROUND_TRIP);
        lookups >= PREFETCH_LOOKUPS_MIN
            && self.files > count
            && self.files <= paid_for.min(PREFETCH_FILES_MAX)
    }

    /// Whether `name` is definitely absent. A listing without even `.` proves nothing: a home with
    /// release 0.2.0 can return one for any directory on ext4.
    #[must_use]
    pub fn lacks(&self, name: &[u8]) -> bool {
        !self.hashes.is_empty() && self.hashes.binary_search(&checksum(&[name])).is_err()
    }

    /// The entries starting at `position`, and the end position. `None` if `position` is unknown.
    #[must_use]
    pub fn entries_from(&self, position: i64) -> Option<(&[u8], i64)> {
        if position == self.end {
            return Some((&[], self.end));
        }
        let mut rest = self.entries.as_slice();
        loop {
            let (entry, _, behind) = DirEntry::decode(rest).ok()?;
            if position == 0 || entry.position.get() == position {
                return Some((rest, self.end));
            }
            rest = behind;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(position: i64, name: &[u8]) -> Vec<u8> {
        let len = u8::try_from(name.len()).expect("short");
        [&7u64.to_le_bytes()[..], &position.to_le_bytes(), &[8, len], name].concat()
    }

    #[test]
    fn finds_names_and_resumes_at_positions() {
        let all = [entry(3, b"."), entry(90, b"a"), entry(40, b"\xff\n")].concat();
        assert!(is_valid(&all));
        let listing = Listing::new(all, 99).expect("memory");
        assert!(listing.lacks(b"b") && !listing.lacks(b"a") && !listing.lacks(b"\xff\n"));
        let left = |position| listing.entries_from(position).map(|(rest, _)| entries(rest).count());
        assert_eq!([0, 90, 40, 99, 41].map(left), [Some(3), Some(2), Some(1), Some(0), None]);
    }

    #[test]
    fn a_listing_without_entries_answers_nothing() {
        let listing = Listing::new(Vec::new(), i64::MAX).expect("memory");
        assert!(!listing.lacks(b"a"));
        assert!(listing.entries_from(0).is_none());
        assert!(Listing::new(entry(3, b"."), i64::MAX).expect("memory").lacks(b"a"));
    }

    #[test]
    fn files_are_prefetched_once_single_lookups_have_cost_as_much() {
        let first_batch = |files: i64| {
            let all = (0..files).flat_map(|at| entry(at, alloc::format!("{at}.h").as_bytes()));
            let listing = Listing::new(all.collect(), files).expect("memory");
            (0..2000).find(|lookups| listing.is_worth_prefetching(*lookups))
        };
        assert_eq!(
            [4, 5, 160, 1024, 1025].map(first_batch),
            [None, Some(4), Some(10), Some(64), None]
        );
    }

    #[test]
    fn invalid_entries_are_rejected() {
        let mut cut = entry(1, b"ab");
        cut.pop();
        for wrong in [entry(1, b"a/b"), entry(1, b""), entry(-1, b"a"), cut] {
            assert!(!is_valid(&[entry(0, b"."), wrong].concat()));
        }
    }
}
