//! Applying a freeze image to a prepared address space must reproduce the frozen one.

mod common;

use std::collections::BTreeMap;

use ckpt::manifest::{Body, Manifest, Memory};
use ckpt::object::pagemap::{PageRange, Pagemap};
use ckpt::object::vma::{Vma, VmaKind, Vmas};
use ckpt::{diff, Compatible, DiffLimits, Incompatible};
use common::PAGE;
use holon_simkit::Rng;

const CARRY: DiffLimits = DiffLimits { changes_max: 1000 };

/// Describes a page independently of how mappings are merged or split.
type Page = (u32, u8, u64);

fn pages(vmas: &[Vma]) -> BTreeMap<u64, Page> {
    let mut pages = BTreeMap::new();
    for vma in vmas {
        for page in vma.start / PAGE..vma.end / PAGE {
            let (number, base) = match &vma.kind {
                VmaKind::Anon => (1, 0),
                VmaKind::Stack => (3, 0),
                VmaKind::Special => (4, 0),
                VmaKind::Segment { .. } | VmaKind::Held { .. } | VmaKind::IoUring { .. } => {
                    unreachable!("not drawn")
                }
                VmaKind::FilePrivate(file) => (2, file.page_offset + page - vma.start / PAGE),
                VmaKind::FileShared(file) => (5, file.page_offset + page - vma.start / PAGE),
            };
            pages.insert(page, (vma.flags.bits(), number, base));
        }
    }
    pages
}

fn set(pagemap: &Pagemap) -> BTreeMap<u64, ()> {
    let ranges = pagemap.ranges().iter();
    ranges.flat_map(|range| range.start..range.end()).map(|page| (page, ())).collect()
}

fn memory(manifest: &Manifest) -> &Memory {
    manifest.memory().expect("a live image")
}

fn memory_mut(manifest: &mut Manifest) -> &mut Memory {
    match &mut manifest.body {
        Body::Live(memory) => memory,
        Body::Exec(_) => panic!("not a live image"),
    }
}

fn copy(manifest: &Manifest) -> Manifest {
    Manifest::decode(&manifest.encode().expect("encodes")).expect("decodes")
}

/// Applies the changes as a target does.
fn apply(prepared: &Memory, change: &Compatible) -> (BTreeMap<u64, Page>, BTreeMap<u64, ()>) {
    let mut layout = pages(&prepared.vmas.0);
    let mut pagemap = set(&prepared.pagemap);
    for span in &change.change.unmap {
        for page in span.start / PAGE..span.end / PAGE {
            assert!(layout.remove(&page).is_some(), "unmaps what is not mapped");
            pagemap.remove(&page);
        }
    }
    for (page, what) in pages(&change.change.map) {
        assert_eq!(layout.insert(page, what), None, "maps over a mapping");
    }
    for page in set(&change.pagemap).into_keys() {
        assert!(layout.contains_key(&page), "a place outside of all mappings");
        pagemap.insert(page, ());
    }
    (layout, pagemap)
}

fn is_empty(change: &Compatible) -> bool {
    change.change.unmap.is_empty() && change.change.map.is_empty()
}

/// Simulates a process that resizes anonymous mappings and writes pages before the freeze.
fn live_on(rng: &mut Rng, manifest: &mut Manifest) {
    let memory = memory_mut(manifest);
    let before = set(&memory.pagemap);
    let mut list = Vec::new();
    let mut end_last = 0;
    for mut vma in std::mem::take(&mut memory.vmas.0) {
        if vma.is_anon() {
            match rng.below(6) {
                0 => continue,
                1 => vma.end = (vma.end - PAGE).max(vma.start + PAGE),
                2 if vma.start >= end_last + PAGE => vma.start -= PAGE,
                3 => vma.flags = common::flags_for(rng, &vma.kind),
                _ => {}
            }
        }
        let gap = vma.start.saturating_sub(end_last) / PAGE;
        if gap > 2 && rng.below(4) == 0 {
            let kind = VmaKind::Anon;
            let flags = common::flags_for(rng, &kind);
            let start = end_last.max(PAGE);
            list.push(Vma { start, end: start + PAGE, flags, kind });
        }
        end_last = vma.end;
        let last = split(rng, vma, &mut list);
        list.push(last);
    }
    memory.vmas = Vmas(list);
    let mut pagemap = Pagemap::new();
    for vma in memory.vmas.0.iter().filter(|vma| vma.has_pagemap()) {
        for page in vma.start / PAGE..vma.end / PAGE {
            let kept = before.contains_key(&page) && (!vma.is_anon() || rng.below(5) > 0);
            if kept || rng.below(4) == 0 {
                pagemap.push(page, 1).expect("memory");
            }
        }
    }
    memory.pagemap = pagemap;
    memory.mm.brk += PAGE;
}

