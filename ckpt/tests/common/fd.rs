//! Random open files and descriptor tables.

use ckpt::id::{FileId, Pid};
use ckpt::object::fd::epoll::{Epoll, Item};
use ckpt::object::fd::eventfd::EventFd;
use ckpt::object::fd::fifo::Fifo;
use ckpt::object::fd::handle::Handle;
use ckpt::object::fd::inet::Inet;
use ckpt::object::fd::io_uring::{IoUring, Settings, KNOWN_FLAGS, SETUP_FLAGS};
use ckpt::object::fd::path::{Device, Path};
use ckpt::object::fd::pidfd::PidFd;
use ckpt::object::fd::pipe::{Pipe, PipeEnd};
use ckpt::object::fd::pty::{Master, Queue, SETTINGS_LEN};
use ckpt::object::fd::remote::Remote;
use ckpt::object::fd::signalfd::SignalFd;
use ckpt::object::fd::socket::{End, Pair, PairEnd};
use ckpt::object::fd::timerfd::TimerFd;
use ckpt::object::fd::{Earlier, Fd, FileKind, Files};
use ckpt::object::fs::{HomeFile, Inode};
use ckpt::Bytes;
use holon_simkit::Rng;

use super::values::{noise, path, slot, some};

pub(super) fn inode(rng: &mut Rng) -> Inode {
    Inode { number: rng.below(100), born_ns: rng.below(3) }
}

fn file_kind(rng: &mut Rng) -> FileKind {
    match rng.below(4) {
        0 => FileKind::Path(Path {
            path: path(rng),
            inode: inode(rng),
            flags: rng.u32(),
            position: rng.below(1 << 63),
            mode: rng.u32(),
        }),
        1 => FileKind::Remote(Remote {
            holder: slot(rng),
            file: FileId(rng.draw()),
            flags: rng.u32(),
        }),
        2 => FileKind::Handle(Handle {
            file: FileId(rng.draw()),
            flags: rng.u32(),
            position: rng.below(1 << 63),
        }),
        _ => FileKind::Device(Device { path: path(rng), flags: rng.u32() }),
    }
}

pub fn files(rng: &mut Rng) -> Files {
    let mut files = Files::default();
    let mut number = 0;
    for _ in 0..rng.below(8) {
        number += rng.below_u32(4) + 1;
        let groups = u32::try_from(files.descriptions.len()).expect("few");
        let group = rng.below_u32(groups + 1);
        if group == groups {
            files.descriptions.push(if rng.one_in(4) { kind_within(rng) } else { file_kind(rng) });
        }
        files.fds.push(Fd { fd: number, group, cloexec: rng.coin() });
    }
    files
}

pub(super) fn home_file(rng: &mut Rng) -> Option<HomeFile> {
    rng.coin().then(|| HomeFile { id: FileId(rng.draw()), flags: rng.u32() })
}

fn kind_within(rng: &mut Rng) -> FileKind {
    let (of, flags) = (Earlier { member: rng.byte().into(), group: rng.u32() }, rng.u32());
    let [a, b, c, d] = [(); 4].map(|()| rng.u32());
    let (x, y) = (rng.below(u64::MAX), rng.draw());
    let item =
        |rng: &mut Rng| Item { fd: rng.u32(), events: rng.u32(), data: rng.draw(), source: None };
    match rng.below(11) {
        0 => FileKind::Shared(of),
        1 => FileKind::Pipe(Pipe { flags, size: a, user: b, group: c, mode: d, unread: path(rng) }),
        2 if a % 2 == 0 => {
            let (name, unread) = (Bytes::copy_of(b"/tmp/fifo"), Bytes::copy_of(&x.to_le_bytes()));
            FileKind::Fifo(Fifo {
                path: name.expect("short"),
                flags,
                unread: unread.expect("short"),
            })
        }
        2 => FileKind::PipeEnd(PipeEnd { of, flags }),
        3 => FileKind::EventFd(EventFd { flags, count: x, is_semaphore: rng.coin() }),
        4 => FileKind::TimerFd(TimerFd {
            flags,
            clock: a,
            set_flags: b,
            first_ns: x,
            interval_ns: y,
        }),
        5 => FileKind::SignalFd(SignalFd { flags, mask: y }),
        6 => FileKind::PidFd(PidFd { flags, pid: Pid(a) }),
        7 => FileKind::SocketPair(Pair { socket_type: 5, ends: vec![end(rng), end(rng)] }),
        8 => FileKind::SocketPairEnd(PairEnd { of }),
        9 => FileKind::IoUring(IoUring {
            flags,
            setup_flags: rng.u32() & if y % 2 == 0 { SETUP_FLAGS } else { KNOWN_FLAGS },
            sq_entries: a % 2,
            cq_entries: b % 3,
            sq_head: c,
            cq_tail: d,
            memory: Bytes::from(vec![x as u8; 96]),
            settings: match y % 2 {
                0 => Settings::default(),
                _ => Settings {
                    poll_idle_ms: a,
                    poll_cpu: b,
                    issuer: c,
                    uses_boot_time: x % 2 == 0,
                    workers_max: [d, a],
                    registered: vec![(Pid(b), c)],
                },
            },
        }),
        _ => FileKind::Epoll(Epoll { flags, items: some(rng, item) }),
    }
}

fn end(rng: &mut Rng) -> End {
    let messages = some(rng, path);
    let framed = messages.iter().flat_map(|it| {
        u32::try_from(it.len()).expect("short").to_le_bytes().into_iter().chain(it.iter().copied())
    });
    End {
        fd: rng.u32(),
        flags: rng.u32(),
        shutdown: rng.u32(),
        buffer_locks: rng.u32(),
        send_buffer: rng.u32(),
        receive_buffer: rng.u32(),
        send_timeout_ms: rng.coin().then(|| rng.below(u64::MAX)),
        receive_timeout_ms: rng.coin().then(|| rng.below(u64::MAX)),
        owner: rng.u32(),
        signal: rng.u32(),
        unread: framed.collect::<Vec<_>>().into(),
    }
}

pub(super) fn inet(rng: &mut Rng) -> Inet {
    let [state, options, unread, unsent] = [(); 4].map(|()| noise(rng));
    Inet { flags: rng.u32(), state, options, unread, unsent }
}

/// A pseudoterminal with this owner, on which a line and a half have been typed.
pub fn terminal(user: u32, group: u32) -> Master {
    let input = Queue {
        unread: b"a\nb".to_vec().into(),
        processed_len: 3,
        line_ends: vec![2].into(),
        columns: [1, 0],
        modes: 1,
    };
    Master {
        flags: 2,
        number: 3,
        user,
        group,
        mode: 0o620,
        session: Pid(7),
        foreground: Pid(8),
        settings: vec![1; SETTINGS_LEN].into(),
        size: [24, 80, 0, 0],
        modes: 1,
        packet_status: 4,
        queues: vec![input, Queue::default()],
    }
}
