//! Handles the upcalls from remote files and holonfs.

use alloc::vec::Vec;

use kapi::{alloc::copied_vec, task::Task, Errno, Result};
use netproto::{
    msg::file::{Op, Request, Sender, Terminal},
    GlobalPid, Slot,
};
use zerocopy::{FromBytes, IntoBytes};

use super::{
    guard::relatives,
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
        Op::KILL => Sender::read_from_bytes(data).map_err(|_| Errno::EPROTO).and_then(|sender| {
            let kill = move || relatives::serve_kill(process, arg1, &sender).map(empty);
            reply_from_worker(from, header, kill)
        }),
        Op::PARENT => reply_from_worker(from, header, move || {
            Ok((relatives::serve_parent(process)?, Vec::new()))
        }),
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
