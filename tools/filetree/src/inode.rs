//! Reads, writes and copies the content and the attributes of one inode.

use crate::change::Attributes;
use crate::fs::{Access, At, Fs, Kind, Stat};
use crate::names::SET_ID;
use crate::room::Room;
use crate::tree::{is_any, refusal, Tree};
use crate::unsynced::Unsynced;
use rustix::io::Errno;
use std::ffi::OsStr;
use std::io::Result;
use std::ops::Range;
use std::sync::Arc;

const BLOCK_LEN: u64 = 256 << 10;
/// The unit in which zeros become holes.
const PAGE_LEN: usize = 4096;
/// The permissions that the owner of a file needs to change it or its extended attributes.
const UNLOCKED: u32 = 0o600;

/// Splits a range into pieces that fit in memory.
pub(crate) fn blocks(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range.step_by(BLOCK_LEN as usize).map(move |it| it..end.min(it.saturating_add(BLOCK_LEN)))
}

/// Reads a block. What lies beyond the end of the file reads as zeros.
pub(crate) fn read_block<F: Fs>(fs: &F, file: &F::Handle, block: &Range<u64>) -> Result<Vec<u8>> {
    let mut bytes = vec![0; (block.end - block.start) as usize];
    fs.read(file, block.start, &mut bytes)?;
    Ok(bytes)
}

/// Visits the blocks in a range that are not holes.
pub(crate) fn each_block<F: Fs>(
    fs: &F,
    file: &F::Handle,
    mut range: Range<u64>,
    mut visit: impl FnMut(Range<u64>, &[u8]) -> Result<()>,
) -> Result<()> {
    while !range.is_empty() {
        let Some(start) = fs.next_data(file, range.start)? else { break };
        let Some(block) = blocks(start..range.end).next() else { break };
        range.start = block.end;
        visit(block.clone(), &read_block(fs, file, &block)?)?;
    }
    Ok(())
}

/// Makes a range within the file read as zeros.
pub(crate) fn zero<F: Fs>(fs: &F, file: &F::Handle, range: Range<u64>) -> Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    match fs.punch(file, range.start, range.end - range.start) {
        Err(error) if refusal(&error).is_some() => each_block(fs, file, range, |block, old| {
            fs.write(file, block.start, &vec![0; old.len()])
        }),
        punched => punched,
    }
}

/// Splits bytes into runs of pages, each with its offset and with whether it has only zeros.
pub(crate) fn runs(mut offset: u64, mut bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8], bool)> {
    let is_zero = |page: &[u8]| *page == [0; PAGE_LEN][..page.len()];
    std::iter::from_fn(move || {
        let is_hole = bytes.chunks(PAGE_LEN).next().map(is_zero)?;
        let pages = bytes.chunks(PAGE_LEN).take_while(|it| is_zero(it) == is_hole);
        let run = bytes.split_off(..pages.map(<[u8]>::len).sum())?;
        offset += run.len() as u64;
        Some((offset - run.len() as u64, run, is_hole))
    })
}

/// Writes within the length of a file, with holes for pages of zeros. From `blank` on, the file is
/// known to have only zeros.
pub(crate) fn write_sparse<F: Fs>(
    fs: &F,
    file: &F::Handle,
    offset: u64,
    bytes: &[u8],
    blank: u64,
) -> Result<()> {
    runs(offset, bytes).try_for_each(|(offset, run, is_hole)| match is_hole {
        true => zero(fs, file, offset..blank.min(offset + run.len() as u64)),
        false => fs.write(file, offset, run),
    })
}

/// Whether two files have the same bytes in a range.
pub(crate) fn has_same<F: Fs>(fs: &F, [a, b]: [&F::Handle; 2], range: Range<u64>) -> Result<bool> {
    let mut is_equal = true;
    for (one, other) in [(a, b), (b, a)] {
        each_block(fs, one, range.clone(), |block, bytes| {
            is_equal = is_equal && bytes == read_block(fs, other, &block)?;
            Ok(())
        })?;
    }
    Ok(is_equal)
}

/// Copies a range to the same place in a file that has only zeros there.
pub(crate) fn copy_range<F: Fs>(
    fs: &F,
    from: &F::Handle,
    to: &F::Handle,
    range: Range<u64>,
) -> Result<()> {
    each_block(fs, from, range, |block, bytes| write_sparse(fs, to, block.start, bytes, 0))
}

/// Copies all content to an empty file.
pub(crate) fn copy_content<F: Fs>(fs: &F, from: &F::Handle, to: &F::Handle) -> Result<()> {
    if fs.reflink(from, to) {
        return Ok(());
    }
    let Stat { len, space, .. } = fs.stat(from)?;
    if len > BLOCK_LEN {
        Room::new(fs).take(to, space.min(len))?;
    }
    fs.set_len(to, len)?;
    copy_range(fs, from, to, 0..len)
}

/// Opens a regular file even if its mode denies that to its owner.
pub(crate) fn open_unlocked<F: Fs>(fs: &F, at: At<'_, F>, how: Access) -> Result<Arc<F::Handle>> {
    let denial = match fs.open(at, how) {
        Err(error) if is_any(&error, &[Errno::ACCESS]) => error,
        opened => return opened.map(Arc::new),
    };
    let pinned = fs.open(at, Access::Path)?;
    let stat = fs.stat(&pinned)?;
    if stat.kind != Kind::File || stat.uid != fs.uid() {
        return Err(denial);
    }
    fs.set_mode(&pinned, stat.mode | UNLOCKED)?;
    let opened = fs.open(at, how);
    fs.set_mode(&pinned, stat.mode)?;
    opened.map(Arc::new)
}

