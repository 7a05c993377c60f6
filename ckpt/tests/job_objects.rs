//! The descriptions that only the image of a whole job has.

mod common;

use ckpt::id::Pid;
use ckpt::image::{Reader, Record, Writer};
use ckpt::object::fd::hung_up::HungUp;
use ckpt::object::fd::inotify::{Inotify, Watch};
use ckpt::object::fd::pty::Slave;
use ckpt::object::fd::socket::End;
use ckpt::object::fd::unix::{Endpoint, Link, Socket, SOCK_DGRAM};
use ckpt::object::fd::{Fd, FileKind, Files};
use ckpt::Bytes;

const SOCK_STREAM: u32 = 1;

fn bytes(text: &str) -> Bytes {
    text.as_bytes().to_vec().into()
}

fn socket(socket_type: u32, link: Link, names: &[&str]) -> FileKind {
    let endpoint = |name: &&str| Endpoint {
        end: End {
            fd: 3,
            flags: 2,
            shutdown: 1,
            buffer_locks: 0,
            send_buffer: 8192,
            receive_buffer: 4096,
            send_timeout_ms: None,
            receive_timeout_ms: Some(5),
            owner: 0,
            signal: 0,
            unread: bytes("\x02\0\0\0hi"),
        },
        name: bytes(name),
        options: 9,
        peer_pid: Pid(7),
    };
    let ends = names.iter().map(endpoint).collect();
    FileKind::UnixSocket(Socket { socket_type, link, path: bytes("/tmp/s"), ends })
}

fn table(kind: FileKind) -> Files {
    Files { descriptions: vec![kind], fds: vec![Fd { fd: 3, group: 0, cloexec: false }] }
}

fn encoded(files: &Files) -> Option<Vec<u8>> {
    let mut out = Writer::new();
    files.encode(&mut out).ok().map(|()| out.into_bytes())
}

#[test]
fn they_round_trip_and_damage_yields_nothing_invalid() {
    let watches = vec![Watch { number: 2, mask: 0xfff, path: bytes("/") }];
    let kinds = [
        FileKind::HungUpTerminal(HungUp { flags: 2 }),
        FileKind::Inotify(Inotify { flags: 0, next_number: 4, watches, unread: bytes("") }),
        FileKind::PtyMaster(common::terminal(0, 5)),
        FileKind::PtySlave(Slave { flags: 2, number: 3 }),
        socket(SOCK_STREAM, Link::None, &[""]),
        socket(SOCK_STREAM, Link::Listener(5), &["s\0"]),
        socket(SOCK_STREAM, Link::Connection, &["s\0", ""]),
        socket(SOCK_STREAM, Link::Closed(bytes("\0s")), &[""]),
        socket(SOCK_DGRAM, Link::SendsTo(bytes("/dev/log")), &[""]),
    ];
    for files in kinds.map(table) {
        let image = encoded(&files).expect("valid");
        assert_eq!(Files::decode(&mut Reader::new(&image)), Ok(files));
        for at in 0..image.len() {
            assert!(Files::decode(&mut Reader::new(&image[..at])).is_err());
            let mut damaged = image.clone();
            damaged[at] ^= 3;
            if let Ok(files) = Files::decode(&mut Reader::new(&damaged)) {
                assert!(encoded(&files).is_some(), "{files:?}");
            }
        }
    }
}

#[test]
fn impossible_sockets_are_refused() {
    let kinds = [
        socket(SOCK_STREAM, Link::Connection, &[""]),
        socket(SOCK_STREAM, Link::SendsTo(bytes("/dev/log")), &[""]),
        socket(SOCK_DGRAM, Link::SendsTo(bytes("relative")), &[""]),
        socket(SOCK_DGRAM, Link::Connection, &["\0unbound", ""]),
        socket(SOCK_DGRAM, Link::Listener(1), &["s\0"]),
    ];
    for files in kinds.map(table) {
        assert_eq!(encoded(&files), None, "{files:?}");
    }
}
