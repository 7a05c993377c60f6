//! Finds what has changed in the client's directory since the push, so that no build is left stale.
//!
//! A source that was edited meanwhile must end up newer than the results, and a file that was built
//! meanwhile older, because it was built from what they replace. The server dates the results at
//! the push, which suits the first case for `make`. The times alone do not tell the cases apart, so
//! a file counts as built only if its content or the Makefile says so.

use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use holon_filetree::names::{self, as_bytes, as_path};

use crate::entry::{find, Entry, Kind};
use crate::error::Result;
use crate::ignore::Ignore;
use crate::report::{Reason, Report};
use crate::scan;
use crate::times::{self, SECOND, STEP, TICK};
use crate::tree::Tree;

const MAKEFILES: [&str; 3] = ["GNUmakefile", "makefile", "Makefile"];
const NINJA_LOG: &[u8] = b".ninja_log";
/// ELF, archives, Java classes, WebAssembly and LLVM bitcode.
const COMPILED: [&[u8]; 5] = [b"\x7fELF", b"!<arch>", b"\xca\xfe\xba\xbe", b"\0asm", b"BC\xc0\xde"];
/// How many ignored entries are searched for a build, nearest to the top first.
const IGNORED_MAX: usize = 10_000;
/// How far the server's clock is believed to be ahead.
const SKEW_MAX: i64 = 3600 * SECOND;

pub(crate) struct Meanwhile<'a> {
    dir: &'a Path,
    tree: &'a Tree,
    /// The times of the push and of this scan.
    pushed: i64,
    scanned: i64,
    changed: Vec<Vec<u8>>,
    ignored: VecDeque<Vec<u8>>,
}

/// The files that are to get a new mtime, and that time.
#[derive(Default)]
pub(crate) struct Touches {
    pub(crate) paths: Vec<Vec<u8>>,
    pub(crate) time: i64,
}

impl<'a> Meanwhile<'a> {
    pub(crate) fn scan(
        dir: &'a Path,
        tree: &'a Tree,
        ignore: &Ignore,
        pushed: i64,
    ) -> Result<Self> {
        let (changed, ignored) = (Vec::new(), VecDeque::new());
        let mut found = Self { dir, tree, pushed, scanned: times::now(), changed, ignored };
        scan::walk(dir, &mut |entry| {
            let is_directory = entry.kind == Kind::Directory;
            if names::protected_prefix(names::split(&entry.path).1).is_some() {
                return Ok(false);
            }
            if ignore.matches(&entry.path, is_directory) {
                found.ignored.push_back(entry.path.clone());
                return Ok(false);
            }
            if entry.mtime > pushed && found.has_changed(&entry.path) {
                found.changed.push(entry.path.clone());
            }
            Ok(is_directory && scan::can_list(dir, entry))
        })?;
        found.changed.sort_unstable();
        Ok(found)
    }

    /// The margin leaves out the results of an earlier pull of this job, and the ctime a file that
    /// was dated in the future before.
    fn has_changed(&self, path: &[u8]) -> bool {
        let start = self.pushed.saturating_add(TICK);
        self.tree.metadata(path).ok().flatten().is_some_and(|meta| {
            meta.is_file()
                && times::modified(&meta) > start
                && (meta.ctime(), meta.ctime_nsec()) > times::to_pair(start)
        })
    }

    /// Dates the `results`, and returns the sources that must be newer than they are. `ended` is
    /// the end of the run on the server's clock.
    pub(crate) fn order(
        mut self,
        changes: &mut [Entry],
        results: &[usize],
        ended: i64,
        report: &mut Report,
    ) -> Touches {
        let targets = self.targets();
        let (built, edited): (Vec<_>, Vec<_>) = std::mem::take(&mut self.changed)
            .into_iter()
            .partition(|path| targets.contains(path) || self.is_compiled(path));
        let results = || results.iter().map(|at| &changes[*at]);
        let replacements = || results().filter(|it| it.stamp.is_version());
        let has_ninja = results().any(|it| names::split(&it.path).1 == NINJA_LOG);
        let is_late = replacements().next().is_some() && (!built.is_empty() || self.has_built());

        let doubtful = edited.iter().find(|it| !is_hidden(it) && find(changes, it).is_none());
        if let Some(path) = doubtful.filter(|_| !targets.is_empty()) {
            if let Some(input) = replacements().find(|it| self.may_be_input(&it.path)) {
                report.note_with(path, Reason::MaybeStale, as_path(&input.path).into());
            }
        }
        if is_late {
            let run = self.pushed..=self.pushed.saturating_add(SECOND);
            times::date_results(changes, run, self.scanned);
        }
        let mut time = times::now().max(self.scanned + STEP * (changes.len() as i64 + 1));
        // For some rules, Ninja compares a source with the time in its log, which is the server's.
        if has_ninja {
            time = ended.saturating_add(STEP).clamp(time, time + SKEW_MAX);
        }
        Touches { paths: if is_late || has_ninja { edited } else { Vec::new() }, time }
    }

    /// Whether something was built among the ignored files.
    fn has_built(&mut self) -> bool {
        for _ in 0..IGNORED_MAX {
            let Some(path) = self.ignored.pop_front() else { break };
            if self.tree.metadata(&path).ok().flatten().is_some_and(|meta| meta.is_dir()) {
                let children = fs::read_dir(self.dir.join(as_path(&path))).into_iter().flatten();
                let room = IGNORED_MAX.saturating_sub(self.ignored.len());
                let children = children.flatten().take(room);
                let below = |name| as_bytes(&as_path(&path).join(name)).to_vec();
                self.ignored.extend(children.map(|child| below(child.file_name())));
            } else if self.has_changed(&path) && self.is_compiled(&path) {
                return true;
            }
        }
        false
    }

    fn start_of(&self, path: &[u8], len: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let _ = self.tree.read(path).and_then(|(file, _)| file.take(len).read_to_end(&mut bytes));
        bytes
    }

    fn is_compiled(&self, path: &[u8]) -> bool {
        let start = self.start_of(path, 8);
        names::split(path).1 == NINJA_LOG || COMPILED.iter().any(|magic| start.starts_with(magic))
    }

    /// Whether a build could read this result, unlike a program or a log.
    fn may_be_input(&self, path: &[u8]) -> bool {
        let is_record = path.ends_with(b".d") || path.ends_with(b".log") || is_hidden(path);
        !is_record && !self.start_of(path, 1024).contains(&0)
    }

    /// The words before the colons of the rules in the top Makefile that have a recipe.
    fn targets(&self) -> BTreeSet<Vec<u8>> {
        let mut texts = MAKEFILES.iter().map(|name| self.start_of(name.as_bytes(), 1 << 20));
        let text = texts.find(|text| !text.is_empty()).unwrap_or_default();
        let text = String::from_utf8_lossy(&text).replace("\\\n", " ");
        let (mut lines, mut targets) = (text.lines().peekable(), BTreeSet::new());
        while let Some(line) = lines.next() {
            let Some((left, right)) = line.split_once(':') else { continue };
            let is_rule = !line.starts_with(['\t', '#']) && !left.contains('=');
            if is_rule
                && (right.contains(';') || lines.peek().is_some_and(|it| it.starts_with('\t')))
            {
                targets.extend(left.split_whitespace().map(Vec::from));
            }
        }
        targets
    }
}

fn is_hidden(path: &[u8]) -> bool {
    names::components(path).any(|name| name.starts_with(b"."))
}
