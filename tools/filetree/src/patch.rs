//! Changes the content of an inode in place, while a copy stands in at its names.

use crate::fs::{Access, Fs};
use crate::inode::{self, blocks, each_block, read_block};
use crate::journal::{copy_name, data_name, Patch};
use crate::site::Site;
use crate::swap::{Verdict, CONFLICT};
use crate::tree::{found, Tree};
use std::io::Result;
use std::path::PathBuf;
use std::sync::Arc;

struct Files<'a, F: Fs> {
    fs: &'a F,
    patch: &'a Patch,
    target: Arc<F::Handle>,
    data: Arc<F::Handle>,
    copy: Option<Arc<F::Handle>>,
}

/// Finds the inode, unless it has lost one of its names. Each name has it, or else its slot: an
/// append has no covers, and a directory may refuse them.
fn find<F: Fs>(site: &Site<F>, patch: &Patch) -> Result<Option<(Tree<F>, PathBuf)>> {
    let (area, mut place) = (site.area(patch.area)?, None);
    for (index, path) in patch.paths.iter().enumerate() {
        let slot = patch.covers.get(index).map(|it| (&area, it.slot_name().into()));
        place = None;
        for (tree, path) in slot.into_iter().chain([(&site.top, path.clone())]) {
            if tree.stat(&path)?.is_some_and(|it| it.identity == patch.old.identity) {
                place = Some((tree.clone(), path));
            }
        }
        if place.is_none() {
            break;
        }
    }
    Ok(place)
}

fn open<F: Fs>(site: &Site<F>, patch: &Patch) -> Result<Option<Arc<F::Handle>>> {
    let Some((tree, path)) = find(site, patch)? else { return Ok(None) };
    let (directory, name) = tree.locate(&path)?;
    let file = inode::open_unlocked(&site.fs, directory.entry(name), Access::Write)?;
    let stat = site.fs.stat(&file)?;
    Ok(((stat.identity, stat.kind) == (patch.old.identity, patch.old.kind)).then_some(file))
}

/// With `is_repeated`, an earlier attempt may have written any part. All is written again, because
/// what reads correctly after a failed sync need not be on the disk.
///
/// An error while the content is being written is the outer one, which always leads to a retry.
pub(crate) fn run<F: Fs>(site: &mut Site<F>, patch: &Patch, is_repeated: bool) -> Result<Verdict> {
    let opened = (|| {
        let area = site.area(patch.area)?;
        let Some(target) = open(site, patch)? else { return Ok(None) };
        let copy = found(area.open(copy_name(patch.data), Access::Read))?;
        Ok(Some((target, area.open(data_name(patch.data), Access::Read)?, copy)))
    })();
    let (target, data, copy) = match opened {
        Ok(Some(files)) => files,
        Ok(None) => return Ok(CONFLICT),
        Err(error) => return Ok(Err(error)),
    };
    let files = Files { fs: &site.fs, patch, target, data, copy };
    let is_untouched = site.fs.stat(&files.target)?.is_like(&patch.old);
    if !(is_untouched || is_repeated && files.is_ours()?) {
        return Ok(CONFLICT);
    }
    // The inode is on another file system than its area if that is in the store.
    if let Some((parent, _)) = found(site.top.locate(&patch.paths[0]))? {
        site.unsynced.watch(&parent)?;
    }
    site.unsynced.add_open(&files.target)?;
    let is_written = match patch.covers.is_empty() {
        true => files.append().inspect_err(|_| drop(files.take_back()))?,
        false => files.overwrite().map(|()| true)?,
    };
    if !is_written || site.fs.stat(&files.target)?.len != patch.len {
        return Ok(CONFLICT);
    }
    // Another program may have replaced the file, so that nobody can reach the new bytes.
    if find(site, patch)?.is_none() {
        return Ok(CONFLICT);
    }
    Ok(inode::describe(&site.fs, &files.target, &patch.attributes).map(|()| None))
}

impl<F: Fs> Files<'_, F> {
    /// Whether every byte that the patch would overwrite is the old one, the new one, or a zero
    /// that a crash has left. Another program may have written since, through another link.
    fn is_ours(&self) -> Result<bool> {
        let (fs, patch) = (self.fs, self.patch);
        let len = fs.stat(&self.target)?.len;
        let mut is_ours = (patch.kept_len..=patch.len.max(patch.old.len)).contains(&len);
        for &(start, end) in patch.ranges.iter().chain(&[(patch.kept_len, len)]) {
            each_block(fs, &self.target, start..end, |block, present| {
                let new = read_block(fs, &self.data, &block)?;
                let old = read_block(fs, self.copy.as_ref().unwrap_or(&self.data), &block)?;
                let mut bytes = present.iter().zip(new).zip(old);
                is_ours &= bytes.all(|((byte, new), old)| [0, new, old].contains(byte));
                Ok(())
            })?;
        }
        Ok(is_ours)
    }

    fn overwrite(&self) -> Result<()> {
        let (fs, patch) = (self.fs, self.patch);
        fs.set_len(&self.target, patch.kept_len)?;
        fs.set_len(&self.target, patch.len)?;
        for block in patch.ranges.iter().flat_map(|(start, end)| blocks(*start..*end)) {
            let bytes = read_block(fs, &self.data, &block)?;
            inode::write_sparse(fs, &self.target, block.start, &bytes, u64::MAX)?;
        }
        inode::copy_range(fs, &self.data, &self.target, patch.kept_len..patch.len)
    }

    /// New bytes go to the end of the file, so they cannot overwrite what another program appends.
    /// Returns false if one has done so already.
    fn append(&self) -> Result<bool> {
        let (fs, patch) = (self.fs, self.patch);
        let len = fs.stat(&self.target)?.len;
        if !(patch.old.len..=patch.len).contains(&len) || !self.is_ours()? {
            return Ok(false);
        }
        for block in blocks(patch.old.len..len) {
            fs.write(&self.target, block.start, &read_block(fs, &self.data, &block)?)?;
        }
        for block in blocks(len..patch.len) {
            fs.append(&self.target, &read_block(fs, &self.data, &block)?)?;
        }
        Ok(true)
    }

    /// Restores the old version after a failed append.
    fn take_back(&self) -> Result<()> {
        if self.is_ours()? {
            self.fs.set_len(&self.target, self.patch.old.len)?;
            self.fs.set_times(&self.target, [None, Some(self.patch.old.modified)])?;
        }
        Ok(())
    }
}
