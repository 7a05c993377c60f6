//! The processes that have migrated to this node.

use alloc::{sync::Arc, vec::Vec};

use kapi::keyed::Keyed;
use netproto::GlobalPid;
use sched_migrate::table::Table;

use crate::{job::Tables, postcopy::address_space};

/// The processes that have returned to their origin, or came as descendants.
pub(crate) static WITHOUT_SURROGATE: Keyed<Vec<GlobalPid>> = Keyed::new(Vec::new());

/// The roots that have returned to their surrogate, and have yet to get their credentials, limits
/// and attributes. The value identifies the task, which may be killed before that.
pub(crate) static SETTLING: Keyed<Table<GlobalPid, usize>> = Keyed::new(Table::new());

/// The post-copy state of each process, until it exits.
pub(crate) static SPACES: Keyed<Table<GlobalPid, Arc<address_space::Target>>> =
    Keyed::new(Table::new());

/// Frees this module's tables at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&SETTLING] = Table::new();
    tables[&SPACES] = Table::new();
    tables[&WITHOUT_SURROGATE] = Vec::new();
}