/// The kernel may hold one mapping as two: pushes the first and returns the second.
fn split(rng: &mut Rng, mut vma: Vma, list: &mut Vec<Vma>) -> Vma {
    let half = (vma.end - vma.start) / PAGE / 2 * PAGE;
    if half == 0 || rng.below(3) > 0 {
        return vma;
    }
    let middle = vma.start + half;
    let file = |file: &ckpt::object::vma::MappedFile, shift| ckpt::object::vma::MappedFile {
        path: file.path.try_clone().expect("memory"),
        page_offset: file.page_offset + shift,
        ..*file
    };
    let copy = |shift| match &vma.kind {
        VmaKind::Anon => VmaKind::Anon,
        VmaKind::Stack => VmaKind::Stack,
        VmaKind::Special => VmaKind::Special,
        VmaKind::Segment { .. } | VmaKind::Held { .. } | VmaKind::IoUring { .. } => {
            unreachable!("not drawn")
        }
        VmaKind::FilePrivate(mapped) => VmaKind::FilePrivate(file(mapped, shift)),
        VmaKind::FileShared(mapped) => VmaKind::FileShared(file(mapped, shift)),
    };
    let (first, second) = (copy(0), copy(half / PAGE));
    list.push(Vma { start: vma.start, end: middle, flags: vma.flags, kind: first });
    vma.start = middle;
    vma.kind = second;
    vma
}

#[test]
fn applying_the_changes_reproduces_the_layout() {
    let (mut unchanged, mut changed) = (0, 0);
    for seed in 0..4000 {
        let rng = &mut Rng::new(seed);
        let prepared = common::live(rng);
        let mut now = copy(&prepared);
        if rng.below(10) > 0 {
            live_on(rng, &mut now);
        }
        let result = diff(&prepared, &now, CARRY).expect("anonymous changes can be carried");
        let (layout, pagemap) = apply(memory(&prepared), &result);
        assert_eq!(layout, pages(&memory(&now).vmas.0), "seed {seed}");
        let wanted = set(&memory(&now).pagemap);
        assert!(wanted.keys().all(|page| pagemap.contains_key(page)), "seed {seed}: pages lost");
        // More than wanted only where an absent page reads as zeros.
        for page in pagemap.keys().filter(|page| !wanted.contains_key(page)) {
            let holds = |vma: &&Vma| (vma.start..vma.end).contains(&(page * PAGE));
            let vma = memory(&now).vmas.0.iter().find(holds).expect("mapped");
            assert!(vma.is_anon(), "seed {seed}: a place in a file that was not written");
        }
        assert_eq!(result.change.brk, memory(&now).mm.brk);
        match is_empty(&result) {
            true => unchanged += 1,
            false => changed += 1,
        }
    }
    assert!(unchanged > 200 && changed > 1000, "{unchanged} unchanged, {changed} changed");
}

#[test]
fn nothing_changed() {
    for seed in 0..200 {
        let prepared = common::live(&mut Rng::new(seed));
        let result = diff(&prepared, &copy(&prepared), DiffLimits { changes_max: 0 });
        let result = result.expect("the same");
        assert!(is_empty(&result) && result.pagemap.pages() == 0, "seed {seed}");
    }
}

fn with(seed: u64, change: impl Fn(&mut Manifest)) -> Result<Compatible, Incompatible> {
    let prepared = common::live(&mut Rng::new(seed));
    let mut now = copy(&prepared);
    change(&mut now);
    diff(&prepared, &now, CARRY)
}

#[test]
fn incompatible_changes_are_detected() {
    for seed in 0..50 {
        let refused = |change: &dyn Fn(&mut Manifest)| with(seed, change).expect_err("refused");
        assert_eq!(refused(&|now| now.subject.epoch.0 ^= 1), Incompatible::Subject);
        assert_eq!(refused(&|now| now.subject.session_pid.0 ^= 1), Incompatible::Subject);
        assert_eq!(refused(&|now| now.creds.user.effective ^= 1), Incompatible::Creds);
        assert_eq!(refused(&|now| now.task.personality ^= 1), Incompatible::Task);
        assert_eq!(refused(&|now| now.attributes.timer_slack_ns ^= 1), Incompatible::Task);
        assert_eq!(refused(&|now| now.fs.umask ^= 1), Incompatible::Fs);
        let path = || ckpt::Bytes::from(b"/other".to_vec());
        assert_eq!(refused(&|now| memory_mut(now).exe.path = path()), Incompatible::Exe);
        assert_eq!(refused(&|now| memory_mut(now).mm.start_brk ^= 1), Incompatible::Mm);
        assert!(with(seed, |now| now.files = Default::default()).is_ok());
        assert!(with(seed, |now| now.task.times.own.user_ns += 1).is_ok());
    }
}

