//! The device or file that holds a copy of a mirror.
//!
//! DRBD's metadata is at the end of it, and moves only some time after it has been enlarged. Each
//! node therefore records the size at which it has last seen the metadata. After a crash in
//! between, it attaches the copy through a loop device of that size.

use super::catalog::Named;
use super::device::{self, run};
use crate::cluster::table::store::{self, STATE_DIR};
use crate::host::sys;
use anyhow::{ensure, Context, Result};
use holon_filetree::Capacity;
use std::fs::{self, DirBuilder, File};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The files of mirrors. They are outside the state directory, which a purge or a reset removes.
const IMAGES: &str = "/var/lib/holon-volumes";

/// The last whole block is `meta_data_on_disk`, with one of these magic numbers at this offset.
const BLOCK: u64 = 4096;
const MAGIC_AT: u64 = 60;
const MAGICS: [u32; 2] = [0x8374_026b, 0x8374_026c];
/// The offset of its flags, and `MDF_FULL_SYNC | MDF_AL_DISABLED`, which are set during a move.
const FLAGS_AT: u64 = 56;
const MOVING: u32 = 0x108;
/// `MDF_PRIMARY_IND | MDF_CRASHED_PRIMARY`.
const PRIMARY: u32 = 0x42;
/// The offset of the current UUID, and its value until the copy is first written.
const GENERATION_AT: u64 = 8;
const JUST_CREATED: u64 = 4;
/// The offset of `device_uuid`, which DRBD keeps but does not use. It gets these bytes, followed by
/// the volume's ID.
const LABEL_AT: u64 = 40;
const LABEL: [u8; 4] = *b"holo";
/// The activity log precedes it. `create-md` starts each block of that with these bytes: a magic
/// number, transaction 0, the checksum and `AL_TR_INITIALIZED`. The rest is zero.
const LOG_BLOCKS: u64 = 8;
const EMPTY_TRANSACTION: &[u8] = b"\x69\xcb\x65\xa2\0\0\0\0\x70\x9c\xc6\x51\xff\xff";

const LOOP_SET_STATUS64: u32 = 0x4c04;
const LOOP_GET_STATUS64: u32 = 0x4c05;
const LOOP_SET_CAPACITY: u32 = 0x4c07;
/// The length of `loop_info64` in words, and the index of its `lo_sizelimit`.
const LOOP_INFO_WORDS: usize = 29;
const SIZE_LIMIT: usize = 4;

/// The device or file of a copy.
pub(super) fn path(name: &str, device: Option<&str>) -> String {
    device.map_or_else(|| format!("{IMAGES}/{name}.img"), Into::into)
}

fn record_name(id: u32) -> String {
    format!("volume-{id:08x}.size")
}

pub(super) fn forget_size(id: u32) {
    // It is missing if the copy has never run.
    let _ = fs::remove_file(Path::new(STATE_DIR).join(record_name(id)));
}

/// What DRBD's metadata says about a copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Metadata {
    /// The ID from [`label`].
    pub(super) volume: Option<u32>,
    /// It is new, and gets every block when it connects.
    pub(super) is_blank: bool,
    /// It was not demoted before it stopped.
    pub(super) was_primary: bool,
}

pub(super) struct Backing {
    pub(super) path: String,
    is_file: bool,
    /// The directory and the name of the file with the recorded size.
    record: (PathBuf, String),
}

impl Backing {
    pub(super) fn new(named: &Named, device: Option<&str>) -> Self {
        let record = (STATE_DIR.into(), record_name(named.volume.id));
        Self { path: path(&named.name, device), is_file: device.is_none(), record }
    }

    /// Calls `act` with a block device for the copy, or for its first `limit` bytes.
    pub(super) fn with_device(
        &self,
        limit: Option<u64>,
        act: impl FnOnce(&str) -> Result<()>,
    ) -> Result<()> {
        if !self.is_file && limit.is_none() {
            return act(&self.path);
        }
        let limit = limit.map(|bytes| format!("--sizelimit={bytes}"));
        let mut args = vec!["-f", "--show", "--nooverlap", "--direct-io=on"];
        args.extend(self.is_file.then_some("--sector-size=512"));
        args.extend(limit.as_deref().into_iter().chain([self.path.as_str()]));
        let disk = run("losetup", &args)?;
        let result = act(&disk);
        // The kernel defers this until DRBD has closed the device.
        result.and(run("losetup", &["--detach", &disk]).map(drop))
    }

