//! Writes a job's files on its new home. None of the job's processes runs there yet, so nothing
//! else changes these directories.

use super::listing::is_zero;
use super::{Attributes, Kind, Object, Op, PAGE_LEN};
use crate::init::portable::{below, CONFIGURATION, SCRATCH, STAGING};
use crate::job_files::digest::{path_of, Cache};
use anyhow::{ensure, Context, Result};
use holon_api::arg::Arg;
use holon_filetree::discard::remove_own;
use nix::fcntl::{fallocate, FallocateFlags, AT_FDCWD};
use nix::sys::stat::{mknod, utimensat, Mode, SFlag, UtimensatFlags};
use nix::sys::time::TimeSpec;
use std::collections::HashMap;
use std::fs::{self, File, OpenOptions, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{lchown, symlink, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

/// Allocates a range of a temporary file, given its offset and length. tmpfs charges a page to the
/// cgroup of the process that allocates it, so the daemon must not do that itself.
pub(crate) type Allocate = Box<dyn Fn(&File, u64, u64) -> Result<()> + Send>;

/// The copy of one job's files.
pub(crate) struct Receiver {
    /// Keeps `root` valid even if the job's init dies and its PID is reused.
    _directory: File,
    root: PathBuf,
    log: PathBuf,
    /// The inode number that the next temporary file gets.
    pub(super) next_number: u64,
    nameless: HashMap<u64, File>,
    allocate: Allocate,
}

impl Receiver {
    /// `root` is the root directory of the job.
    pub(crate) fn new(root: &Path, log: &Path, allocate: Allocate) -> Result<Self> {
        let this = Self::of_log(root, log, allocate)?;
        let last = fs::metadata(below(&this.root, SCRATCH.path).join(STAGING))?.ino();
        Ok(Self { next_number: last + 1, ..this })
    }

    /// For a job that is not portable, and so has no stores.
    pub(crate) fn of_log(root: &Path, log: &Path, allocate: Allocate) -> Result<Self> {
        let directory = File::open(root).context("the job's root directory")?;
        let root = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        Ok(Self {
            _directory: directory,
            root,
            log: log.into(),
            next_number: 0,
            nameless: HashMap::new(),
            allocate,
        })
    }

    /// Makes an empty file the copy of the sender's nameless file with this ID.
    pub(crate) fn adopt(&mut self, id: u64, file: File) -> Result<()> {
        let data = file.metadata()?;
        if fs::metadata(below(&self.root, SCRATCH.path)).is_ok_and(|it| it.dev() == data.dev()) {
            self.next_number = data.ino() + 1;
        }
        self.nameless.insert(id, file);
        Ok(())
    }

    pub(crate) fn close_nameless(&mut self) {
        self.nameless.clear();
    }

    pub(crate) fn apply(&mut self, ops: &[Op], mut blob: &[u8], digests: &Cache) -> Result<()> {
        let mut last: Option<(Object, File)> = None;
        for op in ops {
            let mut step = || match op {
                Op::SkipTo(number) => self.skip_to(*number),
                Op::Create(object, kind) => {
                    last = self.create(*object, kind)?.map(|file| (*object, file));
                    Ok(())
                }
                Op::SetLen(object, len) => Ok(self.reuse(&mut last, *object)?.set_len(*len)?),
                Op::Write { object, offset, len } => {
                    let bytes = blob.split_off(..*len).context("the data is missing")?;
                    self.write(*object, self.reuse(&mut last, *object)?, *offset, bytes)
                }
                Op::Name(object, path) => self.name(*object, path),
                Op::Describe(object, path, attributes) => {
                    describe(&self.named(*object, path)?, attributes)
                }
                Op::Finish => self.clear_staging(),
                Op::Compare(_) => Ok(()),
            };
            step().context("cannot store the job's files")?;
            if let Op::Compare(files) = op {
                digests.compare(&self.root, files)?;
            }
        }
        Ok(())
    }

    pub(super) fn store(&self, object: Object) -> PathBuf {
        let is_scratch = matches!(object, Object::Scratch(_));
        below(&self.root, if is_scratch { SCRATCH.path } else { CONFIGURATION.path })
    }

    fn staged(&self, object: Object) -> PathBuf {
        match object {
            Object::Log => self.log.clone(),
            Object::Scratch(number) | Object::Configuration(number) | Object::Nameless(number) => {
                self.store(object).join(STAGING).join(number.to_string())
            }
        }
    }

    fn named(&self, object: Object, path: &Arg) -> Result<PathBuf> {
        let path = path_of(path);
        ensure!(path.components().all(|it| matches!(it, Component::Normal(_))), "invalid path");
        Ok(self.store(object).join(path))
    }

    fn open(&self, object: Object) -> Result<File> {
        if let Object::Nameless(id) = object {
            return Ok(self.nameless.get(&id).context("unknown file")?.try_clone()?);
        }
        Ok(OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NOFOLLOW)
            .open(self.staged(object))?)
    }

    /// Opens an object, unless it is the `last` one. The steps for a file follow each other, and a
    /// lookup costs more than writing a small file.
    fn reuse<'a>(&self, last: &'a mut Option<(Object, File)>, object: Object) -> Result<&'a File> {
        let file = match last.take() {
            Some((known, file)) if known == object => file,
            _ => self.open(object)?,
        };
        Ok(&last.insert((object, file)).1)
    }

    /// Pages of zeros in a temporary file become holes. Otherwise the copy of a sparse file could
    /// take many times the memory of the original.
    fn write(&self, object: Object, file: &File, mut offset: u64, mut bytes: &[u8]) -> Result<()> {
        if !matches!(object, Object::Scratch(_) | Object::Nameless(_)) {
            return Ok(file.write_all_at(bytes, offset)?);
        }
        while let Some(is_hole) = bytes.chunks(PAGE_LEN).next().map(is_zero) {
            let alike = bytes.chunks(PAGE_LEN).take_while(|page| is_zero(page) == is_hole);
            let (run, rest) = bytes.split_at(alike.map(<[u8]>::len).sum());
            let len = run.len() as u64;
            if is_hole {
                let punch =
                    FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
                fallocate(file, punch, offset.cast_signed(), len.cast_signed())?;
            } else {
                // Asking the job's init takes much longer than this check.
                if !is_allocated(file, offset, run.len()) {
                    (self.allocate)(file, offset, len)?;
                }
                file.write_all_at(run, offset)?;
            }
            (offset, bytes) = (offset + len, rest);
        }
        Ok(())
    }

    fn skip_to(&mut self, number: u64) -> Result<()> {
        let staging = below(&self.root, SCRATCH.path).join(STAGING);
        while self.next_number < number {
            OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).open(&staging)?;
            self.next_number += 1;
        }
        Ok(())
    }

    /// Returns a regular file opened.
    fn create(&mut self, object: Object, kind: &Kind) -> Result<Option<File>> {
        let (path, mut file) = (self.staged(object), None);
        match kind {
            Kind::File => file = Some(File::create_new(&path)?),
            Kind::Directory => fs::create_dir(&path)?,
            Kind::Link(target) => symlink(path_of(target), &path)?,
            Kind::Special(kind, device) => {
                mknod(&path, SFlag::from_bits_truncate(*kind), Mode::empty(), *device)?;
            }
        }
        if let Object::Scratch(number) = object {
            let found = fs::symlink_metadata(&path)?.ino();
            ensure!(found == number, "tmpfs has assigned inode number {found} instead of {number}");
            self.next_number = number + 1;
        }
        Ok(file)
    }

    fn name(&self, object: Object, path: &Arg) -> Result<()> {
        let (staged, named) = (self.staged(object), self.named(object, path)?);
        // Any other object may get further names.
        match fs::symlink_metadata(&staged)?.is_dir() {
            true => Ok(fs::rename(staged, named)?),
            false => Ok(fs::hard_link(staged, named)?),
        }
    }

    fn clear_staging(&self) -> Result<()> {
        let stores = [SCRATCH, CONFIGURATION].map(|store| below(&self.root, store.path));
        for store in stores.iter().filter(|it| it.exists()) {
            for entry in fs::read_dir(store.join(STAGING))? {
                let entry = entry?;
                match entry.file_type()?.is_dir() {
                    true => fs::remove_dir(entry.path())?,
                    false => remove_own(entry.path())?,
                }
            }
        }
        Ok(())
    }
}

/// Whether each page of a range has data. `SEEK_HOLE` would search beyond its end.
fn is_allocated(file: &File, offset: u64, len: usize) -> bool {
    let mut page = [0; PAGE_LEN];
    (offset..offset + len as u64)
        .step_by(PAGE_LEN)
        .all(|offset| file.read_at(&mut page, offset).is_ok_and(|got| !is_zero(&page[..got])))
}

fn describe(path: &Path, attributes: &Attributes) -> Result<()> {
    // This comes first, because it clears the set-ID bits and capabilities.
    lchown(path, Some(attributes.uid), Some(attributes.gid))?;
    if !path.is_symlink() {
        fs::set_permissions(path, Permissions::from_mode(attributes.mode))?;
    }
    for (name, value) in &attributes.extended {
        xattr::set(path, path_of(name), value)?;
    }
    let [accessed, modified] =
        [attributes.accessed, attributes.modified].map(|(seconds, ns)| TimeSpec::new(seconds, ns));
    Ok(utimensat(AT_FDCWD, path, &accessed, &modified, UtimensatFlags::NoFollowSymlink)?)
}
