//! Random images, by seed.

#![allow(dead_code, unreachable_pub, reason = "each test uses its part")]

use ckpt::freeze::{Clocks, Final, Freeze};
use ckpt::id::{AttemptId, Epoch, FileId, GlobalPid, Pid, Slot, SpaceId};
use ckpt::manifest::{Body, Manifest, Memory};
use ckpt::object::addresses::Addresses;
use ckpt::object::attributes::Attributes;
use ckpt::object::change::{Change, Span};
use ckpt::object::contents::{Content, Contents};
use ckpt::object::creds::{Caps, Creds, Ids};
use ckpt::object::exec::Exec;
use ckpt::object::fd::epoll::{Epoll, Item};
use ckpt::object::fd::fifo::Fifo;
use ckpt::object::fd::inet::Inet;
use ckpt::object::fd::io_uring::{IoUring, SETUP_FLAGS};
use ckpt::object::fd::path::{Device, Path};
use ckpt::object::fd::pipe::{Pipe, PipeEnd};
use ckpt::object::fd::socket::{End, Pair, PairEnd};
use ckpt::object::fd::{eventfd::EventFd, handle::Handle, pidfd::PidFd, remote::Remote};
use ckpt::object::fd::{signalfd::SignalFd, timerfd::TimerFd, Earlier, Fd, FileKind, Files};
use ckpt::object::fs::{Exe, Fs, HomeFile, Inode};
use ckpt::object::mm::Mm;
use ckpt::object::pagemap::Pagemap;
use ckpt::object::process_state::{Belongings, Sandbox, Zombie};
use ckpt::object::regions::Regions;
use ckpt::object::regs::{Regs, Xstate};
use ckpt::object::restart::{Deadline, Restart};
use ckpt::object::seccomp::Filter;
use ckpt::object::signal::{Action, AltStack, GroupStop, Pending, Signals};
use ckpt::object::subject::{ImageKind, Subject, TerminalRole};
use ckpt::object::task::{Rlimit, Task};
use ckpt::object::thread::{Thread, Threads};
use ckpt::object::timer::{Setting, Timer, Timers};
use ckpt::object::usage::{Times, Usage};
use ckpt::object::vma::{MappedFile, Vma, VmaFlags, VmaKind, Vmas};
use ckpt::Bytes;
use holon_simkit::Rng;

pub const PAGE: u64 = 4096;

fn word(rng: &mut Rng, end: usize) -> Bytes {
    let len = rng.index(end);
    let word: Vec<u8> = (0..len).map(|_| rng.byte().max(1)).collect();
    Bytes::from(word)
}

fn path(rng: &mut Rng) -> Bytes {
    let mut path = vec![b'/'];
    for _ in 0..rng.below(4) {
        path.extend_from_slice(b"dir");
        path.push(b'a' + u8::try_from(rng.below(26)).expect("a letter"));
        path.push(b'/');
    }
    Bytes::from(path)
}

fn slot(rng: &mut Rng) -> Slot {
    Slot::new(u8::try_from(rng.below(64)).expect("a slot")).expect("a slot")
}

fn address(rng: &mut Rng) -> u64 {
    rng.below(1 << 47)
}

pub fn subject(rng: &mut Rng, kind: ImageKind) -> Subject {
    Subject {
        attempt: AttemptId(rng.draw()),
        kind,
        process: GlobalPid::new(rng.u32(), rng.below_u32(1 << 22) + 2),
        parent_pid: Pid(rng.below_u32(1 << 22)),
        group_pid: Pid(rng.below_u32(1 << 22)),
        session_pid: Pid(rng.below_u32(1 << 22)),
        origin: slot(rng),
        source: slot(rng),
        epoch: Epoch(rng.draw()),
        space: SpaceId(rng.draw()),
        kernel_build: rng.draw(),
        xfeatures: rng.draw(),
        surrogate_user: rng.u32(),
        outside_parent: Pid(rng.u32() >> 1),
        is_group_leaderless: false,
        terminal: match rng.below(3) {
            0 => TerminalRole::None,
            1 => TerminalRole::Background,
            _ => TerminalRole::Foreground,
        },
    }
}

