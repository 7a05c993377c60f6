//! Reads the two figures of `/proc/meminfo` that are polled. The `procfs` crate would build a map
//! of all its lines each time.

use std::fs::File;
use std::io::Read;

/// Both figures are in the first three lines.
const HEAD_LEN: usize = 256;

/// The memory of this machine, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memory {
    pub(crate) total: u64,
    pub(crate) available: u64,
}

/// The current figures. Those that cannot be read are zero.
pub(crate) fn read() -> Memory {
    let mut head = [0; HEAD_LEN];
    let len = File::open("/proc/meminfo").and_then(|mut file| file.read(&mut head)).unwrap_or(0);
    parse(&String::from_utf8_lossy(&head[..len]))
}

fn parse(text: &str) -> Memory {
    let bytes = |key| {
        let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_suffix(" kB"));
        value.and_then(|it| it.trim().parse::<u64>().ok()).map_or(0, |kib| kib << 10)
    };
    Memory { total: bytes("MemTotal:"), available: bytes("MemAvailable:") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use procfs::{Current, Meminfo};

    #[test]
    fn a_line_that_is_cut_off_does_not_count() {
        let text = "MemTotal:   8 kB\nMemFree:   1 kB\nMemAvailable:   32";
        assert_eq!(parse(text), Memory { total: 8192, available: 0 });
        assert_eq!(parse(&format!("{text} kB\n")).available, 32 << 10);
    }

    #[test]
    fn the_total_is_that_of_procfs() {
        assert_eq!(read().total, Meminfo::current().expect("readable").mem_total);
    }
}
