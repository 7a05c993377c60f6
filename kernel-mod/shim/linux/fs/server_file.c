// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Operations on files that are open at home on behalf of processes on other nodes. */
#include <linux/file.h>
#include <linux/filelock.h>
#include <linux/fsnotify.h>
#include <linux/pid_namespace.h>
#include <linux/security.h>
#include <linux/tty.h>
#include <linux/uio.h>

#include "../fd/remote.h"
#include "internal.h"

static struct file *server_create(const struct path *dir, const struct kpi_op *op, int flags)
{
	char *name __free(kfree) = kmemdup_nul(op->name, op->name_len, GFP_KERNEL);

	if (!name)
		return ERR_PTR(-ENOMEM);
	flags |= *name ? O_CREAT | O_EXCL : O_TMPFILE;
	return file_open_root(dir, *name ? name : ".", flags, op->args[0]);
}

static struct file *server_open_program(const struct kpi_path *path)
{
	int rc = S_ISREG(kpi_path_mode(path)) ? kpi_path_access(path, MAY_EXEC) : -EACCES;
	struct file *file;

	if (rc)
		return ERR_PTR(rc);
	file = dentry_open(server_path(path), O_LARGEFILE | __FMODE_EXEC, current_cred());
	rc = IS_ERR(file) ? 0 : exe_file_deny_write_access(file);
	if (rc)
		__fput_sync(file);
	return rc ? ERR_PTR(rc) : file;
}

static struct tty_struct *server_tty_of(struct kpi_server *server, pid_t pid)
{
	struct task_struct *task;

	guard(rcu)();
	task = pid_task(find_pid_ns(pid, server->pids), PIDTYPE_TGID);
	return task ? holon_controlling_tty(task) : NULL;
}

/* Opens /dev/tty for a process of the job, which needs no permission on the real device node. */
static struct file *server_open_tty(struct kpi_server *server, pid_t pid, int flags)
{
	struct tty_struct *tty = server_tty_of(server, pid);
	struct file *file = ERR_PTR(-ENXIO);
	char name[sizeof(tty->name) + 8];
	struct path path;

	if (!tty)
		return file;
	if (MAJOR(tty_devnum(tty)) == UNIX98_PTY_SLAVE_MAJOR)
		snprintf(name, sizeof(name), "dev/pts/%d", tty->index);
	else
		snprintf(name, sizeof(name), "dev/%s", tty->name);
	if (!vfs_path_lookup(server->root.dentry, server->root.mnt, name, 0, &path)) {
		if (d_inode(path.dentry)->i_rdev == tty_devnum(tty))
			file = dentry_open(&path, flags, current_cred());
		path_put(&path);
	}
	if (!IS_ERR(file) && (holon_file_kind(file) != KPI_FILE_TTY || holon_tty_of(file) != tty)) {
		__fput_sync(file);
		file = ERR_PTR(-ENXIO);
	}
	tty_kref_put(tty);
	return file;
}

static struct file *server_open_stream(struct kpi_server *server, const struct path *path,
				       pid_t pid, int flags)
{
	struct inode *inode = d_inode(path->dentry);

	if (S_ISCHR(inode->i_mode) && inode->i_rdev == HOLONFS_DEV_TTY)
		return server_open_tty(server, pid, flags);
	/* Other drivers may assume that their caller is a user process. */
	if (S_ISFIFO(inode->i_mode) || (S_ISCHR(inode->i_mode) && holon_is_tty(inode)))
		return file_open_root(path, "", flags, 0);
	return ERR_PTR(-ENXIO);
}

int kpi_server_open(struct kpi_server *server, const struct kpi_path *of, const struct kpi_op *op,
		    struct kpi_file **out)
{
	int flags = op->flags | O_LARGEFILE | O_NOCTTY;
	const struct path *path = server_path(of);
	struct file *file;

	/* Many writes to procfs act on the writing thread, and reads of /proc/kmsg would block. */
	if (server_is_proc(path) && (flags & O_ACCMODE))
		return -EACCES;
	if (server_is_proc(path))
		flags |= O_NONBLOCK;
	if (op->code == KPI_OP_CREATE)
		file = server_create(path, op, flags);
	else if (op->args[0] == KPI_OPEN_STREAM)
		file = server_open_stream(server, path, op->args[1], flags);
	else if (!d_is_reg(path->dentry) && !d_is_dir(path->dentry))
		file = ERR_PTR(-ENXIO);
	else if (op->args[0] == KPI_OPEN_EXEC)
		file = server_open_program(of);
	else if (op->args[0] == KPI_OPEN_LATE)
		file = dentry_open(path, O_LARGEFILE, current_cred());
	else
		file = file_open_root(path, "", flags, 0);
	*out = (struct kpi_file *)file;
	return PTR_ERR_OR_ZERO(file);
}

