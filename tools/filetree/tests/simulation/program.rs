//! Random changes to the top, as a job or the user makes them.

use crate::calls::Handle;
use crate::machine::Process;
use crate::tree::{is_within, join, resolve, Tree, MOUNT, TOP};
use holon_filetree::fs::{Access, Rename};
use holon_filetree::{Fs, Kind};
use holon_simkit::Rng;
use std::ffi::OsStr;
use std::io::Result;

const FIFO: u32 = 0o010_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Like the next three, it replaces whatever is at the path.
    File,
    Directory,
    Symlink,
    Fifo,
    Remove,
    Append,
    Overwrite,
    Truncate,
    Zero,
    Mode,
    Extended,
    Move,
    Swap,
    Link,
}

/// A change that was made and synced.
#[derive(Debug)]
pub(crate) struct Deed {
    pub(crate) action: Action,
    pub(crate) paths: Vec<String>,
    /// The bytes that it has written, which occur nowhere else.
    pub(crate) token: Option<String>,
}

#[derive(Clone)]
pub(crate) struct Program {
    pub(crate) rng: Rng,
    /// Tells its tokens from those of other programs.
    letter: char,
    tokens: u32,
}

/// Opens the parent of an absolute path.
pub(crate) fn parent<'a>(fs: &Process, path: &'a str) -> Result<(Handle, &'a OsStr)> {
    let (parents, name) = path.trim_end_matches('/').rsplit_once('/').expect("an absolute path");
    let open = |at: Handle, name: &str| fs.open((&at, name.as_ref()), Access::Path);
    Ok((parents.split('/').skip(1).try_fold(fs.root()?, open)?, name.as_ref()))
}

fn remove(fs: &Process, tree: &Tree, outer: &str) -> Result<()> {
    for (path, node) in tree.nodes.iter().rev().filter(|it| is_within(it.0, outer)) {
        let path = join(TOP, path);
        let (directory, name) = parent(fs, &path)?;
        match node.stat.kind {
            Kind::Directory => fs.remove_directory((&directory, name))?,
            _ => fs.unlink((&directory, name))?,
        }
    }
    Ok(())
}

impl Program {
    pub(crate) fn new(letter: char, seed: u64) -> Self {
        Self { rng: Rng::new(seed), letter, tokens: 0 }
    }

    /// Returns a path in an existing directory. Something may be there.
    fn any_path(&mut self, tree: &Tree) -> String {
        let is_parent = |it: &&String| tree.is_directory(it) && it.len() < 4;
        let parents: Vec<_> = tree.nodes.keys().filter(is_parent).collect();
        join(self.rng.pick::<&String>(&parents), self.rng.pick(&["a", "b", "c", "d"]))
    }

    fn choose_path(&mut self, tree: &Tree, action: Action, preferred: &[String]) -> Option<String> {
        use Action::{Directory, Fifo, File, Mode, Move, Remove, Swap, Symlink};
        let creates = matches!(action, File | Directory | Symlink | Fifo);
        let fits = |path: &&String| match tree.version(path).map(|it| it.kind) {
            None => creates,
            Some(Kind::Symlink) if action == Mode => false,
            Some(Kind::Directory) if matches!(action, Mode | Action::Extended) => true,
            _ if path.is_empty() || *path == MOUNT => false,
            Some(kind) => {
                creates
                    || kind == Kind::File
                    || matches!(action, Remove | Mode | Move | Swap)
                    || action == Action::Link && kind != Kind::Directory
            }
        };
        let mut paths: Vec<_> = preferred.iter().filter(fits).collect();
        if paths.is_empty() || self.rng.one_in(5) {
            if creates {
                return Some(self.any_path(tree));
            }
            paths = tree.nodes.keys().filter(fits).collect();
        }
        (!paths.is_empty()).then(|| self.rng.pick(&paths).clone())
    }

    /// Does one of `actions` to `tree`, which is the top as it is now, most often at one of the
    /// `preferred` paths.
    pub(crate) fn act(
        &mut self,
        fs: &Process,
        tree: &Tree,
        actions: &[Action],
        preferred: &[String],
    ) -> Option<Deed> {
        let action = self.rng.pick(actions);
        let mut paths = vec![self.choose_path(tree, action, preferred)?];
        if matches!(action, Action::Move | Action::Swap | Action::Link) {
            paths.push(self.any_path(tree));
        }
        self.tokens += 1;
        let token = format!("<{}{}{}>", self.letter, self.tokens, &"......"[self.rng.index(7)..]);
        let writes = [Action::File, Action::Symlink, Action::Append, Action::Overwrite];
        let is_done = self.perform(fs, tree, action, &paths, token.as_bytes()).is_ok();
        let mut disk = fs.disk();
        for path in paths.iter().map(|it| join(TOP, it) + "/") {
            for (end, _) in path.match_indices('/') {
                resolve(&disk, &path[..end]).into_iter().for_each(|id| disk.sync(id));
            }
        }
        Some(Deed { action, paths, token: (is_done && writes.contains(&action)).then_some(token) })
    }

    fn perform(
        &mut self,
        fs: &Process,
        tree: &Tree,
        action: Action,
        paths: &[String],
        token: &[u8],
    ) -> Result<()> {
        let (first, last) = (join(TOP, &paths[0]), join(TOP, &paths[paths.len() - 1]));
        let (from, to) = (parent(fs, &first)?, parent(fs, &last)?);
        let (at, to) = ((&from.0, from.1), (&to.0, to.1));
        let len = tree.version(&paths[0]).map_or(0, |it| it.bytes.len() as u64);
        let offset = self.rng.below(len + 1);
        if matches!(action, Action::File | Action::Directory | Action::Symlink | Action::Fifo) {
            remove(fs, tree, &paths[0])?;
        }
        match action {
            Action::File => {
                let file = fs.open(at, Access::Create)?;
                fs.write(&file, self.rng.pick(&[0, 0, 0, 9]), token)?;
                fs.set_mode(&file, self.rng.pick(&[0o644, 0o644, 0o755, 0o444]))
            }
            Action::Directory => {
                fs.make_directory(at)?;
                fs.set_mode(&fs.open(at, Access::Path)?, self.rng.pick(&[0o755, 0o755, 0o555]))
            }
            Action::Symlink => fs.make_symlink(at, holon_filetree::names::as_path(token)),
            Action::Fifo => fs.make_special(at, FIFO, 0),
            Action::Remove => remove(fs, tree, &paths[0]),
            Action::Append => fs.append(&fs.open(at, Access::Write)?, token),
            Action::Overwrite => fs.write(&fs.open(at, Access::Write)?, offset, token),
            Action::Truncate => fs.set_len(&fs.open(at, Access::Write)?, self.rng.below(len + 6)),
            Action::Zero => fs.write(&fs.open(at, Access::Write)?, offset, &[0; 5]),
            Action::Mode => {
                let is_directory = tree.is_directory(&paths[0]);
                let modes = if is_directory { [0o700, 0o750, 0o555] } else { [0o640, 0o400, 0] };
                fs.set_mode(&fs.open(at, Access::Path)?, self.rng.pick(&modes))
            }
            Action::Extended => {
                let value = [self.rng.byte()];
                let value = (!self.rng.one_in(4)).then_some(&value[..]);
                fs.set_extended(&fs.open(at, Access::Path)?, "user.a".as_ref(), value)
            }
            Action::Move => fs.rename(at, to, Rename::Replace),
            Action::Swap => fs.rename(at, to, Rename::Exchange),
            Action::Link => fs.link(at, to),
        }
    }
}