    /// Gives a `disk` from [`Self::with_device`] the present size of the copy.
    pub(super) fn expose(&self, disk: &str) -> Result<()> {
        if disk == self.path {
            return Ok(());
        }
        let (file, mut info) = (File::open(disk)?, [0u64; LOOP_INFO_WORDS]);
        sys::ioctl_record(file.as_fd(), LOOP_GET_STATUS64, &mut info)?;
        if std::mem::take(&mut info[SIZE_LIMIT]) != 0 {
            sys::ioctl_record(file.as_fd(), LOOP_SET_STATUS64, &mut info)?;
        }
        sys::ioctl_record(file.as_fd(), LOOP_SET_CAPACITY, &mut ())?;
        Ok(())
    }

    /// Destroys the data. A file gets the size `bytes`.
    pub(super) fn erase(&self, bytes: u64) -> Result<()> {
        if !self.is_file {
            return device::wipe(&self.path);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(IMAGES)?;
        // A loop device may still have the old file open.
        let _ = fs::remove_file(&self.path);
        File::create_new(&self.path)?;
        self.allocate(bytes).inspect_err(|_| drop(fs::remove_file(&self.path)))?;
        Ok(Path::new(IMAGES).ancestors().take(2).try_for_each(|it| File::open(it)?.sync_all())?)
    }

    /// Empties a restored copy in place, with `create` for its metadata. The superblock of the file
    /// system goes last: until then, a node that has crashed finds a restored copy and starts over.
    pub(super) fn recycle(
        &self,
        bytes: u64,
        create: impl FnOnce(&str) -> Result<()>,
    ) -> Result<()> {
        if self.is_file {
            self.allocate(bytes)?;
        }
        self.with_device(None, |disk| {
            ensure!(!device::is_busy(disk), "{disk} is mounted or otherwise in use");
            // A loop device may be left from before the allocation.
            self.expose(disk)?;
            create(disk)?;
            File::open(disk)?.sync_all()?;
            overwrite(disk, 0, &[0; BLOCK as usize])
        })
    }

    /// The size of a device, or `bytes` if a file can get that size.
    pub(super) fn room(&self, bytes: u64) -> Result<u64> {
        let file = File::open(&self.path)?;
        let size = device::size(&file)?;
        if !self.is_file {
            return Ok(size);
        }
        let free = Capacity::of(&file)?.available;
        ensure!(bytes <= size || bytes - size < free, "only {} MiB are free", free >> 20);
        Ok(bytes)
    }

    fn allocate(&self, bytes: u64) -> Result<()> {
        let allocate = || -> Result<()> {
            self.room(bytes)?;
            let file = File::options().write(true).open(&self.path)?;
            rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes)?;
            Ok(file.sync_all()?)
        };
        allocate().with_context(|| format!("cannot allocate {}", self.path))
    }

    /// Enlarges a file to `bytes`.
    pub(super) fn extend(&self, bytes: u64) -> Result<()> {
        self.record_size()?;
        if self.is_file {
            self.allocate(bytes)?;
        }
        Ok(())
    }

    fn recorded_size(&self) -> Option<u64> {
        fs::read_to_string(self.record.0.join(&self.record.1)).ok()?.parse().ok()
    }

    /// Records the present size, if the metadata is at the end.
    pub(super) fn record_size(&self) -> Result<()> {
        let file = device::open_copy(&self.path)?;
        let size = device::size(&file)?;
        if self.recorded_size() != Some(size) && has_metadata(&file, size) {
            store::put(&self.record.0, &self.record.1, size.to_string().as_bytes())?;
        }
        Ok(())
    }

    /// The earlier size, if the metadata has not followed a growth.
    pub(super) fn size_before_growth(&self) -> Result<Option<u64>> {
        let file = device::open_copy(&self.path)?;
        let has_moved = has_metadata(&file, device::size(&file)?);
        Ok(self.recorded_size().filter(|size| !has_moved && has_metadata(&file, *size)))
    }

    pub(super) fn metadata(&self) -> Result<Option<Metadata>> {
        let file = device::open_copy(&self.path)?;
        let size = self.size_before_growth()?.map_or_else(|| device::size(&file), Ok)?;
        let field = |at| metadata_field(&file, size, at);
        let read = || {
            let generation =
                u64::from(field(GENERATION_AT)?) << 32 | u64::from(field(GENERATION_AT + 4)?);
            let is_labelled = field(LABEL_AT)?.to_be_bytes() == LABEL;
            Some(Metadata {
                volume: field(LABEL_AT + 4).filter(|_| is_labelled),
                is_blank: generation == JUST_CREATED,
                was_primary: field(FLAGS_AT)? & PRIMARY != 0,
            })
        };
        Ok(read().filter(|_| has_metadata(&file, size)))
    }
}

/// Writes the ID of a volume into the metadata of a stopped copy, if it has any.
pub(super) fn label(disk: &str, id: u32) -> Result<()> {
    let file = device::open_copy(disk)?;
    let size = device::size(&file)?;
    if has_metadata(&file, size) {
        overwrite(disk, last_block(size) + LABEL_AT, &[LABEL, id.to_be_bytes()].concat())?;
    }
    Ok(())
}

