//! Repeated checkpoints and passes store and send only what has changed, and miss no change.

use super::listing::Listing;
use super::scan::{Scan, Scanner};
use super::send::Sender;
use super::stored::save_content;
use super::walk::Tree;
use anyhow::Result;
use holon_checkpoint_file::{Content, Format, Reader, Writer};
use holon_simkit::Rng;
use nix::fcntl::{fallocate, FallocateFlags};
use nix::sys::memfd::{memfd_create, MFdFlags};
use nix::sys::mman::{mmap, MapFlags, ProtFlags};
use std::fs::File;
use std::io::Write;
use std::num::NonZeroUsize;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const MIB: u64 = 1 << 20;

/// Writes as a program does that prints its results. No two pages are equal.
fn print(mut file: &File, len: u64) -> Result<()> {
    for page in 0..len / 4096 {
        let mut bytes = [b'.'; 4096];
        bytes[..8].copy_from_slice(&page.to_le_bytes());
        file.write_all(&bytes)?;
    }
    Ok(())
}

/// A directory with an output file, and its checkpoints.
struct Job {
    top: tempfile::TempDir,
    path: PathBuf,
    out: File,
    scanner: Scanner<Content>,
    writer: Writer,
    stored: File,
}

impl Job {
    fn new(files: usize, output_len: u64) -> Result<Self> {
        let top = tempfile::tempdir_in("/var/tmp")?;
        // On a disk, each of the hundreds of commits would wait for the file system's journal.
        let stored = File::from(memfd_create(c"checkpoints", MFdFlags::MFD_CLOEXEC)?);
        for index in 0..files {
            std::fs::write(top.path().join(format!("{}-input", index * 7)), "text")?;
        }
        let path = top.path().join("5-out");
        let out = File::options().read(true).write(true).create_new(true).open(&path)?;
        print(&out, output_len)?;
        let writer = Writer::with_format(Box::new(stored.try_clone()?), Format::Pieces)?;
        Ok(Self { top, path, out, scanner: Scanner::default(), writer, stored })
    }

    fn tree(&self) -> Result<Tree> {
        Ok(Tree::new(File::open(&self.top)?, self.top.path(), None))
    }

    fn save(&mut self) -> Result<Listing<Content>> {
        let (tree, writer) = (self.tree()?, &mut self.writer);
        let inode = nix::sys::stat::fstat(&self.out).map(|it| (it.st_dev, it.st_ino))?;
        let scan = Scan { writers: &|| Ok([inode].into()), ..Scan::ORIGINAL };
        writer.begin();
        let listing = self.scanner.scan(&tree, scan, &mut |file| save_content(writer, file))?;
        writer.section("files", &listing)?;
        writer.commit().map(|_| listing)
    }

    /// The size of an increment after `change`.
    fn cost(&mut self, change: impl FnOnce(&Self) -> std::io::Result<()>) -> Result<u64> {
        change(self)?;
        let before = self.writer.len();
        self.save().map(|_| self.writer.len() - before)
    }

    fn assert_saved(&mut self, what: &str) -> Result<()> {
        let listing = self.save()?;
        let reader = Reader::open_received(self.stored.try_clone()?, &self.writer.commit()?)?;
        let content = listing[Path::new("5-out")].content().expect("a file");
        assert!(reader.load(content, usize::MAX)? == std::fs::read(&self.path)?, "after {what}");
        Ok(())
    }
}

/// The worst cost of a few bytes that are written sequentially, or by `echo >>`.
fn cost_of_appends(files: usize, output_len: u64) -> Result<u64> {
    let mut job = Job::new(files, output_len)?;
    job.save()?;
    job.cost(|it| (&it.out).write_all(b"the files are older than this line\n"))?;
    let kept = job.cost(|it| (&it.out).write_all(b"a line\n"))?;
    let reopened = job.cost(|it| File::options().append(true).open(&it.path)?.write_all(b"1\n"))?;
    Ok(kept.max(reopened))
}

#[test]
fn an_increment_does_not_grow_with_the_number_of_files() -> Result<()> {
    let (few, many) = (cost_of_appends(1000, 0)?, cost_of_appends(10_000, 0)?);
    assert!(many <= 2 * few && many <= 48 << 10, "{few} and {many}");
    Ok(())
}

#[test]
fn an_increment_does_not_grow_with_the_earlier_output() -> Result<()> {
    let (little, much) = (cost_of_appends(0, 20 * MIB)?, cost_of_appends(0, 200 * MIB)?);
    assert!(much <= 2 * little, "{little} and {much}");
    Ok(())
}

