//! The directories that a service has in addition to those of any portable job.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The scratch directories are among the job's temporary files, and so move with them.
pub(super) const PARENT: &str = "/var/tmp/.scratch";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scratch {
    /// Where the job sees its scratch directories.
    pub(crate) paths: Vec<PathBuf>,
    /// Their owner.
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Where the daemon will mount the job's volumes.
    pub(crate) mount_points: Vec<PathBuf>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::init::portable::{PRIVATE, SERVICES, SYSTEM};
    use holon_api::service::check_scratch;
    use std::path::Path;

    #[test]
    fn a_scratch_directory_covers_nothing_that_the_init_provides() {
        let others = [PRIVATE, PARENT, "/", "/run", "/var/log", "/srv/../etc", "srv", "/a/b"];
        let is_allowed = |path: &&str| check_scratch(Path::new(path), &["/a".into()]).is_ok();
        assert_eq!(SYSTEM.into_iter().chain(SERVICES).chain(others).find(is_allowed), None);
        assert!(["/run/postgresql", "/var/log/nginx"].iter().all(is_allowed));
    }
}
