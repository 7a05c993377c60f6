//! Serves other nodes' requests about the controlling terminal of a surrogate on this node.

use alloc::sync::Arc;
use core::time::Duration;

use kapi::{Errno, Result};
use netproto::{
    msg::file::{Op, Terminal},
    GlobalPid,
};

use super::{SIGTTIN, SIGTTOU};
use crate::{
    job, net,
    proc::{
        dump::outgoing::OUTGOING,
        runtime,
        surrogate::{
            delegation::{can_delegate, delegate},
            record::{Record, Role, RECORDS},
            signals,
        },
    },
};

/// How long a request waits for the source to learn of the commit, times the time scale.
const COMMIT_TIME: Duration = Duration::from_secs(5);

/// The body runs before its source has created the surrogate, so a request may have to wait.
pub(crate) fn surrogate(process: GlobalPid) -> Result<Arc<Record>> {
    let proc = runtime::get()?;
    let find = || proc.tables.lock()[&RECORDS].get(process).cloned();
    let outgoing = proc.tables.lock()[&OUTGOING].get(process).cloned();
    if let Some(outgoing) = outgoing.filter(|_| find().is_none()) {
        outgoing.wait_finished(COMMIT_TIME * net::timescale());
    }
    find().filter(|it| it.role() == Role::Surrogate).ok_or(Errno::ENOTTY)
}

/// Serves [`Op::TERMINAL`].
pub(crate) fn state(process: GlobalPid) -> Result<Terminal> {
    let record = surrogate(process)?;
    let state = super::state_of(&record.task)?;
    let delegation = record.state.lock().delegation;
    let foreground = match delegation.filter(|it| state.foreground == it.through) {
        Some(delegation) => delegation.group,
        None if state.foreground == record.task.group() => Terminal::SURROGATES_GROUP,
        None => state.foreground.get(),
    };
    Ok(Terminal { foreground: foreground.into(), ..state })
}

/// Serves the other requests about a surrogate's terminal.
pub(crate) fn change(process: GlobalPid, op: Op, arg: u32) -> Result {
    let record = surrogate(process)?;
    let task = &record.task;
    match op {
        Op::SET_FOREGROUND => {
            let group = if arg == Terminal::SURROGATES_GROUP { task.group() } else { arg };
            super::set_foreground(task, group).map(|()| record.state.lock().delegation = None)
        }
        Op::DELEGATE_FOREGROUND if can_delegate(task) => delegate(&record, arg),
        Op::DELEGATE_FOREGROUND => Err(Errno::EREMOTE),
        Op::STOP_GROUP if matches!(arg, SIGTTIN | SIGTTOU) => {
            super::stop_rest_of_group(task, arg)?;
            let tables = job::lock()?;
            tables.jobs.get(process.job)?.ns.signal_group(
                process.pid.0,
                &signals::to_group(arg, 0),
                0,
            );
            Ok(())
        }
        _ => Err(Errno::EINVAL),
    }
}