/* Whether a program holds a write lease. A client's mere lookup or stat must not break that. */
static bool server_is_leased(struct inode *inode)
{
	struct file_lock_context *locks = locks_inode_context(inode);
	struct file_lock_core *lease;

	if (!locks)
		return false;
	guard(spinlock)(&locks->flc_lock);
	list_for_each_entry(lease, &locks->flc_lease, flc_list)
		if (lease->flc_type == F_WRLCK)
			return true;
	return false;
}

/*
 * dentry_open_nonotify() is not exported, and a backing file is silent only on some kernels. So
 * this takes an O_PATH file, which raises no event and has no state but its path, and opens it as
 * ->atomic_open() would. Only the callers of that operation raise FS_OPEN.
 */
int kpi_server_open_internal(const struct kpi_path *of, struct kpi_file **out)
{
	const struct path *path = server_path(of);
	struct file *file;
	int rc;

	if (server_is_leased(d_inode(path->dentry)))
		return -EAGAIN;
	file = dentry_open(path, O_PATH, current_cred());
	if (IS_ERR(file))
		return PTR_ERR(file);
	file->f_flags = O_RDONLY | O_LARGEFILE | O_NONBLOCK;
	file->f_mode = FMODE_READ;
	file_set_fsnotify_mode(file, FMODE_NONOTIFY);
	rc = finish_open(file, path->dentry, NULL);
	path_put(path); /* the reference of the first open */
	if (rc)
		__fput_sync(file);
	else
		*out = (struct kpi_file *)file;
	return rc;
}

void kpi_server_close(struct kpi_file *file, bool is_program)
{
	if (is_program)
		exe_file_allow_write_access((struct file *)file);
	__fput_sync((struct file *)file);
}

/* An adopted file may have an outdated O_APPEND, and our buffers are not aligned for O_DIRECT. */
static struct kiocb server_iocb(struct file *file, s64 pos)
{
	struct kiocb iocb;

	init_sync_kiocb(&iocb, file);
	iocb.ki_pos = pos;
	iocb.ki_flags &= ~(IOCB_DIRECT | IOCB_APPEND);
	return iocb;
}

s64 kpi_server_read(struct kpi_file *file, u8 *out, size_t len, s64 pos)
{
	struct kiocb iocb = server_iocb((struct file *)file, pos);
	struct kvec vec = { out, len };
	struct iov_iter to;

	if (server_is_proc(&iocb.ki_filp->f_path) || !iocb.ki_filp->f_op->read_iter)
		return server_proc_read(iocb.ki_filp, out, len, pos);
	iov_iter_kvec(&to, ITER_DEST, &vec, 1, len);
	return vfs_iocb_iter_read(iocb.ki_filp, &iocb, &to);
}

static void server_set_append(struct file *file, unsigned int append)
{
	guard(spinlock)(&file->f_lock);
	file->f_flags = (file->f_flags & ~O_APPEND) | append;
}

/*
 * Writes at a position on a stacked file system. overlayfs builds a new kiocb from the file's
 * flags, and not all kernels pass RWF_NOAPPEND down, so O_APPEND is cleared during the write.
 * A concurrent append is not affected, because IOCB_APPEND is passed down.
 */
static ssize_t server_write_stacked(struct kiocb *iocb, struct iov_iter *from)
{
	struct file *file = iocb->ki_filp;
	unsigned int append;
	ssize_t rc;

	if (mutex_lock_killable(&file->f_pos_lock))
		return -EINTR;
	append = file->f_flags & O_APPEND;
	server_set_append(file, 0);
	rc = vfs_iocb_iter_write(file, iocb, from);
	server_set_append(file, append);
	mutex_unlock(&file->f_pos_lock);
	return rc;
}

static_assert(sizeof(struct kpi_kvec) == sizeof(struct kvec) &&
	      offsetof(struct kpi_kvec, len) == offsetof(struct kvec, iov_len));

