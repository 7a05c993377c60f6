//! The user, who works in the top at any moment, and remembers what must not be lost.

use crate::calls::Handle;
use crate::disk::Id;
use crate::machine::Process;
use crate::program::{parent, Action, Program};
use crate::scenario::Scenario;
use crate::tree::{is_within, join, Tree, TOP};
use holon_filetree::fs::Access;
use holon_filetree::{Fs, Kind};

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
    /// The same, through a descriptor that has been open during a transaction.
    Writer(String),
}

/// A file that a program has open, its path, and the length of `touched` at that time.
struct Writer(Handle, String, usize);

pub(crate) struct User {
    program: Program,
    pub(crate) written: Vec<Written>,
    /// The paths at which the user has acted, in order.
    pub(crate) touched: Vec<String>,
    /// Those at which the user has acted since the first attempt began.
    contested: Vec<String>,
    writer: Option<Writer>,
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
            writer: None,
        }
    }

    pub(crate) fn reseed(&mut self, seed: u64) {
        self.program.rng = holon_simkit::Rng::new(seed);
    }

    /// Makes one change while a transaction runs or awaits recovery.
    pub(crate) fn interfere(&mut self, fs: &Process, scenario: &Scenario) {
        let since = self.touched.len();
        let bytes = |id: Id| fs.disk().inodes[id].cached.bytes.clone();
        let patched = scenario.base.nodes.iter().filter(|it| scenario.is_patched(it.0));
        let before: Vec<_> = patched.map(|it| (it.1.id, bytes(it.1.id))).collect();
        let token = self.act(fs, &scenario.changed);
        for (id, earlier) in before.into_iter().filter(|it| bytes(it.0) != it.1) {
            // The user may have destroyed a part of a result whose rest is yet to be written.
            let new = scenario.wanted.nodes.values().find(|it| it.id == id);
            let is_result = |bytes: &[u8]| new.is_some_and(|it| it.version.contains(bytes));
            self.written.retain(|it| it.author != Author::Job || !is_result(&it.bytes));
            // No call both compares and writes, and writing a byte that is there leaves no trace.
            // The job's own write would have had the same effect.
            let (now, new) = (bytes(id), new.map_or(&[][..], |it| &it.version.bytes));
            let mut all = now.iter().zip(&earlier).zip(new).filter(|it| it.0 .1 != it.1);
            let is_hidden = now.len() == earlier.len()
                && all.all(|((now, earlier), new)| now == earlier || now == new);
            if is_hidden || fs.machine.overwritten.get() == Some(id) {
                self.written.retain(|it| Some(&it.bytes) != token.as_ref());
            }
        }
        self.contest(scenario, since);
    }

    /// Opens a file that the job has changed, unless one is open.
    pub(crate) fn open(&mut self, fs: &Process, scenario: &Scenario) {
        let (fs, tree) = (fs.observer(), Tree::of(&fs.disk(), TOP));
        let is_file = |it: &&String| tree.version(it).is_some_and(|it| it.kind == Kind::File);
        // The user may have taken away the name that the job has given it. After a race, the name
        // has the new version for a moment, and the outcome then reports a conflict.
        let is_left = |path: &&String| {
            let others = Vec::from_iter(self.touched.iter().filter(|it| it != path).cloned());
            !is_affected(scenario, &others, path) && !is_affected(scenario, &self.contested, path)
        };
        let paths: Vec<_> = scenario.changed.iter().filter(is_file).filter(is_left).collect();
        if paths.is_empty() || self.writer.is_some() {
            return;
        }
        let (path, since) = (self.program.rng.pick(&paths).clone(), self.touched.len());
        fs.trace(format_args!("USER opens {path:?}"));
        let absolute = join(TOP, &path);
        let file = parent(&fs, &absolute).and_then(|it| fs.open((&it.0, it.1), Access::Write));
        self.touched.push(path.clone());
        self.contest(scenario, since);
        self.writer = Some(Writer(file.expect("the file"), path, self.touched.len()));
    }

    /// Closes that file. If the program `is_alive`, it appends to it first. Returns whether it has.
    pub(crate) fn close(&mut self, fs: &Process, scenario: &Scenario, is_alive: bool) -> bool {
        let Some(Writer(file, path, since)) = self.writer.take() else { return false };
        if !is_alive || is_affected(scenario, &self.touched[since..], &path) {
            return false;
        }
        let (fs, bytes) = (fs.observer(), format!("<w{since}>").into_bytes());
        fs.trace(format_args!("USER appends to {file:?}"));
        fs.append(&file, &bytes).expect("appended");
        while fs.sync(&file).is_err() {}
        // A program that syncs its file also syncs the way to it.
        let mut disk = fs.disk();
        (0..disk.volumes.len()).for_each(|it| disk.sync_volume(it));
        drop(disk);
        self.touched.push(path.clone());
        self.written.push(Written { bytes, author: Author::Writer(path) });
        true
    }

    fn contest(&mut self, scenario: &Scenario, since: usize) {
        let paths = &self.touched[since..];
        // Two changes of one file can fall on both sides of an exchange. They are then in two
        // inodes, of which only one can have the name.
        let is_repeated = |path: &str| {
            is_affected(scenario, paths, path) && is_affected(scenario, &self.contested, path)
        };
        for it in &mut self.written {
            if matches!(&it.author, Author::User(path) | Author::Writer(path) if is_repeated(path))
            {
                it.author = Author::Earlier;
            }
        }
        self.contested.extend_from_slice(paths);
    }

    /// Makes one change, most often at one of the `preferred` paths. Returns what it has written.
    pub(crate) fn act(&mut self, fs: &Process, preferred: &[String]) -> Option<Vec<u8>> {
        let fs = &fs.observer();
        let before = Tree::of(&fs.disk(), TOP);
        let deed = self.program.act(fs, &before, &ACTIONS, preferred)?;
        fs.trace(format_args!("USER {:?} {:?} {:?}", deed.action, deed.paths, deed.token));
        let after = Tree::of(&fs.disk(), TOP);
        let is_touched = |path: &str| deed.paths.iter().any(|it| is_within(path, it));
        let has = |tree: &Tree, bytes: &[u8]| {
            tree.nodes.iter().any(|(path, it)| is_touched(path) && it.version.contains(bytes))
        };
        self.written.retain(|it| has(&after, &it.bytes) || !has(&before, &it.bytes));
        for it in &mut self.written {
            // A transaction may have had the earlier change in its hands at this moment.
            if matches!(&it.author, Author::User(path) | Author::Writer(path) if is_touched(path)) {
                it.author = Author::Earlier;
            }
        }
        let author = Author::User(deed.paths[0].clone());
        let token = deed.token.map(String::into_bytes);
        self.written.extend(token.clone().map(|bytes| Written { bytes, author }));
        self.touched.extend(deed.paths);
        token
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
