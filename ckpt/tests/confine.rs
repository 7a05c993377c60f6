//! Whatever an untrusted image says, it is either refused or left with the user's rights.

mod common;

use ckpt::confine::{Refusal, Rights};
use ckpt::id::{FileId, JobId, Pid};
use ckpt::manifest::Memory;
use ckpt::object::audit::AuditIds;
use ckpt::object::change::Span;
use ckpt::object::creds::Creds;
use ckpt::object::fd::inet::{Inet, STATE_LEN};
use ckpt::object::fd::pty::DEFAULT_GROUP;
use ckpt::object::fd::socket::End;
use ckpt::object::fd::unix::{Endpoint, Link, Socket, SOCK_DGRAM};
use ckpt::object::fd::{handle::Handle, Fd, FileKind, Files};
use ckpt::object::fs::HomeFile;
use ckpt::object::restart::Restart;
use ckpt::object::task::{RLIMIT_NICE, RLIMIT_NOFILE, RLIMIT_NPROC};
use ckpt::object::unix_state::{Addition, Attributes};
use ckpt::object::vma::{Vma, VmaKind};
use ckpt::stored::Images;
use ckpt::{Body, Bytes};
use common::seal::seal;
use holon_simkit::Rng;

const USER: u32 = 1000;
const BUFFER_MAX: u32 = 1 << 16;

fn rights() -> Rights {
    let mut limits = [1 << 50; 16];
    limits[RLIMIT_NICE] = 0;
    Rights {
        creds: Creds { no_new_privs: true, ..Creds::of_user(USER, USER, vec![USER], 0xff) },
        limits,
        audit: AuditIds { login_uid: USER, session: u32::MAX },
        socket_buffer_max: BUFFER_MAX,
        backlog_max: 128,
    }
}

fn memory(images: &mut Images) -> &mut Memory {
    let Body::Live(memory) = &mut images.manifests[0].body else { panic!("not a process") };
    memory
}

/// A random process with root's IDs, and without anything that is refused.
fn acceptable(rng: &mut Rng) -> Images {
    let (mut manifest, mut frozen) = (common::live(rng), common::freeze_image(rng));
    manifest.subject.parent_pid = ckpt::tree::INIT;
    manifest.creds = Creds::of_user(0, 0, vec![0], 0);
    (manifest.files, frozen.files, frozen.change) = Default::default();
    frozen.freeze.process = manifest.subject.process;
    frozen.threads.0.truncate(1);
    let thread = &mut frozen.threads.0[0];
    (thread.id, thread.restart) = (manifest.subject.process.pid, Restart::None);
    thread.addresses.rseq_address = 0;
    let mut images = Images { manifests: vec![manifest], frozen: vec![frozen] };
    let memory = memory(&mut images);
    (memory.exe.open, memory.pagemap, memory.mm.mmap_base) = Default::default();
    memory.process_state.threads.clear();
    memory.vmas.0.retain(Vma::is_anon);
    images
}

fn only(kind: FileKind) -> Files {
    Files { descriptions: vec![kind], fds: vec![Fd { fd: 9, group: 0, cloexec: false }] }
}

fn assert_within(images: &Images, rights: &Rights) {
    for manifest in &images.manifests {
        let (creds, task) = (&manifest.creds, &manifest.task);
        assert_eq!((creds.user, creds.group), (rights.creds.user, rights.creds.group));
        assert!(creds.groups == [USER] && creds.no_new_privs && creds.dumpable <= 1);
        let caps = creds.caps;
        assert_eq!(caps.permitted | caps.effective | caps.ambient | caps.inheritable, 0);
        assert!(caps.bounding <= 0xff && task.nice >= 0 && task.oom_score_adj >= 0);
        assert!(task.rlimits.iter().zip(rights.limits).all(|(it, max)| it.hard <= max));
        let memory = manifest.memory().expect("a process");
        assert!(memory.exe.open.is_none() && memory.mm.mmap_base < 1 << 47);
        for vma in &memory.vmas.0 {
            match &vma.kind {
                VmaKind::FilePrivate(file) | VmaKind::FileShared(file) => {
                    assert_eq!(file.open, None)
                }
                other => assert!(!matches!(other, VmaKind::Held { .. })),
            }
        }
    }
    for thread in images.frozen.iter().flat_map(|it| &it.threads.0) {
        assert!(thread.nice >= 0 && thread.attributes.io_priority >> 13 != 1);
        assert_eq!(thread.attributes.audit, Some(rights.audit));
    }
    for kind in images.frozen.iter().flat_map(|it| &it.files.descriptions) {
        match kind {
            FileKind::Pipe(pipe) => assert_eq!((pipe.user, pipe.group), (USER, USER)),
            FileKind::SocketPair(it) => {
                assert!(it.ends.iter().all(|it| it.send_buffer <= BUFFER_MAX))
            }
            other => assert!(!matches!(other, FileKind::Remote(_) | FileKind::Handle(_))),
        }
    }
}