#[test]
fn the_last_pass_of_a_move_sends_only_the_changes_of_the_log() -> Result<()> {
    let job = Job::new(0, 20 * MIB)?;
    let record = crate::cluster::record::JobRecord {
        has_log: true,
        ..crate::cluster::record::tests::record(1, 0)
    };
    let root = tempfile::tempdir_in("/var/tmp")?;
    let log = crate::init::portable::below(root.path(), crate::cluster::record::log_path(1));
    std::fs::create_dir_all(log.parent().expect("a directory"))?;
    std::fs::hard_link(&job.path, log)?;
    let mut sender =
        Sender::for_move(root.path(), &record, 1, &|_, _, _| Ok(())).map_err(|it| it.error)?;
    sender.send_ahead(Vec::new()).map_err(|it| it.error)?;
    job.out.write_all_at(b"x", 5 * MIB + 4096)?;
    (&job.out).write_all(b"a line\n")?;
    sender.send_ahead(Vec::new()).map_err(|it| it.error)?;
    assert_eq!(sender.copied_bytes(), 20 * MIB + 4096 + 7);
    Ok(())
}

/// Aligned for direct I/O.
#[repr(align(4096))]
struct Page([u8; 4096]);

fn change(job: &Job, mapping: *mut u8, rng: &mut Rng) -> Result<&'static str> {
    let (out, len) = (&job.out, job.out.metadata()?.len());
    let (offset, page) = (rng.below(len.min(8 * MIB) - 20_000), Page([rng.byte(); 4096]));
    let (aligned, size) = (offset / 4096 * 4096, 1 + rng.below(10_000));
    let allocate = |flags, offset: u64, len: u64| match fallocate(
        out,
        flags,
        offset.cast_signed(),
        len.cast_signed(),
    ) {
        Err(nix::errno::Errno::EOPNOTSUPP) => Ok(()),
        result => result,
    };
    let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    Ok(match rng.below(10) {
        0 => out.write_all_at(&page.0, offset).map(|()| "an overwrite")?,
        1 => out.write_all_at(&page.0[..99], len).map(|()| "an append")?,
        2 => out.write_all_at(&vec![rng.byte(); 3 << 20], aligned).map(|()| "a long write")?,
        3 => out.set_len(offset).and_then(|()| out.set_len(len)).map(|()| "a truncation")?,
        4 => allocate(punch, offset, size).map(|()| "a hole")?,
        5 => allocate(FallocateFlags::FALLOC_FL_ZERO_RANGE, offset, size).map(|()| "zeroing")?,
        6 => {
            allocate(FallocateFlags::FALLOC_FL_COLLAPSE_RANGE, aligned, 4096)?;
            allocate(FallocateFlags::FALLOC_FL_INSERT_RANGE, 0, 4096).map(|()| "a shift")?
        }
        7 => {
            let direct = File::options().write(true).custom_flags(libc::O_DIRECT).open(&job.path);
            direct?.write_all_at(&page.0, aligned).map(|()| "direct I/O")?
        }
        _ => {
            // The same few pages are stored to again and again, and so are writable already.
            let offset = rng.below(3) as usize * 1_000_000;
            // SAFETY: the mapping and the file are longer, and nothing else refers to the mapping.
            unsafe { mapping.add(offset).write_volatile(rng.byte()) };
            "a store to a mapping"
        }
    })
}

#[test]
fn every_kind_of_change_is_seen() -> Result<()> {
    let (mut job, mut rng) = (Job::new(0, 6 * MIB)?, Rng::new(1));
    let (len, access) = (NonZeroUsize::new(4 << 20).expect("not 0"), ProtFlags::PROT_WRITE);
    // SAFETY: the kernel chooses the address.
    let mapping = unsafe { mmap(None, len, access, MapFlags::MAP_SHARED, &job.out, 0) }?;
    for _ in 0..100 {
        let what = change(&job, mapping.as_ptr().cast(), &mut rng)?;
        job.assert_saved(what)?;
    }
    // SAFETY: it is not used again.
    Ok(unsafe { nix::sys::mman::munmap(mapping, len.get()) }?)
}

#[test]
fn writes_during_a_scan_are_seen_by_the_next_one() -> Result<()> {
    let mut job = Job::new(0, 4 * MIB)?;
    for seed in 0..10 {
        let out = job.out.try_clone()?;
        let writer = std::thread::spawn(move || {
            let mut rng = Rng::new(seed);
            (0..3000).try_for_each(|_| out.write_all_at(&[rng.byte()], rng.below(4 * MIB)))
        });
        while !writer.is_finished() {
            job.save()?;
        }
        writer.join().expect("no panic")?;
        job.assert_saved("concurrent writes")?;
    }
    Ok(())
}
