// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Open files of holonfs. File positions are kept on this node, and locks at home. */
#include <linux/cdev.h>
#include <linux/falloc.h>
#include <linux/filelock.h>
#include <linux/namei.h>
#include <linux/pagemap.h>
#include <linux/splice.h>
#include <linux/uio.h>

#include "../fd/remote.h"
#include "internal.h"

static int holonfs_opened(struct inode *inode, struct file *file)
{
	file->f_mode |= FMODE_CAN_ODIRECT;
	return 0;
}

/* Consumes `open`, even on failure. */
int holonfs_finish_open(struct file *file, struct dentry *dentry, void *open)
{
	int rc;

	file->private_data = open;
	rc = finish_open(file, dentry, holonfs_opened);
	if (!(file->f_mode & FMODE_OPENED))
		kapi_open_drop(open);
	return rc;
}

static int holonfs_open(struct inode *inode, struct file *file)
{
	struct kpi_op op = { .code = KPI_OP_OPEN, .flags = file->f_flags };
	int rc;

	holonfs_opened(inode, file);
	file->private_data = holonfs_take_adopted();
	if (file->private_data)
		return 0;
	/* holonfs keeps shared memory coherent only for the open file that has created it. */
	if (HOLONFS_I(inode)->flags & KPI_ATTR_MEMORY)
		return kapi_syscall_open_at_home();
	/* An exec opens its interpreters later, and no security module acts on those. */
	if ((file->f_flags & __FMODE_EXEC) && !current->in_execve)
		op.args[1] = KPI_OPEN_ASKS_CONFINEMENT;
	if (file->f_flags & __FMODE_EXEC)
		op.args[0] = KPI_OPEN_EXEC;
	else if (!(file->f_flags & O_ACCMODE) && holonfs_lease(inode, true) > 0 &&
		 (HOLONFS_I(inode)->flags & (KPI_ATTR_READABLE | KPI_ATTR_ACL)) ==
		  KPI_ATTR_READABLE &&
		 !generic_permission(&nop_mnt_idmap, inode, MAY_READ))
		op.args[0] = KPI_OPEN_LATE;
	rc = kapi_inode_open(holonfs_priv(inode), &op, &file->private_data);
	if (op.args[0] != KPI_OPEN_LATE)
		holonfs_update_attr(inode);
	return rc;
}

static int holonfs_flush(struct file *file, fl_owner_t owner)
{
	struct kpi_op op = { .code = KPI_OP_FLUSH, .args = { (unsigned long)owner } };

	if (!(file->f_mode & FMODE_WRITE))
		return kapi_open_call(file->private_data, &op);
	/* A killed process still has to release its locks. */
	kpi_fs_flush_writes(file_inode(file)->i_sb);
	return kapi_open_call(file->private_data, &op) ?: file_check_and_advance_wb_err(file);
}

static int holonfs_release(struct inode *inode, struct file *file)
{
	if (file->f_mode & FMODE_WRITE)
		holonfs_close_after_writeback(inode, file->private_data);
	else
		kapi_open_drop(file->private_data);
	return 0;
}

static ssize_t holonfs_read_iter(struct kiocb *iocb, struct iov_iter *to)
{
	struct inode *inode = file_inode(iocb->ki_filp);
	struct file *proxy = holonfs_proxy_for(iocb);
	s64 rc, lease;

	if (proxy)
		return holonfs_write_back(inode) ?: holon_proxy_disk_io(proxy, to, -1);
	lease = holonfs_lease(inode, true);
	if (lease < 0)
		return lease;
	if (lease && !holonfs_drop_old_pages(inode)) {
		holonfs_cache_take(inode);
		rc = filemap_read(iocb, to, 0);
		/* After a recall, the size and the pages may be of different versions. */
		if (kapi_inode_lease(holonfs_priv(inode)) == lease)
			return rc;
		iov_iter_revert(to, max(rc, 0));
		iocb->ki_pos -= max(rc, 0);
	}
	rc = holonfs_write_back(inode) ?:
	     kapi_open_read(iocb->ki_filp->private_data, iocb->ki_pos, (struct kpi_iter *)to, 0);
	iocb->ki_pos += max(rc, 0);
	holonfs_update_attr(inode);
	return rc;
}

static ssize_t holonfs_write(struct kiocb *iocb, struct iov_iter *from)
{
	struct inode *inode = file_inode(iocb->ki_filp);
	u32 flags = iocb->ki_flags & IOCB_DSYNC ? KPI_TRANSFER_SYNC : 0;
	s64 len, rc = 0;

	if (iocb->ki_flags & IOCB_APPEND) {
		flags |= KPI_TRANSFER_APPEND;
		if (rlimit(RLIMIT_FSIZE) != RLIM_INFINITY)
			rc = holonfs_refresh(inode);
	}
	len = rc ?: generic_write_checks(iocb, from);
	if (len <= 0)
		return len;
	rc = holonfs_flush_for_change(inode) ?:
	     kapi_open_write(iocb->ki_filp->private_data, &iocb->ki_pos, (struct kpi_iter *)from,
			     flags);
	iov_iter_revert(from, len - iov_iter_count(from) - max(rc, 0));
	holonfs_update_attr(inode);
	return rc;
}

