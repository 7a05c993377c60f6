//! Reports the objects that keep the module in use, by subsystem.

use core::fmt::Write;

use holon_uapi::base::{Held, Quiesce, HELD_COUNT_MAX};

use crate::base::subsystem::{self, Subsystem};

fn holders() -> impl Iterator<Item = &'static Subsystem> {
    subsystem::all().filter(|subsystem| !subsystem.name.is_empty())
}

pub(crate) fn total() -> u64 {
    holders().map(|subsystem| (subsystem.held)()).sum()
}

/// The result of the `QUIESCE` ioctl.
pub(crate) fn report() -> Quiesce {
    let mut report = Quiesce {
        total: total(),
        count: 0,
        reserved: 0,
        held: [Held { name: [0; 24], count: 0 }; HELD_COUNT_MAX],
    };
    for (entry, subsystem) in report.held.iter_mut().zip(holders()) {
        let name = subsystem.name.as_bytes();
        let len = name.len().min(entry.name.len());
        entry.name[..len].copy_from_slice(&name[..len]);
        entry.count = (subsystem.held)();
        report.count += 1;
    }
    report
}

/// Formats the sysctl `held`: "bodies 1, files 3", or "nothing".
pub(super) fn text(out: &mut dyn Write) {
    let mut separator = "";
    for subsystem in holders() {
        let count = (subsystem.held)();
        if count != 0 {
            // The buffer truncates instead of failing.
            let _ = write!(out, "{separator}{} {count}", subsystem.name);
            separator = ", ";
        }
    }
    if separator.is_empty() {
        let _ = out.write_str("nothing");
    }
}