fn last_block(size: u64) -> u64 {
    (size / BLOCK).saturating_sub(1) * BLOCK
}

fn metadata_field(file: &File, size: u64, at: u64) -> Option<u32> {
    let mut bytes = [0; 4];
    file.read_exact_at(&mut bytes, last_block(size) + at).ok()?;
    Some(u32::from_be_bytes(bytes))
}

fn has_metadata(file: &File, size: u64) -> bool {
    metadata_field(file, size, MAGIC_AT).is_some_and(|it| MAGICS.contains(&it))
}

/// Gives a stopped copy an empty activity log, if a crash has interrupted the move of its metadata.
///
/// DRBD writes the new superblock before the log, and `drbdmeta apply-al` refuses a crashed primary
/// without one. Its content does not matter, because the flags cause a full resynchronization.
pub(super) fn complete_move(disk: &str) -> Result<()> {
    let file = device::open_copy(disk)?;
    let size = device::size(&file)?;
    let is_moving = metadata_field(&file, size, FLAGS_AT).is_some_and(|it| it & MOVING == MOVING);
    if is_moving && has_metadata(&file, size) {
        let start = last_block(size).checked_sub(LOG_BLOCKS * BLOCK).context("it is too small")?;
        let mut block = EMPTY_TRANSACTION.to_vec();
        block.resize(BLOCK as usize, 0);
        overwrite(disk, start, &block.repeat(LOG_BLOCKS as usize))?;
    }
    Ok(())
}

fn overwrite(disk: &str, at: u64, bytes: &[u8]) -> Result<()> {
    let file = File::options().write(true).custom_flags(libc::O_EXCL).open(disk);
    let written = file.and_then(|it| it.write_all_at(bytes, at).and_then(|()| it.sync_all()));
    written.with_context(|| format!("cannot write to {disk}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metadata_is_found_after_each_step_of_a_growth() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("image").display().to_string();
        let file = File::create(&path).expect("a file");
        let backing =
            Backing { path, is_file: true, record: (directory.path().into(), "size".into()) };
        let write_metadata = |blocks: u64| {
            let at = (blocks - 1) * BLOCK + MAGIC_AT;
            file.write_all_at(&MAGICS[1].to_be_bytes(), at).expect("written");
        };
        let limit = || backing.size_before_growth().expect("readable");
        file.set_len(4 * BLOCK + 700).expect("resized");
        write_metadata(4);
        assert_eq!(limit(), None);
        for blocks in [6, 8] {
            backing.extend(blocks * BLOCK).expect("extended");
            assert_eq!(limit(), Some(4 * BLOCK + 700));
        }
        write_metadata(8);
        assert_eq!(limit(), None);
        backing.extend(9 * BLOCK).expect("extended");
        assert_eq!(limit(), Some(8 * BLOCK));
        assert!(backing.extend(u64::MAX / 2).is_err());
        assert_eq!(device::size(&file).expect("a size"), 9 * BLOCK);
    }

    #[test]
    fn only_an_interrupted_move_gets_a_new_activity_log() {
        let cases = [(0x11b_u32, MAGICS[1], true), (0x1b, MAGICS[1], false), (0x11b, 7, false)];
        for (flags, magic, is_written) in cases {
            let image = tempfile::NamedTempFile::new().expect("a file");
            let mut expected = vec![7; 12 * 4096 + 700];
            let fields = [flags.to_be_bytes(), magic.to_be_bytes()].concat();
            expected[11 * 4096 + 56..][..8].copy_from_slice(&fields);
            fs::write(image.path(), &expected).expect("written");
            complete_move(&image.path().display().to_string()).expect("completed");
            for block in expected[3 * 4096..11 * 4096].chunks_mut(4096).filter(|_| is_written) {
                block.fill(0);
                block[..EMPTY_TRANSACTION.len()].copy_from_slice(EMPTY_TRANSACTION);
            }
            assert!(fs::read(image.path()).expect("read") == expected, "{flags:x} {magic:x}");
        }
    }

    #[test]
    fn a_restored_copy_stays_recognizable_until_it_has_new_metadata() {
        let image = tempfile::NamedTempFile::new().expect("a file");
        fs::write(image.path(), b"XFSB".repeat(2048)).expect("written");
        let path = image.path().display().to_string();
        let is_copy = || device::file_system_in(image.as_file(), "").is_ok();
        let backing = Backing { path, is_file: false, record: Default::default() };
        assert!(backing.recycle(0, |_| anyhow::bail!("a power cut")).is_err());
        assert!(is_copy());
        backing.recycle(0, |_| Ok(())).expect("emptied");
        assert!(!is_copy());
    }
}
