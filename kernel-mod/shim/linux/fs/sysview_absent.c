// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Stands in for an open file of /proc or /sys that a job's new home lacks. */
#include <linux/anon_inodes.h>
#include <linux/poll.h>

#include "sysview.h"

struct absent_file {
	struct kpi_absent origin;
	int error;
	u8 path[];
};

static ssize_t absent_transfer(struct kiocb *iocb, struct iov_iter *iter)
{
	return ((struct absent_file *)iocb->ki_filp->private_data)->error;
}

static int absent_iterate(struct file *file, struct dir_context *to)
{
	return -ENOENT;
}

/* As sysfs does for a device that has been removed. */
static __poll_t absent_poll(struct file *file, struct poll_table_struct *table)
{
	return DEFAULT_POLLMASK | EPOLLERR | EPOLLPRI;
}

static int absent_release(struct inode *inode, struct file *file)
{
	kfree(file->private_data);
	return 0;
}

static const struct file_operations absent_fops = {
	.owner = THIS_MODULE,
	.release = absent_release,
	.llseek = default_llseek,
	.read_iter = absent_transfer,
	.write_iter = absent_transfer,
	.iterate_shared = absent_iterate,
	.poll = absent_poll,
};

struct kpi_file *kpi_absent_open(const struct kpi_absent *origin, int *err)
{
	struct absent_file *it = kmalloc(struct_size(it, path, origin->len), GFP_KERNEL_ACCOUNT);
	struct file *file = ERR_PTR(-ENOMEM);

	if (it) {
		it->origin = *origin;
		it->origin.path = memcpy(it->path, origin->path, origin->len);
		it->error = *err;
		file = anon_inode_getfile_fmode("[holon-absent]", &absent_fops, it, origin->flags,
						FMODE_LSEEK | FMODE_PREAD | FMODE_PWRITE);
	}
	*err = PTR_ERR_OR_ZERO(file);
	if (*err)
		kfree(it);
	return *err ? NULL : (struct kpi_file *)file;
}

const struct kpi_absent *kpi_absent_origin(struct kpi_file *f)
{
	const struct file *file = (struct file *)f;
	const struct absent_file *it = file->private_data;

	return file->f_op == &absent_fops ? &it->origin : NULL;
}
