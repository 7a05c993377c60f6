// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* What other shims do with a mount or an open file of holonfs, apart from its operations. */
#include "internal.h"

struct workqueue_struct *holonfs_unpins;

bool kpi_fs_pin(struct super_block *sb)
{
	return atomic_inc_not_zero(&sb->s_active);
}

/*
 * The last reference shuts the file system down, which takes s_umount and waits for the flusher.
 * Callers may hold that lock or be the flusher, so a work item does it.
 */
void kpi_fs_unpin(struct super_block *sb)
{
	if (!atomic_add_unless(&sb->s_active, -1, 1))
		queue_work(holonfs_unpins, &HOLONFS_SB(sb)->last_unpin);
}

/* Keeps an inode and its superblock for work that outlives the calling task. */
bool holonfs_pin_inode(struct inode *inode)
{
	if (!kpi_fs_pin(inode->i_sb))
		return false;
	if (igrab(inode))
		return true;
	kpi_fs_unpin(inode->i_sb);
	return false;
}

void holonfs_unpin_inode(struct inode *inode)
{
	struct super_block *sb = inode->i_sb;

	iput(inode);
	kpi_fs_unpin(sb);
}

/* Waits until the home has carried out the closes that were sent one-way. Fails if killed. */
int holonfs_await_closes(struct super_block *sb)
{
	return kapi_inode_await_closes(holonfs_priv(d_inode(sb->s_root)));
}

void *kpi_fs_open_of(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	if (file->f_op != &holonfs_file_fops && file->f_op != &holonfs_dir_fops)
		return NULL;
	return file->private_data;
}