#[test]
fn mutated_images_are_refused_or_confined() {
    let (rights, mut accepted) = (rights(), 0);
    for seed in 0..4000 {
        let rng = &mut Rng::new(seed);
        let mut images = acceptable(rng);
        match rng.below(3) {
            0 => images.frozen[0].files = common::files(rng),
            1 => memory(&mut images).vmas = common::vmas(rng),
            _ => {}
        }
        let mut parts = images.encode().expect("encodes");
        for part in &mut parts {
            let at = rng.index(part.len());
            part[at] ^= 1 << rng.below(8);
            seal(part);
        }
        let Ok(mut images) = Images::decode(&parts[0], &parts[1]) else { continue };
        if rights.confine(&mut images).is_ok() {
            images.set_job(JobId(7));
            let [manifests, frozen] = images.encode().expect("encodes");
            assert_within(&Images::decode(&manifests, &frozen).expect("decodes"), &rights);
            accepted += 1;
        }
    }
    assert!(accepted > 500, "only {accepted} images were accepted");
}

#[test]
fn a_terminal_becomes_the_users() {
    for (group, kept) in [(0, DEFAULT_GROUP), (USER, USER)] {
        let mut images = acceptable(&mut Rng::new(1));
        images.frozen[0].files = only(FileKind::PtyMaster(common::terminal(0, group)));
        rights().confine(&mut images).expect("accepted");
        assert_eq!(images.frozen[0].files, only(FileKind::PtyMaster(common::terminal(USER, kept))));
    }
}

#[test]
fn what_cannot_be_taken_away_is_refused() {
    let refusal = |change: fn(&mut Images, &mut Rights)| {
        let (mut images, mut rights) = (acceptable(&mut Rng::new(1)), rights());
        change(&mut images, &mut rights);
        rights.confine(&mut images).err()
    };
    const HANDLE: FileKind = FileKind::Handle(Handle { file: FileId(1), flags: 0, position: 0 });
    assert_eq!(refusal(|_, _| {}), None);
    let capable = refusal(|it, _| it.manifests[0].creds.caps.permitted = 2);
    assert_eq!(capable, Some(Refusal::Capabilities));
    assert_eq!(refusal(|it, _| it.manifests[0].files = only(HANDLE)), Some(Refusal::ForeignFile));
    let exe = refusal(|it, _| memory(it).exe.open = Some(HomeFile { id: FileId(1), flags: 0 }));
    assert_eq!(exe, Some(Refusal::ForeignFile));
    let base = refusal(|it, _| memory(it).mm.mmap_base = 1 << 55);
    assert_eq!(base, Some(Refusal::Invalid("addresses")));
    assert_eq!(refusal(|_, it| it.limits[RLIMIT_NPROC] = 0), Some(Refusal::Limit("processes")));
    let high = refusal(|it, rights| {
        (it.frozen[0].files, rights.limits[RLIMIT_NOFILE]) = (only(HANDLE), 9)
    });
    assert_eq!(high, Some(Refusal::Limit("open files")));
}

#[test]
fn a_checkpoint_cannot_change_its_layout() {
    let mut images = acceptable(&mut Rng::new(1));
    images.frozen[0].change.unmap.push(Span { start: 0, end: common::PAGE });
    let [manifests, frozen] = images.encode().expect("encodes");
    assert!(Images::decode(&manifests, &frozen).is_err());
}

#[test]
fn a_listener_keeps_its_port_and_a_connection_is_reset() {
    // The offsets are those of `struct kpi_inet`.
    let (port, protocol, tcp_state, is_confined, error) = (32, 38, 48, 59, 60);
    for (before, after) in [(10, [80, 10, 1, 0]), (1, [0, 7, 1, 104])] {
        let (mut images, mut state) = (acceptable(&mut Rng::new(1)), vec![0; STATE_LEN]);
        (state[port], state[protocol], state[tcp_state]) = (80, 6, before);
        let [options, unread, unsent] = [vec![], vec![1], vec![]].map(Bytes::from);
        let socket = Inet { flags: 2, state: state.into(), options, unread, unsent };
        images.frozen[0].files = only(FileKind::Inet(socket));
        rights().confine(&mut images).expect("accepted");
        let FileKind::Inet(socket) = &images.frozen[0].files.descriptions[0] else { panic!() };
        assert_eq!([port, tcp_state, is_confined, error].map(|at| socket.state[at]), after);
        assert!(socket.unread.is_empty(), "the queue of state {before} is kept");
    }
}

