// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Inspects a task's descriptors and open files, and reopens and installs them in a restore. */
#include <linux/fadvise.h>
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fs_struct.h>
#include <linux/magic.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/sched/mm.h>
#include <linux/sched/task.h>
#include <linux/string.h>
#include <linux/tty.h>

#include "kpi.h"
#include "../task/syscall_guard.h"

static struct file *F(struct kpi_file *f)
{
	return (struct file *)f;
}

static u32 cloexec_of(struct task_struct *task, u32 fd)
{
	u32 on = 0;

	task_lock(task);
	if (task->files) {
		rcu_read_lock();
		on = fd < files_fdtable(task->files)->max_fds && close_on_exec(fd, task->files);
		rcu_read_unlock();
	}
	task_unlock(task);
	return on;
}

s64 kpi_fds(struct task_struct *task, u32 *next, struct kpi_fd *out, u32 count_max)
{
	unsigned int fd = *next;
	s64 n = 0;

	for (; n < count_max; n++, fd++) {
		struct file *file = fget_task_next(task, &fd);

		if (!file) {
			*next = ~0u;
			return n;
		}
		out[n].fd = fd;
		out[n].file = (struct kpi_file *)file;
		out[n].cloexec = cloexec_of(task, fd);
	}
	*next = fd;
	return n;
}

static u32 kind_of(const struct inode *inode)
{
	if (inode->i_sb->s_magic == ANON_INODE_FS_MAGIC)
		return KPI_TFILE_ANON;
	switch (inode->i_mode & S_IFMT) {
	case S_IFREG:
		return KPI_TFILE_REGULAR;
	case S_IFDIR:
		return KPI_TFILE_DIR;
	case S_IFCHR:
		return KPI_TFILE_CHAR;
	case S_IFBLK:
		return KPI_TFILE_BLOCK;
	case S_IFIFO:
		return KPI_TFILE_FIFO;
	case S_IFSOCK:
		return KPI_TFILE_SOCKET;
	default:
		return KPI_TFILE_OTHER;
	}
}

/* An owner outside of any job does not count, because a migration does not affect it. */
static bool has_signal_owner(struct file *file, bool is_tty)
{
	struct fown_struct *owner = file_f_owner(file);

	if (!owner)
		return false;
	guard(read_lock_irqsave)(&owner->lock);
	/* O_ASYNC makes a terminal's foreground group the owner, and would do so again. */
	if (!owner->pid || (is_tty && (owner->signum || owner->pid_type == PIDTYPE_PGID)))
		return owner->signum;
	return owner->pid->level && pid_has_task(owner->pid, owner->pid_type);
}

bool kpi_file_signals_follow(struct kpi_file *file, struct task_struct *root)
{
	struct fown_struct *owner = file_f_owner(F(file));
	struct task_struct *task;

	if (!owner)
		return true;
	guard(rcu)();
	scoped_guard(read_lock_irqsave, &owner->lock) {
		/* A surrogate takes these for the signals of its former children and timers. */
		if (owner->signum == SIGCHLD || owner->signum == SIGALRM ||
		    owner->signum == SIGVTALRM || owner->signum == SIGPROF)
			return false;
		if (owner->pid && owner->pid_type > PIDTYPE_TGID)
			return false;
		task = pid_task(owner->pid, PIDTYPE_PID);
	}
	return !task || task == root || !kpi_task_in_tree(task, root);
}

void kpi_tfile_info(struct kpi_file *file, struct kpi_tfile_info *out)
{
	struct file *f = F(file);
	struct inode *inode = file_inode(f);

	memset(out, 0, sizeof(*out));
	out->kind = kind_of(inode);
	out->flags = f->f_flags;
	out->mode = inode->i_mode;
	/* On an NFS mount, unlinking an open file only renames it until it is closed. */
	out->unlinked = d_unlinked(f->f_path.dentry) ||
			(f->f_path.dentry->d_flags & DCACHE_NFSFS_RENAMED);
	out->nameless = (inode->i_sb->s_flags & SB_NOUSER) ||
			(f->f_path.mnt->mnt_flags & MNT_INTERNAL);
	out->is_tty = out->kind == KPI_TFILE_CHAR && S_ISCHR(inode->i_mode) &&
		      f->f_op->unlocked_ioctl &&
		      (MAJOR(inode->i_rdev) == 4 || MAJOR(inode->i_rdev) == 5 ||
		       (MAJOR(inode->i_rdev) >= 136 && MAJOR(inode->i_rdev) <= 143) ||
		       MAJOR(inode->i_rdev) == 229);
	/* A terminal keeps its owner after O_ASYNC has been cleared, but sends it no signals. */
	if (out->is_tty)
		out->tty_has_owner = has_signal_owner(f, true);
	else
		out->has_owner = has_signal_owner(f, false);
	out->by_program = inode->i_sb->s_magic == FUSE_SUPER_MAGIC &&
			  !strcmp(inode->i_sb->s_type->name, "fuse");
	out->pos = f->f_pos;
	out->dev = inode->i_sb->s_dev;
	out->ino = inode->i_ino;
	out->rdev = inode->i_rdev;
	out->size = i_size_read(inode);
	out->mtime_ns = timespec64_to_ns(&(struct timespec64){ inode_get_mtime_sec(inode),
							      inode_get_mtime_nsec(inode) });
	out->nlink = inode->i_nlink;
	out->magic = inode->i_sb->s_magic;
	out->refs = file_count(f);
}

