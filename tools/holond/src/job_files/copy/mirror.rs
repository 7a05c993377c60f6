//! Makes a private copy equal to a listing, in place and any number of times. A directory that a
//! user has is changed only by a transaction of [`holon_filetree`].
//!
//! A pass creates the missing entries, asks for the chunks that differ, and then removes what is
//! left over, sets the attributes and syncs.

use super::listing::{is_zero, misplaced, read_fully, Chunks, Form, Item, Listing};
use super::walk::{is_change, Tree, ORIGIN};
use super::{stub, Attributes, BLOB_LEN_MAX, OPS_MAX, PAGE_LEN};
use crate::host::rights;
use crate::job_files::digest::path_of;
use anyhow::{bail, ensure, Context, Result};
use holon_api::arg::Arg;
use holon_filetree::Capacity;
use nix::errno::Errno;
use nix::fcntl::{fallocate, FallocateFlags, OFlag};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// If more entries have changed, one sync of their file system is faster than one for each.
const SYNCS_MAX: usize = 32;
/// The space that a private copy leaves free, so that the daemon can still write its state.
pub(crate) const RESERVE_LEN: u64 = 16 << 20;

/// A chunk that a mirror lacks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Need {
    pub(crate) path: Arg,
    pub(crate) offset: u64,
    pub(crate) len: usize,
}

impl Need {
    pub(crate) fn new(path: &Path, content: &Chunks, offset: u64) -> Self {
        Self { path: path.as_os_str().into(), offset, len: content.len_at(offset) }
    }
}

/// The first needs, as far as they fit into one message.
pub(crate) fn batch(needs: &VecDeque<Need>) -> Vec<Need> {
    let mut len = 0;
    let fits = |need: &&Need| {
        len += need.len;
        len <= BLOB_LEN_MAX
    };
    needs.iter().take(OPS_MAX).take_while(fits).cloned().collect()
}

/// Has the content of a listing's files.
pub(crate) trait Supply {
    /// Fills `bytes`. Returns false if the file has shrunk or is gone.
    fn read(&self, path: &Path, offset: u64, bytes: &mut [u8]) -> Result<bool>;

    /// Returns which of the chunks still exist, and their data.
    fn collect(&self, needs: &[Need]) -> Result<(Vec<bool>, Vec<u8>)> {
        let (mut found, mut blob) = (Vec::new(), Vec::new());
        for need in needs {
            let start = blob.len();
            ensure!(need.len <= BLOB_LEN_MAX && start <= BLOB_LEN_MAX, "a batch is too large");
            blob.resize(start + need.len, 0);
            found.push(self.read(path_of(&need.path), need.offset, &mut blob[start..])?);
        }
        Ok((found, blob))
    }
}

impl Supply for Tree {
    fn read(&self, path: &Path, offset: u64, bytes: &mut [u8]) -> Result<bool> {
        let file = match rights::with(self.user.as_ref(), || Ok(self.open_to_read(path)?)) {
            Err(error) if is_change(&error) => return Ok(false),
            file => file.with_context(|| self.place.join(path).display().to_string())?,
        };
        Ok(file.metadata()?.is_file() && read_fully(&file, bytes, offset)? == bytes.len())
    }
}

fn accept_existing(error: std::io::Error) -> std::io::Result<()> {
    (error.kind() == std::io::ErrorKind::AlreadyExists).then_some(()).ok_or(error)
}

pub(crate) struct Mirror {
    tree: Tree,
    /// What the tree contains.
    present: Listing,
    wanted: Listing,
    /// Whether the content must match the listing, because its source has stopped changing.
    is_exact: bool,
    needs: VecDeque<Need>,
    /// The entries that this pass has changed.
    touched: BTreeSet<PathBuf>,
}

impl Mirror {
    /// The tree counts as empty. It may have the mount points of places, and the ways to them.
    pub(crate) fn new(tree: Tree) -> Self {
        let attributes = Attributes { mode: 0o700, ..Attributes::default() };
        let top = Item { form: Form::Directory, attributes, number: 0, born: None, same_as: None };
        Self {
            tree,
            present: [(PathBuf::new(), top)].into(),
            wanted: Listing::new(),
            is_exact: false,
            needs: VecDeque::new(),
            touched: BTreeSet::new(),
        }
    }

    /// The entries that cannot become what `wanted` has under their names, with all below them.
    fn replaced(&self, wanted: &Listing) -> BTreeSet<PathBuf> {
        let mut all = BTreeSet::new();
        for (path, old) in &self.present {
            let mut bases = path.parent().into_iter().chain(old.same_as.as_ref().map(path_of));
            if bases.any(|it| all.contains(it))
                || wanted.get(path).is_some_and(|new| !Self::can_become(old, new))
            {
                all.insert(path.clone());
            }
        }
        all
    }

