//! Changes the content of an inode in place, and changes it back.
//!
//! The file keeps its names, so other programs may write to it at any time. Each call that destroys
//! bytes therefore comes directly after a look at them, and new bytes are appended.

use crate::change::{Attributes, Problem};
use crate::fs::{Access, Fs, Stat};
use crate::inode::{self, blocks, each_block, read_block};
use crate::journal::{data_name, Move, Patch};
use crate::site::Site;
use crate::swap::settle;
use crate::tree::{found, Tree};
use std::io::Result;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

/// What has become of a patch.
pub(crate) enum Patched {
    /// The file has the new version, and this state.
    Done(Stat),
    /// This attempt has not written to it.
    Untouched(Problem),
    /// It has, but the file is not the new version, as when another program has written too.
    Mixed(Problem),
}

struct Files<'a, F: Fs> {
    fs: F,
    patch: &'a Patch,
    target: Arc<F::Handle>,
    new: Option<Arc<F::Handle>>,
    old: Option<Arc<F::Handle>>,
}

type Place<F> = (Tree<F>, PathBuf, Stat);

/// For each name of the inode, where it is: there, or in the slot of that name's cover.
pub(crate) fn places<F: Fs>(
    site: &Site<F>,
    patch: &Patch,
    covers: &[Move],
) -> Result<Vec<Option<Place<F>>>> {
    let (area, mut all) = (site.area(patch.area)?, Vec::new());
    for (index, path) in patch.paths.iter().enumerate() {
        let (slot, mut place) = (covers.get(index).map(|it| (&area, it.slot_name().into())), None);
        for (tree, path) in slot.into_iter().chain([(&site.top, path.clone())]) {
            if let Some(stat) = tree.stat(&path)?.filter(|it| it.identity == patch.old.identity) {
                place = Some((tree.clone(), path, stat));
            }
        }
        all.push(place);
    }
    Ok(all)
}

/// `old` has the old bytes, unless there are none to overwrite. With `is_repeated`, an earlier
/// attempt may have written any part. All is written again, because what reads correctly after a
/// failed sync need not be on the disk.
pub(crate) fn run<F: Fs>(
    site: &mut Site<F>,
    (patch, covers): (&Patch, &[Move]),
    old: Option<Arc<F::Handle>>,
    is_repeated: bool,
) -> Result<Patched> {
    let mut opened = None;
    let problem = settle((|| {
        let all: Option<Vec<_>> = places(site, patch, covers)?.into_iter().collect();
        if let Some((tree, path, _)) = all.into_iter().flatten().next() {
            opened = Files::open(site, patch, (&tree, path), old)?;
        }
        Ok(None)
    })())?;
    let Some((files, new)) = opened.as_ref().and_then(|it| Some((it, it.new.as_ref()?))) else {
        return Ok(Patched::Untouched(problem.unwrap_or(Problem::Conflict)));
    };
    let seen = site.fs.stat(&files.target)?;
    if !(seen.is_like(&patch.old) || is_repeated && files.is_ours(&seen)?) {
        return Ok(Patched::Untouched(Problem::Conflict));
    }
    // Another program may have replaced the file, so that nobody can reach the new bytes.
    if !(files.lay_end(new, patch.len, &seen)? && files.lay_ranges(new, false)?)
        || places(site, patch, covers)?.iter().any(Option::is_none)
    {
        return Ok(Patched::Mixed(Problem::Conflict));
    }
    Ok(match settle(files.describe(&patch.attributes, patch.len).map(|()| None))? {
        Some(problem) => Patched::Mixed(problem),
        None => Patched::Done(Stat { len: patch.len, ..site.fs.stat(&files.target)? }),
    })
}

/// Restores the old version from the undo log, after any part of the patch or of this. Returns
/// false, and leaves the file alone, if another program has written to it.
///
/// The first attempt skips what the patch has not reached, because a write to shared blocks needs
/// the space that the patch may have run out of. A later one cannot: the old bytes that it reads
/// may be those of a failed sync.
pub(crate) fn take_back<F: Fs>(
    site: &mut Site<F>,
    patch: &Patch,
    old: &Arc<F::Handle>,
    is_first: bool,
) -> Result<bool> {
    let Some((tree, path, _)) = places(site, patch, &[])?.into_iter().flatten().next() else {
        return Ok(false);
    };
    let Some(files) = Files::open(site, patch, (&tree, path), Some(old.clone()))? else {
        return Ok(false);
    };
    let seen = site.fs.stat(&files.target)?;
    if !files.is_ours(&seen)? {
        return Ok(false);
    }
    let has_old_end = is_first
        && seen.is_like(&patch.old)
        && patch.attributes.modified != Some(seen.modified)
        && inode::has_same(&site.fs, [&files.target, old], patch.kept_len..seen.len)?;
    if !(has_old_end || files.lay_end(old, patch.old.len, &seen)?)
        || !files.lay_ranges(old, is_first)?
    {
        return Ok(false);
    }
    // A write clears the set-ID bits, and an open may have had to add permissions.
    let is_like = |mode: u32| (mode ^ seen.mode) & 0o1177 == 0 && mode & !seen.mode & 0o600 == 0;
    let is_ours = is_like(patch.old.mode) || is_like(patch.attributes.mode);
    let mode = if is_ours { patch.old.mode } else { seen.mode };
    files.describe(&Attributes { mode, ..patch.before.clone() }, patch.old.len).map(|()| true)
}

