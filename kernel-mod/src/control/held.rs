//! Reports the objects that keep the module in use, by subsystem.

use core::fmt::Write;

use holon_uapi::base::{Held, Quiesce, HELD_COUNT_MAX};

use crate::base::subsystem::{self, Subsystem};

fn holders() -> impl Iterator<Item = &'static Subsystem> {
    subsystem::all().filter(|area| !area.name.is_empty())
}

pub(crate) fn total() -> u64 {
    holders().map(|area| (area.held)()).sum()
}

/// The result of the `QUIESCE` ioctl.
pub(crate) fn report() -> Quiesce {
    let mut report = Quiesce {
        total: total(),
        count: 0,
        reserved: 0,
        held: [Held { name: [0; 24], count: 0 }; HELD_COUNT_MAX],
    };
    for (entry, area) in report.held.iter_mut().zip(holders()) {
        let name = area.name.as_bytes();
        let len = name.len().min(entry.name.len());
        entry.name[..len].copy_from_slice(&name[..len]);
        entry.count = (area.held)();
        report.count += 1;
    }
    report
}

/// Formats the sysctl `held`: "bodies 1, files 3", or "nothing".
pub(super) fn text(out: &mut dyn Write) {
    let mut separator = "";
    for area in holders() {
        let count = (area.held)();
        if count != 0 {
            // The buffer truncates instead of failing.
            let _ = write!(out, "{separator}{} {count}", area.name);
            separator = ", ";
        }
    }
    if separator.is_empty() {
        let _ = out.write_str("nothing");
    }
}