    fn can_become(old: &Item, new: &Item) -> bool {
        let are_files = matches!((&old.form, &new.form), (Form::File(_), Form::File(_)));
        old.same_as == new.same_as && (are_files || old.form == new.form)
    }

    /// Begins a pass.
    pub(crate) fn begin(&mut self, wanted: Listing, is_exact: bool) -> Result<()> {
        if let Some(path) = misplaced(&wanted) {
            bail!("invalid entry {}", self.tree.place.join(path).display());
        }
        self.is_exact = is_exact;
        self.needs.clear();
        self.each(self.replaced(&wanted).iter().rev(), Self::remove)?;
        let entries = wanted.iter().filter(|(_, item)| !item.is_stub()).map(|(path, _)| path);
        self.each(entries, |this, path| this.prepare(path, &wanted[path]))?;
        for (path, item) in &wanted {
            if let (Form::Stub { is_directory }, None) = (&item.form, self.present.get(path)) {
                let (parent, name) = self.tree.locate(path)?;
                stub::create(&parent, name, *is_directory).or_else(accept_existing)?;
                self.touched.extend(path.parent().map(Into::into));
                self.present.insert(path.clone(), item.clone());
            }
        }
        self.wanted = wanted;
        Ok(())
    }

    /// Does something for each entry, with the rights of the tree's user.
    fn each(
        &mut self,
        mut paths: impl Iterator<Item = impl AsRef<Path>>,
        mut act: impl FnMut(&mut Self, &Path) -> Result<()>,
    ) -> Result<()> {
        rights::with(self.tree.user.clone().as_ref(), || {
            paths.try_for_each(|path| {
                act(self, path.as_ref()).with_context(|| {
                    format!("cannot write {}", self.tree.place.join(&path).display())
                })
            })
        })
    }

    fn touch(&mut self, path: &Path) -> Result<()> {
        match self.present.get(path) {
            Some(item) if self.touched.insert(path.into()) => self.tree.unlock(path, item),
            _ => Ok(()),
        }
    }

    fn remove(&mut self, path: &Path) -> Result<()> {
        path.parent().map(|parent| self.touch(parent)).transpose()?;
        self.touched.remove(path);
        self.present.remove(path).map_or(Ok(()), |item| self.tree.remove(path, &item))
    }

    /// Creates an entry if it is missing, gives it its length, and notes the chunks that it needs.
    fn prepare(&mut self, path: &Path, new: &Item) -> Result<()> {
        if !self.present.contains_key(path) {
            path.parent().map(|parent| self.touch(parent)).transpose()?;
            match self.tree.create(path, new) {
                Err(error)
                    if new.is_directory() && error.downcast_ref() == Some(&Errno::EEXIST) => {}
                created => created?,
            }
            self.present.insert(path.into(), new.convert(|_| Ok(Chunks::default()))?);
            self.touched.insert(path.into());
        }
        let old = &self.present[path];
        // The access time of a file is the record of the job's reads.
        let is_described = old.attributes.is_like(&new.attributes)
            && (old.number, old.born) == (new.number, new.born)
            && (new.content().is_none() || old.attributes.accessed == new.attributes.accessed);
        let differing = new.content().filter(|_| old.form != new.form);
        if !is_described || differing.is_some() {
            self.touch(path)?;
        }
        let Some(new) = differing else { return Ok(()) };
        let (file, old) = self.open(path)?;
        if old.len != new.len {
            file.set_len(new.len)?;
        }
        let (holes, missing) = old.approach(new);
        for offset in holes {
            let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            let len = new.len_at(offset);
            if fallocate(&file, punch, offset.cast_signed(), len.try_into()?).is_err() {
                file.write_all_at(&vec![0; len], offset)?;
            }
        }
        self.needs.extend(missing.into_iter().map(|offset| Need::new(path, new, offset)));
        Ok(())
    }

    fn open(&mut self, path: &Path) -> Result<(File, &mut Chunks)> {
        let file =
            self.tree.open_path(path, OFlag::O_RDWR | OFlag::O_NONBLOCK | OFlag::O_NOCTTY)?;
        match self.present.get_mut(path).map(|item| &mut item.form) {
            Some(Form::File(chunks)) if file.metadata()?.is_file() => Ok((file, chunks)),
            _ => bail!("it is not a regular file"),
        }
    }

    /// The next batch of chunks. If there is none, the pass can be finished.
    pub(crate) fn needs(&self) -> Vec<Need> {
        batch(&self.needs)
    }

