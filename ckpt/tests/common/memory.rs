//! Random address spaces.

use ckpt::object::contents::Content;
use ckpt::object::mm::Mm;
use ckpt::object::pagemap::Pagemap;
use ckpt::object::vma::{MappedFile, Vma, VmaFlags, VmaKind, Vmas};
use ckpt::Bytes;
use holon_simkit::Rng;

use super::fd::{home_file, inode};
use super::values::{address, path, word};
use super::PAGE;

fn span(rng: &mut Rng) -> (u64, u64) {
    let start = address(rng);
    (start, start + rng.below(1 << 30))
}

pub(super) fn mm(rng: &mut Rng) -> Mm {
    let (start_code, end_code) = span(rng);
    let (start_data, end_data) = span(rng);
    let (start_brk, brk) = span(rng);
    let (arg_start, arg_end) = span(rng);
    let (env_start, env_end) = span(rng);
    let (vdso_start, vdso_end) = span(rng);
    let auxv_len = rng.index(22) * 16;
    Mm {
        start_code,
        end_code,
        start_data,
        end_data,
        start_brk,
        brk,
        start_stack: address(rng),
        arg_start,
        arg_end,
        env_start,
        env_end,
        mmap_base: address(rng),
        vdso_start,
        vdso_end,
        vdso: Bytes::from(vdso_end.to_le_bytes().to_vec()),
        auxv: Bytes::from((0..auxv_len).map(|_| rng.byte()).collect::<Vec<u8>>()),
    }
}

pub fn mapped_file(rng: &mut Rng) -> MappedFile {
    MappedFile {
        path: path(rng),
        page_offset: rng.below(1 << 30),
        dev: rng.below(4),
        inode: inode(rng),
        open: home_file(rng),
        reopen: None,
    }
}

pub fn vma_kind(rng: &mut Rng) -> VmaKind {
    match rng.below(8) {
        0 | 1 => VmaKind::FilePrivate(mapped_file(rng)),
        2 => VmaKind::FileShared(mapped_file(rng)),
        3 => VmaKind::Stack,
        4 => VmaKind::Special,
        _ => VmaKind::Anon,
    }
}

pub fn flags_for(rng: &mut Rng, kind: &VmaKind) -> VmaFlags {
    let all = VmaFlags::all().bits();
    let mut flags = VmaFlags::from_bits_truncate(rng.u32() & all);
    if matches!(kind, VmaKind::FileShared(_)) {
        flags.remove(VmaFlags::WRITE);
    }
    flags
}

/// Mappings within a few hundred pages, so that lists meet each other often.
pub fn vmas(rng: &mut Rng) -> Vmas {
    let mut list = Vec::new();
    let mut page = 16;
    for _ in 0..rng.below(12) {
        page += rng.below(6);
        let count = rng.below(8) + 1;
        let kind = vma_kind(rng);
        let flags = flags_for(rng, &kind);
        list.push(Vma { start: page * PAGE, end: (page + count) * PAGE, flags, kind });
        page += count;
    }
    Vmas(list)
}

pub fn pagemap_in(rng: &mut Rng, vmas: &Vmas) -> Pagemap {
    let mut pagemap = Pagemap::new();
    for vma in vmas.0.iter().filter(|vma| vma.has_pagemap()) {
        for page in vma.start / PAGE..vma.end / PAGE {
            if rng.below(3) == 0 {
                assert!(pagemap.push(page, 1).expect("memory"));
            }
        }
    }
    push_huge(rng, &mut pagemap);
    pagemap
}

pub(super) fn push_huge(rng: &mut Rng, pagemap: &mut Pagemap) {
    let mut number = 0;
    for _ in 0..rng.below(4) {
        number += rng.below(5);
        let count = rng.below(5) + 1;
        assert!(pagemap.push_huge(number, count).expect("memory"));
        number += count;
    }
}

pub(super) fn content(rng: &mut Rng) -> Content {
    Content { of: rng.u32(), offset: rng.u32(), bytes: word(rng, 40) }
}
