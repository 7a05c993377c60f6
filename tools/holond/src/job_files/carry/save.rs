//! Saves all files of a job in a checkpoint. The types in this file are a stored format.

use super::results::copy_tree;
use super::survey::{self, Pass};
use crate::cluster::record::{log_path, JobRecord};
use crate::host::restrictions::Restrictions;
use crate::host::rights;
use crate::host::users::Account;
use crate::init::portable::{below, CONFIGURATION, SCRATCH};
use crate::init::software::Place;
use crate::job::environments::may;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::{link_to, Candidate};
use crate::job_files::copy::listing::{Item, Listing};
use crate::job_files::copy::scan::{Scan, Scanner};
use crate::job_files::copy::stored::save_content;
use crate::job_files::copy::walk::Tree;
use crate::job_files::digest::path_of;
use crate::job_files::JobFiles;
use crate::job_files::{Audience, Progress};
use anyhow::{Context, Result};
use holon_api::arg::Arg;
use holon_checkpoint_file::{Content, Reader, Writer};
use nix::unistd::AccessFlags;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The section with [`StoredFiles`].
pub(super) const FILES: &str = "files";
/// The section with the [`Entries`] of `/etc`. An exported checkpoint has none.
pub(crate) const ETC: &str = "etc";

/// A listing, in its order.
pub(super) type Entries = Vec<(Arg, Item<Content>)>;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct StoredFiles {
    pub(super) directories: Vec<StoredDirectory>,
    /// `/tmp`, `/var/tmp` and `/dev/shm` of a portable job.
    pub(super) temporary: Vec<Entries>,
    pub(super) log: Content,
}

#[derive(Serialize, Deserialize)]
pub(super) struct StoredDirectory {
    pub(super) path: Arg,
    /// The name of the node that has the original.
    pub(super) node: Option<String>,
    pub(super) is_partial: bool,
    #[serde(default, skip_serializing_if = "Restrictions::is_none")]
    pub(super) restrictions: Restrictions,
    pub(super) entries: Entries,
}

pub(super) fn entries(listing: Listing<Content>) -> Entries {
    listing.into_iter().map(|(path, item)| (path.as_os_str().into(), item)).collect()
}

/// The files that one [`Writer`] already has.
#[derive(Default)]
pub(crate) struct Memo {
    scanners: HashMap<PathBuf, Scanner<Content>>,
    etc_bytes: u64,
    /// The log for the next pass, if the caller has saved it already.
    pub(crate) log: Option<Content>,
}

/// What a checkpoint has of a job's files.
pub(crate) struct Saved {
    pub(crate) log_len: u64,
    /// The size of all content.
    pub(crate) total_bytes: u64,
}

/// The files of a frozen job. Their content is in the checkpoint, and their listings are not yet.
pub(crate) struct Listed {
    files: StoredFiles,
    etc_bytes: u64,
}

impl Listed {
    /// Adds the listings, for which the job need not be frozen.
    pub(crate) fn store(self, writer: &mut Writer) -> Result<Saved> {
        let Self { files, etc_bytes } = self;
        writer.section(FILES, &files)?;
        let trees = files.directories.iter().map(|it| &it.entries).chain(&files.temporary);
        let len = stored_len(trees.flatten().map(|(_, item)| item)) + files.log.stored_len();
        Ok(Saved { log_len: files.log.len(), total_bytes: len + etc_bytes })
    }
}

pub(super) fn stored_len<'a>(items: impl Iterator<Item = &'a Item<Content>>) -> u64 {
    items.filter_map(Item::content).map(Content::stored_len).fold(0, u64::saturating_add)
}

/// The content of all files in a checkpoint.
pub(crate) fn contents(reader: &Reader) -> Result<Vec<Content>> {
    let StoredFiles { directories, temporary, log } =
        reader.optional_section::<StoredFiles>(FILES)?.unwrap_or_default();
    let etc: Option<Entries> = reader.optional_section(ETC)?;
    let trees = directories.into_iter().map(|it| it.entries).chain(temporary).chain(etc);
    Ok(trees.flatten().filter_map(|(_, item)| item.content().cloned()).chain([log]).collect())
}