const void *kpi_file_inode_id(struct kpi_file *file)
{
	return file_inode(F(file));
}

u64 kpi_file_writers(struct kpi_file *file)
{
	return max(atomic_read(&file_inode(F(file))->i_writecount), 0);
}

u64 kpi_file_writable_mappings(struct kpi_file *file)
{
	return max(atomic_read(&F(file)->f_mapping->i_mmap_writable), 0);
}

s64 kpi_file_path(struct kpi_file *file, u8 *out, size_t len)
{
	char *p = file_path(F(file), out, len);
	s64 n;

	if (IS_ERR(p))
		return PTR_ERR(p);
	n = strlen(p);
	memmove(out, p, n + 1);
	return n;
}

s64 kpi_tfile_name(struct kpi_file *file, u8 *out, size_t len)
{
	struct dentry *d = F(file)->f_path.dentry;
	s64 n;

	spin_lock(&d->d_lock);
	n = strscpy(out, d->d_name.name, len);
	spin_unlock(&d->d_lock);
	return n;
}

struct kpi_file *kpi_task_exe(struct task_struct *task)
{
	struct mm_struct *mm = get_task_mm(task);
	struct file *exe;

	if (!mm)
		return NULL;
	rcu_read_lock();
	exe = get_file_rcu(&mm->exe_file);
	rcu_read_unlock();
	mmput(mm);
	return (struct kpi_file *)exe;
}

void kpi_file_read_ahead(struct kpi_file *file, u64 pos, u64 len)
{
	if (len && len <= MAX_LFS_FILESIZE && pos <= MAX_LFS_FILESIZE - len)
		vfs_fadvise(F(file), pos, len, POSIX_FADV_WILLNEED);
}

int kpi_file_seek(struct kpi_file *file, u64 pos)
{
	loff_t rc = S_ISDIR(file_inode(F(file))->i_mode) ? kpi_try_llseek(file, pos, SEEK_SET) :
							   vfs_llseek(F(file), pos, SEEK_SET);

	return rc < 0 ? rc : 0;
}

void kpi_file_flags_set(struct kpi_file *file, u32 mask, u32 flags)
{
	struct file *f = F(file);

	if (IS_APPEND(file_inode(f)))
		mask &= ~O_APPEND;
	spin_lock(&f->f_lock);
	f->f_flags = (f->f_flags & ~mask) | (flags & mask);
	f->f_iocb_flags = iocb_flags(f);
	spin_unlock(&f->f_lock);
}

struct kpi_file *kpi_file_open(const u8 *path_z, u32 flags, int *err)
{
	struct file *f = filp_open((const char *)path_z, flags, 0);

	*err = IS_ERR(f) ? PTR_ERR(f) : 0;
	return IS_ERR(f) ? NULL : (struct kpi_file *)f;
}

/* The type is checked before the open, because opening a FIFO or a device has effects. */
struct kpi_file *kpi_file_open_exactly(const u8 *path_z, u32 flags, u32 mode, int *err)
{
	const u32 how = LOOKUP_NO_SYMLINKS | LOOKUP_FOLLOW | LOOKUP_AUTOMOUNT;
	struct file *file = ERR_PTR(-ESTALE);
	struct path path;

	*err = kern_path((const char *)path_z, how, &path);
	if (*err == -ESTALE)
		*err = kern_path((const char *)path_z, how | LOOKUP_REVAL, &path);
	if (*err)
		return NULL;
	if (!inode_wrong_type(d_inode(path.dentry), mode))
		file = file_open_root(&path, "", flags | O_LARGEFILE | O_NOCTTY, 0);
	path_put(&path);
	*err = PTR_ERR_OR_ZERO(file);
	return *err ? NULL : (struct kpi_file *)file;
}

static void next_fd_set(u32 fd)
{
	guard(spinlock)(&current->files->file_lock);
	current->files->next_fd = fd;
}

/*
 * No exported function allocates a given descriptor, but the search for a free one starts at
 * next_fd. That is only a lower bound of the free descriptors, so 0 is always a valid value.
 */
int kpi_fd_install_at(struct kpi_file *file, u32 fd, bool cloexec)
{
	int got;

	next_fd_set(fd);
	got = get_unused_fd_flags(cloexec ? O_CLOEXEC : 0);
	next_fd_set(0);
	if (got < 0)
		return got;
	if (got != fd) {
		put_unused_fd(got);
		return -EBUSY;
	}
	holon_exempt_note_file(F(file));
	fd_install(fd, get_file(F(file)));
	return 0;
}

int kpi_fd_close(u32 fd)
{
	return close_fd(fd);
}

int kpi_fd_install(struct kpi_file *file, u32 flags)
{
	int fd = get_unused_fd_flags(flags);

	if (fd < 0)
		return fd;
	holon_exempt_note_file(F(file));
	fd_install(fd, get_file(F(file)));
	return fd;
}

void kpi_fds_close_all(void)
{
	unsigned int fd = 0;
	struct file *file;

	while ((file = fget_task_next(current, &fd)) != NULL) {
		fput(file);
		close_fd(fd++);
	}
}

int kpi_file_install(struct kpi_file *f, u32 flags)
{
	int fd = get_unused_fd_flags(flags);

	if (fd < 0)
		return fd;
	holon_exempt_note_file((struct file *)f);
	fd_install(fd, get_file((struct file *)f));
	return fd;
}
