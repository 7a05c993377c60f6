// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Open files of holonfs that processes on other nodes use too. Their position is that of the home's
 * open file, and the calls that depend on it go through a proxy for that.
 *
 * Such a file has HOLONFS_SHARED_POS as its own position. The VFS passes that to ->read_iter() and
 * ->write_iter(), which can thus tell read(2) from pread(2), and stores it back unchanged.
 */
#include <linux/uio.h>

#include "../fd/remote.h"
#include "internal.h"

static struct file *holonfs_proxy(struct file *file)
{
	/* Pairs with kpi_fs_unlock_position(). */
	smp_rmb();
	return (struct file *)kapi_open_proxy(file->private_data);
}

struct kpi_file *kpi_fs_proxy_of(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	if (file->f_op != &holonfs_file_fops || READ_ONCE(file->f_pos) != HOLONFS_SHARED_POS)
		return NULL;
	return (struct kpi_file *)holonfs_proxy(file);
}

int kpi_fs_lock_position(struct kpi_file *f)
{
	return mutex_lock_killable(&((struct file *)f)->f_pos_lock);
}

void kpi_fs_unlock_position(struct kpi_file *f, bool is_shared)
{
	struct file *file = (struct file *)f;

	if (is_shared)
		smp_store_release(&file->f_pos, HOLONFS_SHARED_POS);
	mutex_unlock(&file->f_pos_lock);
}

/* The proxy if the transfer uses the shared position, and otherwise NULL. */
struct file *holonfs_proxy_for(const struct kiocb *iocb)
{
	return iocb->ki_pos == HOLONFS_SHARED_POS ? holonfs_proxy(iocb->ki_filp) : NULL;
}

ssize_t holonfs_shared_write(struct file *proxy, struct kiocb *iocb, struct iov_iter *from)
{
	const bool has_append_flag = iocb->ki_filp->f_flags & O_APPEND;
	ssize_t rc = 0;

	/* The home applies O_APPEND, but does not learn of RWF_APPEND. */
	if ((iocb->ki_flags & IOCB_APPEND) && !has_append_flag)
		rc = vfs_llseek(proxy, 0, SEEK_END);
	if (rc >= 0)
		rc = holon_proxy_disk_io(proxy, from, -1);
	if (rc > 0 && iocb_is_dsync(iocb))
		rc = vfs_fsync(proxy, !(iocb->ki_flags & IOCB_SYNC)) ?: rc;
	return rc;
}
