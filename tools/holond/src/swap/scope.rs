//! Disables eviction to other nodes during a shutdown, and restores the setting if the shutdown is
//! cancelled.

use std::fs;
use std::io;
use std::path::Path;

const KNOB: &str = "/proc/sys/holon/swap/scope";
/// The file that saves the previous setting.
const NOTE: &str = "/run/holon/scope";
/// The scope in which no process's pages are evicted.
const NONE: &str = "0";

/// Disables eviction, and saves the previous setting.
pub(super) fn close() {
    if let Err(error) = close_at(Path::new(KNOB), Path::new(NOTE)) {
        log::error!("cannot set {KNOB}: {error}; pages may still be evicted to other nodes");
    }
}

/// Restores the saved setting after a cancelled shutdown.
pub(crate) fn reopen() {
    if let Err(error) = reopen_at(Path::new(KNOB), Path::new(NOTE)) {
        log::error!("cannot restore {KNOB}: {error}; remote memory is off until you set it");
    }
}

fn close_at(knob: &Path, note: &Path) -> io::Result<()> {
    let before = fs::read_to_string(knob)?;
    if before.trim() != NONE {
        if let Err(error) = fs::write(note, before.trim()) {
            log::warn!(
                "cannot write {}: {error}; scope {before} will not be restored",
                note.display()
            );
        }
    }
    fs::write(knob, NONE)
}

fn reopen_at(knob: &Path, note: &Path) -> io::Result<()> {
    let Ok(before) = fs::read_to_string(note) else { return Ok(()) };
    // Keep a value that an administrator or a reload of the module has set in the meantime.
    if fs::read_to_string(knob)?.trim() == NONE {
        fs::write(knob, before)?;
    }
    fs::remove_file(note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_that_was_called_off_leaves_it_as_it_was() {
        let dir = tempfile::tempdir().expect("created");
        let (knob, note) = (dir.path().join("knob"), dir.path().join("note"));
        let set = |value: &str| fs::write(&knob, value).expect("written");
        let value = || fs::read_to_string(&knob).expect("read").trim().to_owned();
        set("2\n");
        for _ in 0..2 {
            close_at(&knob, &note).expect("closed");
            assert_eq!(value(), "0");
        }
        reopen_at(&knob, &note).expect("reopened");
        assert_eq!(value(), "2");
        set("0\n");
        reopen_at(&knob, &note).expect("nothing to do");
        assert_eq!(value(), "0", "the administrator's own");
        set("2\n");
        close_at(&knob, &note).expect("closed");
        set("1\n");
        reopen_at(&knob, &note).expect("left alone");
        assert_eq!(value(), "1");
    }
}
