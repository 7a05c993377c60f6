//! Gives a job the machine's IPC sysctls. A new IPC namespace starts with the kernel's defaults,
//! whatever the administrator has set.

use anyhow::{Context, Result};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const SYSCTLS: [&str; 13] = [
    "kernel/msgmax",
    "kernel/msgmnb",
    "kernel/msgmni",
    "kernel/sem",
    "kernel/shm_rmid_forced",
    "kernel/shmall",
    "kernel/shmmax",
    "kernel/shmmni",
    "fs/mqueue/msg_default",
    "fs/mqueue/msg_max",
    "fs/mqueue/msgsize_default",
    "fs/mqueue/msgsize_max",
    "fs/mqueue/queues_max",
];

/// The path and the value of each sysctl.
pub(super) struct IpcLimits(Vec<(PathBuf, Vec<u8>)>);

impl IpcLimits {
    /// Reads those of the caller's namespace. The kernel may lack either kind of IPC.
    pub(super) fn read() -> Result<Self> {
        let mut found = Vec::new();
        for name in SYSCTLS {
            let path = Path::new("/proc/sys").join(name);
            match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                value => found.push((path, value.with_context(|| format!("cannot read {name}"))?)),
            }
        }
        Ok(Self(found))
    }

    /// Sets them in the caller's namespace.
    pub(super) fn apply(&self) -> Result<()> {
        self.0.iter().try_for_each(|(path, value)| {
            fs::write(path, value).with_context(|| format!("cannot set {}", path.display()))
        })
    }
}