fn task(rng: &mut Rng) -> Task {
    let mut rlimits = [Rlimit::default(); 16];
    for limit in &mut rlimits {
        let soft = rng.draw();
        *limit = Rlimit { soft, hard: soft.saturating_add(rng.draw()) };
    }
    Task {
        comm: word(rng, 16),
        personality: rng.u32(),
        nice: i32::try_from(rng.below(40)).expect("small") - 20,
        rlimits,
        oom_score_adj: i32::try_from(rng.below(2001)).expect("small") - 1000,
        times: times(rng),
    }
}

fn times(rng: &mut Rng) -> Times {
    Times {
        own: usage(rng),
        children: usage(rng),
        started_ns: rng.draw(),
        peak_resident_pages: rng.draw(),
        peak_mapped_pages: rng.draw(),
    }
}

fn usage(rng: &mut Rng) -> Usage {
    let counters = std::array::from_fn(|_| rng.draw());
    Usage { user_ns: rng.draw() >> 8, system_ns: rng.draw() >> 8, counters }
}

fn attributes(rng: &mut Rng) -> Attributes {
    Attributes {
        policy: rng.pick(&[0, 3, 5]),
        reset_on_fork: rng.coin(),
        slice_ns: rng.draw(),
        io_priority: rng.below_u32(4 << 13),
        timer_slack_ns: rng.draw(),
        timer_slack_default_ns: rng.draw(),
        parent_death_signal: rng.below_u32(65),
        subreaper: rng.coin(),
        is_fork: rng.coin(),
        mm_flags: rng.draw(),
        may_use_amx: [rng.coin(), rng.coin()],
        chooses_timer_ids: rng.coin(),
        audit: None,
    }
}

fn ids(rng: &mut Rng) -> Ids {
    Ids { real: rng.u32(), effective: rng.u32(), saved: rng.u32(), fs: rng.u32() }
}

fn creds(rng: &mut Rng) -> Creds {
    Creds {
        user: ids(rng),
        group: ids(rng),
        groups: (0..rng.below(5)).map(|_| rng.u32()).collect(),
        caps: Caps {
            inheritable: rng.draw(),
            permitted: rng.draw(),
            effective: rng.draw(),
            bounding: rng.draw(),
            ambient: rng.draw(),
        },
        securebits: rng.u32(),
        dumpable: u8::try_from(rng.below(3)).expect("small"),
        no_new_privs: rng.coin(),
    }
}

