//! What a seed draws: the file systems, a tree, and what a job has made of its copy.

use crate::disk::{Disk, Features, Id, ROOT};
use crate::machine::Process;
use crate::program::{parent, Action, Program};
use crate::tree::{is_within, join, resolve, Tree, MOUNT, OUTSIDE, TOP};
use holon_filetree::{Fs, Kind, Options};
use holon_simkit::Rng;
use std::collections::BTreeSet;

const SETUP: [Action; 13] = {
    use Action::{Directory, Extended, Fifo, File, Link, Symlink};
    [File, File, File, File, File, File, Directory, Directory, Symlink, Fifo, Link, Link, Extended]
};

const JOB: [Action; 21] = {
    use Action::*;
    [
        File, File, File, Directory, Symlink, Fifo, Remove, Remove, Append, Append, Append,
        Overwrite, Overwrite, Truncate, Zero, Mode, Extended, Move, Move, Swap, Link,
    ]
};

pub(crate) struct Scenario {
    pub(crate) seed: u64,
    /// The machine when the job left it.
    pub(crate) disk: Disk,
    pub(crate) uid: u32,
    pub(crate) features: Features,
    pub(crate) options: Options,
    pub(crate) base: Tree,
    pub(crate) outside: Tree,
    /// The job's copy. An inode of `base` has the same ID in it.
    pub(crate) wanted: Tree,
    /// The paths at which the two differ.
    pub(crate) changed: Vec<String>,
    /// The inodes of `base` whose content or attributes the job has changed in place.
    pub(crate) edited: BTreeSet<Id>,
    /// One of `changed` that the caller does not deliver.
    pub(crate) withheld: Option<String>,
    /// The tokens that the job has written.
    pub(crate) results: Vec<String>,
}

/// Returns a machine with a random top, some of whose files have links outside.
fn populate(rng: &mut Rng, features: Features, uid: u32) -> Disk {
    let mut disk = Disk::new(features, uid);
    let has_var = !rng.one_in(3);
    if has_var {
        disk.mount(ROOT, "var", Features::EXT4, uid);
    }
    let fs = Process::boot(disk, uid, 0, None).observer();
    let root = fs.root().expect("the root");
    for path in [TOP, OUTSIDE].into_iter().chain((!has_var).then_some("/var")) {
        fs.make_directory((&root, path[1..].as_ref())).expect("a directory");
    }
    if rng.one_in(6) {
        let top = resolve(&fs.disk(), TOP).expect("the top");
        fs.disk().mount(top, MOUNT, features, uid);
    }
    let mut program = Program::new('b', rng.draw());
    for _ in 0..rng.between(2, 9) {
        let tree = Tree::of(&fs.disk(), TOP);
        program.act(&fs, &tree, &SETUP, &[]);
    }
    let tree = Tree::of(&fs.disk(), TOP);
    for (path, node) in &tree.nodes {
        let can_link = features.links && !is_within(path, MOUNT);
        if node.stat.kind == Kind::File && can_link && rng.one_in(3) {
            let (from, to) = (join(TOP, path), join(OUTSIDE, &path.replace('/', "-")));
            let [from, to] = [&from, &to].map(|it| parent(&fs, it).expect("a parent"));
            fs.link((&from.0, from.1), (&to.0, to.1)).expect("a link");
        }
    }
    drop(root);
    let mut disk = fs.disk().clone();
    (0..disk.volumes.len()).for_each(|it| disk.sync_volume(it));
    disk
}

impl Scenario {
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let (ext4, xfs) = (Features::EXT4, Features::XFS);
        let features = rng.pick(&[ext4, ext4, ext4, xfs, Features::NFS, Features::EXFAT]);
        let uid = rng.pick(&[1000, 1000, 1000, 0]);
        let mut disk = populate(&mut rng, features, uid);
        let copy = Process::boot(disk.clone(), uid, 0, None).observer();
        let (base, outside) = (Tree::of(&disk, TOP), Tree::of(&disk, OUTSIDE));
        let (mut job, mut results) = (Program::new('j', rng.draw()), Vec::new());
        let mut wanted = base.clone();
        for _ in 0..rng.between(1, 4) {
            results.extend(job.act(&copy, &wanted, &JOB, &[]).and_then(|it| it.token));
            wanted = Tree::of(&copy.disk(), TOP);
        }
        // The job's time has passed here too.
        let end = copy.disk().tick();
        while disk.tick() < end {}

        let differs = |path: &&String| {
            base.version(path) != wanted.version(path)
                || !base.is_directory(path) && base.id(path) != wanted.id(path)
        };
        let paths: BTreeSet<_> = base.nodes.keys().chain(wanted.nodes.keys()).collect();
        let changed: Vec<_> = paths.into_iter().filter(differs).cloned().collect();
        let mut edited = BTreeSet::new();
        for old in base.nodes.values() {
            let mut new = wanted.nodes.values();
            edited.extend(
                new.find(|it| it.id == old.id && it.version != old.version).map(|it| it.id),
            );
        }
        let is_plain = |tree: &Tree, path: &str| {
            !tree.is_directory(path) && tree.id(path).is_none_or(|id| !edited.contains(&id))
        };
        let can_withhold = |path: &&String| {
            wanted.id(path).is_some() && is_plain(&base, path) && is_plain(&wanted, path)
        };
        let withheld = changed.iter().filter(can_withhold).find(|_| rng.one_in(6)).cloned();
        let mut options = if rng.coin() { Options::all_or_nothing() } else { Options::per_entry() };
        options.sets_aside &= !rng.one_in(3);
        options.append_min = rng.pick(&[1, u64::MAX]);
        options.keeps_whole = rng.one_in(4);
        Self {
            seed,
            disk,
            uid,
            features,
            options,
            base,
            outside,
            wanted,
            changed,
            edited,
            withheld,
            results,
        }
    }

    /// Whether the transaction writes to the inode of the user's that has this name.
    pub(crate) fn is_patched(&self, path: &str) -> bool {
        self.base.id(path).is_some_and(|it| self.edited.contains(&it))
            && self.features.links
            && !self.options.sets_aside
    }

    /// Whether a kept version can be a part, which only a restore makes whole.
    pub(crate) fn keeps_parts(&self) -> bool {
        self.options.append_min == 1 && !self.options.keeps_whole && !self.edited.is_empty()
    }

    /// Whether the job has changed in place an inode that has or had this name.
    pub(crate) fn is_edited(&self, path: &str) -> bool {
        [&self.base, &self.wanted]
            .iter()
            .filter_map(|it| it.id(path))
            .any(|it| self.edited.contains(&it))
    }
}

impl std::fmt::Debug for Scenario {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { uid, features, options, base, outside, wanted, withheld, .. } = self;
        let volumes = self.disk.volumes.len();
        writeln!(f, "user {uid}, {volumes} file systems, {features:?}\n{options:?}")?;
        write!(f, "old:\n{base:?}outside:\n{outside:?}new, without {withheld:?}:\n{wanted:?}")
    }
}
