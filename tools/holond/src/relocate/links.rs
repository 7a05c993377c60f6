//! Lists the links in `/proc` to the files and directories that processes use.

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;

/// A named file that has private mappings appears for only one of them. Each library has about five
/// in every process, and several steps follow all links while the job is frozen.
pub(super) fn of_processes(pids: impl Iterator<Item = i32>) -> Vec<PathBuf> {
    let (mut links, mut mapped) = (Vec::new(), HashSet::new());
    for pid in pids {
        let path = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
        let maps = fs::read(path("maps")).unwrap_or_default();
        let names = maps.split(|byte| *byte == b'\n').filter_map(|it| link_name(it, &mut mapped));
        links.extend(names.map(|name| path(&name)));
        links.extend(fs::read_dir(path("fd")).into_iter().flatten().flatten().map(|it| it.path()));
        links.extend(["exe", "cwd"].map(path));
    }
    links
}

/// The link for a line of `maps`, unless it has no file or repeats one in `mapped`.
fn link_name(line: &[u8], mapped: &mut HashSet<Vec<u8>>) -> Option<String> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    // The last field has the device, the inode number and the path.
    let (range, permissions, file) = (fields.next()?, fields.next()?, fields.nth(1)?);
    let is_plain = permissions.ends_with(b"p") && !file.ends_with(ckpt::object::fs::DELETED_SUFFIX);
    if file.starts_with(b"00:00 ") || is_plain && !mapped.insert(file.to_vec()) {
        return None;
    }
    let (start, end) = std::str::from_utf8(range).ok()?.split_once('-')?;
    // `map_files` accepts no leading zeros.
    let [start, end] = [start, end].map(|it| u64::from_str_radix(it, 16).ok());
    Some(format!("map_files/{:x}-{:x}", start?, end?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_private_mappings_of_a_named_file_are_left_out() {
        let maps = [
            "00400000-00401000 r--p 00000000 fe:01 7    /usr/bin/a b",
            "00401000-00402000 r-xp 00001000 fe:01 7    /usr/bin/a b",
            "00402000-00403000 rw-s 00000000 fe:01 7    /usr/bin/a b",
            "00403000-00404000 rw-p 00000000 00:00 0    [heap]",
            "00404000-00405000 rw-s 00000000 00:01 0    /SYSV00000000 (deleted)",
        ];
        let mut mapped = HashSet::new();
        let names = maps.iter().filter_map(|line| link_name(line.as_bytes(), &mut mapped));
        let ranges = ["400000-401000", "402000-403000", "404000-405000"];
        assert_eq!(Vec::from_iter(names), ranges.map(|it| format!("map_files/{it}")));
    }
}
