//! Answers the questions of the system call table about the calling process.

use alloc::vec::Vec;

use ckpt::{
    limits::{FDS_MAX, MEMBERS_MAX, THREADS_MAX},
    object::memory_policy::Policy,
};
use kapi::{
    fd::file_ref::FileRef,
    fs::client::with_caller,
    mm::memory_policy,
    task::{
        relatives::Relative,
        syscall_guard::{self, Current, FdClass},
        Task,
    },
    uaccess, Errno,
};
use netproto::GlobalPid;
use sched_migrate::guard::{
    files::Descriptor, relatives::Detachment, Caller, DescriptorChange, FileClass, RingRequest,
};

use super::root_of_tree;
use crate::{
    job, net,
    proc::{runtime, surrogate::record::is_surrogate},
};

/// Leaves room for what one message can pass, and for what other threads create before the freeze.
const fn near(limit: usize) -> usize {
    limit - limit / 16
}

/// Whether the home of the caller's job has at least this cluster version.
fn home_has_version(version: u32) -> bool {
    let home = job::lock().ok().and_then(|tables| Some(tables.jobs.current()?.0.home));
    home.and_then(net::peer).is_some_and(|(_, info, _)| info.module_version >= version)
}

/// The main threads of the caller's tree. Empty if they cannot be listed.
pub(super) fn processes_of_tree() -> Vec<Relative> {
    let mut all = root_of_tree().and_then(|it| it.0.relatives(THREADS_MAX)).unwrap_or_default();
    all.retain(|it| it.is.pid == it.is.tid);
    all
}

/// A process away from home that is making a system call.
pub(super) struct Guest<'a>(pub(super) &'a Current);

impl Caller for Guest<'_> {
    fn is_balanced(&self) -> bool {
        syscall_guard::is_guarded()
    }

    fn can_return_with_policy(&self, mode: u32, nodes: u64) -> bool {
        Policy::portable(mode, nodes, memory_policy::allowed_nodes()).is_some()
    }

    fn can_bind_to(&self, cpus: &[u8]) -> bool {
        /// The first cluster version whose homes take back a thread that is bound to other CPUs.
        /// Only for cluster version 10.
        const UNBINDS: u32 = 11;
        kapi::task::current::has_cpus(cpus) && home_has_version(UNBINDS)
    }

    fn pid(&self) -> u32 {
        self.0.ids().pid
    }

    fn file(&self, fd: u32) -> FileClass {
        match self.0.fd(fd) {
            FdClass::Local => FileClass::Local,
            FdClass::Holonfs => FileClass::Holonfs,
            FdClass::Remote => FileClass::Remote,
            FdClass::RemoteRegular => FileClass::RemoteRegular,
            FdClass::Terminal => FileClass::Terminal,
        }
    }

    fn descriptor(&self, fd: u32, ioctl: Option<u32>) -> Option<Descriptor> {
        super::files::descriptor(fd, ioctl)
    }

    fn file_flags(&self, fd: u32) -> u32 {
        FileRef::of_fd(fd as i32).map_or(0, |file| file.info().flags)
    }

    fn runs_here(&self, id: u32) -> bool {
        let Ok(proc) = runtime::get() else { return false };
        let tables = proc.tables.lock();
        let Some((job, _)) = tables.jobs.current() else { return false };
        id > 1
            && Task::find_thread(&job.ns, id).is_ok()
            && !is_surrogate(&tables, GlobalPid::new(job.id.0, id))
    }

    fn has_parent_here(&self) -> bool {
        self.0.ids().parent > 1
    }

    fn splits_shared_state(&self, step: Detachment) -> bool {
        super::daemons::splits_shared_state(self.pid(), step).unwrap_or(false)
    }

    fn is_socket_pair(&self, fd: u32) -> bool {
        let (Ok(file), Ok(task)) = (FileRef::of_fd(fd as i32), Task::current()) else {
            return false;
        };
        file.pair_end(&task).is_some()
    }

    fn is_netlink_proxy(&self, fd: u32) -> bool {
        self.0.is_netlink_proxy(fd)
    }

    fn home_fs_type(&self, fd: u32) -> Option<u64> {
        self.0.home_fs_type(fd)
    }

    fn has_own_network(&self, family: u32) -> bool {
        self.0.has_own_network(family)
    }

    fn can_forward_socket(&self, family: u32, kind: u32, protocol: u32) -> bool {
        kapi::net::socket::is_forwarded(family, kind, protocol)
    }

    fn is_sandboxed(&self) -> bool {
        !self.0.rights().is_plain
    }

    fn is_near_descriptor_limit(&self) -> bool {
        self.0.descriptors() + kapi::net::socket_pair::passed_by_user() >= near(FDS_MAX)
    }

    fn is_near_task_limit(&self) -> bool {
        let count = || {
            let tasks = root_of_tree()?.0.relatives(near(THREADS_MAX))?;
            Ok(tasks.iter().filter(|it| it.is.pid == it.is.tid).count())
        };
        self.0.ids().tasks_here as usize >= near(MEMBERS_MAX)
            && count().map_or_else(|errno: Errno| errno == Errno::E2BIG, |n| n >= near(MEMBERS_MAX))
    }

    fn reserve_shared(&self, len: u64) -> bool {
        super::pins::reserve_shared(len).unwrap_or(false)
    }

    fn is_pinned_by(&self, change: DescriptorChange) -> bool {
        super::pins::is_pinned_by(change).unwrap_or(false)
    }

    fn has_other_threads(&self) -> bool {
        self.0.ids().threads > 1
    }

    fn file_ids(&self) -> Option<(u32, u32)> {
        // In a user namespace of its own, the caller's numbers mean other IDs.
        with_caller(|caller| caller.map(|it| (it.uid, it.gid))).filter(|_| !self.is_sandboxed())
    }

    fn has_children(&self) -> bool {
        processes_of_tree().iter().any(|it| it.is.parent == self.pid())
    }

    fn would_leave_children(&self, pid: u32) -> bool {
        let all = processes_of_tree();
        let group = all.iter().find(|it| it.is.pid == pid).map_or(pid, |it| it.is.group);
        group != pid && all.iter().any(|it| it.is.parent == pid && it.is.group == group)
    }

    fn leads_other_threads(&self) -> bool {
        let ids = self.0.ids();
        ids.is_main_thread && ids.threads > 1
    }

    fn queued(&self, ring: u32, is_registered: bool, index: u32) -> Option<RingRequest> {
        let syscall_guard::RingRequest { off, addr, fd, len, opcode, is_fixed_file } =
            self.0.queued(ring, is_registered, index)?;
        Some(RingRequest { opcode, fd, is_fixed_file, off, addr, len })
    }

    fn read(&self, address: u64, buffer: &mut [u8]) -> bool {
        uaccess::UserSlice::new(address, buffer.len()).read_into(buffer).is_ok()
    }
}
