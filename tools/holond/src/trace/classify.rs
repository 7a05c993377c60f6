//! Derives from the kernel stack of a sleeping thread what it waits for.
//!
//! Function names are not a stable interface. They only label a trace: an unknown stack is shown as
//! [`Activity::Other`], and no decision depends on the result.

use holon_api::trace::Activity;

/// The functions that identify each wait. The first rule with a function on the stack applies, so
/// inner causes come first: a read from a pipe may be waiting for a page of its buffer.
const RULES: &[(Activity, &str)] = &[
    (Activity::Page, "holon_mm_fault kapi_mm_page_fault"),
    (Activity::Recall, "trigger_wait kapi_trigger_wait __break_lease"),
    (Activity::FileClose, "holonfs_flush holonfs_release kapi_open_drop"),
    (
        Activity::FileOpen,
        "holonfs_atomic_open holonfs_open holonfs_tmpfile kapi_inode_open kapi_inode_create",
    ),
    (
        Activity::FileName,
        "holonfs_rename holonfs_remove holonfs_unlink holonfs_rmdir holonfs_link holonfs_symlink",
    ),
    (Activity::FileName, "holonfs_mkdir holonfs_mknod holonfs_create holonfs_add_name"),
    (Activity::FileList, "holonfs_iterate kapi_open_list"),
    (Activity::FileLookup, "holonfs_lookup holonfs_revalidate holonfs_get_link holonfs_readlink"),
    (Activity::FileLookup, "kapi_inode_lookup"),
    (Activity::FileWrite, "holonfs_write_iter holonfs_write holonfs_page_mkwrite holonfs_fsync"),
    (
        Activity::FileWrite,
        "holonfs_writepages holonfs_write_back holonfs_fallocate kapi_open_write",
    ),
    (
        Activity::FileRead,
        "holonfs_read_iter holonfs_read_folio holonfs_readahead holonfs_fault kapi_open_read",
    ),
    (
        Activity::FileAttributes,
        "holonfs_getattr holonfs_setattr holonfs_permission holonfs_refresh",
    ),
    (
        Activity::FileAttributes,
        "holonfs_get_xattr holonfs_set_xattr holonfs_listxattr holonfs_get_acl",
    ),
    (Activity::Move, "kapi_exec kapi_image_load kapi_parked park_run kapi_syscall_enter"),
    (Activity::Pipe, "anon_pipe_read anon_pipe_write pipe_read pipe_write wait_for_partner"),
    (Activity::Child, "do_wait kernel_wait4 kernel_waitid wait_for_vfork_done kernel_clone"),
    (Activity::Poll, "do_select do_sys_poll ep_poll do_epoll_wait"),
    (Activity::Lock, "futex_wait __futex_wait locks_lock_inode_wait fcntl_setlk"),
    (Activity::Timer, "do_nanosleep hrtimer_nanosleep"),
];

/// Name prefixes in the module, for the functions that [`RULES`] does not list.
const MODULE_RULES: &[(Activity, &str)] = &[
    (Activity::FileOther, "holonfs_ kapi_inode_ kapi_open_"),
    (Activity::RemoteFile, "proxy_file_ kapi_proxy_"),
];

/// Waits for the page cache. Away from its home, a job's files are on holonfs.
const PAGE_CACHE: &str = "folio_wait_bit_common folio_wait_bit filemap_fault filemap_read";
/// Waits for a directory in which another thread is doing a lookup.
const LOOKUP: &str = "d_alloc_parallel lookup_slow __lookup_slow";
const DISK: &str = "blk_ submit_bio jbd2_ ext4_ xfs_ btrfs_ __wait_on_buffer balance_dirty_pages";

/// Classifies the content of `/proc/TID/stack`, whose lines look like
/// `[<0>] holonfs_lookup.cold+0x12/0x80 [holon]`.
pub(super) fn classify(stack: &str, is_home: bool) -> Activity {
    let frames: Vec<(&str, bool)> = stack
        .lines()
        .filter_map(|line| {
            let name = line.split(' ').nth(1)?.split(['+', '.']).next()?;
            Some((name, line.contains(" [holon")))
        })
        .collect();
    let has = |names: &str| names.split(' ').any(|name| frames.iter().any(|it| it.0 == name));
    let has_prefix = |prefixes: &str, in_module: bool| {
        let starts = |prefix| frames.iter().any(|it| it.1 == in_module && it.0.starts_with(prefix));
        prefixes.split(' ').any(starts)
    };
    let rule = RULES.iter().find(|(_, names)| has(names));
    match rule.or_else(|| MODULE_RULES.iter().find(|(_, prefixes)| has_prefix(prefixes, true))) {
        Some((activity, _)) => *activity,
        None if has_prefix(DISK, false) || is_home && has(PAGE_CACHE) => Activity::Disk,
        None if has(PAGE_CACHE) => Activity::FileRead,
        None if !is_home && has(LOOKUP) => Activity::FileLookup,
        None => Activity::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stack of these functions. A `*` marks those of the module.
    fn stack(names: &str) -> String {
        let line = |name: &str| match name.strip_prefix('*') {
            Some(name) => format!("[<0>] {name}+0x12/0x80 [holon]\n"),
            None => format!("[<0>] {name}+0x12/0x80\n"),
        };
        names.split(' ').map(line).collect()
    }

    #[test]
    fn the_innermost_cause_names_the_wait() {
        for (names, wanted) in [
            ("*kapi_inode_call *holonfs_rename.isra.0 vfs_rename", Activity::FileName),
            ("*kapi_inode_lookup *holonfs_lookup *holonfs_atomic_open", Activity::FileOpen),
            ("*holon_mm_fault anon_pipe_read vfs_read", Activity::Page),
            ("*holonfs_read_iter *kapi_exec", Activity::FileRead),
            ("*kapi_inode_call *holonfs_statfs", Activity::FileOther),
            ("*proxy_file_read_iter vfs_read", Activity::RemoteFile),
            ("do_wait kernel_wait4", Activity::Child),
            ("tree_mod_log_insert", Activity::Other),
        ] {
            assert_eq!(classify(&stack(names), false), wanted, "{names}");
        }
        assert_eq!(classify("", true), Activity::Other);
    }

    #[test]
    fn the_page_cache_is_filled_from_the_disk_only_at_home() {
        let stack = stack("folio_wait_bit_common filemap_fault");
        assert_eq!(classify(&stack, true), Activity::Disk);
        assert_eq!(classify(&stack, false), Activity::FileRead);
    }
}
