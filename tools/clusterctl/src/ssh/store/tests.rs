//! Tests of a space and of the way to a lender, over socket pairs.

use super::failure::{Failure, Result};
use super::lender::{self, Lenders, Opening, Waiting};
use super::seal::Seal;
use super::space::Space;
use super::transfer::{download, upload};
use super::wire::{self, Outgoing, Request};
use crate::args::key::Grant;
use age::x25519::Identity;
use holon_api::frame::Connection;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::thread;
use tempfile::TempDir;

const QUOTA: u64 = 1 << 20;

fn pair() -> (Connection, Connection) {
    let (a, b) = UnixStream::pair().expect("a socket pair");
    (Connection::new(a), Connection::new(b))
}

fn space() -> (TempDir, Space) {
    let directory = tempfile::tempdir().expect("a directory");
    let space = Space::open(directory.path().into(), QUOTA).expect("opened");
    (directory, space)
}

/// Runs one operation, and waits until the space has finished it.
fn with<T>(space: &Space, user: impl FnOnce(&Connection) -> T) -> T {
    thread::scope(|scope| {
        let (near, far) = pair();
        scope.spawn(move || {
            wire::report(&far, wire::receive(&far).and_then(|it| space.execute(&far, it)));
        });
        user(&near)
    })
}

fn sample() -> (Vec<u8>, File) {
    let bytes: Vec<u8> = (0..=250).cycle().take(600_000).collect();
    let file = tempfile::tempfile().expect("a file");
    file.write_all_at(&bytes, 0).expect("written");
    (bytes, file)
}

fn begin(connection: &Connection, name: &str, len_max: u64) -> Result<()> {
    wire::ask(connection, Request::Put { name: name.into(), len_max })
}

fn is_empty(space: &Space) -> bool {
    space.list().is_ok_and(|it| it.copies.is_empty() && it.free_bytes == QUOTA)
}

#[test]
fn a_copy_is_stored_listed_fetched_and_removed() {
    let ((_directory, space), (bytes, file), key) = (space(), sample(), Identity::generate());
    let seal = Seal { identity: &key, name: "sim" };
    assert_eq!(with(&space, |it| upload(it, seal, &file).map(|it| it.bytes)), Ok(600_000));
    assert_eq!(with(&space, |it| begin(it, "sim", 1)), Err(Failure::Exists));
    assert!(matches!(with(&space, |it| begin(it, "b", 600_000)), Err(Failure::Full { .. })));
    assert_eq!(space.list().expect("listed").copies[0].name, "sim");
    let mut fetched = Vec::new();
    with(&space, |it| download(it, seal, &mut fetched)).expect("fetched");
    assert!(fetched == bytes);
    assert_eq!(with(&space, |it| wire::ask(it, Request::Remove { name: "sim".into() })), Ok(()));
    assert_eq!(with(&space, |it| download(it, seal, &mut fetched)), Err(Failure::Missing));
    assert!(is_empty(&space));
}

#[test]
fn an_upload_in_progress_holds_its_name_and_its_size() {
    let (_directory, space) = space();
    with(&space, |first| {
        begin(first, "a", QUOTA).expect("accepted");
        assert_eq!(with(&space, |it| begin(it, "a", 1)), Err(Failure::Exists));
        assert_eq!(with(&space, |it| begin(it, "b", 1)), Err(Failure::Full { needed: 1, free: 0 }));
    });
    assert!(is_empty(&space));
}

#[test]
fn an_oversized_upload_is_refused() {
    let (_directory, space) = space();
    assert!(matches!(with(&space, |it| begin(it, "a", u64::MAX)), Err(Failure::Full { .. })));
    let outcome = with(&space, |it| {
        begin(it, "a", 3)?;
        wire::send(it, (), b"four")?;
        wire::receive::<()>(it)
    });
    assert_eq!(outcome, Err(Failure::Protocol));
    assert!(is_empty(&space));
}

#[test]
fn an_upload_that_breaks_at_any_byte_leaves_nothing() {
    let ((directory, space), (near, far), mut stream) = (space(), pair(), Vec::new());
    wire::send(&near, (), b"data").and_then(|()| Outgoing(&near).finish()).expect("sent");
    drop(near);
    far.socket().read_to_end(&mut stream).expect("read");
    fs::write(directory.path().join("a.part"), "left by a crash").expect("written");
    for len in 0..=stream.len() {
        with(&space, |it| {
            begin(it, "a", 4).expect("accepted");
            it.socket().write_all(&stream[..len]).expect("sent");
        });
        assert_eq!(is_empty(&space), len < stream.len(), "cut at {len}");
    }
}