impl<'a, F: Fs> Files<'a, F> {
    fn open(
        site: &mut Site<F>,
        patch: &'a Patch,
        (tree, path): (&Tree<F>, PathBuf),
        old: Option<Arc<F::Handle>>,
    ) -> Result<Option<Self>> {
        let ((directory, name), fs) = (tree.locate(&path)?, site.fs.clone());
        let (area, data) = (site.area(patch.area)?, data_name(patch.data));
        let new = found(inode::open_unlocked(&fs, area.entry(&data), Access::Read))?;
        let target = inode::open_unlocked(&fs, directory.entry(name), Access::Write)?;
        let stat = fs.stat(&target)?;
        if (stat.identity, stat.kind) != (patch.old.identity, patch.old.kind) {
            return Ok(None);
        }
        // The inode is on another file system than its area if that is in the store.
        site.unsynced.watch(&directory)?;
        site.unsynced.add_open(&target)?;
        Ok(Some(Self { fs, patch, target, new, old }))
    }

    /// The old and the new bytes of a block. Those that a version lacks are zeros.
    fn versions(&self, block: &Range<u64>) -> Result<[Vec<u8>; 2]> {
        let read = |file: &Option<Arc<F::Handle>>| match file {
            Some(file) => read_block(&self.fs, file, block),
            None => Ok(vec![0; (block.end - block.start) as usize]),
        };
        Ok([read(&self.old)?, read(&self.new)?])
    }

    /// Whether the file has nothing but what this patch can have made of it, as far as the undo log
    /// can tell.
    fn is_ours(&self, seen: &Stat) -> Result<bool> {
        let Self { fs, patch, target, .. } = self;
        let mut is_ours = (patch.kept_len..=patch.len.max(patch.old.len)).contains(&seen.len);
        let mut next = 0;
        for &(start, end) in patch.ranges.iter().chain(&[(patch.kept_len, seen.len)]) {
            if let Some(old) = self.old.as_ref().filter(|_| is_ours && patch.is_whole) {
                is_ours = inode::has_same(fs, [target, old], next..start)?;
            }
            each_block(fs, target, start..end, |block, present| {
                is_ours &= is_either(present, &self.versions(&block)?);
                Ok(())
            })?;
            next = end;
        }
        Ok(is_ours)
    }

    /// Writes the end of the version that has this length. Returns false if another program is in
    /// the way. The end comes first, because that needs space and is where others append.
    fn lay_end(&self, from: &F::Handle, len: u64, seen: &Stat) -> Result<bool> {
        let Self { fs, patch, target, .. } = self;
        if seen.len != patch.kept_len {
            if !fs.stat(target)?.is_like(seen) {
                return Ok(false);
            }
            fs.set_len(target, patch.kept_len)?;
        }
        self.extend(from, len)
    }

    /// The same for the bytes before the end.
    fn lay_ranges(&self, from: &F::Handle, skips_equal: bool) -> Result<bool> {
        let Self { fs, patch, target, .. } = self;
        for block in patch.ranges.iter().flat_map(|(start, end)| blocks(*start..*end)) {
            let (versions, bytes) = (self.versions(&block)?, read_block(fs, from, &block)?);
            let mut present = vec![0; bytes.len()];
            if fs.read(target, block.start, &mut present)? < bytes.len()
                || !is_either(&present, &versions)
            {
                return Ok(false);
            }
            let last = present.iter().zip(&bytes).rposition(|(a, b)| !skips_equal || a != b);
            let bytes = &bytes[..last.map_or(0, |it| it + 1)];
            inode::write_sparse(fs, target, block.start, bytes, u64::MAX)?;
        }
        Ok(true)
    }

    fn extend(&self, from: &F::Handle, len: u64) -> Result<bool> {
        let Self { fs, patch, target, .. } = self;
        let (mut end, mut is_alone) = (patch.kept_len, true);
        let mut add = |offset: u64, bytes: &[u8]| {
            is_alone = is_alone && fs.stat(target)?.len == end;
            if is_alone && offset > end {
                fs.set_len(target, offset)?;
            }
            end = offset + bytes.len() as u64;
            match is_alone && !bytes.is_empty() {
                true => fs.append(target, bytes),
                false => Ok(()),
            }
        };
        let mut last = patch.kept_len;
        each_block(fs, from, patch.kept_len..len, |block, bytes| {
            inode::runs(block.start, bytes).filter(|it| !it.2).try_for_each(|(offset, run, _)| {
                last = offset + run.len() as u64;
                add(offset, run)
            })
        })?;
        if last < len {
            add(len, &[])?;
        }
        // What another program has appended behind this version does no harm.
        let present = fs.stat(target)?.len;
        let is_plain = is_alone && present == len && last == len;
        Ok(is_plain || present >= len && inode::has_same(fs, [target, from], patch.kept_len..len)?)
    }

    /// An earlier time would hide what another program has appended.
    fn describe(&self, attributes: &Attributes, len: u64) -> Result<()> {
        let is_alone = self.fs.stat(&self.target)?.len == len;
        let modified = attributes.modified.filter(|_| is_alone);
        inode::describe(&self.fs, &self.target, &Attributes { modified, ..attributes.clone() })
    }
}

/// Whether each byte is that of one version, or a zero that a crash has left.
fn is_either(present: &[u8], [old, new]: &[Vec<u8>; 2]) -> bool {
    let mut bytes = present.iter().zip(old).zip(new);
    present == old || bytes.all(|((byte, old), new)| [0, *old, *new].contains(byte))
}
