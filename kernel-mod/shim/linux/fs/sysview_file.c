// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Open files of the system view. Each has a real file, but keeps the position itself. */
#include <linux/file.h>
#include <linux/pid_namespace.h>
#include <linux/poll.h>
#include <linux/seq_file.h>
#include <linux/uio.h>

#include "sysview.h"

/* A process's position in /proc is its PID plus this, which is TGID_OFFSET in fs/proc/base.c. */
#define SYSVIEW_PID_OFFSET 258
/* Holds /proc/PID/status with as many groups as holonfs supports. */
#define SYSVIEW_TEXT_LEN SZ_16K

struct sysview_file {
	struct file *real;
	u32 pid; /* as in struct kpi_sysview_route */
};

struct file *sysview_real_file(struct file *file)
{
	if (file->f_op != &sysview_file_fops && file->f_op != &sysview_dir_fops)
		return file;
	return ((struct sysview_file *)file->private_data)->real;
}

static int sysview_open(struct inode *inode, struct file *file)
{
	const int flags = file->f_flags & (O_ACCMODE | O_APPEND | O_NONBLOCK | O_LARGEFILE);
	const u32 access = flags & O_ACCMODE ? KPI_SYSVIEW_WRITE : KPI_SYSVIEW_READ;
	struct sysview_file *open __free(kfree) = kmalloc(sizeof(*open), GFP_KERNEL_ACCOUNT);
	struct path real __free(path_put) = {};
	int rc = open ? sysview_resolve(file->f_path.dentry, access, &real) : -ENOMEM;

	if (rc < 0)
		return rc;
	open->pid = rc;
	rc = sysview_copy_attr(inode, &real);
	if (rc)
		return rc;
	open->real = file_open_root(&real, "", flags, 0);
	if (IS_ERR(open->real))
		return PTR_ERR(open->real);
	file->private_data = no_free_ptr(open);
	return 0;
}

static int sysview_release(struct inode *inode, struct file *file)
{
	fput(sysview_real_file(file));
	kfree(file->private_data);
	return 0;
}

/* Most entries of a process have only ->read() and ->write(), which take one user buffer. */
static ssize_t sysview_each_buffer(struct file *real, struct iov_iter *iter, loff_t *pos)
{
	const bool writes = iov_iter_rw(iter) == WRITE;
	ssize_t done = 0, rc = 0;
	size_t len = 0;

	if (!user_backed_iter(iter) || (writes ? !real->f_op->write : !real->f_op->read))
		return -EINVAL;
	while (iov_iter_count(iter) && rc == len) {
		iov_iter_advance(iter, 0); /* skips empty buffers */
		len = min(iter_iov_len(iter), iov_iter_count(iter));
		rc = writes ? real->f_op->write(real, iter_iov_addr(iter), len, pos) :
			      real->f_op->read(real, iter_iov_addr(iter), len, pos);
		if (rc <= 0)
			break;
		iov_iter_advance(iter, rc);
		done += rc;
	}
	return done ?: rc;
}

/* What the caller does not take goes into the real file's buffer, where its next read finds it. */
static ssize_t sysview_read_rewritten(struct kiocb *iocb, struct iov_iter *to)
{
	const struct sysview_file *open = iocb->ki_filp->private_data;
	u8 *text __free(kvfree) = kvzalloc(SYSVIEW_TEXT_LEN, GFP_KERNEL);
	ssize_t len = text ? holon_seq_read(open->real, text, SYSVIEW_TEXT_LEN, 0) : -ENOMEM;
	size_t from, copied;
	int rc;

	if (len > 0)
		len = kapi_sysview_rewrite(open->pid, text, len, SYSVIEW_TEXT_LEN);
	if (len < 0)
		return len;
	from = min_t(u64, iocb->ki_pos, len);
	copied = copy_to_iter(text + from, len - from, to);
	from += copied;
	rc = holon_seq_resume(holon_proc_seq(open->real), iocb->ki_pos + copied, 1, text + from,
			      len - from);
	if (rc || (!copied && from < len))
		return rc ?: -EFAULT;
	iocb->ki_pos += copied;
	return copied;
}

static ssize_t sysview_read_iter(struct kiocb *iocb, struct iov_iter *to)
{
	const struct sysview_file *open = iocb->ki_filp->private_data;
	const struct seq_file *seq = open->pid ? holon_proc_seq(open->real) : NULL;

	if (!iov_iter_count(to))
		return 0;
	/* These cannot be spliced, and programs fall back to read() only if no byte was copied. */
	if (seq && !user_backed_iter(to))
		return -EINVAL;
	if (seq && (!iocb->ki_pos || iocb->ki_pos != READ_ONCE(seq->read_pos)))
		return sysview_read_rewritten(iocb, to);
	if (open->real->f_op->read_iter)
		return vfs_iter_read(open->real, to, &iocb->ki_pos, 0);
	return sysview_each_buffer(open->real, to, &iocb->ki_pos);
}