/* The lock blocks stores to pages that this write makes stale. Their writeback would undo it. */
static ssize_t holonfs_write_iter(struct kiocb *iocb, struct iov_iter *from)
{
	struct inode *inode = file_inode(iocb->ki_filp);
	struct file *proxy = holonfs_proxy_for(iocb);
	ssize_t rc;

	/* No page of a file that is shared for writing can become dirty. */
	if (proxy)
		return holonfs_shared_write(proxy, iocb, from);
	rc = inode_lock_killable(inode);
	if (rc)
		return rc;
	rc = holonfs_write(iocb, from);
	inode_unlock(inode);
	return rc;
}

static loff_t holonfs_llseek(struct file *file, loff_t offset, int whence)
{
	struct kpi_op op = { .code = KPI_OP_SEEK, .flags = whence, .args = { offset } };
	struct file *proxy = (struct file *)kpi_fs_proxy_of((struct kpi_file *)file);
	struct inode *inode = file_inode(file);

	if (proxy)
		return vfs_llseek(proxy, offset, whence);
	if (whence == SEEK_END && S_ISREG(inode->i_mode))
		return holonfs_refresh(inode) ?: generic_file_llseek(file, offset, whence);
	if (whence == SEEK_SET || whence == SEEK_CUR)
		return generic_file_llseek(file, offset, whence);
	offset = holonfs_change(inode, file, &op);
	return offset < 0 ? offset : vfs_setpos(file, offset, MAX_LFS_FILESIZE);
}

static int holonfs_fsync(struct file *file, loff_t start, loff_t end, int data_only)
{
	struct kpi_op op = { .code = KPI_OP_SYNC, .flags = !!data_only };

	return holonfs_write_back(file_inode(file)) ?: file_check_and_advance_wb_err(file) ?:
	       holonfs_call(file_inode(file), file, &op);
}

static long holonfs_fallocate(struct file *file, int mode, loff_t offset, loff_t len)
{
	struct kpi_op op = { .code = KPI_OP_ALLOCATE, .flags = mode, .args = { offset, len } };
	struct inode *inode = file_inode(file);
	int rc = inode_lock_killable(inode);

	if (rc)
		return rc;
	if (!(mode & FALLOC_FL_KEEP_SIZE) && offset + len > rlimit(RLIMIT_FSIZE))
		rc = holonfs_refresh(inode) ?: inode_newsize_ok(inode, offset + len);
	rc = rc ?: holonfs_change(inode, file, &op);
	inode_unlock(inode);
	return rc;
}

static int holonfs_lock(struct file *file, int cmd, struct file_lock *fl)
{
	struct kpi_lock_found found = {};
	struct kpi_op op = { .code = KPI_OP_LOCK, .flags = fl->c.flc_type,
			     .args = { (unsigned long)fl->c.flc_owner, fl->fl_start, fl->fl_end,
				       holon_lock_process(current) } };
	s64 rc;

	op.flags |= fl->c.flc_flags & FL_FLOCK ? KPI_LOCK_WHOLE : 0;
	op.flags |= fl->c.flc_flags & FL_OFDLCK ? KPI_LOCK_OF_OPEN : 0;
	if (!IS_GETLK(cmd)) {
		op.flags |= (fl->c.flc_flags & FL_SLEEP) && !lock_is_unlock(fl) ? KPI_LOCK_WAIT : 0;
		return holonfs_change(file_inode(file), file, &op);
	}
	op.flags |= KPI_LOCK_TEST;
	op.out = (u8 *)&found;
	op.out_len = sizeof(found);
	rc = holonfs_call(file_inode(file), file, &op);
	fl->c.flc_type = found.type;
	fl->fl_start = found.first;
	fl->fl_end = found.last;
	fl->c.flc_flags = (pid_t)found.pid < 0 ? FL_POSIX | FL_OFDLCK : FL_POSIX;
	guard(rcu)();
	fl->c.flc_pid = found.pid ? pid_nr(find_vpid(found.pid) ?: find_vpid(1)) : 0;
	return min(rc, 0);
}

bool holonfs_is_confined(struct file *file)
{
	return file->f_op == &holonfs_file_fops && kapi_open_is_confined(file->private_data);
}

bool kpi_fs_emit(struct dir_context *to, const u8 *name, size_t len, u64 ino, s64 pos, u32 kind)
{
	to->pos = pos;
	return dir_emit(to, name, len, ino, kind);
}

