//! A caller of the library, like the daemon and the client: it recovers, merges and commits.
//!
//! It believes what it reads, and leaves out each entry that has its new version already.

use crate::disk::Id;
use crate::machine::Process;
use crate::scenario::Scenario;
use crate::tree::{Node, Tree, STORE, TOP};
use holon_filetree::{Attributes, Change, Expected, Kind, New, Origin, Outcome, Result};
use holon_filetree::{Staged, Store, Transaction};
use holon_simkit::Rng;
use std::collections::BTreeMap;
use std::path::Path;

/// Opens the store, and finishes what earlier attempts have left.
pub(crate) fn recover(fs: &Process) -> Result<Store<Process>> {
    fs.trace(format_args!("RECOVER"));
    let store = Store::open(fs.clone(), Path::new(STORE))?;
    for recovered in store.recover(Some(Path::new(TOP)))? {
        fs.trace(format_args!("RECOVERED {:?}", recovered.result));
        drop(recovered.result?);
    }
    Ok(store)
}

/// Makes one attempt to deliver the job's results.
pub(crate) fn deliver(fs: &Process, scenario: &Scenario) -> Result<Outcome> {
    let store = recover(fs)?;
    let current = Tree::of(&fs.disk(), TOP);
    fs.trace(format_args!("BEGIN\n{current:?}"));
    let origin = Origin { top: TOP.into(), job: Some(1), label: "test".into() };
    let transaction = Transaction::begin(&store, origin, scenario.options)?;
    let rng = Rng::new(scenario.seed);
    let mut caller = Caller { scenario, current, transaction, rng, made: BTreeMap::new() };
    match caller.stage() {
        Ok(changes) => {
            changes.iter().for_each(|it| fs.trace(format_args!("CHANGE {it:?}")));
            caller.transaction.commit(changes)
        }
        Err(error) if fs.machine.rng.borrow_mut().one_in(4) => Err(error),
        Err(error) => caller.transaction.abort().and(Err(error)),
    }
}

struct Caller<'a> {
    scenario: &'a Scenario,
    current: Tree,
    transaction: Transaction<Process>,
    rng: Rng,
    /// What a further name of an inode of the job's copy is to be.
    made: BTreeMap<Id, New>,
}

impl Caller<'_> {
    fn stage(&mut self) -> Result<Vec<Change>> {
        let Scenario { base, wanted, changed, withheld, .. } = self.scenario;
        let mut changes = Vec::new();
        for path in changed {
            if withheld.as_ref() == Some(path) {
                self.transaction.withhold(path.into());
                continue;
            }
            let (found, node) = (self.current.nodes.get(path), wanted.nodes.get(path));
            let version = self.current.version(path);
            let is_old = found.is_some_and(|it| !it.stat.is_directory())
                && self.current.id(path) == base.id(path)
                && base.id(path) != wanted.id(path);
            if version == wanted.version(path) && !is_old {
                continue;
            }
            let expected = match found.map(|it| it.stat) {
                stat if version == base.version(path) => stat.into(),
                _ => Expected::Conflict,
            };
            let new = node.map_or(Ok(New::Removed), |it| self.prepare(path, it))?;
            let attributes = node.map_or_else(Attributes::default, |it| Attributes {
                modified: it.version.modified,
                extended: Some(it.version.extended.clone()),
                owner: self.rng.coin().then_some((it.stat.uid, it.stat.gid)),
                ..Attributes::with_mode(it.version.mode)
            });
            changes.insert(
                self.rng.index(changes.len() + 1),
                Change { path: path.into(), expected, new, attributes },
            );
        }
        Ok(changes)
    }

    /// Finds a name at which the user has left the original of one of the job's inodes alone.
    fn original(&self, id: Id, preferred: &str) -> Option<(String, Node)> {
        let base = &self.scenario.base;
        let is_intact = |(path, it): &(&String, &Node)| {
            it.id == id && base.id(path) == Some(id) && base.version(path) == Some(&it.version)
        };
        let intact = self.current.nodes.iter().filter(is_intact);
        intact.max_by_key(|it| it.0 == preferred).map(|(path, it)| (path.clone(), it.clone()))
    }

    fn prepare(&mut self, path: &str, node: &Node) -> Result<New> {
        if let Some(new) = self.made.get(&node.id) {
            return Ok(new.clone());
        }
        let bytes = &node.version.bytes;
        let new = match (node.stat.kind, self.original(node.id, path)) {
            (Kind::Directory, Some((from, _))) if from == path && self.rng.coin() => New::Same,
            (Kind::Directory, _) => New::Directory,
            (_, Some((from, old))) if old.version.bytes == *bytes => {
                return Ok(if from == path {
                    New::Same
                } else {
                    New::Existing(from.into(), old.stat)
                });
            }
            (Kind::File, Some((from, old))) => {
                let staged = self.transaction.edit(Path::new(&from), &old.stat)?;
                self.fill(staged, &old.version.bytes, bytes)?
            }
            (Kind::File, None) => {
                let seed = self.current.nodes.get(path).cloned();
                let is_readable =
                    |it: &Node| it.stat.kind == Kind::File && it.stat.mode & 0o400 != 0;
                let (path, seed) =
                    (Path::new(path), seed.filter(|it| is_readable(it) && self.rng.coin()));
                let staged = match &seed {
                    Some(it) => self.transaction.create_from(path, path, &it.stat)?,
                    None => self.transaction.create(path)?,
                };
                self.fill(staged, seed.as_ref().map_or(&[], |it| &it.version.bytes), bytes)?
            }
            (Kind::Symlink, _) => New::Symlink(holon_filetree::names::as_path(bytes).into()),
            (Kind::Special(kind, device), _) => New::Special(kind, device),
        };
        let further =
            if node.stat.kind == Kind::File { new.clone() } else { New::LinkTo(path.into()) };
        self.made.insert(node.id, further);
        Ok(new)
    }

    /// Sends the blocks that differ, in any order, and at times after an earlier pass.
    fn fill(&mut self, staged: Staged, old: &[u8], new: &[u8]) -> Result<New> {
        let kept = old.len().min(new.len());
        let differs = |at: &usize| old.get(*at) != new.get(*at);
        let start = (0..kept).find(differs).unwrap_or(kept);
        let end = (start..new.len()).rfind(differs).map_or(start, |at| at + 1);
        let middle = start + self.rng.index(end - start + 1);
        if self.rng.one_in(4) {
            self.transaction.write(staged, start as u64, &vec![b'?'; end - start])?;
            self.transaction.sync()?;
        }
        let mut blocks = [start..middle, middle..end];
        blocks.rotate_left(self.rng.index(2));
        for block in blocks.into_iter().filter(|it| !it.is_empty()) {
            let (offset, bytes) = (block.start as u64, &new[block]);
            if bytes.iter().all(|it| *it == 0) {
                self.transaction.zero(staged, offset, bytes.len() as u64)?;
            } else {
                self.transaction.write(staged, offset, bytes)?;
            }
        }
        self.transaction.set_len(staged, new.len() as u64)?;
        Ok(New::File(staged))
    }
}
