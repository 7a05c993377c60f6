//! Finds a place on a mounted mirror that its file system neither uses nor shows.
//!
//! ext4 reserves an inode without a name for a boot loader, and has an ioctl that gives it the
//! blocks of a file. Each allocation group of XFS begins with four sectors of headers, and the
//! rest of their block is unused. Neither place moves when the file system grows, and both are
//! written through the device.

use crate::host::sys;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

pub(super) const BLOCK: usize = 4096;
const SECTOR: usize = 512;
/// The start of everything that is written to such a place.
pub(super) const MAGIC: &[u8] = b"holon ";

const EXT4_IOC_SWAP_BOOT: u32 = 0x6611;
const EXT4_SUPERBLOCK_AT: usize = 1024;
const EXT4_BOOT_INODE: u64 = 5;
const EXT4_INCOMPAT_64BIT: u64 = 0x80;
const EXT4_EXTENTS_FL: u64 = 0x8_0000;
const EXT4_EXTENT_MAGIC: u64 = 0xf30a;
const XFS_HEADERS: usize = 4;

/// Direct I/O needs an aligned buffer.
#[repr(align(4096))]
struct Aligned([u8; BLOCK]);

/// What a file system has to offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    At(Place),
    /// There will be a place after [`hide`].
    Vacant,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) offset: u64,
    len: usize,
}

/// The device of a mounted file system.
pub(super) struct Device {
    /// ext4 keeps its current metadata in the device's page cache.
    cached: File,
    direct: File,
}

impl Device {
    /// Returns `None` if that [`is_forbidden`].
    pub(super) fn open(path: &str) -> io::Result<Option<Self>> {
        let flags = libc::O_DIRECT | libc::O_DSYNC;
        match File::options().read(true).write(true).custom_flags(flags).open(path) {
            Err(error) if is_forbidden(&error) => Ok(None),
            direct => Ok(Some(Self { direct: direct?, cached: File::open(path)? })),
        }
    }

    pub(super) fn room(&self) -> io::Result<Room> {
        let mut first = [0; BLOCK];
        self.cached.read_exact_at(&mut first, 0)?;
        match first.starts_with(b"XFSB") {
            true => Ok(xfs_room(&first, rustix::fs::ioctl_blkpbszget(&self.cached)?)),
            false => self.ext4_room(&first[EXT4_SUPERBLOCK_AT..]),
        }
    }

    /// The offsets are those in the kernel's `Documentation/filesystems/ext4`.
    fn ext4_room(&self, superblock: &[u8]) -> io::Result<Room> {
        let (magic, log_block_size) = (little(superblock, 56, 2), little(superblock, 24, 4));
        if magic != 0xef53 || log_block_size != 2 {
            return Ok(Room::None);
        }
        let (mut group, mut inode) = ([0; 64], [0; 128]);
        self.cached.read_exact_at(&mut group, BLOCK as u64)?;
        let is_wide = little(superblock, 96, 4) & EXT4_INCOMPAT_64BIT != 0;
        let table = little(&group, 8, 4) | if is_wide { little(&group, 40, 4) << 32 } else { 0 };
        let within = (EXT4_BOOT_INODE - 1) * little(superblock, 88, 2);
        let start = table.saturating_mul(BLOCK as u64).saturating_add(within);
        self.cached.read_exact_at(&mut inode, start)?;

        let (size, sectors, flags) =
            (little(&inode, 4, 4), little(&inode, 28, 4), little(&inode, 32, 4));
        if (size, sectors) == (0, 0) {
            return Ok(Room::Vacant);
        }
        // The magic number, the entries and the depth of the tree; its extent's start and length.
        let fields = [(40, 2), (42, 2), (46, 2), (52, 4), (56, 2)];
        let tree = fields.map(|(at, len)| little(&inode, at, len));
        let is_one_block = flags & EXT4_EXTENTS_FL != 0 && tree == [EXT4_EXTENT_MAGIC, 1, 0, 0, 1];
        let block = little(&inode, 58, 2) << 32 | little(&inode, 60, 4);
        let place = Place { offset: block * BLOCK as u64, len: BLOCK };
        // Anything else belongs to a real boot loader.
        let is_ours = is_one_block && size == BLOCK as u64 && self.read(place)?.starts_with(MAGIC);
        Ok(if is_ours { Room::At(place) } else { Room::None })
    }

    pub(super) fn read(&self, place: Place) -> io::Result<Vec<u8>> {
        let mut buffer = Aligned([0; BLOCK]);
        self.direct.read_exact_at(&mut buffer.0[..place.len], place.offset)?;
        Ok(buffer.0[..place.len].to_vec())
    }

    /// Durably replaces the content of a place with a text that fits into a sector.
    pub(super) fn write(&self, place: Place, text: &str) -> io::Result<()> {
        let mut buffer = Aligned([0; BLOCK]);
        buffer.0[..text.len()].copy_from_slice(text.as_bytes());
        self.direct.write_all_at(&buffer.0[..place.len], place.offset)
    }
}

/// Whether the kernel forbids writes to a mounted device. It refuses the open or the write.
pub(super) fn is_forbidden(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ETXTBSY | libc::EPERM | libc::EACCES))
}

fn little(bytes: &[u8], at: usize, len: usize) -> u64 {
    bytes[at..at + len].iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte))
}

/// Larger sectors of the file system leave no room, and with larger ones of the disk, each stamp
/// would rewrite the headers. A loop device hides those, so the primary superblock is avoided too.
fn xfs_room(superblock: &[u8; BLOCK], physical_sector: u32) -> Room {
    let big = |at: usize, len| {
        superblock[at..at + len].iter().fold(0, |value, byte| value << 8 | u64::from(*byte))
    };
    let (block, group_blocks, groups, sector) = (big(4, 4), big(84, 4), big(88, 4), big(102, 2));
    let is_small = [sector, physical_sector.into()] == [SECTOR as u64; 2];
    let offset = group_blocks * block + (XFS_HEADERS * SECTOR) as u64;
    match is_small && block >= BLOCK as u64 && groups > 1 {
        true => Room::At(Place { offset, len: SECTOR }),
        false => Room::None,
    }
}

/// Turns the only block of a file into the place of an ext4 that is [`Room::Vacant`]. The block
/// stays where it is, and the file becomes empty.
pub(super) fn hide(file: &File) -> io::Result<()> {
    sys::ioctl_record(file.as_fd(), EXT4_IOC_SWAP_BOOT, &mut ())?;
    file.sync_all()
}

/// Reads the first block of a device from the disk itself.
pub(super) fn read_first_block(path: &str) -> io::Result<()> {
    let device = File::options().read(true).custom_flags(libc::O_DIRECT).open(path)?;
    device.read_exact_at(&mut Aligned([0; BLOCK]).0, 0)
}
