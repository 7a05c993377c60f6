//! Finds the paths under which a job sees an inode. A watch knows only its file system.

use alloc::{collections::TryReserveError, vec::Vec};

type Result<T> = core::result::Result<T, TryReserveError>;

/// File systems whose files are others on the next node, or whose server may never reply.
const UNSUITABLE: [&[u8]; 7] =
    [b"proc", b"sysfs", b"cgroup", b"devtmpfs", b"devpts", b"mqueue", b"fuse"];
/// Where the daemon reaches the files that the job sees elsewhere.
const PRIVATE: &[u8] = b"/.holon";

/// Its paths have no trailing slash, so the root directory is empty.
#[derive(Debug)]
struct Mount {
    /// The kernel's `dev_t`, if its files may be watched.
    device: Option<u64>,
    root: Vec<u8>,
    point: Vec<u8>,
}

/// The mount table of a job.
#[derive(Debug)]
pub struct Mounts(Vec<Mount>);

impl Mounts {
    /// Reads the text of `mountinfo`.
    pub fn parse(text: &[u8]) -> Result<Self> {
        let mut all = Vec::new();
        for line in text.split(|byte| *byte == b'\n') {
            let mut fields = line.split(|byte| *byte == b' ').skip(2);
            let [Some(numbers), Some(root), Some(point)] = [(); 3].map(|()| fields.next()) else {
                continue;
            };
            let kind = fields.skip_while(|it| *it != b"-").nth(1).unwrap_or_default();
            let is_suitable = !UNSUITABLE.iter().any(|it| kind.starts_with(it))
                && below(point, PRIVATE).is_none();
            let device = device(numbers).filter(|_| is_suitable);
            all.try_reserve(1)?;
            all.push(Mount { device, root: unescaped(root)?, point: unescaped(point)? });
        }
        Ok(Self(all))
    }

    /// The paths of the file that has the path `inner` within the file system `device`.
    pub fn paths(&self, device: u64, inner: &[u8]) -> Result<Vec<Vec<u8>>> {
        let (mut paths, inner) = (Vec::new(), inner.strip_suffix(b"/").unwrap_or(inner));
        for mount in self.0.iter().filter(|it| it.device == Some(device)) {
            let Some(rest) = below(inner, &mount.root) else { continue };
            let mut path = Vec::new();
            path.try_reserve_exact(mount.point.len() + rest.len() + 1)?;
            path.extend(mount.point.iter().chain(rest));
            path.extend(path.is_empty().then_some(b'/'));
            let passed = self.0.iter().filter(|it| below(&path, &it.point).is_some());
            if passed.max_by_key(|it| it.point.len()).is_some_and(|it| core::ptr::eq(it, mount)) {
                paths.try_reserve(1)?;
                paths.push(path);
            }
        }
        Ok(paths)
    }
}

fn below<'a>(path: &'a [u8], directory: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(directory).filter(|rest| matches!(rest.first(), None | Some(b'/')))
}

fn device(text: &[u8]) -> Option<u64> {
    const MINOR_BITS: u32 = 20;
    let (major, minor) = core::str::from_utf8(text).ok()?.split_once(':')?;
    Some(major.parse::<u64>().ok()? << MINOR_BITS | minor.parse::<u64>().ok()?)
}

/// The kernel writes white space and backslashes as three octal digits.
fn unescaped(text: &[u8]) -> Result<Vec<u8>> {
    let mut path = Vec::new();
    path.try_reserve_exact(text.len())?;
    let mut bytes = text.strip_suffix(b"/").unwrap_or(text).iter().copied();
    while let Some(byte) = bytes.next() {
        path.push(match byte {
            b'\\' => bytes.by_ref().take(3).fold(0, |value, digit| value << 3 | digit & 7),
            other => other,
        });
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_follow_bind_mounts_and_avoid_covered_ones() {
        let text = b"1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
            2 1 0:40 / /.holon/scratch rw - tmpfs tmpfs rw\n\
            3 1 0:40 /tmp /tmp rw - tmpfs tmpfs rw\n\
            4 1 8:1 /copy /my\\040work rw - ext4 /dev/sda1 rw\n\
            5 1 0:50 / /copy rw - fuse.sshfs host: rw\n";
        let (mounts, disk) = (Mounts::parse(text).expect("memory"), 8 << 20 | 1);
        let paths = |device, inner: &str| mounts.paths(device, inner.as_bytes()).expect("memory");
        assert_eq!(paths(disk, "/"), [b"/"]);
        assert_eq!(paths(40, "/tmp"), [b"/tmp"]);
        assert_eq!(paths(disk, "/copy/a"), [b"/my work/a"]);
        assert_eq!(paths(disk, "/copy2"), [b"/copy2"]);
        assert!(paths(disk, "/tmp/a").is_empty() && paths(50, "/a").is_empty());
    }
}
