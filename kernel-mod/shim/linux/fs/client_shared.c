// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Open files of holonfs that processes on other nodes use too. Their position is that of the home's
 * open file, and the calls that depend on it go through a proxy for that.
 *
 * Such a file has HOLONFS_SHARED_POS as its own position. The VFS passes that to ->read_iter() and
 * ->write_iter(), which can thus tell read(2) from pread(2), and stores it back unchanged.
 */
#include <linux/file.h>
#include <linux/sched/mm.h>
#include <linux/splice.h>
#include <linux/uio.h>

#include "../fd/remote.h"
#include "../task/task_work.h"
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

/* A proxy splits long writes, and knows no RWF_APPEND. An append must stay whole and at the end. */
static bool holonfs_needs_own_append(const struct kiocb *iocb, const struct iov_iter *from)
{
	return (iocb->ki_flags & IOCB_APPEND) &&
	       (!(iocb->ki_filp->f_flags & O_APPEND) ||
		iov_iter_count(from) > HOLONFS_CHUNK_PAGES * PAGE_SIZE);
}

/*
 * Without the new position, a later write could overwrite the append. A program might repeat it
 * after an error, so a lack of memory is outwaited.
 */
static int holonfs_follow_append(struct file *proxy, loff_t end)
{
	loff_t rc;

	while ((rc = vfs_llseek(proxy, end, SEEK_SET)) == -ENOMEM && !fatal_signal_pending(current))
		memalloc_retry_wait(GFP_KERNEL);
	return min(rc, 0);
}

ssize_t holonfs_shared_write(struct file *proxy, struct kiocb *iocb, struct iov_iter *from)
{
	struct inode *inode = file_inode(iocb->ki_filp);
	struct kiocb own = *iocb;
	ssize_t rc;

	if (holonfs_needs_own_append(iocb, from)) {
		own.ki_pos = 0;
		rc = holonfs_file_fops.write_iter(&own, from);
		return rc > 0 ? holonfs_follow_append(proxy, own.ki_pos) ?: rc : rc;
	}
	rc = holon_proxy_disk_io(proxy, from, -1);
	/* The home's recall may arrive after the reply. */
	if (rc > 0 && inode->i_mapping->nrpages) {
		kapi_open_invalidate(iocb->ki_filp->private_data);
		holonfs_drop_old_pages(inode);
	}
	if (rc > 0 && iocb_is_dsync(iocb))
		rc = vfs_fsync(proxy, !(iocb->ki_flags & IOCB_SYNC)) ?: rc;
	return rc;
}

struct holonfs_reshare {
	struct callback_head work;
	struct file *file;
};

static void holonfs_reshare(struct callback_head *work)
{
	struct holonfs_reshare *it = container_of(work, struct holonfs_reshare, work);

	if (holonfs_proxy(it->file))
		kapi_file_share((struct kpi_file *)it->file);
	/* The last reference is dropped later, so the module outlives this function. */
	fput(it->file);
	kfree(it);
}

static bool holonfs_reshares(const struct callback_head *work, void *file)
{
	return work->func == holonfs_reshare &&
	       container_of(work, struct holonfs_reshare, work)->file == file;
}

/*
 * splice(2) and sendfile(2) store their position without its lock, after a wait of any length. If
 * the file is shared by then, that position has to go to the home once they have returned.
 */
static ssize_t holonfs_end_splice(struct file *file, ssize_t rc)
{
	struct holonfs_reshare *it;

	if ((current->flags & PF_KTHREAD) || holon_task_work_has(holonfs_reshares, file))
		return rc;
	it = kmalloc(sizeof(*it), GFP_KERNEL | __GFP_NOFAIL);
	*it = (struct holonfs_reshare){ .work.func = holonfs_reshare, .file = get_file(file) };
	if (holon_task_work_add(current, &it->work, TWA_RESUME)) {
		fput(file);
		kfree(it);
	}
	return rc;
}

ssize_t holonfs_splice_read(struct file *file, loff_t *pos, struct pipe_inode_info *pipe,
			    size_t len, unsigned int flags)
{
	return holonfs_end_splice(file, copy_splice_read(file, pos, pipe, len, flags));
}

ssize_t holonfs_splice_write(struct pipe_inode_info *pipe, struct file *file, loff_t *pos,
			     size_t len, unsigned int flags)
{
	return holonfs_end_splice(file, iter_file_splice_write(pipe, file, pos, len, flags));
}
