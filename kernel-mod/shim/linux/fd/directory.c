// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The end of an open directory, which each file system represents by a position of its own. */
#include <linux/fs.h>
#include <linux/magic.h>
#include <linux/sched/signal.h>

#include "kpi.h"
#include "remote.h"

struct directory_scan {
	struct dir_context context;
	bool skips, has_found;
};

static bool directory_note(struct dir_context *context, const char *name, int len, loff_t position,
			   u64 ino, unsigned int type)
{
	struct directory_scan *scan = container_of(context, struct directory_scan, context);

	scan->has_found = true;
	return scan->skips && !fatal_signal_pending(current);
}

/*
 * Returns whether an entry follows. Unlike iterate_dir(), this causes no event and no atime. The
 * caller holds f_pos_lock.
 */
static int directory_read_locked(struct file *file, bool skips)
{
	struct directory_scan scan = { .context.actor = directory_note, .skips = skips };
	struct inode *inode = file_inode(file);
	int rc = down_read_killable(&inode->i_rwsem);

	if (rc)
		return rc;
	scan.context.pos = file->f_pos;
	rc = IS_DEADDIR(inode) ? -ENOENT : file->f_op->iterate_shared(file, &scan.context);
	file->f_pos = scan.context.pos;
	inode_unlock_shared(inode);
	return rc < 0 ? rc : scan.has_found;
}

static int directory_read(struct file *file, bool skips)
{
	int rc = file->f_op->iterate_shared ? mutex_lock_killable(&file->f_pos_lock) : -ENOTDIR;

	if (rc)
		return rc;
	rc = directory_read_locked(file, skips);
	mutex_unlock(&file->f_pos_lock);
	return rc;
}

static bool directory_may_be_on_ext4(const struct file *file)
{
	const unsigned long magic = file_inode(file)->i_sb->s_magic;

	return file->f_op->iterate_shared &&
	       (magic == EXT4_SUPER_MAGIC || magic == OVERLAYFS_SUPER_MAGIC);
}

/*
 * As vfs_llseek(), for a file that continues where another open file has stopped. The caller holds
 * f_pos_lock.
 *
 * If the first read of an open ext4 directory is at its end, ext4 takes that for the place where
 * position 0 resumes, and the directory is empty after a rewind. So read at the start first, as the
 * program did. Any error of that read is left for the next one to report.
 */
loff_t holon_llseek(struct file *file, loff_t offset, int whence)
{
	if (!file->f_pos && (offset || whence != SEEK_SET) && directory_may_be_on_ext4(file)) {
		if (directory_read_locked(file, false) == -EINTR)
			return -EINTR;
		vfs_llseek(file, 0, SEEK_SET);
	}
	return vfs_llseek(file, offset, whence);
}

bool kpi_directory_is_at_end(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	/* The program may have got there without a read, and this must not be the first one. */
	if (directory_may_be_on_ext4(file) && READ_ONCE(file->f_pos) == LLONG_MAX)
		return true;
	return !directory_read(file, false);
}

int kpi_directory_seek_end(struct kpi_file *f)
{
	int rc;

	do
		rc = fatal_signal_pending(current) ? -EINTR : directory_read((void *)f, true);
	while (rc > 0);
	return rc;
}