static ssize_t sysview_write_iter(struct kiocb *iocb, struct iov_iter *from)
{
	struct file *real = sysview_real_file(iocb->ki_filp);

	if (real->f_op->write_iter)
		return vfs_iter_write(real, from, &iocb->ki_pos, 0);
	return sysview_each_buffer(real, from, &iocb->ki_pos);
}

static loff_t sysview_llseek(struct file *file, loff_t offset, int whence)
{
	if (whence == SEEK_SET || whence == SEEK_CUR)
		return generic_file_llseek(file, offset, whence);
	offset = vfs_llseek(sysview_real_file(file), offset, whence);
	return offset < 0 ? offset : vfs_setpos(file, offset, MAX_LFS_FILESIZE);
}

static __poll_t sysview_poll(struct file *file, struct poll_table_struct *table)
{
	struct file *real = sysview_real_file(file);

	return is_holonfs(file_inode(real)->i_sb) ? EPOLLIN | EPOLLRDNORM : vfs_poll(real, table);
}

static long sysview_ioctl(struct file *file, unsigned int cmd, unsigned long arg)
{
	struct file *real = sysview_real_file(file);

	return real->f_op->unlocked_ioctl ? real->f_op->unlocked_ioctl(real, cmd, arg) : -ENOTTY;
}

/* A few of these files can be mapped, such as the kernel's BTF, but only at home. */
static int sysview_mmap(struct file *file, struct vm_area_struct *vma)
{
	return kpi_syscall_guarded() ? kapi_syscall_open_at_home() : -ENODEV;
}

const struct file_operations sysview_file_fops = {
	.owner = THIS_MODULE,
	.open = sysview_open,
	.release = sysview_release,
	.llseek = sysview_llseek,
	.read_iter = sysview_read_iter,
	.write_iter = sysview_write_iter,
	.splice_read = copy_splice_read,
	.poll = sysview_poll,
	.mmap = sysview_mmap,
	.unlocked_ioctl = sysview_ioctl,
	.setlease = holon_refuse_lease,
};

/* Adds this node's processes to the home's listing of /proc, which lacks at least the new ones. */
struct sysview_merge {
	struct dir_context context;
	struct dir_context *to;
	struct pid_namespace *pids;
	bool is_full;
};

/* The position of the first process of this node from `pos` on. */
static loff_t sysview_next_process(struct pid_namespace *pids, loff_t pos)
{
	int nr = clamp_t(loff_t, pos - SYSVIEW_PID_OFFSET, 1, PID_MAX_LIMIT);
	struct pid *pid;

	guard(rcu)();
	for (; (pid = find_ge_pid(nr, pids)); nr++) {
		nr = pid_nr_ns(pid, pids);
		if (pid_has_task(pid, PIDTYPE_TGID))
			return nr + SYSVIEW_PID_OFFSET;
	}
	return LLONG_MAX;
}

static bool sysview_merge_until(struct sysview_merge *merge, loff_t end)
{
	struct dir_context *to = merge->to;
	char name[24];

	while ((to->pos = min(sysview_next_process(merge->pids, to->pos), end)) < end) {
		const int len = sprintf(name, "%lld", to->pos - SYSVIEW_PID_OFFSET);

		if (!dir_emit(to, name, len, to->pos, DT_DIR))
			return false;
		to->pos++;
	}
	return true;
}

static bool sysview_merge_entry(struct dir_context *context, const char *name, int len, loff_t pos,
				u64 ino, unsigned int kind)
{
	struct sysview_merge *merge = container_of(context, struct sysview_merge, context);

	merge->is_full = !sysview_merge_until(merge, pos) ||
			 !dir_emit(merge->to, name, len, ino, kind);
	merge->to->pos += !merge->is_full;
	return !merge->is_full;
}

static int sysview_iterate(struct file *file, struct dir_context *to)
{
	const struct sysview_super *view = SYSVIEW_SB(file_inode(file)->i_sb);
	struct sysview_merge merge = { .context.actor = sysview_merge_entry, .to = to,
				       .pids = view->pids };
	struct file *real = sysview_real_file(file);
	s64 rc = real->f_pos == to->pos ? 0 : vfs_llseek(real, to->pos, SEEK_SET);

	if (rc < 0)
		return rc;
	if (!view->is_proc || real->f_path.dentry != view->home.dentry)
		return iterate_dir(real, to);
	rc = iterate_dir(real, &merge.context);
	if (!rc && !merge.is_full)
		sysview_merge_until(&merge, real->f_pos);
	return rc;
}

const struct file_operations sysview_dir_fops = {
	.owner = THIS_MODULE,
	.open = sysview_open,
	.release = sysview_release,
	.llseek = sysview_llseek,
	.read = generic_read_dir,
	.iterate_shared = sysview_iterate,
};