/// Saves the content while the job runs, so that [`frozen`] has little to write.
pub(crate) fn ahead(
    it: &JobFiles,
    job: &Candidate,
    writer: &mut Writer,
    memo: &mut Memo,
    audience: Audience,
    progress: Progress<'_>,
) -> Result<(), Blocked> {
    let mut saver = Saver { it, job, writer, memo, audience, progress, read_bytes: 0 };
    if audience == Audience::Cluster {
        saver.configuration().map_err(blocked)?;
    }
    saver.files(&Pass::new(job, false)?, false).map(drop).map_err(blocked)
}

/// Saves the files of the frozen job.
pub(crate) fn frozen(
    it: &JobFiles,
    job: &Candidate,
    writer: &mut Writer,
    memo: &mut Memo,
    audience: Audience,
    progress: Progress<'_>,
) -> Result<Listed, Blocked> {
    let mut saver = Saver { it, job, writer, memo, audience, progress, read_bytes: 0 };
    let files = saver.files(&Pass::new(job, true)?, true).map_err(blocked)?;
    Ok(Listed { files, etc_bytes: memo.etc_bytes })
}

/// Saves the private copies and the log of a job that has ended.
pub(crate) fn ended(it: &JobFiles, job: &JobRecord, writer: &mut Writer) -> Result<()> {
    let log = save_content(writer, &File::open(log_path(job.job)).context("its log")?)?;
    let mut files = StoredFiles { log, ..StoredFiles::default() };
    for (index, carried) in job.carried.iter().enumerate() {
        let (tree, mut scanner) = (copy_tree(it, job, index)?, Scanner::<Content>::default());
        let listing = scanner.scan(&tree, Scan::COPY, &mut |file| save_content(writer, file))?;
        files.directories.push(StoredDirectory {
            path: carried.path.clone(),
            node: None,
            restrictions: Restrictions::default(),
            is_partial: carried.is_partial,
            entries: entries(listing),
        });
    }
    writer.section(FILES, &files)
}

fn blocked(error: anyhow::Error) -> Blocked {
    Blocked::new(Cause::Job, error.context("cannot save its files"))
}

struct Saver<'a> {
    it: &'a JobFiles,
    job: &'a Candidate,
    writer: &'a mut Writer,
    memo: &'a mut Memo,
    audience: Audience,
    progress: Progress<'a>,
    read_bytes: u64,
}

/// The mode settles this for nearly all software, without a change of credentials.
fn may_read(user: &Account, path: &Path) -> bool {
    let is_plain = |it: Metadata| {
        it.mode() & libc::S_IROTH != 0 || it.uid() == user.uid && it.mode() & libc::S_IRUSR != 0
    };
    path.symlink_metadata().is_ok_and(is_plain)
        || rights::as_user(user, || Ok(may(path, AccessFlags::R_OK))).unwrap_or(false)
}

/// The entries of a tree as a part of another, in which it is at `top`.
fn moved_below(top: &Path, listing: Listing<Content>) -> Listing<Content> {
    let moved = |path: &Path| top.iter().chain(path).collect::<PathBuf>();
    let entry = |(path, mut item): (PathBuf, Item<Content>)| {
        item.same_as = item.same_as.map(|first| moved(path_of(&first)).as_os_str().into());
        (moved(&path), item)
    };
    listing.into_iter().map(entry).collect()
}

