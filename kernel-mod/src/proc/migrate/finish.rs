//! Removes an outgoing migration from the tables.

use alloc::sync::Arc;

use netproto::GlobalPid;

use crate::{
    job::Tables,
    proc::{
        dump::outgoing::{Outgoing, OUTGOING},
        placement::{learn::LEARNING, listed::LOCAL_PROGRAMS},
        restore::incoming::restores_of,
        runtime::{
            residents::{SPACES, WITHOUT_SURROGATE},
            watches::WATCHES,
            Runtime,
        },
        surrogate::record::RECORDS,
    },
};

/// Removes the state of an outgoing migration that has ended, and wakes its waiters.
pub(crate) fn remove_outgoing(proc: &Runtime, process: GlobalPid) -> Option<Arc<Outgoing>> {
    let mut tables = proc.tables.lock();
    let outgoing = tables[&OUTGOING].remove(process);
    if let Some(outgoing) = &outgoing {
        outgoing.over();
    }
    drop_watch(&mut tables, process);
    outgoing
}

/// Stops watching for the exit of a process if no table refers to it any more.
pub(crate) fn drop_watch(tables: &mut Tables, process: GlobalPid) {
    let known = tables[&RECORDS].get(process).is_some()
        || tables[&OUTGOING].get(process).is_some()
        || tables[&SPACES].get(process).is_some()
        || tables[&WITHOUT_SURROGATE].contains(&process)
        || tables[&LOCAL_PROGRAMS].contains(&process)
        || tables[&LEARNING].measures(process)
        || restores_of(tables, process).next().is_some();
    if !known {
        tables[&WATCHES].remove(process);
    }
}
