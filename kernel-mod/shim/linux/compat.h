/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The differences between the supported kernels. The shims are written for the newest one, and this
 * header, which precedes them all, supplies what an older one lacks.
 *
 * Distributions backport interfaces, so none is inferred from the version. A header or a macro that
 * came with an interface is the cheapest test. Otherwise a probe in ../probe defines a HAVE_*
 * macro. The versions in the comments tell when a section can be deleted.
 */
#ifndef HOLON_COMPAT_H
#define HOLON_COMPAT_H

#include <linux/memremap.h>
#include <linux/migrate.h>
#include <linux/mm.h>
#include <linux/sched.h>
#include <linux/sched/coredump.h>
#include <linux/sched/task.h>
#include <linux/swap.h>
#include <linux/swapops.h>
#include <linux/version.h>

#include "probed.h"

/* Only for changes of behaviour, which leave no trace in the headers. */
#define HOLON_IS_7_2_OR_LATER (LINUX_VERSION_CODE >= KERNEL_VERSION(7, 2, 0))

/* --- memory --- */

/*
 * Whether migrate_vma handles large folios and the swap cache. Linux 6.18 has no huge device pages.
 * 7.0 can use a PTE-mapped large folio after it was freed, and overruns the arrays of a migration
 * that meets a huge device page. Both go on using the swap cache's mapping for a folio that they
 * have just removed from it.
 */
#define HOLON_MIGRATES_ALL_FOLIOS HOLON_IS_7_2_OR_LATER
#define HOLON_HAS_HUGE_DEVICE_PAGES (HOLON_MIGRATES_ALL_FOLIOS && thp_migration_supported())

/* Whether a folio in RAM may be replaced by a device page. Only its lock makes that certain. */
static inline bool holon_may_become_device_page(const struct folio *folio)
{
	return HOLON_MIGRATES_ALL_FOLIOS || !folio_test_swapcache(folio);
}

#if __has_include(<linux/leafops.h>) /* 6.19 */
#include <linux/leafops.h>
#define HOLON_HAS_FILE_DEVICE_PAGES true
#else
/* zap_nonpresent_ptes() warns about a device page in a file mapping, even a private one. */
#define HOLON_HAS_FILE_DEVICE_PAGES false

typedef swp_entry_t softleaf_t;

static inline softleaf_t softleaf_from_pte(pte_t pte)
{
	return is_swap_pte(pte) ? pte_to_swp_entry(pte) : (softleaf_t){};
}

static inline bool softleaf_is_swap(softleaf_t entry)
{
	return entry.val && !non_swap_entry(entry);
}

#define softleaf_from_pmd pmd_to_swp_entry
#define softleaf_has_pfn is_pfn_swap_entry
#define softleaf_is_device_private is_device_private_entry
#define softleaf_is_guard_marker is_guard_swp_entry
#define softleaf_is_migration is_migration_entry
#define softleaf_is_poison_marker is_poisoned_swp_entry
#define softleaf_to_folio pfn_swap_entry_folio
#define softleaf_to_page pfn_swap_entry_to_page
#endif

#ifdef MIGRATE_PFN_COMPOUND /* 6.19 */
#define HOLON_HAS_DEVICE_FOLIOS 1
#else
/* The code that uses these is never reached, because no huge device page is allocated. */
#define MIGRATE_PFN_COMPOUND 0
#define MIGRATE_VMA_SELECT_COMPOUND 0
#define pmd_is_device_private_entry(pmd) false
#define zone_device_folio_init(folio, pgmap, order) BUILD_BUG()

#define zone_device_page_init(page, pgmap, order) zone_device_page_init(page)
#endif

/* A PTE may hold a guard marker only in such a VMA. */
static inline bool holon_vma_may_have_guards(const struct vm_area_struct *vma)
{
#ifdef VM_MAYBE_GUARD /* 6.19 */
#define HOLON_FALLBACK_GUARD_SCAN ""
	return vma->vm_flags & VM_MAYBE_GUARD;
#else
#define HOLON_FALLBACK_GUARD_SCAN "guard_scan "
	/* MADV_GUARD_INSTALL gives it one, so that fork() copies the page tables. */
	return vma->anon_vma;
#endif
}

/* The VMAs that zap_special_vma_range() accepts have one of these flags. */
#ifdef HAVE_ZAP_SPECIAL_VMA_RANGE /* after 7.0 */
#define HOLON_VM_ZAPPABLE (VM_PFNMAP | VM_MIXEDMAP)
#else
#define HOLON_VM_ZAPPABLE VM_PFNMAP
#define zap_special_vma_range zap_vma_ptes
#endif

