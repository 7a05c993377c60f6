//! The rights that `clusterctl run` would give a program, which bound those of an untrusted image.

use crate::host::sys;
use crate::host::users::Account;
use anyhow::{Context, Result};
use ckpt::confine::Rights;
use ckpt::limits::RLIMITS;
use ckpt::object::audit::AuditIds;
use ckpt::object::creds::Creds;
use holon_api::request::Limit;

/// Whether the account could take any credentials and limits by itself.
pub(super) fn is_unrestricted(account: &Account) -> bool {
    account.uid == 0 && account.denied.capabilities == 0
}

pub(super) fn creds(account: &Account) -> Creds {
    let inherited: u64 = (0..64).filter(|cap| sys::bounding_has(*cap)).map(|cap| 1 << cap).sum();
    let (bounding, mut groups) = (inherited & !account.denied.capabilities, account.groups.clone());
    groups.sort_unstable();
    let creds = Creds::of_user(account.uid, account.gid, groups, bounding);
    Creds { no_new_privs: account.denied.new_privileges, ..creds }
}

/// A command inherits from the daemon each limit that `limits` lacks.
pub(super) fn of(account: &Account, limits: &[Limit]) -> Result<Rights> {
    const UNSET: u32 = u32::MAX;
    let mut hard = [0; RLIMITS];
    for (resource, hard) in (0..).zip(&mut hard) {
        let given = limits.iter().rfind(|it| it.resource == resource);
        *hard = given.map_or(sys::limit(resource)?.1, |it| it.hard);
    }
    // The kernel doubles the size that a program asks for.
    let asked = net_setting("wmem_max")?.max(net_setting("rmem_max")?).saturating_mul(2);
    let default = net_setting("wmem_default")?.max(net_setting("rmem_default")?);
    Ok(Rights {
        creds: creds(account),
        limits: hard,
        audit: AuditIds { login_uid: account.login_uid.unwrap_or(UNSET), session: UNSET },
        socket_buffer_max: asked.max(default),
        backlog_max: net_setting("somaxconn")?,
    })
}

fn net_setting(name: &str) -> Result<u32> {
    let path = format!("/proc/sys/net/core/{name}");
    std::fs::read_to_string(&path).with_context(|| path.clone())?.trim().parse().context(path)
}
