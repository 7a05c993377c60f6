//! The parts of an image that only a job with copied files has.

mod common;

use ckpt::image::{Record, Writer};
use ckpt::object::fd::epoll::{Epoll, Item, Source};
use ckpt::object::fd::{Fd, FileKind, Files};
use ckpt::object::fs::Inode;
use ckpt::object::locks::{Adjustment, FileLock, LockKind, Locks, Through, OFFSET_MAX};
use ckpt::object::vma::{MappedFile, Reopen, Vma, VmaFlags, VmaKind};
use ckpt::{Body, Bytes, FreezeImage, Manifest};
use holon_simkit::Rng;

fn locks(first: u64, last: u64, amount: i16) -> Locks {
    let through = Through::Descriptor(3);
    Locks {
        files: vec![FileLock {
            through,
            kind: LockKind::OpenFile,
            is_exclusive: true,
            first,
            last,
        }],
        adjustments: vec![Adjustment { set: 7, index: 8, amount }],
    }
}

#[test]
fn the_encoding_of_locks_is_fixed() {
    let mut out = Writer::new();
    locks(5, 6, -2).encode(&mut out).expect("encodes");
    let file = [1, 0, 0, 0, 3, 0, 0, 0, 2, 1, 5, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0];
    let adjustment = [1, 0, 0, 0, 7, 0, 0, 0, 8, 0, 0xfe, 0xff];
    assert_eq!(out.into_bytes(), [&file[..], &adjustment].concat());
}

#[test]
fn only_valid_locks_pass() {
    let with = |locks| FreezeImage { locks, ..common::freeze_image(&mut Rng::new(1)) };
    let good = with(locks(5, OFFSET_MAX, -2));
    assert_eq!(FreezeImage::decode(&good.encode().expect("encodes")), Ok(good));
    for bad in [locks(6, 5, 1), locks(0, u64::MAX, 1), locks(0, 0, 0), locks(0, 0, i16::MIN)] {
        assert!(with(bad).encode().is_err());
    }
}

#[test]
fn a_lock_of_a_mapping_gets_a_descriptor_that_nothing_else_has() {
    let with = |kind| {
        let mut locks = locks(5, 6, 1);
        let mapped = FileLock { through: Through::Mapping(9), kind, ..locks.files[0] };
        locks.files.extend([mapped, mapped]);
        FreezeImage { locks, ..common::freeze_image(&mut Rng::new(1)) }
    };
    assert!(with(LockKind::Posix).encode().is_err());
    let image = FreezeImage::decode(&with(LockKind::Whole).encode().expect("encodes"));
    let image = image.expect("decodes");
    assert_eq!(image, with(LockKind::Whole));

    let closed = Item { fd: 7, events: 0x19, data: 0, source: Some(Source { member: 1, fd: 9 }) };
    let table = Files {
        descriptions: vec![FileKind::Epoll(Epoll { flags: 0, items: vec![closed] })],
        fds: [0, 4].map(|fd| Fd { fd, group: 0, cloexec: false }).to_vec(),
    };
    assert_eq!(table.first_unused(), 1);
    assert!(table.epoll_entries().map(|it| it.fd).eq([2]));
    assert!(image.locks.mapped(&table).map(|(_, id, fd)| (id, fd)).eq([(9, 3), (9, 5)]));
}

#[test]
fn a_writable_mapping_names_its_open_file() {
    let with = |reopen| {
        let mut it = common::live(&mut Rng::new(1));
        let Body::Live(memory) = &mut it.body else { unreachable!("it runs") };
        let (path, inode) = (Bytes::from(b"/tmp/a".to_vec()), Inode { number: 1, born_ns: 2 });
        let file = MappedFile { path, page_offset: 1, dev: 0, inode, open: None, reopen };
        let kind = VmaKind::FileShared(file);
        memory.vmas.0.push(Vma { start: 1 << 50, end: 1 << 51, flags: VmaFlags::WRITE, kind });
        it
    };
    let good = with(Some(Reopen { id: 9 << 32 | 4, flags: 2 }));
    assert_eq!(Manifest::decode(&good.encode().expect("encodes")), Ok(good));
    assert!(with(None).encode().is_err());
}
