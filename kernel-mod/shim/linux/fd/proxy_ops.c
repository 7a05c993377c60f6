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
#include "../task/syscall_guard.h"

static void *ctx_of(const struct file *file)
{
	return holon_proxy_inode_of(file)->ctx;
}

bool kpi_proxy_is_alias(struct kpi_file *f)
{
	const struct file *file = (struct file *)f;

	return holon_is_proxy_file(file) && !file->private_data &&
	       file != READ_ONCE(holon_proxy_inode_of(file)->first);
}

/* Only the system call guard passes a change of O_NONBLOCK on to the holder. */
static u32 proxy_io_flags(const struct kiocb *kiocb)
{
	const u32 own = kiocb->ki_filp->f_flags & O_NONBLOCK ? KPI_IO_NOWAIT : 0;

	if (kiocb->ki_flags & IOCB_NOWAIT)
		return KPI_IO_NOWAIT;
	if (kpi_proxy_is_alias((struct kpi_file *)kiocb->ki_filp) || !holon_syscall_is_away())
		return own;
	return own | KPI_IO_SHARED_FLAGS;
}

static ssize_t proxy_file_read_iter(struct kiocb *kiocb, struct iov_iter *to)
{
	return kapi_proxy_read(ctx_of(kiocb->ki_filp), (struct kpi_iter *)to, -1,
			       proxy_io_flags(kiocb));
}

static ssize_t proxy_file_write_iter(struct kiocb *kiocb, struct iov_iter *from)
{
	return kapi_proxy_write(ctx_of(kiocb->ki_filp), (struct kpi_iter *)from, -1,
				proxy_io_flags(kiocb));
}

/* The holder's worker does not have the caller's RLIMIT_FSIZE. */
static noinline int proxy_limit_write(struct file *file, struct iov_iter *from, loff_t pos)
{
	loff_t len = iov_iter_count(from);
	struct kpi_file_info now;
	int rc;

	if (file->f_flags & O_APPEND)
		pos = kapi_proxy_stat(ctx_of(file), &now) ?: now.size;
	else if (pos < 0)
		pos = kapi_proxy_llseek(ctx_of(file), 0, SEEK_CUR);
	rc = pos < 0 ? pos : generic_write_check_limits(file, pos, &len);
	iov_iter_truncate(from, len);
	return rc;
}

ssize_t holon_proxy_disk_io(struct file *file, struct iov_iter *iter, loff_t pos)
{
	int rc = 0;

	if (iov_iter_rw(iter) == READ)
		return kapi_proxy_read(ctx_of(file), (struct kpi_iter *)iter, pos, 0);
	if (iov_iter_count(iter) && rlimit(RLIMIT_FSIZE) != RLIM_INFINITY)
		rc = proxy_limit_write(file, iter, pos);
	return rc ?: kapi_proxy_write(ctx_of(file), (struct kpi_iter *)iter, pos, 0);
}

/* pos is NULL for read and write, which use the position that all nodes share. */
static ssize_t proxy_file_rw(struct file *file, int dir, char __user *buf, size_t len, loff_t *pos)
{
	struct iov_iter iter;
	const ssize_t rc = import_ubuf(dir, buf, len, &iter) ?:
			   holon_proxy_disk_io(file, &iter, pos ? *pos : -1);

	/* preadv(2) and pwritev(2) continue there with their next buffer. */
	if (pos && rc > 0)
		*pos += rc;
	return rc;
}

static ssize_t proxy_file_read(struct file *file, char __user *buf, size_t len, loff_t *pos)
{
	return proxy_file_rw(file, ITER_DEST, buf, len, pos);
}

static ssize_t proxy_file_write(struct file *file, const char __user *buf, size_t len, loff_t *pos)
{
	return proxy_file_rw(file, ITER_SOURCE, (char __user *)buf, len, pos);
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

static void proxy_file_show_fdinfo(struct seq_file *m, struct file *file)
{
	struct file *adopted = (struct file *)kpi_proxy_lock_file((struct kpi_file *)file);
	u32 slot;
	u64 id;

	if (adopted)
		holonfs_show_locks(m, adopted);
	kapi_proxy_ident(ctx_of(file), &slot, &id);
	seq_printf(m, "holon-holder:\t%u\nholon-file:\t%016llx\n", slot, id);
}

/*
 * An open through /proc/PID/fd gets an open file of its own on the holder. Failing that, it is an
 * alias: it uses the first one, which is good enough if that has the access and no position.
 */
static int proxy_file_reopen(struct inode *inode, struct file *file)
{
	const struct holon_proxy_inode *r = inode->i_private;
	const fmode_t missing = OPEN_FMODE(file->f_flags) & ~OPEN_FMODE(r->info.flags);
	int rc;

	if (file == READ_ONCE(r->first))
		return 0;
	rc = kapi_proxy_reopen(r->ctx, file->f_flags, (struct kpi_file **)&file->private_data);
	if (rc != -EOPNOTSUPP)
		return rc;
	if ((missing || S_ISREG(inode->i_mode)) && kpi_syscall_guarded())
		return kapi_syscall_open_at_home();
	return 0;
}

static int open_stream(struct inode *inode, struct file *file)
{
	return stream_open(inode, file) ?: proxy_file_reopen(inode, file);
}

static int proxy_file_release(struct inode *inode, struct file *file)
{
	cmpxchg(&holon_proxy_inode_of(file)->first, file, NULL);
	if (file->private_data)
		fput(file->private_data);
	return 0;
}

/* With FMODE_STREAM, read(2) and write(2) pass no position. pread(2) and pwrite(2) still do. */
static int open_disk(struct inode *inode, struct file *file)
{
	file->f_mode &= ~FMODE_ATOMIC_POS;
	file->f_mode |= FMODE_STREAM | FMODE_LSEEK | FMODE_PREAD | FMODE_PWRITE;
	return proxy_file_reopen(inode, file);
}

/* Only the real file can send signals. Without this, F_SETFL would ignore the change. */
static int proxy_file_fasync(int fd, struct file *file, int on)
{
	return -EOPNOTSUPP;
}

const struct file_operations holon_proxy_stream_ops = {
	.owner = THIS_MODULE,
	.open = open_stream,
	.release = proxy_file_release,
	.read_iter = proxy_file_read_iter,
	.write_iter = proxy_file_write_iter,
	.poll = proxy_file_poll,
	.fasync = proxy_file_fasync,
	.unlocked_ioctl = proxy_file_ioctl,
	.fsync = proxy_file_fsync,
	.lock = holon_proxy_lock,
	.flock = holon_proxy_lock,
	.splice_read = copy_splice_read,
	.splice_write = iter_file_splice_write,
	.show_fdinfo = proxy_file_show_fdinfo,
};

const struct file_operations holon_proxy_disk_ops = {
	.owner = THIS_MODULE,
	.open = open_disk,
	.flush = holon_proxy_flush,
	.release = proxy_file_release,
	.fallocate = holon_proxy_fallocate,
	.setlease = holon_refuse_lease,
	.llseek = proxy_file_llseek,
	.read = proxy_file_read,
	.write = proxy_file_write,
	.unlocked_ioctl = proxy_file_ioctl,
	.fsync = proxy_file_fsync,
	.lock = holon_proxy_lock,
	.flock = holon_proxy_lock,
	.show_fdinfo = proxy_file_show_fdinfo,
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

bool kpi_waitq_has_pollers(struct kpi_waitq *q)
{
	return wq_has_sleeper((wait_queue_head_t *)q);
}

void kpi_sigpipe(void)
{
	send_sig(SIGPIPE, current, 0);
}
