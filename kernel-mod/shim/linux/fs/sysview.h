/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Declarations shared by the sysview_*.c files. */
#ifndef HOLON_FS_SYSVIEW_H
#define HOLON_FS_SYSVIEW_H

#include <linux/magic.h>
#include <linux/path.h>

#include "internal.h"

struct sysview_super {
	struct path home; /* the directory of holonfs that it is mounted on */
	struct path node; /* the mount that covers it; set at its first use */
	struct mutex attach_lock;
	bool is_proc;
	struct pid_namespace *pids;
	const struct mnt_namespace *mounts; /* only compared */
};

static inline struct sysview_super *SYSVIEW_SB(const struct super_block *sb)
{
	return sb->s_fs_info;
}

extern const struct file_operations sysview_file_fops, sysview_dir_fops;

/* Finds the real file for a KPI_SYSVIEW_* access. Returns the `pid` of its route, or -errno. */
int sysview_resolve(struct dentry *dentry, u32 access, struct path *out);
int sysview_copy_attr(struct inode *inode, const struct path *real);
struct file *sysview_real_file(struct file *file); /* any other file stands for itself */

struct seq_file *holon_proc_seq(struct file *file); /* NULL unless seq_read() reads it */
int holon_seq_resume(struct seq_file *seq, loff_t pos, loff_t index, const u8 *unread, size_t len);

#endif
