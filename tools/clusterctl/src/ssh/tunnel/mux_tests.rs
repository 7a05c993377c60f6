//! Two ends of a connection, of which one may break the rules.

use super::mux::{Mux, CHUNK_LEN, DATA, OPEN, WINDOW};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::{mpsc, Arc};
use std::thread;

fn end(socket: UnixStream) -> (Arc<Mux>, mpsc::Receiver<UnixStream>) {
    let mux = Mux::new(socket.try_clone().expect("a duplicate"));
    let (shared, (sender, accepted)) = (mux.clone(), mpsc::channel());
    thread::spawn(move || {
        shared.run(&socket, |_, it| sender.send(it).map_err(io::Error::other));
        socket.shutdown(Shutdown::Both)
    });
    (mux, accepted)
}

fn ends() -> (Arc<Mux>, Arc<Mux>, mpsc::Receiver<UnixStream>) {
    let (a, b) = UnixStream::pair().expect("sockets");
    let ((client, _), (server, accepted)) = (end(a), end(b));
    (client, server, accepted)
}

fn read_all(mut socket: &UnixStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    socket.read_to_end(&mut bytes).expect("read");
    bytes
}

#[test]
fn a_stream_that_is_not_read_does_not_block_another() {
    let (client, _, accepted) = ends();
    let open = || (client.open(b"").expect("opened"), accepted.recv().expect("accepted"));
    let ((mut bulk, stalled), (mut asking, mut answering)) = (open(), open());
    let data: Vec<u8> = (0..251).cycle().take(3 * WINDOW).collect();
    bulk.write_all(&data[..WINDOW]).expect("written");
    let rest = data[WINDOW..].to_vec();
    thread::spawn(move || bulk.write_all(&rest));

    asking.write_all(b"question").and_then(|()| asking.shutdown(Shutdown::Write)).expect("sent");
    assert_eq!(read_all(&answering), b"question");
    answering.write_all(b"answer").expect("sent after a half-close");
    drop(answering);
    assert_eq!(read_all(&asking), b"answer");
    assert!(read_all(&stalled) == data);
}

#[test]
fn a_writer_learns_that_the_reader_has_gone() {
    let (client, _, accepted) = ends();
    let mut writer = client.open(b"").expect("opened");
    drop(accepted.recv().expect("accepted"));
    assert!(io::copy(&mut io::repeat(0), &mut writer).is_err());
}

#[test]
fn a_peer_that_exceeds_a_limit_is_disconnected() {
    for (kind, len, why) in [
        (DATA, CHUNK_LEN, "more data than was allowed"),
        (DATA, CHUNK_LEN + 1, "an oversized message"),
        (OPEN, 0, "an invalid message"),
        (0xff, 0, "an invalid message"),
    ] {
        let (client, server, _accepted) = ends();
        let _stream = client.open(b"").expect("opened");
        while client.send(kind, 1, len, &vec![0; len]).is_ok() {}
        assert_eq!(server.loss(), Some(&*format!("it has sent {why}")));
    }
}