s64 kpi_server_write(struct kpi_file *file, const struct kpi_kvec *chunks, size_t count, s64 *pos,
		     u32 flags)
{
	struct kiocb iocb = server_iocb((struct file *)file, *pos);
	struct inode *inode = file_inode(iocb.ki_filp);
	size_t len = 0, within;
	struct iov_iter from;
	s64 rc;

	if (flags & KPI_TRANSFER_APPEND)
		iocb.ki_flags |= IOCB_APPEND;
	else if (IS_APPEND(inode))
		return -EPERM;
	if (flags & KPI_TRANSFER_SYNC)
		iocb.ki_flags |= IOCB_DSYNC | IOCB_SYNC;
	for (size_t i = 0; i < count; i++)
		len += chunks[i].len;
	within = flags & KPI_TRANSFER_PAGES ? clamp_t(s64, i_size_read(inode) - *pos, 0, len) : len;
	iov_iter_kvec(&from, ITER_SOURCE, (const struct kvec *)chunks, count, within);
	if (inode->i_sb->s_stack_depth && !(flags & KPI_TRANSFER_APPEND))
		rc = server_write_stacked(&iocb, &from);
	else
		rc = vfs_iocb_iter_write(iocb.ki_filp, &iocb, &from);
	*pos = iocb.ki_pos;
	return rc == within ? len : rc;
}

struct server_lister {
	struct dir_context context;
	bool (*take)(void *arg, const u8 *name, size_t len, u64 ino, s64 pos, u32 kind);
	void *arg;
	bool has_any, is_full;
};

static bool server_take_entry(struct dir_context *context, const char *name, int len, loff_t pos,
			      u64 ino, unsigned int kind)
{
	struct server_lister *lister = container_of(context, struct server_lister, context);

	lister->has_any = true;
	lister->is_full = lister->is_full ||
			  !lister->take(lister->arg, name, len, ino, pos, kind & S_DT_MASK);
	return !lister->is_full;
}

int kpi_server_list(struct kpi_file *f, s64 *pos, void *arg,
		    bool (*take)(void *arg, const u8 *name, size_t len, u64 ino, s64 pos, u32 kind))
{
	struct server_lister lister = { .context.actor = server_take_entry, .take = take,
					.arg = arg, .has_any = true };
	struct file *file = (struct file *)f;
	s64 rc = 0;

	if (!d_is_dir(file->f_path.dentry))
		return -ENOTDIR;
	guard(mutex)(&file->f_pos_lock);
	if (!*pos || *pos != file->f_pos)
		rc = holon_llseek(file, *pos, SEEK_SET);
	while (rc >= 0 && lister.has_any && !lister.is_full) {
		lister.has_any = false;
		rc = iterate_dir(file, &lister.context);
	}
	*pos = file->f_pos;
	return rc < 0 ? rc : !lister.is_full;
}

/* Storage managers fill a file in before truncation. fsnotify_pre_content() is not exported. */
static int server_notify_truncate(const struct path *path, loff_t size)
{
#ifdef CONFIG_FANOTIFY_ACCESS_PERMISSIONS
	struct super_block *sb = path->dentry->d_sb;
	struct file_range range = { .path = path, .pos = PAGE_ALIGN_DOWN(size) };

	range.count = PAGE_ALIGN(size) - range.pos;
	if ((sb->s_iflags & SB_I_ALLOW_HSM) &&
	    fsnotify_sb_has_priority_watchers(sb, FSNOTIFY_PRIO_PRE_CONTENT))
		return fsnotify_parent(path->dentry, FS_PRE_ACCESS, &range,
				       FSNOTIFY_EVENT_FILE_RANGE);
#endif
	return 0;
}

/* As ftruncate(2), except for security_file_truncate(), which is not exported. */
static int server_truncate(struct file *file, loff_t size)
{
	struct iattr attr = { .ia_size = size, .ia_file = file };
	struct inode *inode = file_inode(file);
	int rc;

	if (!S_ISREG(inode->i_mode) || !(file->f_mode & FMODE_WRITE))
		return -EINVAL;
	if (IS_APPEND(inode))
		return -EPERM;
	rc = server_notify_truncate(&file->f_path, size);
	if (rc)
		return rc;
	attr.ia_valid = ATTR_SIZE | ATTR_FILE | ATTR_MTIME | ATTR_CTIME;
	file_start_write(file);
	inode_lock(inode);
	rc = file_remove_privs(file) ?:
	     notify_change(file_mnt_idmap(file), file->f_path.dentry, &attr, NULL);
	inode_unlock(inode);
	file_end_write(file);
	return rc;
}

/* As syncfs(2), which also reports writeback errors that occurred since the file was opened. */
static int server_syncfs(struct file *file)
{
	struct super_block *sb = file->f_path.dentry->d_sb;
	int rc, earlier;

	scoped_guard(rwsem_read, &sb->s_umount)
		rc = sync_filesystem(sb);
	earlier = errseq_check_and_advance(&sb->s_wb_err, &file->f_sb_err);
	return rc ?: earlier;
}

