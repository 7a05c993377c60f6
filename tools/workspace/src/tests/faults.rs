//! Streams that are cut, damaged or malicious.

use std::io;
use std::os::unix::fs::symlink;

use super::rig::{notes, snapshot, write, Rig};
use crate::content::{DATA, END};
use crate::entry::{self, Entry, Kind};
use crate::error::Result;
use crate::report::Reason;
use crate::tree::Tree;
use crate::{origin, pull, push, Error, Link, Report};

pub(super) fn encode(script: impl FnOnce(&mut Link<'_>) -> Result<()>) -> Vec<u8> {
    let (mut input, mut bytes) = (io::empty(), Vec::<u8>::new());
    let mut link = Link::new(&mut input, &mut bytes);
    script(&mut link).and_then(|()| link.flush()).expect("encode");
    bytes
}

pub(super) fn file(path: &str) -> Entry {
    Entry { path: path.into(), kind: Kind::File, mode: 0o644, size: 4, ..Entry::default() }
}

/// Writes a listing and its files, in many frames so that a cut can fall between any two steps.
fn put_files(link: &mut Link<'_>, entries: &[Entry]) -> Result<()> {
    entry::put_listing(link, entries)?;
    for _ in entries.iter().filter(|entry| entry.kind == Kind::File) {
        link.flush()?;
        link.put(DATA)?;
        link.put_bytes(b"peer")?;
        link.flush()?;
        link.put(END)?;
    }
    Ok(())
}

/// The stream of a server of release 0.2.0.
pub(super) fn from_server(rig: &Rig, changes: &[Entry]) -> Vec<u8> {
    encode(|link| {
        link.put_version()?;
        link.put(origin::key(&rig.local))?;
        link.put(0)?;
        put_files(link, changes)
    })
}

fn from_client(rig: &Rig, name: &str, listing: &[Entry]) -> Vec<u8> {
    encode(|link| {
        link.put_version()?;
        link.put(origin::key(&rig.local))?;
        link.put_bytes(name.as_bytes())?;
        link.put(0)?;
        put_files(link, listing)
    })
}

fn to_client(rig: &Rig, mut stream: &[u8]) -> Result<Report> {
    pull(&rig.local, &rig.state(), Link::new(&mut stream, &mut io::sink()))
}

fn to_server(rig: &Rig, mut stream: &[u8]) -> Result<()> {
    rig.server.receive(Link::new(&mut stream, &mut io::sink())).map(drop)
}

/// The errors with which the client and the server answer these entries.
fn refusals(rig: &Rig, entries: &[Entry]) -> [Error; 2] {
    let client = to_client(rig, &from_server(rig, entries)).expect_err("client");
    [client, to_server(rig, &from_client(rig, "project", entries)).expect_err("server")]
}

#[test]
fn a_pull_that_is_cut_at_any_byte_changes_nothing() {
    let rig = Rig::new(&["a", "b"]);
    let tree = Tree::open(&rig.local).expect("open");
    let removed = Entry { kind: Kind::Removed, stamp: tree.stamp(b"a"), ..file("a") };
    let changed = Entry { stamp: tree.stamp(b"b"), ..file("b") };
    let directory = Entry { kind: Kind::Directory, mode: 0o755, ..file("c") };
    let stream = from_server(&rig, &[removed, changed, directory, file("c/d")]);
    let before = snapshot(&rig.local);
    for cut in 0..stream.len() {
        assert!(matches!(to_client(&rig, &stream[..cut]), Err(Error::Connection(_))), "{cut}");
        assert_eq!(snapshot(&rig.local), before, "{cut}");
    }
    // A server that has missed the confirmation sends the same again.
    for removed in [1, 0] {
        let report = to_client(&rig, &stream).expect("pull");
        assert_eq!((report.removed.len(), report.notes.len()), (removed, 0));
        assert_eq!([rig.read("b"), rig.read("c/d")], ["peer"; 2]);
    }
}

#[test]
fn a_push_that_is_cut_at_any_byte_is_repaired_by_the_next() {
    let rig = Rig::new(&["a", "b/c"]);
    let stream = from_client(&rig, "project", &[file("a"), file("b")]);
    for cut in 0..stream.len() {
        assert!(matches!(to_server(&rig, &stream[..cut]), Err(Error::Connection(_))), "{cut}");
        assert_eq!(snapshot(&rig.push().1.path()), snapshot(&rig.local), "{cut}");
    }
}

#[test]
fn damage_to_any_byte_spares_other_files() {
    let rig = Rig::new(&["b"]);
    let entries = [file("..."), Entry { kind: Kind::Symlink(b"./b".to_vec()), ..file("c") }];
    let damaged = |stream: Vec<u8>| {
        (0..stream.len() * 8).map(move |bit| {
            let mut copy = stream.clone();
            copy[bit / 8] ^= 1 << (bit % 8);
            copy
        })
    };
    for stream in damaged(from_server(&rig, &entries)) {
        let _ = to_client(&rig, &stream);
    }
    for stream in damaged(from_client(&rig, "project", &entries)) {
        let _ = to_server(&rig, &stream);
    }
    assert_eq!(rig.read("b"), "b");
    assert_eq!(rig.top.path().read_dir().expect("list").count(), 3);
}

#[test]
fn paths_outside_the_directory_are_refused() {
    let rig = Rig::new(&[]);
    let absolute = rig.top.path().join("x");
    for path in ["../x", "a/../../x", "", ".", "a//b", "a\0", absolute.to_str().expect("UTF-8")] {
        let errors = refusals(&rig, &[file(path)]);
        assert!(matches!(errors, [Error::Outside(_), Error::Outside(_)]), "{errors:?}");
        assert!(matches!(to_server(&rig, &from_client(&rig, path, &[])), Err(Error::Outside(_))));
    }
    assert!(!absolute.exists());
}

#[test]
fn nothing_is_written_through_a_link() {
    let rig = Rig::new(&[]);
    write(rig.top.path(), "outside/x", "secret");
    symlink("../outside", rig.local.join("dir")).expect("link");
    symlink("../outside/x", rig.local.join("file")).expect("link");
    let before = snapshot(&rig.top.path().join("outside"));
    let stream = from_server(&rig, &[file("dir/new"), file("dir/x"), file("file")]);
    assert_eq!(to_client(&rig, &stream).expect("pull").notes.len(), 3);
    assert_eq!(snapshot(&rig.top.path().join("outside")), before);

    let listing = [Entry { kind: Kind::Symlink(b".".to_vec()), ..file("a") }, file("a/b")];
    let refused = to_server(&rig, &from_client(&rig, "project", &listing));
    assert!(matches!(refused, Err(Error::Outside(_))));
}

#[test]
fn oversized_streams_are_refused() {
    let rig = Rig::new(&[]);
    let errors = refusals(&rig, &["a", "b"].map(|name| Entry { size: 1 << 63, ..file(name) }));
    assert!(matches!(errors, [Error::TooLarge(_), Error::TooLarge(_)]), "{errors:?}");
    let errors = refusals(&rig, &[file(&["a"; 200].join("/"))]);
    assert!(matches!(errors, [Error::TooMany, Error::TooMany]), "{errors:?}");
    assert!(matches!(to_client(&rig, &[0xff; 4]), Err(Error::Malformed(_))));
    assert!(snapshot(&rig.local).is_empty());
}

#[test]
fn set_id_files_are_refused_with_an_escaped_name() {
    let rig = Rig::new(&[]);
    let entries = [Entry { mode: 0o2755, ..file("\x1b[2J") }];
    let report = to_client(&rig, &from_server(&rig, &entries)).expect("pull");
    assert_eq!(notes(&report), [("\x1b[2J", Reason::SetId)]);
    assert!(!report.notes[0].to_string().contains('\x1b'));
    let refused = to_server(&rig, &from_client(&rig, "project", &entries));
    assert!(matches!(refused, Err(Error::Malformed(_))));
}

#[test]
fn a_server_can_request_only_listed_files() {
    let rig = Rig::new(&["file"]);
    symlink("file", rig.local.join("link")).expect("link");
    for position in [1, 2] {
        let stream = encode(|link| [1, position, 0].into_iter().try_for_each(|n| link.put(n)));
        let pushed =
            push(&rig.local, &rig.state(), Link::new(&mut stream.as_slice(), &mut io::sink()));
        assert!(matches!(pushed, Err(Error::Malformed(_))), "{pushed:?}");
    }
}
