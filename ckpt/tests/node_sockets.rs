//! The sockets that a job has in the node's network.

mod common;

use std::net::IpAddr;

use ckpt::image::{Reader, Record, Writer};
use ckpt::object::fd::inet::{Inet, Role, STATE_LEN};
use ckpt::object::fd::node_socket::{Connection, End, Holder, NodeSocket, Place, Set, Source};
use ckpt::object::fd::{Fd, FileKind, Files};
use ckpt::FreezeImage;
use holon_simkit::Rng;

// The offsets in `struct kpi_inet`.
const LOCAL: usize = 0;
const PEER: usize = 16;
const PROTOCOL: usize = 38;
const STATE: usize = 48;
const ERROR: usize = 60;
const LOCKS: usize = 68;
const SEND_SEQ: usize = 84;
const RECEIVE_SEQ: usize = 88;
const HAS_FIN: usize = 96;
const LOOPBACK: u32 = u32::from_le_bytes([127, 0, 0, 1]);

fn socket(ports: [u16; 2], fields: &[(usize, u32)], unread: &str, unsent: &str) -> Inet {
    let mut state = vec![0; STATE_LEN];
    state[32..36].copy_from_slice(ports.map(u16::to_be_bytes).as_flattened());
    (state[36], state[38]) = (2, 6);
    for (at, value) in [(LOCAL, LOOPBACK), (PEER, LOOPBACK), (STATE, 1)].iter().chain(fields) {
        state[*at..at + 4].copy_from_slice(&value.to_le_bytes());
    }
    let [unread, unsent] = [unread, unsent].map(|it| it.as_bytes().to_vec().into());
    Inet { flags: 0, state: state.into(), unread, unsent, ..Inet::default() }
}

fn open(socket: Inet) -> End {
    End { socket, holder: Holder::Process }
}

/// What the sender still has to send once it is joined with a receiver in this state.
fn remainder(send_seq: u32, unsent: &str, receiver: &[(usize, u32)]) -> Option<Vec<u8>> {
    let sender = socket([5000, 6000], &[(SEND_SEQ, send_seq)], "", unsent);
    let receiver = socket([6000, 5000], receiver, "ab", "");
    let (joined, is_client) = Connection::of(open(sender), open(receiver)).expect("memory")?;
    Some(if is_client { joined.client } else { joined.server }.socket.unsent.to_vec())
}

#[test]
fn each_byte_is_in_one_queue() {
    assert_eq!(remainder(11, "bcd", &[(RECEIVE_SEQ, 10)]), Some(b"cd".to_vec()));
    assert_eq!(remainder(u32::MAX, "abc", &[(RECEIVE_SEQ, u32::MAX)]), Some(b"c".to_vec()));
    assert_eq!(remainder(13, "", &[(RECEIVE_SEQ, 10), (HAS_FIN, 1)]), Some(Vec::new()));
    // The receiver was dumped before a byte arrived, which the sender has forgotten since.
    assert_eq!(remainder(13, "d", &[(RECEIVE_SEQ, 10)]), None);
    assert_eq!(remainder(13, "", &[(RECEIVE_SEQ, 10)]), None);
}

#[test]
fn a_reset_connection_keeps_its_unread_data() {
    let mut it = socket([5000, 6000], &[], "in", "out");
    it.isolate();
    assert_eq!((it.role(), it.state[ERROR]), (Role::Ended, 104));
    assert_eq!((&it.unread[..], &it.unsent[..]), (&b"in"[..], &b""[..]));
}

#[test]
fn only_the_addresses_of_the_old_home_are_replaced() {
    const UDP: (usize, u32) = (PROTOCOL, 17);
    const BOUND: (usize, u32) = (LOCKS, 4);
    let [old, new, other] = [1, 2, 3].map(|it| u32::from_le_bytes([10, 0, 0, it]));
    let moved = |local, peer, fields: &[(usize, u32)]| {
        let it = socket([5000, 6000], &[&[(LOCAL, local), (PEER, peer)], fields].concat(), "", "");
        let replace = |it: IpAddr| if it.is_loopback() { it } else { [10, 0, 0, 2].into() };
        let state = it.state_on_node(replace).expect("memory");
        [LOCAL, PEER].map(|at| u32::from_le_bytes(*state[at..].first_chunk().expect("an address")))
    };
    assert_eq!(moved(old, old, &[]), [new, new]);
    assert_eq!(moved(old, other, &[]), [new, new], "a forged connection stays on the node");
    assert_eq!(moved(old, LOOPBACK, &[]), [new, LOOPBACK]);
    assert_eq!(moved(old, other, &[(STATE, 7)]), [new, other]);
    assert_eq!(moved(old, old, &[UDP]), [0, new]);
    assert_eq!(moved(old, other, &[UDP, BOUND]), [new, other]);
    assert_eq!(moved(0, old, &[UDP]), [0, old]);
}

#[test]
fn an_image_has_each_former_address_once() {
    let mut image = common::freeze_image(&mut Rng::new(1));
    for address in ["10.0.0.1", "127.0.0.1", "::", "fd00::1", "10.0.0.1"] {
        image.former_addresses.add(address.parse().expect("an address")).expect("memory");
    }
    assert_eq!(format!("{:?}", image.former_addresses.0), "[10.0.0.1, fd00::1]");
    assert_eq!(FreezeImage::decode(&image.encode().expect("encodes")), Ok(image));
}

fn encoded(set: Set) -> Option<(Files, Vec<u8>)> {
    let socket = NodeSocket { flags: 2, place: Place::Client(0), source: Source::Here(set) };
    let fds = vec![Fd { fd: 3, group: 0, cloexec: false }];
    let (files, mut out) =
        (Files { descriptions: vec![FileKind::NodeSocket(socket)], fds }, Writer::new());
    files.encode(&mut out).ok().map(|()| (files, out.into_bytes()))
}

#[test]
fn a_connection_cannot_lead_out_of_the_job() {
    let set = |singles, holder| {
        let client = socket([5000, 6000], &[], "in", "out");
        let server = End { socket: client.opposite().expect("memory"), holder };
        Set { singles, connections: vec![Connection { client: open(client), server }] }
    };
    let listener = socket([6000, 0], &[(STATE, 10)], "", "");
    assert!(encoded(set(Vec::new(), Holder::Listener)).is_none());
    assert!(encoded(set(vec![socket([1, 2], &[], "", "")], Holder::Process)).is_none());
    let (files, bytes) = encoded(set(vec![listener], Holder::Listener)).expect("valid");
    assert_eq!(Files::decode(&mut Reader::new(&bytes)), Ok(files));
    let addresses = bytes.windows(4).enumerate().filter(|(_, it)| *it == LOOPBACK.to_le_bytes());
    // The second one is the peer of the listener, which has no meaning.
    for (_, (at, _)) in addresses.enumerate().filter(|(index, _)| *index != 1) {
        let mut forged = bytes.clone();
        forged[at] = 10;
        assert!(Files::decode(&mut Reader::new(&forged)).is_err(), "the address at {at}");
    }
}
