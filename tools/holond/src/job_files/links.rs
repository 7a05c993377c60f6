//! Lists the links in `/proc` to the files and directories that processes use.

use super::blocked::{Blocked, Cause};
use crate::host::text;
use ckpt::object::fs::{is_packaged, may_be_copied, DELETED_SUFFIX};
use nix::sys::statfs::{fstatfs, TMPFS_MAGIC};
use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The links of a frozen job that lead into originals, and their targets.
///
/// Its images name these files by path, and other programs go on using the directories. If one of
/// them removes, renames or replaces such a file before it is read, the copy lacks it or has
/// another file in its place.
pub(crate) struct SharedNames(Vec<(PathBuf, PathBuf)>);

impl SharedNames {
    pub(super) fn below(tops: &[&Path], links: Vec<PathBuf>) -> Self {
        let all = links.into_iter().filter_map(|it| fs::read_link(&it).ok().map(|path| (it, path)));
        Self(all.filter(|(_, path)| tops.iter().any(|top| path.starts_with(top))).collect())
    }

    /// Fails if one of the files has lost its name since.
    pub(crate) fn check(&self) -> Result<(), Blocked> {
        let is_lost = |link: &Path, path: &Path| fs::read_link(link).is_ok_and(|now| now != path);
        let Some((_, path)) = self.0.iter().find(|(link, path)| is_lost(link, path)) else {
            return Ok(());
        };
        let why = format!("it uses {}, which another program has moved or removed", path.display());
        Err(Blocked::new(Cause::Change, why).fix("try again"))
    }
}

/// Whether the path of an open file, as `/proc` shows it, is that of a deleted file.
pub(super) fn is_deleted(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(DELETED_SUFFIX)
}

/// Whether the file has been deleted, and the module expects a copy of it. Other deleted files are
/// either shared memory, which is in the image, or prevent the move.
pub(crate) fn is_replaced(path: &Path, file: &File) -> bool {
    let is_final = |it: &Metadata| it.nlink() == 0 || is_packaged(path.as_os_str().as_bytes());
    let has_copy =
        |it: Metadata| it.is_file() && is_final(&it) && may_be_copied(it.uid(), it.mode());
    is_deleted(path)
        && file.metadata().is_ok_and(has_copy)
        && fstatfs(file).is_ok_and(|it| it.filesystem_type() != TMPFS_MAGIC)
}

/// A link in `/proc` to a file or directory that a process uses.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) path: PathBuf,
    /// The path that it has led to, if that is known.
    pub(crate) target: Option<PathBuf>,
}

impl Link {
    /// Reads the target, unless that is known.
    pub(super) fn resolved(self) -> Self {
        Self { target: self.target.or_else(|| fs::read_link(&self.path).ok()), ..self }
    }
}

/// A named file that has private mappings appears for only one of them. Each library has about five
/// in every process, and several steps follow all links while the job is frozen.
pub(crate) fn of_processes(pids: impl Iterator<Item = i32>) -> Vec<PathBuf> {
    let (mut links, mut mapped) = (Vec::new(), HashSet::new());
    for pid in pids {
        links.extend(mappings_of(pid, &mut mapped).unwrap_or_default());
        links.extend(others_of(pid).unwrap_or_default());
    }
    links.into_iter().map(|link| link.path).collect()
}

/// The links of mappings, with the targets that are known without a further system call. Only a
/// process that has exited is left out.
pub(crate) fn of_mappings(pids: &[i32]) -> io::Result<Vec<Link>> {
    let mut mapped = HashSet::new();
    of_each(pids, |pid| mappings_of(pid, &mut mapped))
}

/// The same for descriptors, programs and working directories.
pub(super) fn of_others(pids: &[i32]) -> io::Result<Vec<Link>> {
    of_each(pids, others_of)
}

fn of_each(
    pids: &[i32],
    mut list: impl FnMut(i32) -> io::Result<Vec<Link>>,
) -> io::Result<Vec<Link>> {
    let mut links = Vec::new();
    for pid in pids {
        match list(*pid) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => {}
            listed => links.extend(listed?),
        }
    }
    Ok(links)
}

fn path_in(pid: i32, name: &str) -> PathBuf {
    format!("/proc/{pid}/{name}").into()
}

