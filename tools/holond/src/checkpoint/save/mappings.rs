//! Keeps the links to a tandem job's mapped files while its images show the same mappings. Reading
//! `/proc/PID/maps` would otherwise be the longest step of the daemon in a pause.

use crate::job_files::links::{self, Link};
use ckpt::object::vma::{Vma, VmaKind};
use ckpt::Manifest;
use std::collections::HashSet;
use std::io;
use std::os::unix::ffi::OsStrExt;

/// The links of the previous freeze, after a description of all that they depend on.
#[derive(Default)]
pub(super) struct Memo(Option<(Vec<u8>, Vec<Link>)>);

impl Memo {
    /// [`links::of_mappings`] for the frozen processes that have these host PIDs and manifests.
    pub(super) fn links(&mut self, pids: &[i32], manifests: &[Manifest]) -> io::Result<Vec<Link>> {
        let each = manifests.iter().map(|it| {
            (it.subject.process.pid.0, it.memory().map_or(&[][..], |memory| &memory.vmas.0[..]))
        });
        self.recall(pids, &Vec::from_iter(each), links::of_mappings)
    }

    fn recall(
        &mut self,
        pids: &[i32],
        processes: &[(u32, &[Vma])],
        read: impl FnOnce(&[i32]) -> io::Result<Vec<Link>>,
    ) -> io::Result<Vec<Link>> {
        let key = describe(pids, processes);
        if let Some((_, links)) = self.0.as_ref().filter(|(known, _)| *known == key) {
            return Ok(links.clone());
        }
        let links = read(pids)?;
        // Another program may have renamed a file since the images were taken.
        let paths: HashSet<_> = processes.iter().flat_map(|it| it.1).filter_map(path_of).collect();
        let mut targets = links.iter().filter_map(|link| link.target.as_ref());
        let agree = targets.all(|it| paths.contains(it.as_os_str().as_bytes()));
        let is_complete = pids.len() == processes.len() && links.len() >= paths.len();
        self.0 = (agree && is_complete).then(|| (key, links.clone()));
        Ok(links)
    }
}

fn path_of(vma: &Vma) -> Option<&[u8]> {
    match &vma.kind {
        VmaKind::FilePrivate(file) | VmaKind::FileShared(file) => Some(file.path.as_slice()),
        _ => None,
    }
}

fn describe(pids: &[i32], processes: &[(u32, &[Vma])]) -> Vec<u8> {
    let mut key = Vec::new();
    let mut add = |numbers: &[u64], text: &[u8]| {
        key.extend_from_slice(zerocopy::IntoBytes::as_bytes(numbers));
        key.extend_from_slice(text);
        key.push(0);
    };
    add(&[pids.len() as u64], zerocopy::IntoBytes::as_bytes(pids));
    for (pid, vmas) in processes {
        for vma in *vmas {
            let (kind, file) = match &vma.kind {
                VmaKind::Anon | VmaKind::Stack | VmaKind::Special => continue,
                VmaKind::FilePrivate(file) => (0, Some(file)),
                VmaKind::FileShared(file) => (1, Some(file)),
                // Their links have no target yet, so only the addresses count.
                VmaKind::Segment { .. } | VmaKind::Held { .. } | VmaKind::IoUring { .. } => {
                    (2, None)
                }
            };
            let (device, inode) = file.map_or((0, 0), |it| (it.dev, it.inode.number));
            let numbers = [u64::from(*pid), vma.start, vma.end, kind, device, inode];
            add(&numbers, path_of(vma).unwrap_or_default());
        }
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;
    use ckpt::object::fs::Inode;
    use ckpt::object::vma::{MappedFile, VmaFlags};

    fn vma(start: u64, path: &str, number: u64) -> Vma {
        let file = MappedFile {
            path: path.as_bytes().to_vec().into(),
            page_offset: 0,
            dev: 1,
            inode: Inode { number, born_ns: 0 },
            open: None,
            reopen: None,
        };
        let kind = if path.is_empty() { VmaKind::Anon } else { VmaKind::FilePrivate(file) };
        Vma { start, end: start + 1, flags: VmaFlags::READ, kind }
    }

    #[test]
    fn the_maps_are_read_again_unless_all_mapped_files_are_the_same() {
        let mut memo = Memo::default();
        let mut is_read = |pids: &[i32], vmas: &[Vma], target: &str| {
            let mut is_read = false;
            let links = memo.recall(pids, &[(2, vmas)], |_| {
                is_read = true;
                Ok(vec![Link { path: "link".into(), target: Some(target.into()) }])
            });
            assert_eq!(links.expect("listed")[0].target, Some(target.into()));
            is_read
        };
        assert!(is_read(&[7], &[vma(1, "/a", 1)], "/a"));
        assert!(!is_read(&[7], &[vma(1, "/a", 1), vma(5, "", 0)], "/a"));
        // The process, the address, the inode and the name change in turn.
        assert!(is_read(&[8], &[vma(1, "/a", 1)], "/a"));
        assert!(is_read(&[8], &[vma(2, "/a", 1)], "/a"));
        assert!(is_read(&[8], &[vma(2, "/a", 2)], "/a"));
        assert!(is_read(&[8], &[vma(2, "/b", 2)], "/b"));
        // The images do not vouch for these lists.
        assert!((0..2).all(|_| is_read(&[8], &[vma(2, "/c", 2)], "/renamed")));
        assert!((0..2).all(|_| is_read(&[8, 9], &[vma(2, "/c", 2)], "/c")));
        assert!((0..2).all(|_| is_read(&[8], &[vma(2, "/c", 2), vma(3, "/d", 3)], "/c")));
    }
}