/// Sets attributes, as far as the user may and the file system has owners and modes.
pub(crate) fn describe<F: Fs>(fs: &F, handle: &F::Handle, wanted: &Attributes) -> Result<()> {
    let allowed = |result: Result<()>| match result {
        Err(error) if refusal(&error).is_some() => Ok(false),
        other => other.map(|()| true),
    };
    let (before, mut mode) = (fs.stat(handle)?, wanted.mode & 0o7777);
    if let Some((uid, gid)) = wanted.owner.filter(|it| *it != (before.uid, before.gid)) {
        if !allowed(fs.set_owner(handle, Some(uid), gid))? {
            // As with `cp -p`, the set-ID bits do not pass to another owner.
            mode &= !SET_ID;
            allowed(fs.set_owner(handle, None, gid))?;
        }
    }
    let is_owner = [0, before.uid].contains(&fs.uid());
    let mut extended = Ok(());
    if is_owner
        && matches!(before.kind, Kind::File | Kind::Directory)
        && !has_extended(fs, handle, wanted)
    {
        if before.mode & UNLOCKED != UNLOCKED {
            allowed(fs.set_mode(handle, before.mode | UNLOCKED))?;
        }
        extended = set_extended(fs, handle, wanted);
    }
    // A change of the owner or of an ACL changes the mode too.
    if before.kind != Kind::Symlink && fs.stat(handle)?.mode != mode {
        allowed(fs.set_mode(handle, mode))?;
    }
    if wanted.accessed.or(wanted.modified).is_some() {
        allowed(fs.set_times(handle, [wanted.accessed, wanted.modified]))?;
    }
    extended
}

/// Whether the extended attributes are known to be as wanted.
fn has_extended<F: Fs>(fs: &F, handle: &F::Handle, wanted: &Attributes) -> bool {
    wanted.extended.as_ref().is_none_or(|wanted| {
        let present = fs.extended(handle);
        present.is_ok_and(|it| it.len() == wanted.len() && it.iter().all(|it| wanted.contains(it)))
    })
}

fn set_extended<F: Fs>(fs: &F, handle: &F::Handle, wanted: &Attributes) -> Result<()> {
    let (present, mut wanted) = (fs.extended(handle)?, wanted.extended.clone().unwrap_or_default());
    // A new file may have inherited an ACL.
    for (name, _) in present.iter().filter(|old| wanted.iter().all(|new| new.0 != old.0)) {
        fs.set_extended(handle, name, None)?;
    }
    wanted.retain(|it| !present.contains(it));
    // An ACL changes the mode, which may then forbid setting the others.
    wanted.sort_by_key(|(name, _)| name.as_encoded_bytes().starts_with(b"system."));
    wanted.iter().try_for_each(|(name, value)| fs.set_extended(handle, name, Some(value)))
}

pub(crate) fn attributes_of<F: Fs>(fs: &F, handle: &F::Handle) -> Result<Attributes> {
    let Stat { mode, uid, gid, modified, kind, .. } = fs.stat(handle)?;
    let extended = match matches!(kind, Kind::File | Kind::Directory).then(|| fs.extended(handle)) {
        Some(Err(error)) if refusal(&error).is_some() => None,
        other => other.transpose()?,
    };
    Ok(Attributes {
        mode,
        owner: Some((uid, gid)),
        accessed: None,
        modified: Some(modified),
        extended,
    })
}

/// Copies an entry with its attributes. A directory is created empty and private.
pub(crate) fn copy<F: Fs>(
    from: At<'_, F>,
    (directory, name): (&Tree<F>, &OsStr),
    unsynced: &mut Unsynced<F>,
) -> Result<()> {
    let (fs, to) = (&directory.fs, directory.entry(name));
    let source = fs.open(from, Access::Path)?;
    unsynced.add_directory(directory)?;
    match fs.stat(&source)?.kind {
        Kind::Directory => return fs.make_directory(to),
        Kind::Symlink => fs.make_symlink(to, &fs.read_link(from)?)?,
        Kind::Special(kind, device) => fs.make_special(to, kind, device)?,
        Kind::File => {
            let content = open_unlocked(fs, from, Access::Read)?;
            let file = directory.open(name, Access::Create)?;
            unsynced.add_open(&file)?;
            copy_content(fs, &content, &file)?;
        }
    }
    unsynced.add(directory, name)?;
    describe_copy(fs, &source, &fs.open(to, Access::Path)?)
}

pub(crate) fn describe_copy<F: Fs>(fs: &F, source: &F::Handle, copy: &F::Handle) -> Result<()> {
    match describe(fs, copy, &attributes_of(fs, source)?) {
        // The content matters more than attributes that this file system lacks.
        Err(error) if refusal(&error).is_some() => Ok(()),
        described => described,
    }
}

/// Whether two entries, which are not directories, have the same type, mode, time and content.
pub(crate) fn are_equal<F: Fs>(fs: &F, a: At<'_, F>, b: At<'_, F>) -> Result<bool> {
    let outline = |at| {
        let stat = fs.stat(&fs.open(at, Access::Path)?)?;
        Result::Ok((stat.kind, stat.len, stat.mode, stat.modified))
    };
    let (kind, len, ..) = match outline(a)? {
        first if first == outline(b)? => first,
        _ => return Ok(false),
    };
    match kind {
        Kind::Directory => Ok(false),
        Kind::Special(..) => Ok(true),
        Kind::Symlink => Ok(fs.read_link(a)? == fs.read_link(b)?),
        Kind::File => {
            let (a, b) = (open_unlocked(fs, a, Access::Read)?, open_unlocked(fs, b, Access::Read)?);
            has_same(fs, [&a, &b], 0..len)
        }
    }
}