fn mappings_of(pid: i32, mapped: &mut HashSet<Vec<u8>>) -> io::Result<Vec<Link>> {
    let maps = text::read_bytes(path_in(pid, "maps"))?;
    let names = maps.split(|byte| *byte == b'\n').filter_map(|line| mapping(line, mapped));
    Ok(names.map(|(name, target)| Link { path: path_in(pid, &name), target }).collect())
}

fn others_of(pid: i32) -> io::Result<Vec<Link>> {
    let open = fs::read_dir(path_in(pid, "fd"))?.map(|entry| entry.map(|it| it.path()));
    let paths = open.chain(["exe", "cwd"].map(|name| Ok(path_in(pid, name))));
    paths.map(|path| path.map(|path| Link { path, target: None })).collect()
}

/// The link for a line of `maps` and its target, unless it has no file or repeats one in `mapped`.
fn mapping(line: &[u8], mapped: &mut HashSet<Vec<u8>>) -> Option<(String, Option<PathBuf>)> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    // The last field has the device, the inode number and the path.
    let (range, permissions, file) = (fields.next()?, fields.next()?, fields.nth(1)?);
    let is_plain = permissions.ends_with(b"p") && !file.ends_with(DELETED_SUFFIX);
    if file.starts_with(b"00:00 ") || is_plain && mapped.contains(file) {
        return None;
    }
    mapped.extend(is_plain.then(|| file.to_vec()));
    let (start, end) = std::str::from_utf8(range).ok()?.split_once('-')?;
    // `map_files` accepts no leading zeros.
    let [start, end] = [start, end].map(|it| u64::from_str_radix(it, 16).ok());
    let name = file.splitn(3, |byte| *byte == b' ').nth(2).map(<[u8]>::trim_ascii_start);
    // The kernel escapes a newline with a backslash, but leaves a backslash as it is.
    let target = name.filter(|it| is_plain && it.starts_with(b"/") && !it.contains(&b'\\'));
    Some((
        format!("map_files/{:x}-{:x}", start?, end?),
        target.map(|it| OsStr::from_bytes(it).into()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn an_open_file_that_loses_its_name_is_noticed() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let top = directory.path().canonicalize()?;
        let (used, other) = (top.join("used"), top.join("other"));
        for change in ["removed", "renamed", "replaced"] {
            fs::write(&used, "used")?;
            let file = File::open(&used)?;
            let link = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
            let names = || SharedNames::below(&[top.as_path()], vec![link.clone()]);
            let before = names();
            fs::write(&other, "other")?;
            assert!(before.check().is_ok());
            match change {
                "removed" => fs::remove_file(&used)?,
                "renamed" => fs::rename(&used, &other)?,
                _ => fs::rename(&other, &used)?,
            }
            assert!(before.check().is_err_and(|it| it.cause == Cause::Change), "{change}");
            assert!(names().check().is_ok(), "the next attempt, after it was {change}");
        }
        Ok(())
    }

    #[test]
    fn only_a_process_that_has_exited_is_left_out() {
        let is_listed = |errno| of_each(&[1], |_| Err(io::Error::from_raw_os_error(errno))).is_ok();
        let errors = [libc::ENOENT, libc::ESRCH, libc::ENOMEM, libc::ENFILE];
        assert_eq!(errors.map(is_listed), [true, true, false, false]);
    }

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
        let names = maps.iter().filter_map(|line| mapping(line.as_bytes(), &mut mapped));
        let ranges = ["400000-401000", "402000-403000", "404000-405000"];
        let names = names.map(|(name, _)| name);
        assert_eq!(Vec::from_iter(names), ranges.map(|it| format!("map_files/{it}")));
    }

    #[test]
    fn a_target_is_taken_from_the_maps_only_if_it_is_unambiguous() {
        for (rest, target) in [
            ("r--p 00000000 fe:01 7    /usr/bin/a b ", Some("/usr/bin/a b ")),
            ("r--p 00000000 fe:01 7    /usr/bin/a\\012b", None),
            ("r--p 00000000 fe:01 7    /usr/bin/a (deleted)", None),
            ("rw-s 00000000 00:01 7    [anon_shmem:/a]", None),
            ("r--p 00000000 00:0e 7    anon_inode:[a]", None),
        ] {
            let found = mapping(format!("1000-2000 {rest}").as_bytes(), &mut HashSet::new());
            assert_eq!(found.map(|it| it.1), Some(target.map(PathBuf::from)), "{rest}");
        }
    }
}
