// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The file operations of proxy files, which forward to the node that holds the real file. */
#include <linux/fs.h>
#include <linux/kdev_t.h>
#include <linux/module.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/seq_file.h>
#include <linux/splice.h>
#include <linux/stat.h>
#include <linux/uio.h>

#include "remote.h"

static void *ctx_of(const struct file *file)
{
	return holon_proxy_inode_of(file)->ctx;
}

static bool proxy_is_nonblocking(const struct kiocb *kiocb)
{
	return (kiocb->ki_flags & IOCB_NOWAIT) || (kiocb->ki_filp->f_flags & O_NONBLOCK);
}

static ssize_t proxy_file_read_iter(struct kiocb *kiocb, struct iov_iter *to)
{
	return kapi_proxy_read(ctx_of(kiocb->ki_filp), (struct kpi_iter *)to, -1,
			       proxy_is_nonblocking(kiocb));
}

static ssize_t proxy_file_write_iter(struct kiocb *kiocb, struct iov_iter *from)
{
	return kapi_proxy_write(ctx_of(kiocb->ki_filp), (struct kpi_iter *)from, -1,
				proxy_is_nonblocking(kiocb));
}

/* pos is NULL for read and write, which use the position that all nodes share. */
static ssize_t proxy_file_read(struct file *file, char __user *buf, size_t len, loff_t *pos)
{
	struct iov_iter to;
	int rc = import_ubuf(ITER_DEST, buf, len, &to);

	return rc ? rc : kapi_proxy_read(ctx_of(file), (struct kpi_iter *)&to, pos ? *pos : -1,
					 false);
}

static ssize_t proxy_file_write(struct file *file, const char __user *buf, size_t len, loff_t *pos)
{
	struct iov_iter from;
	int rc = import_ubuf(ITER_SOURCE, (char __user *)buf, len, &from);

	return rc ? rc : kapi_proxy_write(ctx_of(file), (struct kpi_iter *)&from, pos ? *pos : -1,
					  false);
}

static __poll_t proxy_file_poll(struct file *file, struct poll_table_struct *poll)
{
	return (__force __poll_t)kapi_proxy_poll(ctx_of(file), (struct kpi_file *)file,
						 (struct kpi_poll *)poll,
						 (__force u32)poll_requested_events(poll));
}

static long proxy_file_ioctl(struct file *file, unsigned int cmd, unsigned long arg)
{
	return kapi_proxy_ioctl(ctx_of(file), cmd, arg);
}

static loff_t proxy_file_llseek(struct file *file, loff_t offset, int whence)
{
	return kapi_proxy_llseek(ctx_of(file), offset, whence);
}

static int proxy_file_fsync(struct file *file, loff_t start, loff_t end, int data_only)
{
	return kapi_proxy_fsync(ctx_of(file), data_only);
}

/* A lock on a proxy would be invisible to other nodes. */
static int proxy_file_lock(struct file *file, int cmd, struct file_lock *lock)
{
	return -ENOLCK;
}

static void proxy_file_show_fdinfo(struct seq_file *m, struct file *file)
{
	u32 slot;
	u64 id;

	kapi_proxy_ident(ctx_of(file), &slot, &id);
	seq_printf(m, "holon-holder:\t%u\nholon-file:\t%016llx\n", slot, id);
}

static int open_stream(struct inode *inode, struct file *file)
{
	return stream_open(inode, file);
}

static int release_stream(struct inode *inode, struct file *file)
{
	if (file->private_data)
		fput(file->private_data);
	return 0;
}

/* With FMODE_STREAM, read(2) and write(2) pass no position. pread(2) and pwrite(2) still do. */
static int open_disk(struct inode *inode, struct file *file)
{
	file->f_mode &= ~FMODE_ATOMIC_POS;
	file->f_mode |= FMODE_STREAM | FMODE_LSEEK | FMODE_PREAD | FMODE_PWRITE;
	return 0;
}

/* Only the real file can send signals. Without this, F_SETFL would ignore the change. */
static int proxy_file_fasync(int fd, struct file *file, int on)
{
	return -EOPNOTSUPP;
}

const struct file_operations holon_proxy_stream_ops = {
	.owner = THIS_MODULE,
	.open = open_stream,
	.release = release_stream,
	.read_iter = proxy_file_read_iter,
	.write_iter = proxy_file_write_iter,
	.poll = proxy_file_poll,
	.fasync = proxy_file_fasync,
	.unlocked_ioctl = proxy_file_ioctl,
	.fsync = proxy_file_fsync,
	.lock = proxy_file_lock,
	.flock = proxy_file_lock,
	.splice_read = copy_splice_read,
	.splice_write = iter_file_splice_write,
	.show_fdinfo = proxy_file_show_fdinfo,
};

const struct file_operations holon_proxy_disk_ops = {
	.owner = THIS_MODULE,
	.open = open_disk,
	.llseek = proxy_file_llseek,
	.read = proxy_file_read,
	.write = proxy_file_write,
	.unlocked_ioctl = proxy_file_ioctl,
	.fsync = proxy_file_fsync,
	.lock = proxy_file_lock,
	.flock = proxy_file_lock,
	.show_fdinfo = proxy_file_show_fdinfo,
};

static int proxy_file_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat,
			      u32 mask, unsigned int flags)
{
	struct inode *inode = d_inode(path->dentry);
	struct holon_proxy_inode *r = inode->i_private;
	struct kpi_file_info now = r->info;

	generic_fillattr(idmap, mask, inode, stat);
	kapi_proxy_stat(r->ctx, &now); /* on failure, keep the values from the open */
	stat->dev = new_decode_dev(now.dev);
	stat->nlink = now.nlink;
	stat->size = now.size;
	stat->blksize = now.blksize;
	if (now.kind == KPI_FILE_ANON)
		stat->mode &= ~S_IFMT;
	return 0;
}

static int proxy_file_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attr)
{
	return -EPERM;
}

const struct inode_operations holon_proxy_inode_ops = {
	.getattr = proxy_file_getattr,
	.setattr = proxy_file_setattr,
};

size_t kpi_iter_len(struct kpi_iter *it)
{
	return iov_iter_count((struct iov_iter *)it);
}

size_t kpi_iter_put(struct kpi_iter *it, const u8 *data, size_t len)
{
	return copy_to_iter(data, len, (struct iov_iter *)it);
}

size_t kpi_iter_take(struct kpi_iter *it, u8 *out, size_t len)
{
	return copy_from_iter(out, len, (struct iov_iter *)it);
}

void kpi_waitq_wake_poll(struct kpi_waitq *q, u32 events)
{
	wake_up_poll((wait_queue_head_t *)q, events);
}

void kpi_sigpipe(void)
{
	send_sig(SIGPIPE, current, 0);
}