static s64 server_test_lock(struct kpi_server *server, struct file_lock *fl,
			    const struct kpi_op *op)
{
	struct kpi_lock_found found;
	int rc = op->out_len == sizeof(found) ? vfs_test_lock(fl->c.flc_file, fl) : -EINVAL;

	if (rc)
		return rc;
	found = (struct kpi_lock_found){ fl->c.flc_type, fl->fl_start, fl->fl_end, -1 };
	guard(rcu)();
	if (!(fl->c.flc_flags & FL_OFDLCK))
		found.pid = pid_nr_ns(find_pid_ns(fl->c.flc_pid, &init_pid_ns), server->pids);
	memcpy(op->out, &found, sizeof(found));
	return sizeof(found);
}

static int server_set_lock(struct file *file, struct file_lock *fl)
{
	int cmd = fl->c.flc_flags & FL_SLEEP ? F_SETLKW : F_SETLK;
	fmode_t needs = lock_is_read(fl) ? FMODE_READ : FMODE_WRITE;
	int rc;

	if (fl->c.flc_flags & FL_FLOCK)
		return file->f_op->flock ? file->f_op->flock(file, cmd, fl) :
					   locks_lock_file_wait(file, fl);
	if (!lock_is_unlock(fl) && !(file->f_mode & needs))
		return -EBADF;
	while ((rc = vfs_lock_file(file, cmd, fl, NULL)) == FILE_LOCK_DEFERRED) {
		rc = wait_event_interruptible(fl->c.flc_wait,
					      list_empty(&fl->c.flc_blocked_member));
		if (rc)
			break;
	}
	locks_delete_block(fl);
	return rc;
}

static s64 server_lock(struct kpi_server *server, struct file *file, const struct kpi_op *op)
{
	struct file_lock *fl = locks_alloc_lock();
	bool is_whole = op->flags & KPI_LOCK_WHOLE, of_open = op->flags & KPI_LOCK_OF_OPEN;
	s64 rc;

	if (!fl)
		return -ENOLCK;
	fl->c.flc_file = file;
	fl->c.flc_type = op->flags & KPI_LOCK_TYPE;
	fl->c.flc_flags = is_whole ? FL_FLOCK : of_open ? FL_POSIX | FL_OFDLCK : FL_POSIX;
	fl->c.flc_flags |= op->flags & KPI_LOCK_WAIT ? FL_SLEEP : 0;
	fl->c.flc_owner = is_whole || of_open ? file : (fl_owner_t)op->args[0];
	fl->fl_start = op->args[1];
	fl->fl_end = op->args[2];
	/* Name the surrogate or the job's init: /proc/locks hides locks without a visible PID. */
	scoped_guard(rcu)
		fl->c.flc_pid = pid_nr(find_pid_ns(op->args[3], server->pids) ?:
				       find_pid_ns(1, server->pids));
	if (!is_whole && (op->flags & KPI_LOCK_TEST))
		rc = server_test_lock(server, fl, op);
	else
		rc = server_set_lock(file, fl);
	locks_free_lock(fl);
	return rc;
}

s64 kpi_server_call(struct kpi_server *server, struct kpi_file *f, const struct kpi_op *op)
{
	fl_owner_t owner = (fl_owner_t)op->args[0];
	struct file *file = (struct file *)f;
	int rc;

	switch (op->code) {
	case KPI_OP_TRUNCATE:
		return server_truncate(file, op->args[0]);
	case KPI_OP_SYNC:
		return op->flags == KPI_SYNC_FS ? server_syncfs(file) : vfs_fsync(file, op->flags);
	case KPI_OP_ALLOCATE:
		return vfs_fallocate(file, op->flags, op->args[0], op->args[1]);
	case KPI_OP_SEEK:
		return kpi_try_llseek(f, op->args[0], op->flags);
	case KPI_OP_LOCK:
		return server_lock(server, file, op);
	case KPI_OP_FLUSH:
		rc = file->f_op->flush ? file->f_op->flush(file, owner) : 0;
		locks_remove_posix(file, owner);
		return rc;
	case KPI_OP_HAS_LOCK:
		return kpi_owner_locks(f, op->args[0]);
	case KPI_OP_LIST_LOCKS:
		return holon_locks_describe(file, server->pids, op);
	default:
		return -EINVAL;
	}
}