static int holonfs_iterate(struct file *file, struct dir_context *to)
{
	s64 rc = holonfs_lease(file_inode(file), true);

	if (rc >= 0)
		rc = kapi_open_list(file->private_data, to->pos, to);
	if (rc >= 0)
		to->pos = rc;
	return min(rc, 0);
}

#define HOLONFS_OPEN_OPS \
	.owner = THIS_MODULE, .open = holonfs_open, .flush = holonfs_flush, \
	.release = holonfs_release, .llseek = holonfs_llseek, .fsync = holonfs_fsync, \
	.lock = holonfs_lock, .flock = holonfs_lock, .show_fdinfo = holonfs_show_locks

const struct file_operations holonfs_file_fops = {
	HOLONFS_OPEN_OPS,
	.read_iter = holonfs_read_iter,
	.write_iter = holonfs_write_iter,
	.splice_read = holonfs_splice_read,
	.splice_write = holonfs_splice_write,
	.mmap = holonfs_mmap,
	.fallocate = holonfs_fallocate,
	.setlease = holon_refuse_lease,
};

const struct file_operations holonfs_dir_fops = {
	HOLONFS_OPEN_OPS,
	.read = generic_read_dir,
	.iterate_shared = holonfs_iterate,
};

/* null, zero, full, random, urandom; and a terminal that was made on this node. */
static bool holonfs_is_local_device(struct inode *inode)
{
	const u32 minors = BIT(3) | BIT(5) | BIT(7) | BIT(8) | BIT(9);

	if (!S_ISCHR(inode->i_mode))
		return false;
	if (inode->i_rdev == HOLONFS_DEV_TTY)
		return READ_ONCE(current->signal->tty);
	return imajor(inode) == MEM_MAJOR && iminor(inode) < 32 && (minors & BIT(iminor(inode)));
}

/* The PID of the root of the caller's moved tree, or 0 if the caller has left its session. */
static pid_t holonfs_session_root(void)
{
	struct task_struct *task = current, *parent;

	guard(rcu)();
	while (task_tgid_vnr(parent = rcu_dereference(task->real_parent)) > 1)
		task = parent;
	return task_session(task) == task_session(current) ? task_tgid_vnr(task) : 0;
}

/*
 * Opens this node's own driver without setting i_cdev in the holonfs inode.
 *
 * The inode of /dev/tty serves both processes with a local terminal and processes whose terminal is
 * at home. __fput() drops a cdev reference for every file whose inode has i_cdev set, including the
 * remote ones, which never took one. That would release the terminal driver's cdev for the whole
 * machine. So chrdev_open() gets a temporary inode, and its reference is dropped here. The file
 * needs none: these drivers are built in.
 */
static int holonfs_open_local_device(struct inode *inode, struct file *file)
{
	struct inode *device;
	int rc = holonfs_permission(&nop_mnt_idmap, inode, ACC_MODE(file->f_flags));

	if (rc)
		return rc;
	device = new_inode(inode->i_sb);
	if (!device)
		return -ENOMEM;
	init_special_inode(device, inode->i_mode, inode->i_rdev);
	rc = device->i_fop->open(device, file);
	if (!rc) {
		module_put(device->i_cdev->owner);
		kobject_put(&device->i_cdev->kobj);
	}
	iput(device);
	return rc;
}

static bool holonfs_opens_only_at_home(const struct inode *inode)
{
	/* A terminal cannot move, so one that was created here would prevent a drain. */
	if (S_ISCHR(inode->i_mode) && holon_is_tty(inode))
		return inode->i_rdev == HOLONFS_PTMX;
	return (S_ISCHR(inode->i_mode) || S_ISBLK(inode->i_mode)) && kpi_syscall_guarded();
}

/* Named pipes and devices are opened at home, and are remote files from then on. */
static int holonfs_open_stream(struct inode *inode, struct file *file)
{
	struct kpi_op op = { .code = KPI_OP_OPEN, .flags = file->f_flags,
			     .args = { KPI_OPEN_STREAM, holonfs_session_root() } };
	struct kpi_file *remote;
	int rc;

	if (holonfs_is_local_device(inode))
		return holonfs_open_local_device(inode, file);
	if (holonfs_opens_only_at_home(inode))
		return kapi_syscall_open_at_home();
	rc = kapi_inode_stream(holonfs_priv(inode), &op, &remote);
	if (rc)
		return rc;
	/* The home names the file, and could name a socket. */
	if (!holon_is_proxy_file((struct file *)remote)) {
		kpi_file_put(remote);
		return -EPROTO;
	}
	file->private_data = remote;
	file->f_op = &holon_proxy_stream_ops; /* has the same f_op->owner */
	return stream_open(inode, file);
}

const struct file_operations holonfs_stream_fops = {
	.owner = THIS_MODULE,
	.open = holonfs_open_stream,
};
