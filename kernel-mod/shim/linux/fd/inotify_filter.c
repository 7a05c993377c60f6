// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Hides the daemon's copying of a job's files from the job's inotify instances. User space cannot
 * open a file without events, so the instances get operations that drop them.
 */
#include <linux/cred.h>
#include <linux/delay.h>
#include <linux/fsnotify_backend.h>
#include <linux/xarray.h>

#include "remote.h"

/* The filtered instances by address. Its lock orders the unload against their release. */
static DEFINE_XARRAY(inotify_filtered);
static const struct fsnotify_ops *inotify_plain_ops;
static struct fsnotify_ops inotify_filter_ops;
static u64 inotify_ignored_program;
static atomic_t inotify_filter_calls;

/*
 * Identifies the program of the caller or of a locked task, or is 0. The inode's address would be
 * reused after an upgrade, and a reference would keep the file system from becoming read-only.
 */
static u64 inotify_program_of(struct task_struct *task)
{
	const struct inode *inode;
	struct file *exe;

	guard(rcu)();
	exe = task->mm ? rcu_dereference(task->mm->exe_file) : NULL;
	inode = exe ? READ_ONCE(exe->f_inode) : NULL;
	return inode ? ((u64)(inode->i_generation ^ inode->i_sb->s_dev) << 32) ^ inode->i_ino : 0;
}

static int inotify_filter_event(struct fsnotify_mark *mark, u32 mask, struct inode *inode,
				struct inode *dir, const struct qstr *name, u32 cookie)
{
	int rc;

	/* Anybody can run the program. The daemon takes only the file system IDs of a user. */
	if ((mask & (FS_OPEN | FS_ACCESS | FS_CLOSE_NOWRITE)) && !(mask & FS_MODIFY) &&
	    uid_eq(current_euid(), GLOBAL_ROOT_UID) &&
	    inotify_program_of(current) == READ_ONCE(inotify_ignored_program))
		return 0;
	atomic_inc(&inotify_filter_calls);
	rc = inotify_plain_ops->handle_inode_event(mark, mask, inode, dir, name, cookie);
	atomic_dec(&inotify_filter_calls);
	return rc;
}

static void inotify_filter_free(struct fsnotify_group *group)
{
	xa_erase(&inotify_filtered, (unsigned long)group);
	inotify_plain_ops->free_group_priv(group);
}

int kpi_inotify_ignore_reads(struct kpi_file *f, struct task_struct *daemon)
{
	struct fsnotify_group *group = holon_inotify_group(f);
	u64 program;
	int rc;

	if (!group)
		return -EOPNOTSUPP;
	task_lock(daemon);
	program = inotify_program_of(daemon);
	task_unlock(daemon);
	/* A worker inspects a job only after the daemon has done so. */
	if (program)
		WRITE_ONCE(inotify_ignored_program, program);
	else if (!READ_ONCE(inotify_ignored_program))
		return 0;
	xa_lock(&inotify_filtered);
	if (!inotify_plain_ops) {
		inotify_plain_ops = group->ops;
		inotify_filter_ops = *group->ops;
		inotify_filter_ops.handle_inode_event = inotify_filter_event;
		inotify_filter_ops.free_group_priv = inotify_filter_free;
	}
	rc = xa_err(__xa_store(&inotify_filtered, (unsigned long)group, group, GFP_KERNEL));
	if (!rc)
		smp_store_release(&group->ops, &inotify_filter_ops);
	xa_unlock(&inotify_filtered);
	return rc;
}

void kpi_inotify_fini(void)
{
	struct fsnotify_group *group;
	unsigned long index;

	if (!inotify_plain_ops)
		return;
	xa_lock(&inotify_filtered);
	xa_for_each(&inotify_filtered, index, group)
		WRITE_ONCE(group->ops, inotify_plain_ops);
	xa_unlock(&inotify_filtered);
	/* Only the counted call sleeps. The grace periods cover the code before and after it. */
	synchronize_rcu_tasks();
	while (atomic_read(&inotify_filter_calls))
		msleep(20);
	synchronize_rcu_tasks();
	xa_destroy(&inotify_filtered);
}
