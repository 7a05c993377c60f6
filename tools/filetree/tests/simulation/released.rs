//! Recovers what release 0.3.0 has left when it was killed before each of its calls in turn.
//!
//! Records name inodes, so only a simulated machine can resume them. A sample has the inodes that
//! have changed since the last `stop`, one on each line: the index, `d` or `f`, the file system,
//! the number, the birth time, mtime and ctime in ticks, the mode, and the entries or the bytes.

use crate::caller::recover;
use crate::disk::{Disk, Features, Meta, State, ROOT};
use crate::machine::{Fault, Process};
use crate::tree::{Tree, STORE, TOP};
use holon_filetree::{Identity, Kind};
use std::collections::{BTreeMap, BTreeSet};

const UID: u32 = 1000;
const OLD: [(&str, &str); 6] = [
    ("edited", "old text"),
    ("from", "renamed"),
    ("link", "old text"),
    ("log", "the first line\n"),
    ("removed", "input"),
    ("replaced", "before"),
];
const NEW: [(&str, &str); 5] = [
    ("edited", "new text, longer"),
    ("link", "new text, longer"),
    ("log", "the first line\nanother\n"),
    ("replaced", "after"),
    ("to", "renamed"),
];
const KEPT: [(&str, &str); 3] =
    [("edited", "old text"), ("removed", "input"), ("replaced", "before")];

fn load(disk: &mut Disk, line: &str) {
    let words: Vec<_> = line.split(' ').collect();
    let number = |at: usize| words[at].parse::<u64>().expect("a number");
    let time = |at| if number(at) == 0 { (0, 0) } else { Disk::time_of(number(at)) };
    let (modified, changed, mode) = (time(5), time(6), number(7) as u32);
    let meta = Meta { mode, uid: UID, gid: UID, modified, changed, extended: Vec::new() };
    let mut state = State { meta, ..State::default() };
    for word in &words[8..] {
        let byte = |at: usize| u8::from_str_radix(&word[at..at + 2], 16).expect("a byte");
        match word.split_once('=') {
            Some((name, id)) => {
                state.entries.push((std::ffi::OsStr::new(name).into(), id.parse().expect("an ID")));
            }
            None => state.bytes.extend((0..word.len()).step_by(2).map(byte)),
        }
    }
    let kind = if words[1] == "d" { Kind::Directory } else { Kind::File };
    let identity = Identity { number: number(3), born: time(4) };
    disk.load(number(0) as usize, (number(2) as usize, identity, kind), state);
}

fn texts(tree: &Tree) -> Vec<(&str, &str)> {
    let files = tree.nodes.iter().filter(|it| it.1.stat.kind == Kind::File);
    files.map(|(at, it)| (&**at, str::from_utf8(&it.version.bytes).expect("text"))).collect()
}

/// Returns the phase that the release had recorded, if its commit had begun.
fn check(disk: &Disk, first: &Tree, cut: usize) -> Option<u8> {
    let fs = Process::boot(disk.clone(), UID, cut as u64, None);
    fs.cut_power();
    let records = Tree::of(&fs.disk(), STORE);
    let record = |name: &str| records.nodes.iter().find(|it| it.0.ends_with(name));
    let phase = record("/progress").map(|it| {
        it.1.version.bytes.strip_prefix(b"holon-filetree 1\n").expect("the released format")[0]
    });
    fs.with_faults(&[(Fault::PowerCut, cut)], Box::new(|_| ()), || drop(recover(&fs)));
    let store = recover(&fs).expect("recovered");
    let top = Tree::of(&fs.disk(), TOP);
    assert!(top.hidden.is_empty(), "{:?}", top.hidden);
    let listed = store.list().expect("listed");
    if phase.is_none() && record("/files").is_none() {
        assert_eq!((texts(&top), listed), (OLD.into(), Vec::new()));
        return None;
    }
    assert_eq!(texts(&top), NEW, "phase {phase:?}, cut {cut}");
    let names = [("edited", "edited"), ("link", "edited"), ("log", "log"), ("to", "from")];
    assert_eq!(names.map(|it| top.id(it.0)), names.map(|it| first.id(it.1)));
    let [kept] = &listed[..] else { panic!("{listed:?}") };
    assert!(store.restore(&kept.id, TOP.as_ref(), &[], true).expect("restored").is_complete());
    let top = Tree::of(&fs.disk(), TOP);
    let restored = BTreeMap::from_iter(texts(&top));
    assert_eq!((KEPT.map(|it| (it.0, restored[it.0])), kept.files), (KEPT, 3));
    phase
}

#[test]
fn a_transaction_of_the_previous_release_is_completed_from_every_phase() {
    for (features, sample) in [
        (Features::EXT4, include_str!("released/0.3.0-ext4.txt")),
        (Features::NFS, include_str!("released/0.3.0-nfs.txt")),
    ] {
        let (mut disk, mut first, mut phases) = (Disk::new(features, UID), None, BTreeSet::new());
        disk.mount(ROOT, "var", Features::EXT4, UID);
        for stop in sample.split_terminator("stop\n") {
            stop.lines().for_each(|line| load(&mut disk, line));
            let first = first.get_or_insert_with(|| Tree::of(&disk, TOP));
            phases.extend((0..60).step_by(3).chain([usize::MAX]).map(|it| check(&disk, first, it)));
        }
        assert_eq!(Vec::from_iter(phases), [None, Some(0), Some(1), Some(2), Some(3), Some(4)]);
    }
}
