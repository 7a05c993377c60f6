//! Limits the jobs of each user, because every job costs an init and a record on every node.

use crate::cluster::record::{JobRecord, JobState};
use crate::host::users::Account;

/// The most concurrent jobs of all users, which is the module's limit.
const JOBS_MAX: usize = 4096;
/// The number of these that is reserved for root.
const FOR_ROOT: usize = 256;
/// The most concurrent jobs of one user.
const PER_USER_MAX: usize = 1000;
/// The size limit for the arguments and environments of all restartable jobs of one user.
const SPECS_LEN_MAX: usize = 16 << 20;

/// Why a user may not start the job `new` in addition to `all`, if a limit forbids it.
pub(super) fn problem<'a>(
    all: impl Iterator<Item = &'a JobRecord>,
    account: &Account,
    new: &JobRecord,
) -> Option<String> {
    let (mut jobs, mut own, mut specs) = (0, 0, new.spec_len());
    // A fenced job counts, because it is about to be restarted.
    let counts = |r: &&JobRecord| !r.state.is_over() || r.state == JobState::Fenced;
    for record in all.filter(counts) {
        jobs += 1;
        if record.account.uid == account.uid {
            if let Some(name) = new.name.as_ref().filter(|_| record.name == new.name) {
                return Some(format!("job {} is already named {name}", record.job));
            }
            own += 1;
            specs += record.spec_len();
        }
    }
    let user = &account.name;
    if account.uid == 0 {
        return (jobs >= JOBS_MAX)
            .then(|| format!("the cluster has reached its limit of {jobs} jobs"));
    }
    if own >= PER_USER_MAX {
        return Some(format!("{user} has reached the limit of {own} jobs per user"));
    }
    if jobs >= JOBS_MAX - FOR_ROOT {
        return Some(format!("the cluster has {jobs} jobs, and the rest are reserved for root"));
    }
    let mib = SPECS_LEN_MAX >> 20;
    let is_long = specs > SPECS_LEN_MAX;
    is_long.then(|| {
        format!("the arguments and environments of {user}'s restartable jobs exceed {mib} MiB")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    fn of(uid: u32, job: u32) -> JobRecord {
        let mut record = record(job, 0);
        record.account.uid = uid;
        record
    }

    #[test]
    fn no_user_keeps_others_out() {
        let mut all: Vec<JobRecord> = Vec::new();
        for uid in [1000, 1001, 1002, 1003, 1004, 0] {
            for job in 1..=5000 {
                let new = of(uid, job);
                if problem(all.iter(), &new.account, &new).is_some() {
                    break;
                }
                all.push(new);
            }
            let own = all.iter().filter(|r| r.account.uid == uid).count();
            let room = [(1003, 840), (1004, 0), (0, FOR_ROOT)];
            let wanted = room.iter().find(|(of, _)| *of == uid).map_or(PER_USER_MAX, |r| r.1);
            assert_eq!(own, wanted, "{uid}");
        }
        let new = of(0, 1);
        all[0].state = JobState::Fenced;
        assert!(problem(all.iter(), &new.account, &new).is_some(), "it will run again");
        all[0].state = JobState::Ended;
        assert_eq!(problem(all.iter(), &new.account, &new), None, "one has ended");
    }
}
