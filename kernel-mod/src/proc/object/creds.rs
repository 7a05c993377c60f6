//! Restores the credentials, resource limits and scheduling attributes of a process. The restore
//! helper cannot inherit them: it needs other privileges for its work (at home it has those of the
//! surrogate), and the exec of the image recomputes credentials.

use ckpt::{
    object::{attributes::Attributes as SavedAttributes, creds::Creds, task::Task, thread::Thread},
    Manifest,
};
use kapi::{
    task::{
        creds::{Attributes, Creds as Raw, NewCreds},
        current::{CurrentTask, Limits},
    },
    Result,
};

use super::usage;

/// Builds the credentials that an image records, without applying them to the calling thread.
pub(crate) fn prepare(current: &CurrentTask, creds: &Creds) -> Result<NewCreds> {
    let Creds { user, group, caps, .. } = creds;
    let raw = Raw {
        uid: user.real,
        euid: user.effective,
        suid: user.saved,
        fsuid: user.fs,
        gid: group.real,
        egid: group.effective,
        sgid: group.saved,
        fsgid: group.fs,
        cap_inheritable: caps.inheritable,
        cap_permitted: caps.permitted,
        cap_effective: caps.effective,
        cap_bset: caps.bounding,
        cap_ambient: caps.ambient,
        securebits: creds.securebits,
        no_new_privs: u32::from(creds.no_new_privs),
        ..Raw::default()
    };
    current.prepare_creds(raw, &creds.groups)
}

/// Sets the CPU times and attributes of a placed program, which its exec then preserves.
pub(crate) fn set_attributes(current: &CurrentTask, manifest: &Manifest) {
    usage::set_process(current, &manifest.task.times);
    current.set_attributes(&attributes(manifest, &manifest.attributes));
}

/// Restores the name, nice value, personality and other attributes of the calling thread.
pub(crate) fn set_thread(current: &CurrentTask, manifest: &Manifest, thread: &Thread) {
    let Thread { nice, personality, .. } = *thread;
    current.set_comm(&thread.name);
    current.set_attributes(&Attributes {
        nice,
        personality,
        ..attributes(manifest, &thread.attributes)
    });
}

fn attributes(manifest: &Manifest, saved: &SavedAttributes) -> Attributes {
    Attributes {
        nice: manifest.task.nice,
        oom_score_adj: manifest.task.oom_score_adj,
        policy: saved.policy,
        reset_on_fork: u32::from(saved.reset_on_fork),
        io_priority: saved.io_priority,
        parent_death_signal: saved.parent_death_signal,
        subreaper: u32::from(saved.subreaper),
        personality: manifest.task.personality,
        is_fork: u32::from(saved.is_fork),
        slice_ns: saved.slice_ns,
        timer_slack_ns: saved.timer_slack_ns,
        timer_slack_default_ns: saved.timer_slack_default_ns,
        mm_flags: saved.mm_flags,
        chooses_timer_ids: u32::from(saved.chooses_timer_ids),
        has_audit_ids: u32::from(saved.audit.is_some()),
        login_uid: saved.audit.map_or(u32::MAX, |it| it.login_uid),
        audit_session: saved.audit.map_or(u32::MAX, |it| it.session),
        // Only a system call can grant these: see `ckpt::calls`.
        may_use_amx: 0,
        guests_may_use_amx: 0,
    }
}

/// Applies the resource limits of an image. This comes late in the restore, because the helper
/// might not be able to work within them.
pub(crate) fn set_limits(current: &CurrentTask, task: &Task) {
    let mut limits = Limits::default();
    for ((soft, hard), limit) in limits.soft.iter_mut().zip(&mut limits.hard).zip(&task.rlimits) {
        (*soft, *hard) = (limit.soft.min(limit.hard), limit.hard);
    }
    current.set_limits(&limits);
}