/*
 * Before 7.0, a fault on a locked device page is repeated without sleeping. If the kernel makes the
 * access, only preemption lets the task that holds the lock run again on that CPU.
 */
static inline bool holon_device_faults_can_livelock(void)
{
	return !__is_defined(HAVE_DEVICE_PAGE_WAIT) && !preempt_model_preemptible();
}

/* --- tasks --- */

#if __has_include(<linux/sched/exec_state.h>) /* 7.2 */
#include <linux/sched/exec_state.h>

#define HOLON_DUMPABLE_IN_MM false

static inline u32 holon_dumpable_get(struct task_struct *task)
{
	guard(rcu)();
	return READ_ONCE(rcu_dereference(task->exec_state)->dumpable);
}

static inline u32 holon_dumpable_exchange(u32 dumpable)
{
	return xchg(&rcu_dereference_protected(current->exec_state, true)->dumpable, dumpable);
}
#else
#define HOLON_DUMPABLE_IN_MM true

static inline u32 holon_dumpable_get(struct task_struct *task)
{
	guard(task_lock)(task);
	return task->mm ? get_dumpable(task->mm) : SUID_DUMP_DISABLE;
}

static inline u32 holon_dumpable_exchange(u32 dumpable)
{
	const u32 old = holon_dumpable_get(current);

	if (current->mm)
		__mm_flags_set_mask_dumpable(current->mm, dumpable & MMF_DUMPABLE_MASK);
	return old;
}
#endif

#if __has_include(<linux/futex_types.h>) /* after 7.0 */
#define holon_robust_list(task) ((task)->futex.robust_list)
#else
#define holon_robust_list(task) ((task)->robust_list)
#endif

/* task/rseq.c has a version for each. */
#if __has_include(<linux/rseq_types.h>) /* 6.19 */
#define HOLON_HAS_RSEQ_IDS 1
#endif

#ifdef HAVE_POLL_END_TIME /* 7.0 */
#define holon_poll_end_get(block) timespec64_to_ns(&(block)->poll.end_time)
#define holon_poll_end_set(block, ns) ((block)->poll.end_time = ns_to_timespec64(ns))
#else
static inline s64 holon_poll_end_get(const struct restart_block *block)
{
	return timespec64_to_ns(&(struct timespec64){ block->poll.tv_sec, block->poll.tv_nsec });
}

static inline void holon_poll_end_set(struct restart_block *block, s64 ns)
{
	const struct timespec64 end = ns_to_timespec64(ns);

	block->poll.tv_sec = end.tv_sec;
	block->poll.tv_nsec = end.tv_nsec;
}
#endif

/* Whether a running POSIX timer with SIGEV_NONE has the status of an armed one. */
#define HOLON_ARMS_SILENT_TIMERS HOLON_IS_7_2_OR_LATER

/* Without it, task/thread_exit.c ends threads as an exec does. */
#define HOLON_HAS_DO_EXIT __is_defined(HAVE_DO_EXIT) /* 7.0 */

/* Whether Landlock's part of the credentials has a second word. The first option came with 7.3. */
#define HOLON_LANDLOCK_LOGS (IS_ENABLED(CONFIG_SECURITY_LANDLOCK_LOG) || IS_ENABLED(CONFIG_AUDIT))

/* --- files and sockets --- */

#include <linux/filelock.h>
#include <linux/fs.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/posix_acl_xattr.h>
#include <linux/socket.h>
#include <uapi/linux/io_uring.h>

#ifdef HAVE_DIRECTORY_LEASES /* 6.19 */
#define HOLON_HAS_DIRECTORY_LEASES true
#define HOLON_FALLBACK_DIRECTORY_LEASES ""
#define holon_delegated(deleg) (deleg)
#else
/* kernel_setlease() accepts a directory, but no change of its entries breaks that lease. */
#define HOLON_HAS_DIRECTORY_LEASES false
#define HOLON_FALLBACK_DIRECTORY_LEASES "directory_leases "

struct delegated_inode {
	struct inode *di_inode;
};

static inline struct inode **holon_delegated(struct delegated_inode *deleg)
{
	return deleg ? &deleg->di_inode : NULL;
}

static inline bool is_delegated(struct delegated_inode *deleg)
{
	return deleg->di_inode;
}

static inline struct dentry *start_creating(struct mnt_idmap *idmap, struct dentry *parent,
					    struct qstr *name)
{
	struct dentry *child;

	inode_lock_nested(d_inode(parent), I_MUTEX_PARENT);
	child = lookup_one(idmap, name, parent);
	if (IS_ERR(child))
		inode_unlock(d_inode(parent));
	return child;
}

static inline void end_creating(struct dentry *child)
{
	if (IS_ERR(child))
		return;
	inode_unlock(d_inode(child->d_parent));
	dput(child);
}

