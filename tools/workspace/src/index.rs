//! The server's record of which entries of a workspace equal the client's.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::Path;

use holon_filetree::names::{self, MAX_PATH};
use holon_filetree::publish;

use crate::entry::{self, Entry, Stamp};
use crate::error::{Context, Error, Result};
use crate::link::Link;

/// The stamps that an entry had on the two sides when it was equal.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Pair {
    pub(crate) client: Stamp,
    pub(crate) server: Stamp,
}

#[derive(Default)]
pub(crate) struct Index {
    /// Identifies the client's directory.
    pub(crate) key: u64,
    /// The last component of its path.
    pub(crate) name: Vec<u8>,
    /// The time of the last push on the client's clock.
    pub(crate) pushed: i64,
    /// The same on the clock of the server's file system.
    pub(crate) received: i64,
    /// The server's [`boot_id`] at that time.
    pub(crate) boot: Vec<u8>,
    pub(crate) pairs: BTreeMap<Vec<u8>, Pair>,
    /// The files that have a later mtime than on the client, because they have changed there since
    /// the workspace's own results were built.
    pub(crate) raised: BTreeMap<Vec<u8>, i64>,
}

pub(crate) fn boot_id() -> Result<Vec<u8>> {
    let path = Path::new("/proc/sys/kernel/random/boot_id");
    fs::read(path).context("read", path)
}

impl Index {
    /// Reads the fields with which both a push and the stored index begin.
    pub(crate) fn get_header(link: &mut Link<'_>) -> Result<Self> {
        link.check_version()?;
        let key = link.get()?;
        let name = link.get_bytes(MAX_PATH)?;
        entry::validate(&name)?;
        if name.contains(&b'/') {
            return Err(Error::Malformed("an invalid name for the directory"));
        }
        Ok(Self { key, name, pushed: link.get()? as i64, ..Self::default() })
    }

    /// Takes over the stamps of the previous push. A crash can change the content of a file but
    /// leave its stamp, so the server's count only within one boot.
    pub(crate) fn inherit(&mut self, previous: Self) {
        (self.pairs, self.raised) = (previous.pairs, previous.raised);
        if previous.boot != self.boot {
            self.pairs.values_mut().for_each(|pair| pair.server = Stamp::NONE);
        }
    }

    pub(crate) fn pair(&self, path: &[u8]) -> Pair {
        self.pairs.get(path).copied().unwrap_or_default()
    }

    /// Whether the workspace has results that the client has not taken.
    pub(crate) fn has_withheld(&self) -> bool {
        self.pairs.values().any(|pair| pair.client == Stamp::WITHHELD)
    }

    /// Whether the entry is below a protected name that the client has, such as its `.git`.
    pub(crate) fn is_in_protected_source(&self, path: &[u8]) -> bool {
        names::protected_prefix(path).is_some_and(|top| self.pair(top).client.is_version())
    }

    /// Release 0.2.0 has no stamp for a new entry that the client has not taken.
    pub(crate) fn stamp_of_untaken(&self, path: &[u8]) -> Stamp {
        match self.pair(path).client.is_version() || self.is_in_protected_source(path) {
            true => Stamp::NONE,
            false => Stamp::WITHHELD,
        }
    }

    /// Returns the differences of a scan from the index, with the server's stamps. The withheld
    /// directories above them are included, because the client lacks them.
    pub(crate) fn changes(&self, mut present: Vec<Entry>) -> Vec<Entry> {
        // The daemon stages files there when it writes a job's results back.
        present.retain(|entry| !names::components(&entry.path).any(names::is_staging));
        let removed = self.pairs.keys().filter(|path| entry::find(&present, path).is_none());
        let removed: Vec<Entry> =
            removed.map(|path| Entry { path: path.clone(), ..Entry::default() }).collect();
        let differs = |entry: &Entry| self.pair(&entry.path).server != entry.stamp;
        let above =
            present.iter().filter(|it| differs(it)).flat_map(|it| names::prefixes(&it.path));
        let above: BTreeSet<&[u8]> = above.collect();
        let above = above.into_iter().filter(|path| self.pair(path).client == Stamp::WITHHELD);
        let above: BTreeSet<Vec<u8>> = above.map(Vec::from).collect();
        present.retain(|entry| differs(entry) || above.contains(&entry.path));
        present.extend(removed);
        present.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        present
    }

    pub(crate) fn load(path: &Path) -> Result<Self> {
        let mut file = File::open(path).context("open", path)?;
        let index = Self::get(&mut Link::new(&mut file, &mut io::sink()));
        index.map_err(|_| io::ErrorKind::InvalidData).context("read", path)
    }

    pub(crate) fn save(&self, path: &Path) -> Result<()> {
        let mut bytes = Vec::<u8>::new();
        self.put(&mut Link::new(&mut io::empty(), &mut bytes))?;
        publish::replace(path, &bytes, 0o666).context("write", path)
    }

    fn get(link: &mut Link<'_>) -> Result<Self> {
        let header = Self::get_header(link)?;
        let received = link.get()? as i64;
        let boot = link.get_bytes(MAX_PATH)?;
        let mut pairs = Vec::new();
        for _ in 0..link.get()? {
            let path = link.get_bytes(MAX_PATH)?;
            pairs.push((path, Pair { client: Stamp(link.get()?), server: Stamp(link.get()?) }));
        }
        let mut index = Self { received, boot, pairs: pairs.into_iter().collect(), ..header };
        // An index of release 0.2.0 ends here.
        let Ok(count) = link.get() else {
            let untaken = index.pairs.iter().filter(|(_, pair)| pair.client == Stamp::NONE);
            let untaken = untaken.map(|(path, pair)| {
                (path.clone(), Pair { client: index.stamp_of_untaken(path), ..*pair })
            });
            let untaken: Vec<_> = untaken.collect();
            index.pairs.extend(untaken);
            return Ok(index);
        };
        for _ in 0..count {
            index.raised.insert(link.get_bytes(MAX_PATH)?, link.get()? as i64);
        }
        Ok(index)
    }

    fn put(&self, link: &mut Link<'_>) -> Result<()> {
        link.put_version()?;
        link.put(self.key)?;
        link.put_bytes(&self.name)?;
        link.put(self.pushed as u64)?;
        link.put(self.received as u64)?;
        link.put_bytes(&self.boot)?;
        link.put(self.pairs.len() as u64)?;
        for (path, pair) in &self.pairs {
            link.put_bytes(path)?;
            link.put(pair.client.0)?;
            link.put(pair.server.0)?;
        }
        link.put(self.raised.len() as u64)?;
        for (path, time) in &self.raised {
            link.put_bytes(path)?;
            link.put(*time as u64)?;
        }
        link.flush()
    }
}
