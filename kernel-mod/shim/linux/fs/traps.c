// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Traps a job's lookups of chosen dentries; see docs/internals/drains.md.
 *
 * Such a dentry is pinned, and gets a copy of its operations with d_revalidate() or d_hash() added.
 * These run under the locks of the VFS, so they only let the system call fail. Task work then
 * decides whether the program sees the failure, or the call is rewound.
 *
 * The added operations never sleep, so a grace period of Tasks RCU waits for their callers.
 */
#include <linux/compat.h>
#include <linux/dcache.h>
#include <linux/file.h>
#include <linux/llist.h>
#include <linux/magic.h>
#include <linux/mman.h>
#include <linux/namei.h>
#include <linux/pid_namespace.h>
#include <linux/rculist.h>
#include <linux/slab.h>
#include <linux/workqueue.h>

#include "kpi.h"
#include "../task/syscall_guard.h"
#include "../task/task_work.h"

struct kpi_traps {
	struct pid_namespace *ns;
	struct list_head all;
	struct llist_node retired;
};

struct dentry_trap {
	struct dentry_operations ops;
	const struct dentry_operations *original;
	/* Of struct trap_user. Changes under the dentry's lock, and stays empty once it is. */
	struct list_head users;
	struct path path;
	enum kpi_trap_kind kind;
	char shown[KPI_TRAP_PATH_LEN];
	/* The hash_len of each entry that is not a stub. Lookups that pass through cost nothing. */
	u32 present_count;
	u64 present[];
};

/* A job to which a trap applies. Jobs that work in one copy of a directory share its traps. */
struct trap_user {
	struct list_head in_set;
	struct list_head in_trap;
	struct pid_namespace *ns;
	/* Cleared when the job leaves a trap that others still use. */
	struct dentry_trap *trap;
};

/* A system call that is expected to fail because of a trap. */
struct trapped_call {
	struct callback_head work;
	enum kpi_trap_kind kind;
	struct kpi_syscall made;
	char shown[KPI_TRAP_PATH_LEN];
};

static const unsigned int trap_flags[] = {
	[KPI_TRAP_STUB] = DCACHE_OP_REVALIDATE,
	[KPI_TRAP_ABOVE_STUB] = DCACHE_OP_REVALIDATE,
	[KPI_TRAP_WRITABLE] = DCACHE_OP_HASH,
	[KPI_TRAP_UNLISTED] = DCACHE_OP_REVALIDATE | DCACHE_OP_HASH,
	[KPI_TRAP_ABSENT] = DCACHE_OP_REVALIDATE,
};

/* Serializes additions. */
static DEFINE_MUTEX(traps_mutex);
static LLIST_HEAD(traps_retired);

static bool trap_explains(enum kpi_trap_kind kind, long result)
{
	switch (result) {
	case -EROFS:
	case -EXDEV:
		return trap_flags[kind] & DCACHE_OP_HASH;
	case -ENOENT:
		return kind == KPI_TRAP_UNLISTED;
	default:
		return result == -EREMOTE && (trap_flags[kind] & DCACHE_OP_REVALIDATE);
	}
}

/* This precedes signal delivery and a freeze, like the work in task/syscall_defer.c. */
static void trap_after_call(struct callback_head *work)
{
	struct trapped_call *call = container_of(work, struct trapped_call, work);
	struct pt_regs *regs = task_pt_regs(current);

	if (!(current->flags & PF_EXITING) && trap_explains(call->kind, regs->ax)) {
		regs->ax = -EREMOTE;
		if (kapi_syscall_trapped(&call->made, call->shown, strlen(call->shown)))
			holon_syscall_rewind(regs, regs->orig_ax);
	}
	kfree(call);
	module_put(THIS_MODULE);
}

s64 kpi_caller_map(u64 len)
{
	return vm_mmap(NULL, 0, len, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, 0);
}

void kpi_syscall_set_arguments(u64 first, u64 second)
{
	current_pt_regs()->di = first;
	current_pt_regs()->si = second;
}

static int trap_watch_call(const struct dentry_trap *trap, const struct qstr *entry)
{
	struct trapped_call *call;
	struct kpi_syscall made;
	int rc;

	/* A request of io_uring cannot be rewound. */
	if (!kpi_syscall_current(&made) || made.number == __NR_io_uring_enter)
		return entry && trap->kind == KPI_TRAP_UNLISTED ? -EREMOTE : 0;
	call = kmalloc(sizeof(*call), GFP_ATOMIC | __GFP_NOWARN);
	if (!call) {
		/* The attempt has woken kswapd. The flag makes the kernel act on this code. */
		set_thread_flag(TIF_NOTIFY_SIGNAL);
		return -ERESTARTNOINTR;
	}
	init_task_work(&call->work, trap_after_call);
	call->kind = trap->kind;
	call->made = made;
	if (entry)
		scnprintf(call->shown, sizeof(call->shown), "%s/%.*s",
			  trap->shown[1] ? trap->shown : "", (int)entry->len, entry->name);
	else
		strscpy(call->shown, trap->shown);
	/* The job's init has a reference already. */
	__module_get(THIS_MODULE);
	rc = holon_task_work_add(current, &call->work, TWA_RESUME);
	if (rc) {
		kfree(call);
		module_put(THIS_MODULE);
	}
	return rc;
}