impl<'a> Saver<'a> {
    /// An exported checkpoint has to be complete by itself, so it has the job's places too.
    fn places(&mut self) -> Result<Vec<(&'a Place, Listing<Content>)>> {
        let (job, mut all) = (self.job, Vec::<(&Place, _)>::new());
        let user = &job.record.account;
        for place in job.software.present().filter(|it| job.is_exported && it.tree.is_some()) {
            let top = place.open(user)?;
            if top.metadata()?.is_dir()
                && !all.iter().any(|it| place.path().starts_with(it.0.path()))
            {
                let tree = Tree::new(File::open(link_to(&top))?, place.path(), None);
                let takes = |path: &Path| may_read(user, &link_to(&top).join(path));
                let scan = Scan { is_frozen: false, takes: &takes, ..Scan::ORIGINAL };
                all.push((place, self.tree(place.path(), tree, scan)?));
            }
        }
        Ok(all)
    }

    /// `key` identifies the tree in the memo.
    fn tree(&mut self, key: &Path, mut tree: Tree, scan: Scan<'_>) -> Result<Listing<Content>> {
        if self.audience == Audience::User {
            tree.user = Some(self.job.record.account.clone());
        }
        let scanner = self.memo.scanners.entry(key.into()).or_default();
        scanner.scan(&tree, Scan { omits_checkpoints: true, ..scan }, &mut |file| {
            let content = save_content(self.writer, file)?;
            let before = self.read_bytes >> 20;
            self.read_bytes += content.stored_len();
            if self.read_bytes >> 20 != before {
                (self.progress)(format!("saving its files: {} MiB", self.read_bytes >> 20));
            }
            Ok(content)
        })
    }

    /// The job cannot write to `/etc`, so this needs no freeze.
    fn configuration(&mut self) -> Result<()> {
        for tree in Tree::of_store(&self.job.root(), &CONFIGURATION)? {
            let scan = Scan { is_frozen: false, ..Scan::ORIGINAL };
            let mut listing = self.tree(Path::new(tree.name), tree, scan)?;
            // A read must not make the section differ from that of the previous checkpoint.
            listing.values_mut().for_each(|it| it.attributes.accessed = it.attributes.modified);
            self.memo.etc_bytes = stored_len(listing.values());
            self.writer.section(ETC, &entries(listing))?;
        }
        Ok(())
    }

    fn files(&mut self, pass: &Pass<'_>, is_frozen: bool) -> Result<StoredFiles> {
        let (it, job, mut files) = (self.it, self.job, StoredFiles::default());
        let mut places = self.places()?;
        for carried in survey::directories(job) {
            let tree = survey::tree(it, job, &carried)?;
            let mut listing =
                pass.with_scan(&carried, |scan| self.tree(carried.path(), tree, scan))?;
            for (place, inner) in
                places.extract_if(.., |it| it.0.path().starts_with(carried.path()))
            {
                listing.extend(moved_below(place.path().strip_prefix(carried.path())?, inner));
            }
            files.directories.push(StoredDirectory {
                restrictions: Restrictions::of(&below(&job.root(), carried.path())),
                path: carried.path,
                node: carried.node.map(|slot| it.node.config.name(slot)),
                is_partial: carried.is_partial,
                entries: entries(listing),
            });
        }
        files.directories.extend(places.into_iter().map(|(place, listing)| StoredDirectory {
            restrictions: Restrictions::of(&below(&job.root(), place.path())),
            path: place.path.clone(),
            node: Some(place.node.clone()),
            is_partial: listing.values().any(Item::is_stub),
            entries: entries(listing),
        }));
        if job.record.is_portable() {
            for tree in Tree::of_store(&job.root(), &SCRATCH)? {
                let scan = Scan { is_frozen, ..Scan::ORIGINAL };
                files.temporary.push(entries(self.tree(Path::new(tree.name), tree, scan)?));
            }
        }
        if let Some(log) = self.memo.log.take() {
            files.log = log;
        } else if job.record.has_log {
            let path = below(&job.root(), log_path(job.record.job));
            let flags = libc::O_NONBLOCK | libc::O_NOFOLLOW;
            let log =
                File::options().read(true).custom_flags(flags).open(path).context("its log")?;
            files.log = save_content(self.writer, &log)?;
        }
        Ok(files)
    }
}
