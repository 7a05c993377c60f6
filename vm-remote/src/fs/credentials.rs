//! Checks the credentials in a request. The home accepts only credentials that a process of the job
//! could have assumed when it left: the job's *ceiling*. Set-id programs, which would exceed it,
//! run at home.

use alloc::vec::Vec;

const CAP_SETGID: u64 = 1 << 6;
const CAP_SETUID: u64 = 1 << 7;

/// The credentials that a process can assume without executing a set-id program.
#[derive(Debug, PartialEq, Eq)]
pub struct Ceiling {
    /// The file system, real, effective and saved user IDs.
    pub users: [u32; 4],
    /// The group IDs, in the same order.
    pub gids: [u32; 4],
    /// The supplementary groups, sorted.
    pub groups: Vec<u32>,
    /// The permitted capabilities or, for root, those that an exec would grant.
    pub caps: u64,
}

impl Ceiling {
    /// Whether these credentials can be assumed. Without `CAP_SETGID` the supplementary groups must
    /// match exactly: dropping one is a privilege, as a file may deny access to just that group.
    fn covers(&self, user: u32, group: u32, groups: &[u32]) -> bool {
        let has_groups = self.gids.contains(&group) && self.groups == groups;
        (self.caps & CAP_SETUID != 0 || self.users.contains(&user))
            && (self.caps & CAP_SETGID != 0 || has_groups)
    }
}

/// The capabilities allowed with these credentials, or `None` if no ceiling covers them.
#[must_use]
pub fn authorize(ceilings: &[Ceiling], user: u32, group: u32, groups: &[u32]) -> Option<u64> {
    let covering = ceilings.iter().filter(|ceiling| ceiling.covers(user, group, groups));
    covering.map(|ceiling| ceiling.caps).reduce(|all, caps| all | caps)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(user: u32, caps: u64) -> Ceiling {
        Ceiling { users: [user; 4], gids: [user; 4], groups: alloc::vec![20, 787], caps }
    }

    #[test]
    fn an_unprivileged_job_has_only_its_own_credentials() {
        let job = [of(1000, 0)];
        assert_eq!(authorize(&job, 1000, 1000, &[20, 787]), Some(0));
        assert_eq!(authorize(&job, 0, 1000, &[20, 787]), None);
        assert_eq!(authorize(&job, 1000, 0, &[20, 787]), None);
        assert_eq!(authorize(&job, 1000, 1000, &[6, 20, 787]), None);
        assert_eq!(authorize(&job, 1000, 1000, &[787]), None);
        assert_eq!(authorize(&[], 1000, 1000, &[20, 787]), None);
    }

    #[test]
    fn root_needs_capabilities_to_assume_other_ids() {
        assert_eq!(authorize(&[of(0, u64::MAX)], 5, 6, &[]), Some(u64::MAX));
        assert_eq!(authorize(&[of(0, CAP_SETGID)], 5, 6, &[]), None);
        assert_eq!(authorize(&[of(0, 2), of(1000, 0)], 1000, 1000, &[20, 787]), Some(0));
    }
}