/// The state of a TCP socket over IPv4.
fn tcp_state(local: [u8; 4], peer: [u8; 4], number: u8) -> Vec<u8> {
    let mut state = vec![0; STATE_LEN];
    state[..4].copy_from_slice(&local);
    state[16..20].copy_from_slice(&peer);
    (state[33], state[35], state[36], state[38], state[48]) = (80, peer[0], 2, 6, number);
    state
}

#[test]
fn only_a_trusted_restore_keeps_the_connections_of_a_job_to_itself() {
    let (loopback, own, other) = ([127, 0, 0, 1], [10, 0, 0, 1], [10, 0, 0, 2]);
    let (established, listening) = (1, 10);
    // A `struct inet_pending`, and two bytes of data.
    let pending = |peer| [tcp_state(own, peer, established), vec![2], vec![0; 25]].concat();
    let queue = [pending(other), pending(own), pending(other)].concat();
    for (state, unread, kept) in [
        (tcp_state(loopback, loopback, established), vec![1], vec![1]),
        (tcp_state(own, own, established), vec![1], vec![1]),
        (tcp_state(own, other, established), vec![1], vec![]),
        (tcp_state([0; 4], [0; 4], listening), queue, pending(own)),
        (tcp_state([0; 4], [0; 4], listening), pending(other), vec![]),
    ] {
        let mut images = acceptable(&mut Rng::new(1));
        let socket = Inet { state: state.into(), unread: unread.into(), ..Inet::default() };
        images.frozen[0].files = only(FileKind::Inet(socket));
        images.frozen[0].contents.orphans = None;
        assert_eq!(images.has_inner_connections(), !kept.is_empty());
        images.reset_connections().expect("memory");
        let FileKind::Inet(socket) = &images.frozen[0].files.descriptions[0] else { panic!() };
        assert_eq!(socket.unread.to_vec(), kept);
        rights().confine(&mut images).expect("accepted");
        assert!(!images.has_inner_connections());
    }
}

#[test]
fn a_socket_cannot_have_an_error_that_is_internal_to_the_kernel() {
    let invalid = Err(Refusal::Invalid("socket errors"));
    for (error, expected) in [(511, Ok(())), (512, invalid), (u32::MAX, invalid)] {
        let (mut images, mut state) = (acceptable(&mut Rng::new(1)), vec![0; STATE_LEN]);
        state[60..64].copy_from_slice(&u32::to_le_bytes(error));
        let [options, unread, unsent] = <[Bytes; 3]>::default();
        let socket = Inet { flags: 2, state: state.into(), options, unread, unsent };
        images.frozen[0].files = only(FileKind::Inet(socket));
        assert_eq!(rights().confine(&mut images), expected, "error {error}");
    }
}

#[test]
fn a_socket_cannot_send_under_the_name_of_another() {
    let (bytes, long) = (|it: &str| Bytes::from(it.as_bytes().to_vec()), "/a".repeat(60));
    for (name, path, expected) in [
        ("/tmp/own\0", "/tmp/own", "/tmp/own\0"),
        ("own\0", "/tmp/own", "own\0"),
        ("\0abstract", "", "\0abstract"),
        ("/run/other\0", "/tmp/own", "/tmp/own\0"),
        ("//run/other\0", "", "run/other\0"),
        ("/run/other\0", long.as_str(), "run/other\0"),
    ] {
        let mut images = acceptable(&mut Rng::new(1));
        let ends =
            vec![Endpoint { end: End::default(), name: bytes(name), options: 0, peer_pid: Pid(0) }];
        let socket = Socket { socket_type: SOCK_DGRAM, link: Link::None, path: bytes(path), ends };
        images.frozen[0].files = only(FileKind::UnixSocket(socket));
        rights().confine(&mut images).expect("accepted");
        let FileKind::UnixSocket(it) = &images.frozen[0].files.descriptions[0] else { panic!() };
        assert_eq!(it.ends[0].name, bytes(expected));
    }
}

#[test]
fn a_socket_pair_cannot_claim_another_creator_or_owner() {
    let mut images = acceptable(&mut Rng::new(1));
    let of = |id, creator| Attributes {
        options: 8,
        mode: 0o600,
        owner: (id, id),
        creator,
        creator_ids: (id, id),
        is_disconnected: false,
    };
    let attributes = Some(of(0, Pid(1)));
    let addition = Addition { group: 0, is_second: false, attributes, passed: Vec::new() };
    images.frozen[0].unix_state.additions.push(addition);
    rights().confine(&mut images).expect("acceptable");
    assert_eq!(images.frozen[0].unix_state.additions[0].attributes, Some(of(USER, Pid(0))));
}