/* The trap of a dentry, if it applies to the caller. */
static const struct dentry_trap *trap_for_caller(const struct dentry *dentry)
{
	const struct dentry_trap *trap = container_of_const(dentry->d_op, struct dentry_trap, ops);
	const struct trap_user *user;

	/* The threads of holonfs look up names for the job's processes on other nodes. */
	if (trap->kind == KPI_TRAP_ABSENT && (current->flags & PF_KTHREAD))
		return trap;
	guard(rcu)();
	list_for_each_entry_rcu(user, &trap->users, in_trap)
		if (task_pid_nr_ns(current, user->ns))
			return trap;
	return NULL;
}

static bool trap_is_renaming(void)
{
	struct kpi_syscall call;

	return kpi_syscall_current(&call) &&
	       (call.number == __NR_rename || call.number == __NR_renameat ||
		call.number == __NR_renameat2);
}

static bool trap_catches(enum kpi_trap_kind kind, unsigned int flags)
{
	if (kind == KPI_TRAP_ABOVE_STUB)
		return !(flags & (LOOKUP_PARENT | LOOKUP_RENAME_TARGET)) && trap_is_renaming();
	if (kind == KPI_TRAP_UNLISTED)
		return !(flags & LOOKUP_PARENT) && (flags & LOOKUP_OPEN);
	return true;
}

/* The daemon polls the root, so that comes last. Both inodes are pinned, and on a tmpfs. */
static int trap_note_absent(struct dentry *dentry)
{
	struct inode *root = d_inode(dentry->d_sb->s_root);
	struct timespec64 now;

	ktime_get_real_ts64(&now);
	inode_set_atime_to_ts(d_inode(dentry), now);
	smp_wmb();
	inode_set_atime_to_ts(root, now);
	return -ENOENT;
}

static int trap_revalidate(struct inode *dir, const struct qstr *name, struct dentry *dentry,
			   unsigned int flags)
{
	const struct dentry_trap *trap = trap_for_caller(dentry);

	if (!trap || !trap_catches(trap->kind, flags))
		return 1;
	if (flags & LOOKUP_RCU)
		return -ECHILD;
	if (trap->kind == KPI_TRAP_ABSENT)
		return trap_note_absent(dentry);
	return trap_watch_call(trap, NULL) ?: -EREMOTE;
}

/* A call checks for a read-only mount before it looks up its last name, but after hashing it. */
static int trap_hash(const struct dentry *dir, struct qstr *name)
{
	const struct dentry_trap *trap = trap_for_caller(dir);

	if (!trap)
		return 0;
	for (u32 i = 0; i < trap->present_count; i++)
		if (trap->present[i] == name->hash_len)
			return 0;
	return trap_watch_call(trap, name);
}

/* The caller has the dentry's lock. */
static struct dentry_trap *trap_of(const struct dentry *dentry)
{
	const struct dentry_operations *ops = dentry->d_op;

	if (!ops || (ops->d_revalidate != trap_revalidate && ops->d_hash != trap_hash))
		return NULL;
	return container_of((struct dentry_operations *)ops, struct dentry_trap, ops);
}

static bool trap_is_set(struct dentry *dentry)
{
	guard(spinlock)(&dentry->d_lock);
	return trap_of(dentry);
}

/* Adds a job to the trap that others have set in a copy. */
static bool trap_join(struct dentry *dentry, enum kpi_trap_kind kind, struct trap_user *user)
{
	struct dentry_trap *trap;

	if (kind != KPI_TRAP_STUB && kind != KPI_TRAP_ABOVE_STUB)
		return false;
	guard(spinlock)(&dentry->d_lock);
	trap = trap_of(dentry);
	if (!trap || trap->kind != kind || list_empty(&trap->users))
		return false;
	user->trap = trap;
	list_add_rcu(&user->in_trap, &trap->users);
	return true;
}

/* Returns the number of entries. The directory is on a tmpfs, so the dcache has all of them. */
static u32 trap_list_present(struct dentry *dir, u64 *out, u32 room)
{
	const unsigned int mask = DCACHE_OP_REVALIDATE | DCACHE_OP_HASH;
	struct dentry *child;
	u32 count = 0;

	guard(spinlock)(&dir->d_lock);
	hlist_for_each_entry(child, &dir->d_children, d_sib) {
		if (!simple_positive(child) || (child->d_flags & mask) == trap_flags[KPI_TRAP_STUB])
			continue;
		if (count < room)
			out[count] = child->d_name.hash_len;
		count++;
	}
	return count;
}

