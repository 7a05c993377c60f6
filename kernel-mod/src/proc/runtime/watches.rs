//! Reports the exits of processes to the driver thread.

use kapi::{
    keyed::Keyed,
    task::{exits::Watch, Task},
    Result,
};
use netproto::GlobalPid;
use sched_migrate::table::Table;

use crate::job::Tables;

/// The processes whose exit is reported.
pub(crate) static WATCHES: Keyed<Table<GlobalPid, Watch>> = Keyed::new(Table::new());

/// Has the exit of a process reported to the driver thread.
pub(crate) fn watch(tables: &mut Tables, process: GlobalPid, task: &Task) -> Result {
    if tables[&WATCHES].get(process).is_some() {
        return Ok(());
    }
    let watch = Watch::new(task, watch_id(process))?;
    Ok(tables[&WATCHES].insert(process, watch)?)
}

fn watch_id(process: GlobalPid) -> u64 {
    u64::from(process.job.0) << 32 | u64::from(process.pid.0)
}

/// The process that the ID of an exit watch stands for.
pub(crate) fn watched(id: u64) -> GlobalPid {
    GlobalPid::new((id >> 32) as u32, id as u32)
}

/// Frees this module's tables at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&WATCHES] = Table::new();
}
