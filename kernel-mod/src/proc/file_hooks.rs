//! Handles the upcalls from remote files and holonfs.

use alloc::vec::Vec;

use kapi::{alloc::copied_vec, task::Task, Errno, Result};
use netproto::{
    msg::{
        file::{Op, Request, Terminal},
        process::SignalRequest,
    },
    GlobalPid, Slot,
};
use sched_migrate::guard::relatives::Membership;
use zerocopy::{FromBytes, IntoBytes};

use super::{
    guard::{groups, kernel_files, kill::Signal, relatives},
    migrate::homeward::{self, ReturnReason},
    terminal::{origin, Proxy},
};
use crate::{
    fs::{Contested, MigrationHooks},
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
        migrate_caller: homeward::request_return,
        migrate_mappers: |job, file| homeward::start_returns(job, file),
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