    /// Writes what [`Supply::collect`] has returned for that batch.
    pub(crate) fn write(&mut self, found: &[bool], mut blob: &[u8]) -> Result<()> {
        ensure!(found.len() <= self.needs.len(), "unexpected data");
        let is_free = Capacity::of(&self.tree.top)?.available >= RESERVE_LEN;
        ensure!(is_free, "the disk is too full for a copy of {}", self.tree.place.display());
        let needs: Vec<Need> = self.needs.drain(..found.len()).collect();
        let mut details = needs.iter().zip(found);
        self.each(needs.iter().map(|it| path_of(&it.path)), |this, path| {
            let (need, is_found) = details.next().context("unexpected data")?;
            let bytes = blob.split_off(..need.len).context("the data is missing")?;
            let (file, chunks) = this.open(path)?;
            if !is_found {
                // A change of the length may have changed the chunk.
                let mut kept = vec![0; need.len];
                read_fully(&file, &mut kept, need.offset)?;
                chunks.set(need.offset, &kept);
                return Ok(());
            }
            if chunks.hashes.contains_key(&need.offset) || !bytes.chunks(PAGE_LEN).any(is_zero) {
                file.write_all_at(bytes, need.offset)?;
            } else {
                let pages = (need.offset..).step_by(PAGE_LEN).zip(bytes.chunks(PAGE_LEN));
                let mut filled = pages.filter(|(_, page)| !is_zero(page));
                filled.try_for_each(|(offset, page)| file.write_all_at(page, offset))?;
            }
            chunks.set(need.offset, bytes);
            Ok(())
        })
    }

    /// Writes all chunks from a supply on this node. `progress` gets the bytes so far.
    pub(crate) fn fill(&mut self, supply: &dyn Supply, progress: &dyn Fn(u64)) -> Result<()> {
        let mut total = 0;
        while !self.needs.is_empty() {
            let (found, blob) = supply.collect(&self.needs())?;
            self.write(&found, &blob)?;
            total += blob.len() as u64;
            progress(total);
        }
        Ok(())
    }

    /// Ends a pass. The tree is then on the disk.
    pub(crate) fn finish(&mut self) -> Result<()> {
        let mut wanted = std::mem::take(&mut self.wanted);
        // Removing these last keeps the old name of a renamed file until the new one is complete.
        let rest: Vec<_> =
            self.present.keys().filter(|it| !wanted.contains_key(*it)).cloned().collect();
        for (path, item) in wanted.iter_mut().filter(|(_, item)| !item.is_stub()) {
            let first = item.same_as.as_ref().map_or(path.as_path(), path_of);
            let written = &self.present.get(first).context("an entry is missing")?.form;
            if item.form != *written {
                let path = self.tree.place.join(path);
                ensure!(!self.is_exact, "another program is writing to {}", path.display());
                item.form = written.clone();
            }
        }
        self.each(rest.iter().rev(), Self::remove)?;
        let touched = std::mem::take(&mut self.touched);
        let has_origin =
            |it: &&PathBuf| it.as_os_str().is_empty() || wanted[*it].content().is_some();
        for path in touched.iter().filter(has_origin) {
            // The user can reach the files of a lost run, and exchange them.
            let file =
                rights::with(self.tree.user.as_ref(), || Ok(self.tree.open_to_read(path)?))?;
            let words =
                [wanted[path].number, wanted[path].born.unwrap_or(0), file.metadata()?.ino()];
            // Without the attribute, a write-back replaces the original instead of changing it.
            let _ = xattr::FileExt::set_xattr(
                &file,
                ORIGIN,
                words.map(u64::to_le_bytes).as_flattened(),
            );
        }
        let describe =
            |this: &mut Self, path: &Path| this.tree.describe(path, &wanted[path].attributes);
        self.each(touched.iter().rev(), describe)?;
        self.present = wanted;
        self.sync(&touched).with_context(|| format!("cannot sync {}", self.tree.place.display()))
    }

    fn sync(&self, touched: &BTreeSet<PathBuf>) -> Result<()> {
        let has_data =
            |it: &&PathBuf| matches!(self.present[*it].form, Form::File(_) | Form::Directory);
        let open =
            || touched.iter().filter(has_data).map(|it| Ok(self.tree.open_to_read(it)?)).collect();
        let files: Option<Result<Vec<File>>> =
            (touched.len() <= SYNCS_MAX).then(|| rights::with(self.tree.user.as_ref(), open));
        match files {
            Some(Ok(files)) => Ok(files.iter().try_for_each(File::sync_all)?),
            _ => Ok(nix::unistd::syncfs(&self.tree.top)?),
        }
    }
}
