// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The operations on an open file that the kernel implements outside its file_operations. */
#include <linux/cred.h>
#include <linux/magic.h>
#include <linux/stat.h>
#include <linux/statfs.h>

#include "remote.h"
#include "../fs/internal.h"

static_assert(sizeof(struct kstatfs) == sizeof(struct statfs));
static_assert(sizeof(struct statfs) <= KPI_CONTROL_LEN_MAX);
static_assert(sizeof(struct stat) == KPI_CONTROL_LEN_MAX);

/* O_NOATIME needs the caller's credentials, and O_DIRECT aligned buffers. */
static s64 control_flags(struct file *file, u32 mask, u32 flags)
{
	const u32 old = READ_ONCE(file->f_flags), changed = (old ^ flags) & mask;
	int rc;

	if (changed & ~(O_APPEND | O_NONBLOCK))
		return -EOPNOTSUPP;
	if ((changed & O_APPEND) && IS_APPEND(file_inode(file)))
		return -EPERM;
	rc = changed && file->f_op->check_flags ? file->f_op->check_flags(old ^ changed) : 0;
	if (rc)
		return rc;
	if (changed)
		kpi_file_flags_set((struct kpi_file *)file, changed, flags);
	return old ^ changed;
}

int kpi_file_attr(struct kpi_file *f, struct kpi_attr *out)
{
	return kpi_path_attr((const struct kpi_path *)&((struct file *)f)->f_path, out);
}

static noinline int control_stat(struct kpi_file *f, u8 *out)
{
	struct kpi_attr it = {};
	const int rc = kpi_file_attr(f, &it);
	const struct stat stat = {
		.st_dev = it.dev, .st_ino = it.ino, .st_nlink = it.nlink, .st_mode = it.mode,
		.st_uid = it.uid, .st_gid = it.gid, .st_rdev = it.rdev, .st_size = it.size,
		.st_blksize = it.blksize, .st_blocks = it.blocks,
		.st_atime = it.seconds[0], .st_atime_nsec = it.nanos[0],
		.st_mtime = it.seconds[1], .st_mtime_nsec = it.nanos[1],
		.st_ctime = it.seconds[2], .st_ctime_nsec = it.nanos[2],
	};

	memcpy(out, &stat, sizeof(stat));
	return rc;
}

static noinline int control_statfs(struct file *file, u8 *out)
{
	struct kstatfs got;
	const int rc = holon_statfs(&file->f_path, &got);

	memcpy(out, &got, sizeof(got));
	return rc;
}

s64 kpi_file_control(struct kpi_file *f, u32 control, u64 arg, u8 *out)
{
	struct file *file = (struct file *)f;

	switch (control) {
	case KPI_CONTROL_FLAGS:
		return control_flags(file, upper_32_bits(arg), lower_32_bits(arg));
	case KPI_CONTROL_PIPE_SIZE:
	case KPI_CONTROL_RESIZE_PIPE:
	case KPI_CONTROL_PIPE_ROOM:
		return holon_pipe_control(file, control, arg);
	case KPI_CONTROL_STAT:
		return control_stat(f, out);
	case KPI_CONTROL_STATFS:
		return control_statfs(file, out);
	default:
		return -EOPNOTSUPP;
	}
}

/*
 * The new file gets no access that the old one lacks, so it needs no permission check here. The
 * open of a device or of a file in procfs depends on the calling process.
 */
int kpi_file_reopen(struct kpi_file *f, u32 flags, struct kpi_file **out)
{
	struct file *file = (struct file *)f, *new;
	const struct inode *inode = file_inode(file);
	const struct cred *own;

	flags &= O_ACCMODE | O_APPEND | O_NONBLOCK | O_SYNC;
	if (!(S_ISREG(inode->i_mode) || S_ISFIFO(inode->i_mode)) || is_holonfs(inode->i_sb) ||
	    inode->i_sb->s_magic == PROC_SUPER_MAGIC || inode->i_sb->s_magic == KPI_SYSVIEW_MAGIC ||
	    (flags & O_ACCMODE) == O_ACCMODE || (OPEN_FMODE(flags) & ~file->f_mode))
		return -EOPNOTSUPP;
	if ((flags & O_ACCMODE) &&
	    (IS_IMMUTABLE(inode) || (IS_APPEND(inode) && !(flags & O_APPEND))))
		return -EPERM;
	own = override_creds(file->f_cred);
	new = dentry_open(&file->f_path, flags | O_LARGEFILE | O_NONBLOCK, file->f_cred);
	revert_creds(own);
	/* These mean that the open would have waited for a reader or a lease. */
	if (new == ERR_PTR(-ENXIO) || new == ERR_PTR(-EAGAIN))
		return -EOPNOTSUPP;
	if (IS_ERR(new))
		return PTR_ERR(new);
	*out = (struct kpi_file *)new;
	kpi_file_flags_set(*out, O_NONBLOCK, flags);
	return 0;
}