static inline struct dentry *start_removing(struct mnt_idmap *idmap, struct dentry *parent,
					    struct qstr *name)
{
	struct dentry *child = start_creating(idmap, parent, name);

	if (IS_ERR(child) || d_is_positive(child))
		return child;
	end_creating(child);
	return ERR_PTR(-ENOENT);
}

#define end_removing end_creating

static inline void end_renaming(struct renamedata *data)
{
	unlock_rename(data->old_parent, data->new_parent);
	dput(data->old_dentry);
	dput(data->new_dentry);
}

/* `ancestor` is the child of one parent that contains the other parent, if there is one. */
static inline int holon_look_up_renamed(struct renamedata *data, struct qstr *old_name,
					struct qstr *new_name, const struct dentry *ancestor)
{
	const bool exchanges = data->flags & RENAME_EXCHANGE;
	struct dentry *found = lookup_one(data->mnt_idmap, old_name, data->old_parent);

	if (IS_ERR(found))
		return PTR_ERR(found);
	data->old_dentry = found;
	if (d_is_negative(found))
		return -ENOENT;
	found = lookup_one(data->mnt_idmap, new_name, data->new_parent);
	if (IS_ERR(found))
		return PTR_ERR(found);
	data->new_dentry = found;
	if (exchanges && d_is_negative(found))
		return -ENOENT;
	if ((data->flags & RENAME_NOREPLACE) && d_is_positive(found))
		return -EEXIST;
	if (data->old_dentry == ancestor)
		return -EINVAL;
	if (data->new_dentry == ancestor)
		return exchanges ? -EINVAL : -ENOTEMPTY;
	return 0;
}

static inline int start_renaming(struct renamedata *data, int unused, struct qstr *old_name,
				 struct qstr *new_name)
{
	const struct dentry *ancestor = lock_rename(data->old_parent, data->new_parent);
	int rc;

	if (IS_ERR(ancestor))
		return PTR_ERR(ancestor);
	data->old_dentry = data->new_dentry = NULL;
	rc = holon_look_up_renamed(data, old_name, new_name, ancestor);
	if (rc)
		end_renaming(data);
	return rc;
}

/* A failure releases the dentry on every kernel, but the directory's lock only on newer ones. */
static inline struct dentry *holon_mkdir(struct mnt_idmap *idmap, struct inode *dir,
					 struct dentry *new, umode_t mode)
{
	new = vfs_mkdir(idmap, dir, new, mode);
	if (IS_ERR(new))
		inode_unlock(dir);
	return new;
}

/* Returns false if the time is invalid. */
static inline bool holon_request_time(struct iattr *attr, long nanos, u32 changes, u32 is_given)
{
	if (nanos == UTIME_OMIT)
		return true;
	attr->ia_valid |= changes | (nanos == UTIME_NOW ? 0 : is_given);
	return nanos == UTIME_NOW || (nanos >= 0 && nanos < NSEC_PER_SEC);
}

/* vfs_utimes() is not exported. Setting both times to now needs only write permission. */
static inline int holon_utimes(const struct path *path, const struct timespec64 *times)
{
	const bool touches = times[0].tv_nsec == UTIME_NOW && times[1].tv_nsec == UTIME_NOW;
	struct iattr wanted = { .ia_valid = ATTR_CTIME | (touches ? ATTR_TOUCH : ATTR_TIMES_SET),
				.ia_atime = times[0], .ia_mtime = times[1] };
	struct inode *inode = d_inode(path->dentry), *delegated = NULL;
	int rc;

	if (!holon_request_time(&wanted, times[0].tv_nsec, ATTR_ATIME, ATTR_ATIME_SET) ||
	    !holon_request_time(&wanted, times[1].tv_nsec, ATTR_MTIME, ATTR_MTIME_SET))
		return -EINVAL;
	rc = mnt_want_write(path->mnt);
	if (rc)
		return rc;
	do {
		inode_lock(inode);
		rc = notify_change(mnt_idmap(path->mnt), path->dentry, &wanted, &delegated);
		inode_unlock(inode);
	} while (delegated && !(rc = break_deleg_wait(&delegated)));
	mnt_drop_write(path->mnt);
	return rc;
}

#define vfs_utimes holon_utimes
#define vfs_mkdir(idmap, dir, new, mode, deleg) holon_mkdir(idmap, dir, new, mode)
#define vfs_create(idmap, new, mode, deleg) \
	vfs_create(idmap, d_inode((new)->d_parent), new, mode, true)