static void trap_arm(struct dentry_trap *trap)
{
	const unsigned int flags = trap_flags[trap->kind];
	struct dentry *dentry = trap->path.dentry;

	guard(spinlock)(&dentry->d_lock);
	trap->original = dentry->d_op;
	if (trap->original)
		trap->ops = *trap->original;
	if (flags & DCACHE_OP_REVALIDATE)
		trap->ops.d_revalidate = trap_revalidate;
	if (flags & DCACHE_OP_HASH)
		trap->ops.d_hash = trap_hash;
	/* A lookup tests the flag and then uses the operations, without a lock. */
	smp_store_release(&dentry->d_op, &trap->ops);
	smp_store_release(&dentry->d_flags, dentry->d_flags | flags);
}

struct kpi_traps *kpi_traps_new(struct pid_namespace *ns)
{
	struct kpi_traps *set = kzalloc(sizeof(*set), GFP_KERNEL);

	if (set) {
		set->ns = get_pid_ns(ns);
		INIT_LIST_HEAD(&set->all);
	}
	return set;
}

int kpi_traps_add(struct kpi_traps *set, int fd, enum kpi_trap_kind kind, const u8 *path)
{
	struct file *file __free(fput) = fget_raw(fd);
	struct trap_user *user __free(kfree) = kzalloc(sizeof(*user), GFP_KERNEL);
	struct dentry_trap *trap;
	struct dentry *dentry;
	u32 count = 0;

	if (!file)
		return -EBADF;
	if (!user)
		return -ENOMEM;
	user->ns = set->ns;
	dentry = file->f_path.dentry;
	if (kind == KPI_TRAP_ABSENT && dentry->d_sb->s_magic != TMPFS_MAGIC)
		return -EOPNOTSUPP;
	guard(mutex)(&traps_mutex);
	if (trap_join(dentry, kind, user)) {
		list_add(&no_free_ptr(user)->in_set, &set->all);
		return 0;
	}
	/* The previous run of the job may have used the same copy. */
	if (trap_is_set(dentry))
		kpi_traps_flush();
	if (trap_is_set(dentry))
		return -EBUSY;
	if (dentry->d_flags & (DCACHE_OP_REVALIDATE | trap_flags[kind]))
		return -EOPNOTSUPP;
	if (trap_flags[kind] & DCACHE_OP_HASH)
		count = trap_list_present(dentry, NULL, 0);
	trap = kvzalloc(struct_size(trap, present, count), GFP_KERNEL);
	if (!trap)
		return -ENOMEM;
	if (count)
		trap->present_count = min(count, trap_list_present(dentry, trap->present, count));
	trap->kind = kind;
	memcpy(trap->shown, path, sizeof(trap->shown) - 1);
	trap->path = file->f_path;
	path_get(&trap->path);
	user->trap = trap;
	INIT_LIST_HEAD(&trap->users);
	list_add(&user->in_trap, &trap->users);
	list_add(&no_free_ptr(user)->in_set, &set->all);
	trap_arm(trap);
	return 0;
}

/* The last user removes the trap. */
static void trap_leave(struct trap_user *user)
{
	struct dentry_trap *trap = user->trap;

	guard(spinlock)(&trap->path.dentry->d_lock);
	list_del_rcu(&user->in_trap);
	if (list_empty(&trap->users))
		trap->path.dentry->d_flags &= ~trap_flags[trap->kind];
	else
		user->trap = NULL;
}

static void trap_restore_operations(struct trap_user *user)
{
	struct dentry_trap *trap = user->trap;

	if (!trap)
		return;
	guard(spinlock)(&trap->path.dentry->d_lock);
	WRITE_ONCE(trap->path.dentry->d_op, trap->original);
}

static void trap_free(struct trap_user *user)
{
	if (user->trap)
		path_put(&user->trap->path);
	kvfree(user->trap);
	kfree(user);
}

static void traps_for_each(struct llist_node *sets, void (*visit)(struct trap_user *))
{
	struct trap_user *user, *next;
	struct kpi_traps *set;

	llist_for_each_entry(set, sets, retired) {
		list_for_each_entry_safe(user, next, &set->all, in_set) {
			visit(user);
			cond_resched();
		}
	}
}

static void traps_remove_retired(struct work_struct *work)
{
	struct llist_node *sets = llist_del_all(&traps_retired);
	struct kpi_traps *set, *next;

	traps_for_each(sets, trap_leave);
	synchronize_rcu_tasks();
	traps_for_each(sets, trap_restore_operations);
	/* The file system's own operations have been called through the copy until now. */
	synchronize_rcu_tasks();
	traps_for_each(sets, trap_free);
	llist_for_each_entry_safe(set, next, sets, retired) {
		put_pid_ns(set->ns);
		kfree(set);
	}
}

static DECLARE_WORK(traps_removal, traps_remove_retired);

void kpi_traps_free(struct kpi_traps *set)
{
	llist_add(&set->retired, &traps_retired);
	queue_work(system_long_wq, &traps_removal);
}

void kpi_traps_flush(void)
{
	flush_work(&traps_removal);
}