#[test]
fn a_broken_download_is_not_reported_as_an_altered_copy() {
    let ((near, far), key) = (pair(), Identity::generate());
    wire::send(&far, 100, &[]).and_then(|()| wire::send(&far, (), b"age")).expect("sent");
    far.socket().shutdown(Shutdown::Write).expect("closed");
    let seal = Seal { identity: &key, name: "sim" };
    assert_eq!(download(&near, seal, std::io::sink()), Err(Failure::Lost));
}

#[test]
fn a_name_cannot_leave_the_space() {
    let outer = tempfile::tempdir().expect("a directory");
    let space = Space::open(outer.path().join("space"), QUOTA).expect("opened");
    let absolute = outer.path().join("a").display().to_string();
    for name in ["", "../a", "a/../../b", ".lock", "a\0", absolute.as_str()] {
        for request in [
            Request::Put { name: name.into(), len_max: 1 },
            Request::Get { name: name.into() },
            Request::Remove { name: name.into() },
        ] {
            let outcome = with(&space, |it| wire::ask::<()>(it, request));
            assert!(matches!(outcome, Err(Failure::Name(_))), "{name:?}: {outcome:?}");
        }
    }
}

#[test]
fn a_key_reaches_only_what_its_role_allows() {
    let storer = Grant { store: Some(QUOTA), ..Grant::default() };
    let borrower = Grant { borrow: true, ..Grant::default() };
    for (grant, request) in [
        (&storer, Request::Lenders),
        (&storer, Request::Lender { name: "desk".into() }),
        (&borrower, Request::List),
    ] {
        let (near, far) = pair();
        wire::send(&near, request, &[]).expect("sent");
        super::serve(&far, grant).expect("served");
        assert_eq!(wire::receive::<()>(&near), Err(Failure::Denied));
    }
}

#[test]
fn a_lender_serves_callers_on_streams_that_it_opens() {
    let ((_directory, space), (bytes, file), key) = (space(), sample(), Identity::generate());
    let sockets = tempfile::tempdir().expect("a directory");
    let node = Arc::new((Lenders::open(sockets.path()).expect("opened"), Waiting::default()));
    let shared = node.clone();
    let open = move || -> Result<Connection> {
        let ((near, far), node) = (pair(), shared.clone());
        thread::spawn(move || node.0.serve(&far, Some("desk"), &node.1));
        Ok(near)
    };
    assert_eq!(node.0.connect("desk").err(), Some(Failure::Absent));
    let calls = open().expect("opened");
    assert_eq!(
        wire::ask::<String>(&calls, Opening::Offer { host: "pc".into() }),
        Ok("desk".into())
    );
    let offer = calls.socket().try_clone().expect("cloned");
    let lender = thread::spawn(move || lender::answer(&calls, &space, &open));

    let connect = || node.0.connect("desk").expect("connected");
    let (seal, mut fetched) = (Seal { identity: &key, name: "sim" }, Vec::new());
    let idle = connect();
    assert!(node.0.list().expect("listed")[0].connected);
    upload(&connect(), seal, &file).expect("stored");
    download(&connect(), seal, &mut fetched).expect("fetched");
    assert!(fetched == bytes);
    assert_eq!(wire::ask::<()>(&idle, Request::Lenders), Err(Failure::Denied));

    offer.shutdown(Shutdown::Write).expect("closed");
    lender.join().expect("no panic");
    assert!(!node.0.list().expect("listed")[0].connected);
}

#[test]
fn a_lender_gets_its_name_back_when_a_namesake_has_left() {
    let sockets = tempfile::tempdir().expect("a directory");
    let lenders = Arc::new(Lenders::open(sockets.path()).expect("opened"));
    let offer = || {
        let ((near, far), lenders) = (pair(), lenders.clone());
        let server = thread::spawn(move || lenders.serve(&far, None, &Waiting::default()));
        let name = wire::ask::<String>(&near, Opening::Offer { host: "pc".into() });
        assert_eq!(name, Ok("pc".into()));
        (near, server)
    };
    let ((first, _), (second, server)) = (offer(), offer());
    drop(second);
    assert_eq!(server.join().expect("no panic"), Err(Failure::Lost));
    // The socket's buffer holds far fewer heartbeats, so some of these are processed.
    let is_back = |_| wire::send(&first, (), &[]).is_ok() && lenders.connect("pc").is_ok();
    assert!((0..100_000).any(is_back));
    assert_eq!(wire::receive::<()>(&first), Ok(()));
}
