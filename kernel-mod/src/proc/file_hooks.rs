//! Handles the upcalls from remote files and holonfs.

use alloc::vec::Vec;

use kapi::{
    alloc::{collected, copied_vec},
    task::{syscall_guard, Task},
    Errno, Result,
};
use netproto::{
    msg::{
        file::{Op, Request, Terminal},
        process::{Recall, SignalRequest},
    },
    GlobalPid, Slot,
};
use sched_migrate::guard::relatives::Membership;
use zerocopy::{FromBytes, IntoBytes};

use super::{
    guard::{at_home, groups, kernel_files, kill::Signal, relatives, root_of},
    migrate::homeward::{self, ReturnReason},
    terminal::{origin, Proxy},
};
use crate::{
    fs::{Contested, MigrationHooks},
    job,
    remote_fd::{reply_from_worker, ProcessHooks, TerminalId},
};

pub(super) fn register() -> Result {
    let process = ProcessHooks {
        serve,
        terminal_read: |id| proxy(id).check_read(),
        terminal_write: |id| proxy(id).check_write(),
        terminal_ioctl: |id, cmd, arg| proxy(id).ioctl(cmd, arg),
        terminal_release: |id, close| proxy(id).release(close),
    };
    let migration = MigrationHooks {
        migrate_caller: |file| match syscall_guard::is_guarded() {
            true => homeward::request_return(OfCallersTree(file)),
            false => homeward::request_return(file),
        },
        migrate_mappers: |job, file| {
            let is_balanced = job::lock()?.jobs.get(job)?.balance;
            match is_balanced {
                true => homeward::start_returns(job, &OfMappersTrees(file)),
                false => homeward::start_returns(job, &file),
            }
        },
        resolved: homeward::forget,
    };
    process.register()?;
    migration.register()
}

fn proxy((holder, device): TerminalId) -> Proxy {
    Proxy { holder, device }
}

/// Queues another node's request about a process. Runs on the driver thread.
fn serve(from: Slot, header: Request, data: &[u8]) -> Option<Result> {
    let Request { op, arg0, arg1, .. } = header;
    let process = GlobalPid::new((arg0 >> 32) as u32, arg0 as u32);
    let empty = |()| (0, Vec::new());
    Some(match op {
        Op::SIGNAL => {
            SignalRequest::read_from_bytes(data).map_err(|_| Errno::EPROTO).and_then(|request| {
                let signal = Signal { to: process, number: arg1 as u32, request };
                reply_from_worker(from, header, move || signal.raise().map(empty))
            })
        }
        Op::RECALL => Recall::read_from_bytes(data).map_err(|_| Errno::EPROTO).and_then(|recall| {
            reply_from_worker(from, header, move || at_home::serve(process, recall).map(empty))
        }),
        Op::IDS => reply_from_worker(from, header, move || {
            Ok((0, copied_vec(groups::ids_here(process)?.as_bytes())?))
        }),
        Op::RELATIVES => reply_from_worker(from, header, move || {
            Ok((0, copied_vec(kernel_files::serve_relatives(process)?.as_bytes())?))
        }),
        Op::LEAD => reply_from_worker(from, header, move || {
            let of = if arg1 == 1 { Membership::Session } else { Membership::Group };
            origin::surrogate(process)?.lead(of).map(empty)
        }),
        Op::DEATH_SIGNAL => reply_from_worker(from, header, move || {
            origin::surrogate(process)?.task.set_death_signal(arg1).map(empty)
        }),
        Op::PARENT => reply_from_worker(from, header, move || {
            Ok((relatives::serve_parent(process)?, Vec::new()))
        }),
        Op::TICKS => {
            reply_from_worker(from, header, move || super::guard::ticks::serve(process.job))
        }
        Op::TERMINAL => reply_from_worker(from, header, move || {
            if arg1 == u64::from(Terminal::AFTER_CLOSES) {
                kapi::task::terminal::await_closes();
            }
            Ok((0, copied_vec(origin::state(process)?.as_bytes())?))
        }),
        Op::SET_FOREGROUND | Op::DELEGATE_FOREGROUND | Op::STOP_GROUP => {
            let change = move || origin::change(process, op, arg1 as u32).map(empty);
            reply_from_worker(from, header, change)
        }
        _ => return None,
    })
}

impl ReturnReason for Contested {
    fn key(&self) -> u64 {
        self.handle()
    }

    fn processes(&self) -> Result<Vec<Task>> {
        self.mappers()
    }

    fn is_certain(&self) -> bool {
        self.is_confirmed()
    }

    fn report(&self, process: GlobalPid, migrates: bool) {
        self.report_outcome(process, migrates);
    }
}

/// A contested file in a balanced job, whose trees return only as a whole. The caller waits for
/// its own, and the others are started as [`OfMappersTrees`].
struct OfCallersTree(Contested);

impl ReturnReason for OfCallersTree {
    fn key(&self) -> u64 {
        self.0.key()
    }

    fn processes(&self) -> Result<Vec<Task>> {
        collected([Task::current().and_then(root_of).map(|(root, _)| root)])
    }

    fn takes_whole_tree(&self) -> bool {
        true
    }

    fn is_patient(&self) -> bool {
        true
    }

    fn is_certain(&self) -> bool {
        self.0.is_certain()
    }

    fn report(&self, process: GlobalPid, migrates: bool) {
        self.0.report(process, migrates);
    }
}

struct OfMappersTrees(Contested);

impl ReturnReason for OfMappersTrees {
    fn processes(&self) -> Result<Vec<Task>> {
        // A mapper that has exited since has no tree.
        let roots = self.0.mappers()?.into_iter().flat_map(root_of);
        collected(roots.map(|(root, _)| Ok(root)))
    }

    fn is_certain(&self) -> bool {
        self.0.is_certain()
    }

    fn report(&self, process: GlobalPid, migrates: bool) {
        self.0.report(process, migrates);
    }
}
