// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Non-blocking I/O on behalf of other nodes. Pipes support IOCB_NOWAIT. Terminals and other devices
 * support only O_NONBLOCK, which must not be changed because the file's other users share it. The
 * worker sets TIF_SIGPENDING instead, which ends every interruptible sleep at once and has no other
 * effect on a kernel thread.
 */
#include <linux/cred.h>
#include <linux/fs.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/tty.h>
#include <linux/uio.h>

#include "remote.h"

/* Output processing can expand one character to several, so less room may not be enough. */
#define TTY_ROOM_MIN 16
#define TTY_EXPANSION_MAX 8

static bool is_disk(u32 kind)
{
	return kind == KPI_FILE_REGULAR || kind == KPI_FILE_DELETED;
}

static s64 eintr_to_eagain(ssize_t rc)
{
	return rc == -ERESTARTSYS || rc == -EINTR ? -EAGAIN : rc;
}

static s64 disk_read(struct file *file, u8 *buf, size_t len, s64 pos)
{
	s64 rc;

	if (pos >= 0)
		return kernel_read(file, buf, len, &pos);
	mutex_lock(&file->f_pos_lock);
	rc = kernel_read(file, buf, len, &file->f_pos);
	mutex_unlock(&file->f_pos_lock);
	return rc;
}

/* With the worker's own credentials, a write would ignore quotas and keep set-ID bits. */
static s64 disk_write(struct file *file, const u8 *buf, size_t len, s64 pos)
{
	const struct cred *own = override_creds(file->f_cred);
	s64 rc;

	if (pos >= 0) {
		rc = kernel_write(file, buf, len, &pos);
	} else {
		guard(mutex)(&file->f_pos_lock);
		rc = kernel_write(file, buf, len, &file->f_pos);
	}
	revert_creds(own);
	return rc;
}

static ssize_t serve_rw(struct file *file, struct kvec *vec, unsigned int dir, int iocb_flags)
{
	struct kiocb kiocb;
	struct iov_iter it;

	init_sync_kiocb(&kiocb, file);
	kiocb.ki_flags |= iocb_flags;
	iov_iter_kvec(&it, dir, vec, 1, vec->iov_len);
	return dir == ITER_DEST ? file->f_op->read_iter(&kiocb, &it) :
				  file->f_op->write_iter(&kiocb, &it);
}

static ssize_t serve_rw_interrupted(struct file *file, struct kvec *vec, unsigned int dir)
{
	ssize_t rc;

	if (WARN_ON_ONCE(!(current->flags & PF_KTHREAD)))
		return -EINVAL;
	set_thread_flag(TIF_SIGPENDING);
	rc = serve_rw(file, vec, dir, 0);
	clear_thread_flag(TIF_SIGPENDING);
	return eintr_to_eagain(rc);
}

s64 kpi_try_read(struct kpi_file *f, u8 *buf, size_t len, s64 pos)
{
	struct file *file = (struct file *)f;
	u32 kind = holon_file_kind(file);
	struct kvec vec = { .iov_base = buf, .iov_len = len };

	if (!(file->f_mode & FMODE_READ))
		return -EBADF;
	if (is_disk(kind))
		return disk_read(file, buf, len, pos);
	if (kind == KPI_FILE_PIPE || kind == KPI_FILE_FIFO)
		return serve_rw(file, &vec, ITER_DEST, IOCB_NOWAIT);
	if (!(kpi_try_poll(f) & (EPOLLIN | EPOLLHUP | EPOLLERR)) && kpi_read_timeout_ms(f))
		return -EAGAIN;
	return serve_rw_interrupted(file, &vec, ITER_DEST);
}

/* Writes only as much as is certain to fit. After a hangup the write cannot block anyway. */
static s64 tty_write(struct file *file, struct kvec *vec)
{
	struct tty_struct *tty = holon_tty_of(file);
	unsigned int room = tty_write_room(tty);

	if (!tty_hung_up_p(file) && !(vfs_poll(file, NULL) & (EPOLLHUP | EPOLLERR))) {
		if (room < TTY_ROOM_MIN)
			return -EAGAIN;
		if (tty->termios.c_oflag & OPOST)
			room /= TTY_EXPANSION_MAX;
		vec->iov_len = min_t(size_t, vec->iov_len, room);
	}
	return eintr_to_eagain(serve_rw(file, vec, ITER_SOURCE, 0));
}

s64 kpi_try_write(struct kpi_file *f, const u8 *buf, size_t len, s64 pos)
{
	struct file *file = (struct file *)f;
	u32 kind = holon_file_kind(file);
	struct kvec vec = { .iov_base = (void *)buf, .iov_len = len };

	if (!(file->f_mode & FMODE_WRITE))
		return -EBADF;
	if (is_disk(kind))
		return disk_write(file, buf, len, pos);
	if (kind == KPI_FILE_PIPE || kind == KPI_FILE_FIFO)
		return serve_rw(file, &vec, ITER_SOURCE, IOCB_NOWAIT | IOCB_NOSIGNAL);
	if (kind == KPI_FILE_TTY)
		return tty_write(file, &vec);
	return serve_rw_interrupted(file, &vec, ITER_SOURCE);
}

u32 kpi_try_poll(struct kpi_file *f)
{
	return (__force u32)vfs_poll((struct file *)f, NULL);
}

s64 kpi_try_llseek(struct kpi_file *f, s64 offset, u32 whence)
{
	struct file *file = (struct file *)f;
	s64 rc;

	/* f_pos_lock shares a union with f_pipe, so it must not be taken for a pipe. */
	if (!(file->f_mode & FMODE_LSEEK))
		return -ESPIPE;
	mutex_lock(&file->f_pos_lock);
	rc = holon_llseek(file, offset, whence);
	mutex_unlock(&file->f_pos_lock);
	return rc;
}

int kpi_try_fsync(struct kpi_file *f, bool data_only)
{
	return vfs_fsync((struct file *)f, data_only);
}

s64 kpi_read_timeout_ms(struct kpi_file *f)
{
	struct file *file = (struct file *)f;
	struct tty_struct *tty;

	if (holon_file_kind(file) != KPI_FILE_TTY)
		return -1;
	tty = holon_tty_of(file);
	if ((tty->termios.c_lflag & ICANON) || tty->termios.c_cc[VMIN])
		return -1;
	return tty->termios.c_cc[VTIME] * 100;
}
