//! Assembles `/proc/sys/holon/swap` from the entries of the holder and the owner. The directory is
//! also registered under its former name, `lodge`.

use alloc::vec::Vec;
#[cfg(feature = "selftest")]
use core::sync::atomic::AtomicU64;

#[cfg(feature = "selftest")]
use kapi::sysctl::{Entry, OnWriteFn, Value};
use kapi::{sysctl::Table, Result};

use super::{holder, owner, stall, stats};

/// Fault injection: a write corrupts every lent frame.
#[cfg(feature = "selftest")]
static ROT: AtomicU64 = AtomicU64::new(0);
#[cfg(feature = "selftest")]
static ROT_NOW: OnWriteFn = holder::corrupt_frames;

/// Registers the table.
pub(super) fn table() -> Result<Table> {
    let mut entries = Vec::new();
    entries.try_reserve(stats::ALL.len() + 1)?;
    entries.extend(stats::ALL.iter().map(|counter| counter.entry()));
    entries.push(stall::entry());
    holder::entries(&mut entries)?;
    owner::entries(&mut entries)?;
    #[cfg(feature = "selftest")]
    {
        let value = Value::Tunable(&kapi::fault_injection::FAIL_IN, 0, 1 << 32);
        entries.try_reserve(2)?;
        entries.push(Entry { name: c"fail_in", value });
        let value = Value::Notifying(&ROT, 0, 1, &ROT_NOW);
        entries.push(Entry { name: c"rot", value });
    }
    Table::with_alias(c"holon/swap", c"holon/lodge", &entries)
}
