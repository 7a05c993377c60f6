//! The user, who works in the top at any moment, and remembers what must not be lost.

use crate::machine::Process;
use crate::program::{Action, Program};
use crate::scenario::Scenario;
use crate::tree::{is_within, Tree, TOP};

const ACTIONS: [Action; 13] = {
    use Action::{Append, Directory, File, Mode, Move, Overwrite, Remove, Symlink, Truncate};
    [
        File, File, File, Append, Append, Overwrite, Overwrite, Truncate, Remove, Directory,
        Symlink, Mode, Move,
    ]
};

/// Bytes that somebody has written and synced, and that the user has not destroyed since.
#[derive(Clone)]
pub(crate) struct Written {
    pub(crate) bytes: Vec<u8>,
    pub(crate) author: Author,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Author {
    /// They were in the top when the job left, or the user has worked there again.
    Earlier,
    Job,
    /// They are the user's latest change at this path, so a backup of them is not enough.
    User(String),
}

#[derive(Clone)]
pub(crate) struct User {
    program: Program,
    pub(crate) written: Vec<Written>,
    /// The paths at which the user has acted, in order.
    pub(crate) touched: Vec<String>,
    /// Those at which the user has acted since the first attempt began.
    contested: Vec<String>,
}

impl User {
    pub(crate) fn new(scenario: &Scenario, seed: u64) -> Self {
        let old =
            scenario.base.nodes.values().map(|it| (it.version.bytes.clone(), Author::Earlier));
        let new = scenario.results.iter().map(|it| (it.as_bytes().into(), Author::Job));
        let written = old.chain(new).map(|(bytes, author)| Written { bytes, author });
        let written = written.filter(|it| !it.bytes.is_empty()).collect();
        Self {
            program: Program::new('u', seed),
            written,
            touched: Vec::new(),
            contested: Vec::new(),
        }
    }

    pub(crate) fn reseed(&mut self, seed: u64) {
        self.program.rng = holon_simkit::Rng::new(seed);
    }

    /// Makes one change while a transaction runs or awaits recovery.
    pub(crate) fn interfere(&mut self, fs: &Process, scenario: &Scenario) {
        let since = self.touched.len();
        self.act(fs, &scenario.changed);
        let paths = &self.touched[since..];
        // Two changes of one file can fall on both sides of an exchange. They are then in two
        // inodes, of which only one can have the name.
        let is_repeated = |path: &str| {
            is_affected(scenario, paths, path) && is_affected(scenario, &self.contested, path)
        };
        for it in &mut self.written {
            if matches!(&it.author, Author::User(path) if is_repeated(path)) {
                it.author = Author::Earlier;
            }
        }
        self.contested.extend_from_slice(paths);
    }

    /// Makes one change, most often at one of the `preferred` paths.
    pub(crate) fn act(&mut self, fs: &Process, preferred: &[String]) {
        let fs = &fs.observer();
        let before = Tree::of(&fs.disk(), TOP);
        let Some(deed) = self.program.act(fs, &before, &ACTIONS, preferred) else { return };
        fs.trace(format_args!("USER {:?} {:?} {:?}", deed.action, deed.paths, deed.token));
        let after = Tree::of(&fs.disk(), TOP);
        let is_touched = |path: &str| deed.paths.iter().any(|it| is_within(path, it));
        let has = |tree: &Tree, bytes: &[u8]| {
            tree.nodes.iter().any(|(path, it)| is_touched(path) && it.version.contains(bytes))
        };
        self.written.retain(|it| has(&after, &it.bytes) || !has(&before, &it.bytes));
        for it in &mut self.written {
            // A transaction may have had the earlier change in its hands at this moment.
            if matches!(&it.author, Author::User(path) if is_touched(path)) {
                it.author = Author::Earlier;
            }
        }
        let author = Author::User(deed.paths[0].clone());
        self.written.extend(deed.token.map(|it| Written { bytes: it.into(), author }));
        self.touched.extend(deed.paths);
    }
}

/// Whether acting at the `touched` paths can have changed what is at `path`: directly, or through
/// another name of its old or its new inode.
pub(crate) fn is_affected(scenario: &Scenario, touched: &[String], path: &str) -> bool {
    let trees = [&scenario.base, &scenario.wanted];
    let is_touched = |path: &str| touched.iter().any(|it| is_within(path, it));
    let ids = trees.map(|it| it.id(path));
    let mut nodes = trees.iter().flat_map(|it| &it.nodes);
    !touched.is_empty()
        && (is_touched(path) || nodes.any(|(at, it)| ids.contains(&Some(it.id)) && is_touched(at)))
}
