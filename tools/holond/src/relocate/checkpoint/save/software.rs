//! Saves the system files that a job has open or mapped, so that it can be restored after they have
//! been upgraded.

use crate::host::rights;
use crate::host::users::Account;
use crate::relocate::check::{open_regular, Candidate};
use crate::relocate::checkpoint::file::{Content, Writer};
use crate::relocate::checkpoint::sections::SystemFile;
use crate::relocate::displace::UsedFile;
use crate::relocate::requests::Blocked;
use crate::relocate::{system_files, Relocator};
use anyhow::{ensure, Context, Result};
use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use xxhash_rust::xxh3::Xxh3;

const BUFFER_LEN: u64 = 256 << 10;

/// The files of a frozen job. Their descriptors keep them from being deleted after it has resumed.
pub(super) struct Used(Vec<(UsedFile, File)>);

pub(super) fn used(it: &Relocator, job: &Candidate) -> Result<Used, Blocked> {
    system_files::list(it, job).map(Used)
}

/// The content that the checkpoint file already has, by its hash.
#[derive(Default)]
pub(super) struct Memo(HashMap<[u64; 2], Content>);

impl Memo {
    /// Before a first checkpoint, hashes the files, so that the freeze finds the digests cached.
    pub(super) fn warm_up(&self, it: &Relocator, job: &Candidate) {
        if self.0.is_empty() {
            // The freeze reports the errors that last.
            drop(used(it, job));
        }
    }

    /// `user` is the one who gets the checkpoint, if it is exported.
    pub(super) fn store(
        &mut self,
        Used(files): Used,
        user: Option<&Account>,
        writer: &mut Writer,
    ) -> Result<Vec<SystemFile>> {
        let store = |(file, pinned): (UsedFile, File)| {
            let stored = self.store_one(&file, &pinned, user, writer);
            stored.with_context(|| format!("cannot save {}", file.path().display()))
        };
        files.into_iter().map(store).collect()
    }

    fn store_one(
        &mut self,
        file: &UsedFile,
        pinned: &File,
        user: Option<&Account>,
        writer: &mut Writer,
    ) -> Result<SystemFile> {
        // `O_PATH` opens a file without permission, and even a hash would let a guess be tested.
        let open = rights::with(user, || Ok(open_regular(pinned)?))?;
        let (data, hash) = (open.metadata()?, file.digest().context("it has no content")?.hash);
        // An exported checkpoint has no `/etc`, and that of the restoring node may differ.
        let is_configuration = user.is_some() && file.path().starts_with("/etc");
        let is_copied =
            system_files::can_be_copied(file) || is_configuration && file.may_be_copied();
        if is_copied && !self.0.contains_key(&hash) {
            self.0.insert(hash, copy(&open, hash, writer)?);
        }
        let inode = crate::restore::inode_of(&data);
        Ok(SystemFile {
            path: file.path().as_os_str().into(),
            inode: inode.number,
            born_ns: inode.born_ns,
            mode: data.mode() & 0o777,
            uid: data.uid(),
            gid: data.gid(),
            hash,
            content: self.0.get(&hash).filter(|_| is_copied).cloned(),
        })
    }
}

fn copy(file: &File, [high, low]: [u64; 2], writer: &mut Writer) -> Result<Content> {
    let (mut content, mut hasher, mut buffer) = (Content::default(), Xxh3::new(), Vec::new());
    let mut offset = 0;
    while file.take(BUFFER_LEN).read_to_end(&mut buffer)? != 0 {
        hasher.update(&buffer);
        writer.add(&mut content, offset, &buffer)?;
        offset += buffer.len() as u64;
        buffer.clear();
    }
    let hash = (u128::from(high) << 64) | u128::from(low);
    ensure!(hasher.digest128() == hash, "it has changed since the job was paused");
    Ok(content)
}
