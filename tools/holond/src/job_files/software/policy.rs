//! Checks that a job's new home confines the programs that its old one does.

use crate::host::confinement;
use crate::init::portable::{CONFIGURATION, SCRATCH, SYSTEM};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::JobFiles;
use crate::rpc::{request, CallError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Asks for the receiver's [`confinement::policy`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListPolicy {}
request!(ListPolicy => BTreeSet<String>);

/// A job could otherwise execute a program there without the profile that it has here.
pub(crate) fn check(it: &JobFiles, job: &Candidate, to: u32) -> Result<(), Blocked> {
    const TIME: Duration = Duration::from_secs(30);
    let others = SCRATCH.directories.iter().chain(CONFIGURATION.directories).map(|it| it.1);
    let mut visible = job.carried_paths();
    visible.extend(SYSTEM.into_iter().chain(others).map(PathBuf::from));
    visible.extend(job.software.present().map(|it| it.path().to_owned()));
    visible.extend(job.nfs.iter().map(|it| it.path()));
    let (ours, name) = (confinement::policy(Path::new("/"), &visible), it.node.config.name(to));
    if ours.is_empty() {
        return Ok(());
    }
    let theirs = match it.cluster.call(to, &ListPolicy {}, TIME) {
        // Release 0.3.0 does not know the request, and an upgrade needs drains.
        // Only for cluster version 10.
        Err(CallError::Refused(_)) => return Ok(()),
        theirs => {
            theirs.map_err(|error| Blocked::new(Cause::Target, format!("{name}: {error}")))?
        }
    };
    ours.difference(&theirs).next().map_or(Ok(()), |missing| {
        let why = format!("{name} lacks {missing}, which confines programs on the job's home");
        Err(Blocked::new(Cause::Target, why).fix(format!("load the same policy on {name}")))
    })
}

/// Registers the request handler of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers
        .add(handle, |_, ListPolicy {}, _| Ok(confinement::policy(Path::new("/"), &["/".into()])));
}