#define vfs_mknod(idmap, dir, new, mode, dev, deleg) vfs_mknod(idmap, dir, new, mode, dev)
#define vfs_symlink(idmap, dir, new, target, deleg) vfs_symlink(idmap, dir, new, target)
#define vfs_link(old, idmap, dir, new, deleg) vfs_link(old, idmap, dir, new, holon_delegated(deleg))
#define vfs_rmdir(idmap, dir, old, deleg) vfs_rmdir(idmap, dir, old)
#define vfs_unlink(idmap, dir, old, deleg) vfs_unlink(idmap, dir, old, holon_delegated(deleg))
#define notify_change(idmap, dentry, attr, deleg) \
	notify_change(idmap, dentry, attr, holon_delegated(deleg))
#define break_deleg_wait(deleg) break_deleg_wait(holon_delegated(deleg))
#endif

#ifdef FL_IGN_DIR_CREATE /* 7.2 */
#define HOLON_LEASE_IGNORES_ENTRIES (FL_IGN_DIR_CREATE | FL_IGN_DIR_DELETE | FL_IGN_DIR_RENAME)
#define HOLON_FALLBACK_LEASE_FILTERS ""
#else
#define HOLON_LEASE_IGNORES_ENTRIES 0
#define HOLON_FALLBACK_LEASE_FILTERS "directory_lease_filters "
#endif

#define HOLON_FILE_FALLBACKS HOLON_FALLBACK_DIRECTORY_LEASES HOLON_FALLBACK_LEASE_FILTERS

/* Without this operation, the kernel grants a delegation whoever has the file open. */
#ifdef HAVE_LEASE_OPEN_CONFLICT /* 6.19 */
#define HOLON_LEASE_OPEN_CONFLICT(function) .lm_open_conflict = function,
#else
#define HOLON_LEASE_OPEN_CONFLICT(function)
#endif

/* Before 7.0, a file without ->setlease() gets leases that only this node's opens would break. */
static inline int holon_refuse_lease(struct file *file, int type, struct file_lease **lease,
				     void **private)
{
	return -EINVAL;
}

#ifndef HAVE_INODE_STATE_ACCESSORS /* 6.19 */
#define inode_state_read(inode) ((inode)->i_state)
#define inode_state_set(inode, flags) WRITE_ONCE((inode)->i_state, (inode)->i_state | (flags))
#endif

/* Before 7.0, posix_acl_to_xattr() fills the caller's buffer and returns a length. */
static inline void *holon_acl_to_new_buffer(struct user_namespace *ns, const struct posix_acl *acl,
					    size_t *len, gfp_t gfp)
{
	void *value;

	*len = posix_acl_xattr_size(acl->a_count);
	value = kmalloc(*len, gfp);
	if (value)
		posix_acl_to_xattr(ns, acl, value, *len);
	return value;
}

#define posix_acl_to_xattr \
	_Generic(posix_acl_to_xattr(NULL, NULL, NULL, 0), int: holon_acl_to_new_buffer, \
		 void *: posix_acl_to_xattr)

/* A flag of the superblock has replaced that of the mapping. */
#ifndef SB_I_NO_DATA_INTEGRITY /* 7.0 */
#define SB_I_NO_DATA_INTEGRITY 0
#endif
#ifndef HAVE_MAPPING_NO_DATA_INTEGRITY
#define mapping_set_no_data_integrity(mapping) ((void)0)
#endif

#ifdef HAVE_CREATE_EXCL
#define HOLON_CREATE_EXCL_PARAMETER , bool excl
#else
#define HOLON_CREATE_EXCL_PARAMETER
#endif

#ifndef IORING_SETUP_SQ_REWIND /* 7.0 */
#define IORING_SETUP_SQ_REWIND 0
#endif

#ifndef HAVE_SOCKADDR_UNSIZED /* 6.19 */
#define sockaddr_unsized sockaddr
#endif

#ifdef SO_RIGHTS_NOTRUNC /* 7.3 */
#define holon_unix_rights_notrunc(sk) READ_ONCE(unix_sk(sk)->scm_rights_notrunc)
#else
#define holon_unix_rights_notrunc(sk) false
#endif

#ifdef HAVE_INET_FLOW_LABELS /* 6.19 */
#define holon_flow_labels(sk) (inet_sk(sk)->ipv6_fl_list)
#else
#define holon_flow_labels(sk) (inet6_sk(sk)->ipv6_fl_list)
#endif

/* Bottom halves must stay disabled until the SYN has been handled, and 0 has been set again. */
#ifdef HAVE_TCP_ISN_IN_SKB /* 7.0 */
#define holon_tcp_set_isn(syn, isn) (TCP_SKB_CB(syn)->tcp_tw_isn = (isn))
#else
#define holon_tcp_set_isn(syn, isn) __this_cpu_write(tcp_tw_isn, isn)
#endif

#endif