fn inode(rng: &mut Rng) -> Inode {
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

fn span(rng: &mut Rng) -> (u64, u64) {
    let start = address(rng);
    (start, start + rng.below(1 << 30))
}

fn mm(rng: &mut Rng) -> Mm {
    let (start_code, end_code) = span(rng);
    let (start_data, end_data) = span(rng);
    let (start_brk, brk) = span(rng);
    let (arg_start, arg_end) = span(rng);
    let (env_start, env_end) = span(rng);
    let (vdso_start, vdso_end) = span(rng);
    let auxv_len = rng.index(22) * 16;
    Mm {
        start_code,
        end_code,
        start_data,
        end_data,
        start_brk,
        brk,
        start_stack: address(rng),
        arg_start,
        arg_end,
        env_start,
        env_end,
        mmap_base: address(rng),
        vdso_start,
        vdso_end,
        vdso: Bytes::from(vdso_end.to_le_bytes().to_vec()),
        auxv: Bytes::from((0..auxv_len).map(|_| rng.byte()).collect::<Vec<u8>>()),
    }
}

pub fn mapped_file(rng: &mut Rng) -> MappedFile {
    MappedFile {
        path: path(rng),
        page_offset: rng.below(1 << 30),
        dev: rng.below(4),
        inode: inode(rng),
        open: home_file(rng),
    }
}

fn home_file(rng: &mut Rng) -> Option<HomeFile> {
    rng.coin().then(|| HomeFile { id: FileId(rng.draw()), flags: rng.u32() })
}

pub fn vma_kind(rng: &mut Rng) -> VmaKind {
    match rng.below(8) {
        0 | 1 => VmaKind::FilePrivate(mapped_file(rng)),
        2 => VmaKind::FileShared(mapped_file(rng)),
        3 => VmaKind::Stack,
        4 => VmaKind::Special,
        _ => VmaKind::Anon,
    }
}

pub fn flags_for(rng: &mut Rng, kind: &VmaKind) -> VmaFlags {
    let all = VmaFlags::all().bits();
    let mut flags = VmaFlags::from_bits_truncate(rng.u32() & all);
    if matches!(kind, VmaKind::FileShared(_)) {
        flags.remove(VmaFlags::WRITE);
    }
    flags
}

/// Mappings within a few hundred pages, so that lists meet each other often.
pub fn vmas(rng: &mut Rng) -> Vmas {
    let mut list = Vec::new();
    let mut page = 16;
    for _ in 0..rng.below(12) {
        page += rng.below(6);
        let count = rng.below(8) + 1;
        let kind = vma_kind(rng);
        let flags = flags_for(rng, &kind);
        list.push(Vma { start: page * PAGE, end: (page + count) * PAGE, flags, kind });
        page += count;
    }
    Vmas(list)
}

pub fn pagemap_in(rng: &mut Rng, vmas: &Vmas) -> Pagemap {
    let mut pagemap = Pagemap::new();
    for vma in vmas.0.iter().filter(|vma| vma.has_pagemap()) {
        for page in vma.start / PAGE..vma.end / PAGE {
            if rng.below(3) == 0 {
                assert!(pagemap.push(page, 1).expect("memory"));
            }
        }
    }
    push_huge(rng, &mut pagemap);
    pagemap
}

fn push_huge(rng: &mut Rng, pagemap: &mut Pagemap) {
    let mut number = 0;
    for _ in 0..rng.below(4) {
        number += rng.below(5);
        let count = rng.below(5) + 1;
        assert!(pagemap.push_huge(number, count).expect("memory"));
        number += count;
    }
}

fn kind_within(rng: &mut Rng) -> FileKind {
    let (of, flags) = (Earlier { member: rng.byte().into(), group: rng.u32() }, rng.u32());
    let [a, b, c, d] = [(); 4].map(|()| rng.u32());
    let (x, y) = (rng.below(u64::MAX), rng.draw());
    let item = |rng: &mut Rng| Item { fd: rng.u32(), events: rng.u32(), data: rng.draw() };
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
            setup_flags: rng.u32() & SETUP_FLAGS,
            sq_entries: a % 2,
            cq_entries: b % 3,
            sq_head: c,
            cq_tail: d,
            memory: Bytes::from(vec![x as u8; 96]),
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

fn some<T>(rng: &mut Rng, one: fn(&mut Rng) -> T) -> Vec<T> {
    (0..rng.below(3)).map(|_| one(rng)).collect()
}

fn noise(rng: &mut Rng) -> Bytes {
    Bytes::from(some(rng, Rng::byte))
}

fn inet(rng: &mut Rng) -> Inet {
    let [state, options, unread, unsent] = [(); 4].map(|()| noise(rng));
    Inet { flags: rng.u32(), state, options, unread, unsent }
}

fn belongings(rng: &mut Rng) -> Belongings {
    Belongings {
        threads: (0..rng.below_u32(4)).map(Pid).collect(),
        barriers: rng.u32(),
        sandbox: Sandbox { files: rng.draw(), network: rng.draw(), scopes: rng.draw() },
        filters: some(rng, |rng| Filter { program: noise(rng), logs: rng.below_u32(2) == 0 }),
        zombies: some(rng, |rng| Zombie {
            pid: Pid(rng.u32()),
            name: [rng.byte(); 16],
            leads_group: rng.coin(),
            status: rng.byte().into(),
            started_ns: rng.draw(),
            usage: usage(rng),
        }),
        segments: some(rng, |rng| word(rng, 40)),
    }
}

pub fn live(rng: &mut Rng) -> Manifest {
    let vmas = vmas(rng);
    let pagemap = pagemap_in(rng, &vmas);
    Manifest {
        subject: subject(rng, ImageKind::Live),
        task: task(rng),
        creds: creds(rng),
        fs: Fs { cwd: path(rng), cwd_inode: inode(rng), umask: rng.below_u32(0o1000) },
        files: files(rng),
        attributes: attributes(rng),
        body: Body::Live(Memory {
            file_pages: Default::default(),
            exe: Exe { path: path(rng), inode: inode(rng), open: home_file(rng) },
            mm: mm(rng),
            vmas,
            pagemap,
            belongings: belongings(rng),
        }),
    }
}

pub fn exec(rng: &mut Rng) -> Manifest {
    Manifest {
        subject: subject(rng, ImageKind::Exec),
        task: task(rng),
        creds: creds(rng),
        fs: Fs { cwd: path(rng), cwd_inode: inode(rng), umask: rng.below_u32(0o1000) },
        files: files(rng),
        attributes: attributes(rng),
        body: Body::Exec(Exec {
            path: path(rng),
            name: word(rng, 20),
            argv: (0..rng.below(6)).map(|_| word(rng, 30)).collect(),
            envp: (0..rng.below(6)).map(|_| word(rng, 30)).collect(),
            blocked: rng.draw(),
            ignored: rng.draw(),
        }),
    }
}

fn restart(rng: &mut Rng) -> Restart {
    let clock = rng.pick(&[0, 1, 7, 11]);
    let deadline = Deadline { clock, at_ns: rng.below(1 << 63) };
    match rng.below(4) {
        0 => Restart::None,
        1 => Restart::Nanosleep {
            deadline,
            remaining_address: address(rng),
            remaining_kind: u8::from(rng.coin()),
        },
        2 => Restart::Poll {
            fds_address: address(rng),
            fds_len: rng.u32(),
            deadline_ns: Some(deadline.at_ns).filter(|_| rng.coin()),
        },
        _ => Restart::Futex {
            address: address(rng),
            value: rng.u32(),
            flags: rng.u32(),
            bitset: rng.u32(),
            deadline: Some(deadline).filter(|_| rng.coin()),
        },
    }
}

fn signals(rng: &mut Rng) -> Signals {
    let mut actions = vec![Action::default(); 64];
    for action in &mut actions {
        *action = Action {
            handler: rng.draw(),
            flags: rng.draw(),
            restorer: rng.draw(),
            mask: rng.draw(),
        };
    }
    let stop = rng.pick(&[
        GroupStop::None,
        GroupStop::Begun(19),
        GroupStop::Notified(20),
        GroupStop::Reported(22),
        GroupStop::Continued,
    ]);
    Signals { actions, pending: some(rng, pending), stop }
}

fn pending(rng: &mut Rng) -> Pending {
    let mut info = [0; 48].map(|_| rng.byte());
    info[..4].copy_from_slice(&i32::to_le_bytes(rng.pick(&[1, 2, 10, 15, 17, 34, 64])));
    Pending { info }
}

pub fn thread(rng: &mut Rng, id: u32) -> Thread {
    Thread {
        id: Pid(id),
        is_in_vdso: id % 2 == 1,
        name: [rng.byte(); 16],
        nice: rng.pick(&[-20, 0, 19]),
        personality: rng.u32(),
        attributes: attributes(rng),
        affinity: word(rng, 9),
        cpus_max: rng.u32(),
        numa_nodes_max: rng.u32(),
        started_ns: rng.draw(),
        usage: usage(rng),
        regs: regs(rng),
        xstate: xstate(rng),
        addresses: Addresses {
            rseq_address: address(rng),
            rseq_len: rng.u32(),
            rseq_signature: rng.u32(),
            robust_list: address(rng),
            clear_child_tid: address(rng),
            rseq_ids: [rng.u32(), rng.u32(), rng.u32()],
            rseq_extends_slice: rng.coin(),
        },
        restart: restart(rng),
        blocked: rng.draw(),
        saved: Some(rng.draw()).filter(|_| rng.coin()),
        alt_stack: AltStack { address: rng.draw(), len: rng.draw(), flags: rng.u32() },
        pending: some(rng, pending),
    }
}

fn setting(rng: &mut Rng) -> Setting {
    Setting { value_ns: rng.draw(), interval_ns: rng.draw() }
}

fn timer(rng: &mut Rng) -> Timer {
    let [id, notify, signo, thread, overruns] = [(); 5].map(|()| rng.u32());
    let (clock, value, is_relative) = (rng.pick(&[-6, 0, 1]), rng.draw(), rng.coin());
    Timer { id, clock, notify, signo, value, thread, overruns, is_relative, setting: setting(rng) }
}

fn content(rng: &mut Rng) -> Content {
    Content { of: rng.u32(), offset: rng.u32(), bytes: word(rng, 40) }
}

pub fn xstate(rng: &mut Rng) -> Xstate {
    let len = 576 + rng.index(2000);
    let mut bytes: Vec<u8> = (0..len).map(|_| rng.byte()).collect();
    let enabled = rng.draw();
    bytes[464..472].copy_from_slice(&enabled.to_le_bytes());
    bytes[512..520].copy_from_slice(&(enabled & rng.draw()).to_le_bytes());
    Xstate(Bytes::from(bytes))
}

pub fn regs(rng: &mut Rng) -> Regs {
    let mut regs = [0; 27];
    regs.fill_with(|| rng.draw());
    regs[Regs::CS] = 0x33;
    regs[Regs::SS] = 0x2b;
    for index in [Regs::RIP, Regs::FS_BASE, Regs::GS_BASE] {
        regs[index] = address(rng);
    }
    Regs(regs)
}

pub fn last(rng: &mut Rng) -> Final {
    let map: Vec<Vma> = vmas(rng).0.into_iter().filter(Vma::is_anon).collect();
    let mut pagemap = Pagemap::new();
    let mut unmap = Vec::new();
    let (mut page, mut at) = (0, 0);
    for _ in 0..rng.below(6) {
        page += rng.below(100);
        let count = rng.below(100);
        assert!(pagemap.push(page, count).expect("memory"));
        page += count;
        let start = at + rng.below(100);
        at = start + 1 + rng.below(100);
        unmap.push(Span { start: start * PAGE, end: at * PAGE });
    }
    push_huge(rng, &mut pagemap);
    Final {
        freeze: Freeze {
            attempt: AttemptId(rng.draw()),
            process: GlobalPid::new(rng.u32(), rng.u32()),
            epoch: Epoch(rng.draw()),
            clocks: Clocks {
                monotonic_ns: rng.draw(),
                boottime_ns: rng.draw(),
                realtime_ns: rng.draw(),
            },
            times: times(rng),
        },
        pagemap,
        signals: signals(rng),
        threads: Threads((0..=rng.below_u32(2)).map(|id| thread(rng, id)).collect()),
        timers: Timers { interval: [(); 3].map(|()| setting(rng)), posix: some(rng, timer) },
        regions: Regions {
            locked: unmap.clone(),
            fully_locked: unmap.iter().take(1).copied().collect(),
            guards: unmap.iter().skip(1).copied().collect(),
            lock_future: rng.pick(&[0, 2, 6]),
        },
        contents: Contents {
            segments: some(rng, content),
            orphans: (rng.below_u32(2) == 0).then(|| some(rng, inet)),
        },
        files: files(rng),
        change: Change { unmap, map, brk: address(rng) },
    }
}
