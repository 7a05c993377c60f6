// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The end of an open directory, which each file system represents by a position of its own. */
#include <linux/fs.h>
#include <linux/sched/signal.h>

#include "kpi.h"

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

/* Returns whether an entry follows. Unlike iterate_dir(), this causes no event and no atime. */
static int directory_read(struct file *file, bool skips)
{
	struct directory_scan scan = { .context.actor = directory_note, .skips = skips };
	struct inode *inode = file_inode(file);
	int rc = file->f_op->iterate_shared ? mutex_lock_killable(&file->f_pos_lock) : -ENOTDIR;

	if (rc)
		return rc;
	rc = down_read_killable(&inode->i_rwsem);
	if (!rc) {
		scan.context.pos = file->f_pos;
		rc = IS_DEADDIR(inode) ? -ENOENT : file->f_op->iterate_shared(file, &scan.context);
		file->f_pos = scan.context.pos;
		inode_unlock_shared(inode);
	}
	mutex_unlock(&file->f_pos_lock);
	return rc < 0 ? rc : scan.has_found;
}

bool kpi_directory_is_at_end(struct kpi_file *f)
{
	return !directory_read((struct file *)f, false);
}

int kpi_directory_seek_end(struct kpi_file *f)
{
	int rc;

	do
		rc = fatal_signal_pending(current) ? -EINTR : directory_read((void *)f, true);
	while (rc > 0);
	return rc;
}
