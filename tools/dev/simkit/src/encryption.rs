//! A small file system with encrypted files, for tests that run as root.

use crate::privileges::{repeat_with_mounts, skip};
use std::path::Path;
use std::process::Command;

/// Set when the test is repeated in a mount namespace of its own.
const PLACE: &str = "HOLON_TEST_ENCRYPTED_IN";
const SCRIPT: &str = "mkdir -p top files/plain files/mixed \
    && echo text | tee files/plain/file >files/mixed/file \
    && mkfs.ext4 -q -b 4096 -I 256 -O encrypt,^has_journal -d files image 4M \
    && mount -o loop,test_dummy_encryption image top \
    && mkdir top/mixed/secret && echo text >top/mixed/secret/file";

/// Calls `check` with the top of a file system in `/tmp` that has the unencrypted files
/// `plain/file` and `mixed/file`, and the encrypted `mixed/secret/file`. All new entries are
/// encrypted. The calling test is run again for that, in another process.
pub fn with_encryption(check: impl FnOnce(&Path)) {
    let Some(place) = std::env::var_os(PLACE) else {
        let place = tempfile::tempdir_in("/tmp").expect("a directory");
        return repeat_with_mounts(&[(PLACE, place.path().as_os_str())]);
    };
    let made = Command::new("sh").args(["-c", SCRIPT]).current_dir(&place).output();
    match made.expect("a shell").status.success() {
        true => check(&Path::new(&place).join("top")),
        false => skip("it needs root, mkfs.ext4, a loop device and fscrypt"),
    }
}