#[test]
fn file_mappings_must_stay() {
    let is_file = |vma: &Vma| matches!(vma.kind, VmaKind::FilePrivate(_));
    let mut tested = 0;
    for seed in 0..200 {
        let prepared = common::live(&mut Rng::new(seed));
        let Some(index) = memory(&prepared).vmas.0.iter().position(is_file) else {
            continue;
        };
        tested += 1;
        let mut now = copy(&prepared);
        let vma = memory_mut(&mut now).vmas.0.remove(index);
        let pages = (vma.start / PAGE, vma.end / PAGE);
        let left = memory(&prepared).pagemap.ranges().iter().flat_map(|r| r.start..r.end());
        let mut pagemap = Pagemap::new();
        for page in left.filter(|page| !(pages.0..pages.1).contains(page)) {
            pagemap.push(page, 1).expect("memory");
        }
        memory_mut(&mut now).pagemap = pagemap;
        assert_eq!(diff(&prepared, &now, CARRY), Err(Incompatible::Mappings), "unmapped");
        // Still mapped, but a written page of it was dropped.
        let dropped = memory(&prepared).pagemap.within(pages.0, pages.1).next().is_some();
        memory_mut(&mut now).vmas.0.insert(index, vma);
        let result = diff(&prepared, &now, CARRY);
        match dropped {
            true => assert_eq!(result, Err(Incompatible::FilePage)),
            false => assert!(result.is_ok()),
        }
    }
    assert!(tested > 50);
}

#[test]
fn too_many_changes() {
    let mut refused = 0;
    for seed in 0..200 {
        let rng = &mut Rng::new(seed);
        let prepared = common::live(rng);
        let mut now = copy(&prepared);
        live_on(rng, &mut now);
        let free = diff(&prepared, &now, CARRY).expect("carried");
        let changes = free.change.unmap.len() + free.change.map.len();
        let bounded = diff(&prepared, &now, DiffLimits { changes_max: changes });
        assert_eq!(bounded, Ok(free));
        if changes > 0 {
            let carry = DiffLimits { changes_max: 0 };
            assert_eq!(diff(&prepared, &now, carry), Err(Incompatible::Changes));
            refused += 1;
        }
    }
    assert!(refused > 50);
}

#[test]
fn pagemaps_behave_like_sets() {
    for seed in 0..2000 {
        let rng = &mut Rng::new(seed);
        let make = |rng: &mut Rng| {
            let mut pagemap = Pagemap::new();
            let mut page = 0;
            for _ in 0..rng.below(8) {
                page += rng.below(5);
                let count = rng.below(5);
                pagemap.push(page, count).expect("memory");
                page += count;
            }
            pagemap
        };
        let (a, b) = (make(rng), make(rng));
        let minus: Vec<u64> = set(&a.minus(&b).expect("memory")).into_keys().collect();
        let (a_set, b_set) = (set(&a), set(&b));
        let expected: Vec<u64> =
            a_set.keys().copied().filter(|page| !b_set.contains_key(page)).collect();
        assert_eq!(minus, expected, "seed {seed}");
        let within: Vec<u64> = a.within(5, 15).flat_map(|r| r.start..r.end()).collect();
        let expected: Vec<u64> = a_set.into_keys().filter(|page| (5..15).contains(page)).collect();
        assert_eq!(within, expected, "seed {seed}");
    }
}

#[test]
fn huge_pages_cut_a_range() {
    let mut cut = 0;
    for seed in 0..2000 {
        let rng = &mut Rng::new(seed);
        let mut pagemap = Pagemap::new();
        let mut number = 0;
        for _ in 0..rng.below(4) {
            number += rng.below(4);
            let count = rng.below(3);
            pagemap.push_huge(number, count).expect("memory");
            number += count;
        }
        let range = PageRange { start: rng.below(2000), count: 1 + rng.below(4000) };
        let is_huge = |page: u64| {
            let number = page / 512;
            let is_told = pagemap.huge().iter().any(|r| r.start <= number && number < r.end());
            is_told && number * 512 >= range.start && (number + 1) * 512 <= range.end()
        };
        let pieces: Vec<_> = pagemap.runs(range).collect();
        let all: Vec<u64> =
            pieces.iter().flat_map(|piece| piece.range.start..piece.range.end()).collect();
        assert!(all.into_iter().eq(range.start..range.end()), "seed {seed}: {pieces:?}");
        for piece in &pieces {
            let mut pages = piece.range.start..piece.range.end();
            assert!(pages.all(|page| is_huge(page) == piece.huge), "seed {seed}: {pieces:?}");
        }
        cut += usize::from(pieces.len() > 2);
    }
    assert!(cut > 200);
}
