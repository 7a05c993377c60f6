// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Locks and leases on files. A lock never leaves the job's home. flock and OFD locks belong to an
 * open file, which all nodes can share. A POSIX lock belongs to a descriptor table, so its owner is
 * changed in place when the process leaves the home or returns. No rival can take it in between.
 */
#include <linux/filelock.h>
#include <linux/fs.h>
#include <linux/sched.h>

#include "../task/job_namespaces.h"
#include "../fs/internal.h"

static bool locks_has(struct list_head *locks, struct file *file, fl_owner_t owner)
{
	struct file_lock_core *lock;

	list_for_each_entry(lock, locks, flc_list)
		if (lock->flc_file == file && lock->flc_owner == owner)
			return true;
	return false;
}

u32 kpi_owner_locks(struct kpi_file *f, u64 owner)
{
	struct file *file = (struct file *)f;
	struct file_lock_context *locks = locks_inode_context(file_inode(file));
	u32 found = 0;

	if (!locks)
		return 0;
	guard(spinlock)(&locks->flc_lock);
	if (locks_has(&locks->flc_flock, file, file) || locks_has(&locks->flc_posix, file, file))
		found |= KPI_LOCKS_OF_FILE;
	if (locks_has(&locks->flc_lease, file, file))
		found |= KPI_LOCKS_LEASE;
	/* A file system with its own lock operation has told a server who the owner is. */
	if (locks_has(&locks->flc_posix, file, (fl_owner_t)owner))
		found |= KPI_LOCKS_POSIX | (file->f_op->lock ? KPI_LOCKS_FIXED_OWNER : 0);
	return found;
}

static size_t locks_list(struct list_head *locks, struct kpi_held_lock *out, size_t found,
			 size_t room)
{
	struct file_lock *lock;

	list_for_each_entry(lock, locks, c.flc_list) {
		if (found < room)
			out[found] = (struct kpi_held_lock){
				.file = (unsigned long)lock->c.flc_file,
				.owner = (unsigned long)lock->c.flc_owner,
				.first = lock->fl_start,
				.last = lock->fl_end,
				.is_flock = lock->c.flc_flags & FL_FLOCK,
				.is_exclusive = lock_is_write(lock),
			};
		found++;
	}
	return found;
}

s64 kpi_inode_locks(struct kpi_file *f, struct kpi_held_lock *out, size_t room)
{
	struct file_lock_context *locks = locks_inode_context(file_inode((struct file *)f));
	size_t found;

	if (!locks)
		return 0;
	guard(spinlock)(&locks->flc_lock);
	found = locks_list(&locks->flc_flock, out, 0, room);
	return locks_list(&locks->flc_posix, out, found, room);
}

u64 kpi_lock_owner(struct task_struct *task)
{
	return (unsigned long)READ_ONCE(task->files);
}

u32 holon_lock_process(struct task_struct *task)
{
	guard(rcu)();
	return holon_in_job(task) ? task_tgid_nr_ns(task, task_active_pid_ns(task)) : 0;
}

u32 kpi_task_locks(struct kpi_file *f, struct task_struct *task)
{
	struct file *adopted = (struct file *)kpi_proxy_lock_file(f);

	/* Locks that belong to the open file go wherever a proxy for it goes. */
	if (adopted)
		return holonfs_locks(adopted, task) & (KPI_LOCKS_POSIX | KPI_LOCKS_FIXED_OWNER);
	return kpi_fs_open_of(f) ? holonfs_locks((struct file *)f, task) :
				     kpi_owner_locks(f, kpi_lock_owner(task));
}

/* The kernel keeps an owner's locks next to each other, which this preserves. */
static void locks_change_owner(struct file *file, fl_owner_t from, fl_owner_t to, pid_t pid)
{
	struct file_lock_context *locks = locks_inode_context(file_inode(file));
	struct file_lock_core *lock;

	if (!locks || !from || !to || file->f_op->lock)
		return;
	guard(spinlock)(&locks->flc_lock);
	list_for_each_entry(lock, &locks->flc_posix, flc_list) {
		if (lock->flc_file == file && lock->flc_owner == from) {
			WRITE_ONCE(lock->flc_owner, to);
			lock->flc_pid = pid;
		}
	}
}

void kpi_locks_detach(struct kpi_file *f, struct task_struct *task, u64 owner)
{
	locks_change_owner((struct file *)f, READ_ONCE(task->files), (fl_owner_t)owner, task->tgid);
}

void kpi_locks_attach(struct kpi_file *f, u64 owner)
{
	locks_change_owner((struct file *)f, (fl_owner_t)owner, current->files, current->tgid);
}

void kpi_locks_release(struct kpi_file *f, u64 owner)
{
	struct file *file = (struct file *)f;

	/* FUSE keeps no local record of its server's locks, and releases them in ->flush(). */
	if (file->f_op->lock && file->f_op->flush)
		file->f_op->flush(file, (fl_owner_t)owner);
	if (kpi_owner_locks(f, owner) & KPI_LOCKS_POSIX)
		locks_remove_posix(file, (fl_owner_t)owner);
}
