//! The rules for the files that go to a lender, and for those that come back.

use super::Files;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::JobRecord;
use crate::cluster::table::store::STATE_DIR;
use crate::job::carried::Place;
use crate::job::lent;
use crate::job_files::carry::baseline::Baseline;
use crate::job_files::carry::save::{stored_len, StoredDirectory, StoredFiles, FILES};
use crate::job_files::carry::untrusted::stays_inside;
use crate::job_files::copy::listing::{Form, Item};
use crate::job_files::copy::stored::StoredTree;
use crate::job_files::digest::path_of;
use crate::job_files::Audience;
use crate::job_files::JobFiles;
use anyhow::{ensure, Result};
use holon_checkpoint_file::{Content, Reader};
use holon_filetree::names::SET_ID;
use holon_filetree::Capacity;
use std::collections::HashSet;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// Far more than a lender keeps of a log.
const LOG_LEN_MAX: u64 = 256 << 20;
const OTHER_DIRECTORIES: &str = "it has other directories than the job carries";

/// The path and the target of each symbolic link with which a job has left.
#[derive(Default)]
pub(crate) struct Links(HashSet<(PathBuf, PathBuf)>);

fn entries(directory: &StoredDirectory) -> impl Iterator<Item = (PathBuf, &Item<Content>)> {
    directory
        .entries
        .iter()
        .map(|(path, item)| (path_of(&directory.path).join(path_of(path)), item))
}

impl Links {
    /// Fails if a lender, at which one user owns everything, would change who can access a file.
    pub(crate) fn of_departure(reader: &Reader, record: &JobRecord) -> Result<Self> {
        let files: StoredFiles = reader.section(FILES)?;
        let (account, mut links) = (&record.account, HashSet::new());
        for (directory, carried) in files.directories.iter().zip(&record.carried) {
            for (path, Item { attributes, form, .. }) in entries(directory) {
                ensure!(attributes.mode & SET_ID == 0, "{path:?} is set-ID");
                ensure!(attributes.uid == account.uid, "{path:?} belongs to another user");
                let keeps_group = attributes.gid == account.gid || carried.copy_on.is_none();
                ensure!(keeps_group, "{path:?} would lose its group");
                if let Form::Link(target) = form {
                    links.insert((path, path_of(target).to_owned()));
                }
            }
        }
        Ok(Self(links))
    }

    /// Fails if a lender has sent a set-ID file, or a new link that leads out of its directory.
    pub(crate) fn check_return(
        &self,
        it: &JobFiles,
        reader: &Reader,
        job: &JobRecord,
    ) -> Result<()> {
        let files: StoredFiles = reader.section(FILES)?;
        // The later checks open these paths outside the sandbox, and their errors go to the lender.
        let paths = files.directories.iter().map(|directory| path_of(&directory.path));
        ensure!(paths.eq(job.carried.iter().map(Carried::path)), OTHER_DIRECTORIES);
        // This bounds the entries and their number.
        Files::of_loan(it, reader, job)?;
        for directory in &files.directories {
            for (path, item) in entries(directory) {
                ensure!(item.attributes.mode & SET_ID == 0, "{path:?} is set-ID");
                let Form::Link(target) = &item.form else { continue };
                let is_safe = stays_inside(path_of(&directory.path), &path, path_of(target))
                    || self.0.contains(&(path.clone(), path_of(target).to_owned()));
                ensure!(is_safe, "the new link {path:?} leads out of the carried directory");
            }
        }
        Ok(())
    }
}

impl Files {
    /// Reads the files in a checkpoint of a loan.
    pub(crate) fn of_loan(it: &JobFiles, reader: &Reader, record: &JobRecord) -> Result<Self> {
        let mut files = Self::read(reader, &record.account, Audience::User)?;
        files.bind(it, record)?;
        // Equal blocks are stored once, so a small checkpoint could fill the disk.
        let items = files.directories.iter().flat_map(|directory| directory.listing.values());
        let len = stored_len(items).saturating_add(files.log.stored_len());
        let fits = len <= Capacity::available_for(STATE_DIR) / 2;
        ensure!(
            fits,
            "its {} MiB of files exceed half of the free space in {STATE_DIR}",
            len >> 20
        );
        Ok(files)
    }

    /// Makes the job's record, and not the lender, decide where the files go.
    pub(crate) fn bind(&mut self, it: &JobFiles, record: &JobRecord) -> Result<()> {
        let paths = self.directories.iter().map(|directory| directory.path.as_path());
        let are_same = paths.eq(record.carried.iter().map(Carried::path))
            && self.directories.iter().all(|directory| !directory.is_partial);
        ensure!(are_same, OTHER_DIRECTORIES);
        ensure!(self.log.len() <= LOG_LEN_MAX, "its log exceeds {} MiB", LOG_LEN_MAX >> 20);
        for (directory, carried) in self.directories.iter_mut().zip(&record.carried) {
            directory.node = carried.node.map(|slot| it.node.config.name(slot));
            // The baseline has this group too, so each entry of the original keeps its own.
            for item in directory.listing.values_mut() {
                item.attributes.gid = record.account.gid;
            }
        }
        Ok(())
    }

    /// Notes how the job has left its originals, so that later changes are not overwritten.
    pub(crate) fn store_baselines(
        &self,
        it: &JobFiles,
        reader: &Reader,
        record: &JobRecord,
    ) -> Result<()> {
        for (directory, carried) in self.directories.iter().zip(&record.carried) {
            if carried.copy_on.is_none() {
                let listing = StoredTree::new(reader, &directory.listing).hashed()?;
                let place = Place::at(&it.node, record, carried.path());
                Baseline::of_departure(&listing, record).store(&place)?;
            }
        }
        Ok(())
    }

    pub(crate) fn log_len(&self) -> u64 {
        self.log.len()
    }

    /// Makes the saved log the one that `job logs` shows.
    pub(crate) fn show_log(&self, it: &JobFiles, reader: &Reader, job: &JobRecord) -> Result<()> {
        lent::replace_log(&it.jobs, job, |log| {
            reader.read(&self.log, &mut |offset, bytes| Ok(log.write_all_at(bytes, offset)?))?;
            Ok(log.set_len(self.log.len())?)
        })
    }
}
