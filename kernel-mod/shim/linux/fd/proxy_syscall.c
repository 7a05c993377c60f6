// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Parts of the system calls that the module makes in place of a process that has proxy files. */
#include <linux/file.h>
#include <linux/mm.h>
#include <linux/namei.h>
#include <linux/poll.h>
#include <linux/statfs.h>
#include <linux/uio.h>

#include "remote.h"
#include "../net/socket.h"

static int statfs_to_user(const struct path *path, u64 to)
{
	struct kstatfs got;

	return holon_statfs(path, &got) ?:
	       copy_to_user(u64_to_user_ptr(to), &got, sizeof(got)) ? -EFAULT : 0;
}

int kpi_sys_statfs(u64 name, u64 to)
{
	for (unsigned int flags = LOOKUP_FOLLOW | LOOKUP_AUTOMOUNT;; flags |= LOOKUP_REVAL) {
		struct path path;
		int rc = user_path_at(AT_FDCWD, u64_to_user_ptr(name), flags, &path);

		if (rc)
			return rc;
		rc = statfs_to_user(&path, to);
		path_put(&path);
		if (!retry_estale(rc, flags))
			return rc;
	}
}

int kpi_sys_fstatfs(u32 fd, u64 to)
{
	struct file *file __free(fput) = fget_raw(fd);

	return file ? statfs_to_user(&file->f_path, to) : -EBADF;
}

s64 kpi_sys_mmap(struct kpi_file *f, u64 start, u64 len, u64 prot, u64 flags, u64 offset)
{
	return vm_mmap((struct file *)f, start, len, prot, flags, offset);
}

s64 kpi_proxy_writev(struct kpi_file *f, u64 vector, u32 count)
{
	struct iovec few[UIO_FASTIOV], *many = few;
	struct file *file = (struct file *)f;
	struct iov_iter from;
	s64 rc;

	if (file->f_op != &holon_proxy_disk_ops || !(file->f_mode & FMODE_WRITE))
		return -EBADF;
	rc = import_iovec(ITER_SOURCE, u64_to_user_ptr(vector), count, UIO_FASTIOV, &many, &from);
	if (rc > 0)
		rc = holon_proxy_disk_io(file, &from, -1);
	kfree(many);
	return rc;
}

bool kpi_socket_forwards_ioctl(u32 cmd)
{
	return cmd == SIOCGIFCONF || holon_socket_ioctl_len(cmd);
}

s64 kpi_file_transfer(struct kpi_file *f, u8 *buf, size_t len, s64 pos, bool writes)
{
	struct kvec vec = { .iov_base = buf, .iov_len = len };
	struct file *file = (struct file *)f;
	struct iov_iter iter;
	struct kiocb iocb;

	iov_iter_kvec(&iter, writes ? ITER_SOURCE : ITER_DEST, &vec, 1, len);
	if (file->f_op == &holon_proxy_disk_ops)
		return holon_proxy_disk_io(file, &iter, pos);
	if (!S_ISFIFO(file_inode(file)->i_mode) &&
	    (writes ? !file->f_op->splice_write : !file->f_op->splice_read))
		return -EINVAL;
	/* An empty transfer only tests for support. A socket would send it as a datagram. */
	if (!len && !holon_is_proxy_file(file))
		return 0;
	init_sync_kiocb(&iocb, file);
	iocb.ki_pos = max(pos, 0);
	if (!S_ISREG(file_inode(file)->i_mode))
		iocb.ki_flags |= IOCB_NOWAIT;
	if (writes && !S_ISREG(file_inode(file)->i_mode))
		return file->f_op->write_iter ? file->f_op->write_iter(&iocb, &iter) : -EINVAL;
	return (writes ? vfs_iocb_iter_write : vfs_iocb_iter_read)(file, &iocb, &iter);
}

s32 kpi_file_wait(struct kpi_file *f, u32 events, bool may_sleep)
{
	struct poll_wqueues *queues __free(kfree) = kmalloc(sizeof(*queues), GFP_KERNEL);
	s32 rc;

	if (!queues)
		return -ENOMEM;
	poll_initwait(queues);
	queues->pt._key = (__force __poll_t)events | EPOLLERR | EPOLLHUP;
	for (;;) {
		rc = (__force s32)(vfs_poll((struct file *)f, &queues->pt) & queues->pt._key);
		rc = rc ?: queues->error;
		if (!rc && signal_pending(current))
			rc = may_sleep ? -ERESTARTSYS : -ERESTARTNOINTR;
		if (rc || !may_sleep)
			break;
		queues->pt._qproc = NULL;
		set_current_state(TASK_INTERRUPTIBLE);
		if (!READ_ONCE(queues->triggered))
			schedule();
		__set_current_state(TASK_RUNNING);
		smp_store_mb(queues->triggered, 0); /* pairs with the barrier in pollwake() */
	}
	poll_freewait(queues);
	return rc ?: -EAGAIN;
}
