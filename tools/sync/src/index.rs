//! The server's record of which entries of a workspace equal the client's.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::entry::{self, Entry, Stamp};
use crate::error::{Context, Error, Result};
use crate::link::Link;
use crate::names::{self, MAX_PATH};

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
        names::validate(&name)?;
        if name.contains(&b'/') {
            return Err(Error::Malformed("an invalid name for the directory"));
        }
        Ok(Self { key, name, pushed: link.get()? as i64, ..Self::default() })
    }

    /// Takes over the stamps of the previous push. A crash can change the content of a file but
    /// leave its stamp, so the server's count only within one boot.
    pub(crate) fn inherit(&mut self, previous: Self) {
        self.pairs = previous.pairs;
        if previous.boot != self.boot {
            self.pairs.values_mut().for_each(|pair| pair.server = Stamp::NONE);
        }
    }

    pub(crate) fn pair(&self, path: &[u8]) -> Pair {
        self.pairs.get(path).copied().unwrap_or_default()
    }

    /// Returns the differences of a scan from the index, with the server's stamps.
    pub(crate) fn changes(&self, mut present: Vec<Entry>) -> Vec<Entry> {
        let removed = self.pairs.keys().filter(|path| entry::find(&present, path).is_none());
        let removed: Vec<Entry> =
            removed.map(|path| Entry { path: path.clone(), ..Entry::default() }).collect();
        present.retain(|entry| self.pair(&entry.path).server != entry.stamp);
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
        let new = path.with_extension("new");
        fs::write(&new, bytes).and_then(|()| fs::rename(&new, path)).context("write", path)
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
        Ok(Self { received, boot, pairs: pairs.into_iter().collect(), ..header })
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
        link.flush()
    }
}
