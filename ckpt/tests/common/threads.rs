//! Random threads, signals and timers.

use ckpt::id::Pid;
use ckpt::object::addresses::Addresses;
use ckpt::object::regs::{Regs, Xstate};
use ckpt::object::restart::{Deadline, Restart};
use ckpt::object::signal::{Action, AltStack, GroupStop, Pending, Signals};
use ckpt::object::thread::Thread;
use ckpt::object::timer::{Setting, Timer};
use ckpt::Bytes;
use holon_simkit::Rng;

use super::process::{attributes, usage};
use super::values::{address, some, word};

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

pub(super) fn signals(rng: &mut Rng) -> Signals {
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

pub(super) fn setting(rng: &mut Rng) -> Setting {
    Setting { value_ns: rng.draw(), interval_ns: rng.draw() }
}

pub(super) fn timer(rng: &mut Rng) -> Timer {
    let [id, notify, signo, thread, overruns] = [(); 5].map(|()| rng.u32());
    let (clock, value, is_relative) = (rng.pick(&[-6, 0, 1]), rng.draw(), rng.coin());
    Timer { id, clock, notify, signo, value, thread, overruns, is_relative, setting: setting(rng) }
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
