// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Served operations that need user memory: reading an inotify instance, and FIONREAD. */
#include <asm/ioctls.h>
#include <linux/magic.h>
#include <linux/poll.h>

#include "remote.h"
#include "../base/user_scratch.h"

bool kpi_file_is_inotify(struct kpi_file *f)
{
	const struct file *file = (struct file *)f;

	return file_inode(file)->i_sb->s_magic == ANON_INODE_FS_MAGIC &&
	       !(file->f_mode & FMODE_PATH) && !strcmp(file->f_path.dentry->d_name.name, "inotify");
}

s64 kpi_inotify_read(struct kpi_file *f, struct task_struct *init, u8 *buf, size_t len)
{
	struct file *file = (struct file *)f;
	struct holon_scratch scratch;
	s64 rc;

	if (!kpi_file_is_inotify(f))
		return -EINVAL;
	if (!(vfs_poll(file, NULL) & EPOLLIN))
		return -EAGAIN;
	rc = holon_scratch_begin(&scratch, init, len);
	if (rc)
		return rc;
	/* Another reader may have emptied the queue. See serve_io.c for the flag. */
	set_thread_flag(TIF_SIGPENDING);
	rc = file->f_op->read(file, scratch.at, len, NULL);
	clear_thread_flag(TIF_SIGPENDING);
	if (rc > 0 && copy_from_user(buf, scratch.at, rc))
		rc = -ENOMEM;
	holon_scratch_end(&scratch);
	return rc == -ERESTARTSYS ? -EAGAIN : rc;
}

s64 kpi_file_unread(struct kpi_file *f, struct task_struct *init)
{
	struct file *file = (struct file *)f;
	struct holon_scratch scratch;
	int len = 0, rc;

	if (!kpi_file_is_inotify(f) && holon_file_kind(file) != KPI_FILE_TTY)
		return -ENOTTY;
	rc = holon_scratch_begin(&scratch, init, sizeof(len));
	if (rc)
		return rc;
	rc = file->f_op->unlocked_ioctl(file, FIONREAD, (unsigned long)scratch.at) ?:
	     get_user(len, (int __user *)scratch.at);
	holon_scratch_end(&scratch);
	return rc ?: len;
}
