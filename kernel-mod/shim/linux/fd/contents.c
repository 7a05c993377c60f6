// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads and restores the contents of pipes and of anonymous shared memory. */
#include <linux/file.h>
#include <linux/highmem.h>
#include <linux/magic.h>
#include <linux/mman.h>
#include <linux/pipe_fs_i.h>

#include "kpi.h"

static struct pipe_inode_info *anonymous_pipe(struct kpi_file *given)
{
	const struct file *file = (struct file *)given;
	bool is_one = file_inode(file)->i_sb->s_magic == PIPEFS_MAGIC;

	return is_one && !(file->f_flags & (O_PATH | O_DIRECT)) ? file->private_data : NULL;
}

static bool is_local_fifo(const struct inode *inode)
{
	const struct super_block *sb = inode->i_sb;

	return S_ISFIFO(inode->i_mode) &&
	       (sb->s_magic == TMPFS_MAGIC || (sb->s_type->fs_flags & FS_REQUIRES_DEV));
}

static struct pipe_inode_info *named_pipe(struct kpi_file *given)
{
	const struct file *file = (struct file *)given;
	bool is_one = is_local_fifo(file_inode(file));

	return is_one && !(file->f_flags & (O_PATH | O_DIRECT)) ? file->private_data : NULL;
}

/*
 * Without a writer, poll() reports a hangup only to the readers that have seen one, which the
 * restored ends could not imitate. No exported function sets the size of a pipe.
 */
bool kpi_fifo_info(struct kpi_file *file, struct kpi_pipe *out)
{
	struct pipe_inode_info *pipe = named_pipe(file);

	if (!pipe || !READ_ONCE(pipe->writers) || READ_ONCE(pipe->max_usage) != PIPE_DEF_BUFFERS)
		return false;
	out->open_files = READ_ONCE(pipe->files);
	return true;
}

bool kpi_pipe_info(struct kpi_file *file, struct kpi_pipe *out)
{
	struct pipe_inode_info *pipe = anonymous_pipe(file);

	if (!pipe || pipe_has_watch_queue(pipe))
		return false;
	out->size = READ_ONCE(pipe->max_usage) * PAGE_SIZE;
	out->open_files = READ_ONCE(pipe->files);
	out->user = __kuid_val(file_inode((struct file *)file)->i_uid);
	out->group = __kgid_val(file_inode((struct file *)file)->i_gid);
	return true;
}

s64 kpi_pipe_peek(struct kpi_file *file, u8 *out, size_t len)
{
	struct pipe_inode_info *pipe = anonymous_pipe(file) ?: named_pipe(file);
	size_t n = 0;
	int rc = 0;

	if (!pipe)
		return -EINVAL;
	/* Once the processes are thawed, a splice may sleep indefinitely with this mutex held. */
	if (!mutex_trylock(&pipe->mutex))
		return -EBUSY;
	for (u32 slot = pipe->tail; !rc && !pipe_empty(pipe->head, slot); slot++) {
		struct pipe_buffer *buf = pipe_buf(pipe, slot);

		rc = buf->flags & PIPE_BUF_FLAG_PACKET ? -EOPNOTSUPP : pipe_buf_confirm(pipe, buf);
		if (!rc && n + buf->len <= len)
			memcpy(out + n, page_address(buf->page) + buf->offset, buf->len);
		n += buf->len;
	}
	mutex_unlock(&pipe->mutex);
	return rc ?: (s64)n;
}

static int all_or_error(ssize_t done, size_t len)
{
	return done < 0 ? done : done == len ? 0 : -ENOSPC;
}

struct kpi_file *kpi_pipe_open(struct kpi_file *file, u32 flags, int *err)
{
	struct file *end = ERR_PTR(-EINVAL);

	flags &= O_ACCMODE | O_NONBLOCK | O_APPEND | O_NOATIME;
	if (anonymous_pipe(file))
		end = dentry_open(&((struct file *)file)->f_path, flags, current_cred());
	*err = PTR_ERR_OR_ZERO(end);
	return *err ? NULL : (struct kpi_file *)end;
}

/* open() always sets O_LARGEFILE and pipe() never does. Only the latter allows RWF_NOWAIT. */
void kpi_pipe_end_restore(struct kpi_file *given, u32 flags)
{
	struct file *file = (struct file *)given;

	if (!anonymous_pipe(given))
		return;
	guard(spinlock)(&file->f_lock);
	file->f_flags = (file->f_flags & ~O_LARGEFILE) | (flags & O_LARGEFILE);
	if (!(flags & O_LARGEFILE))
		file->f_mode |= FMODE_NOWAIT;
}

void kpi_pipe_owner_set(struct kpi_file *file, u32 user, u32 group, u32 mode)
{
	struct inode *inode = file_inode((struct file *)file);

	if (!anonymous_pipe(file))
		return;
	inode_lock(inode);
	inode->i_uid = KUIDT_INIT(user);
	inode->i_gid = KGIDT_INIT(group);
	inode->i_mode = S_IFIFO | (mode & S_IALLUGO);
	inode_unlock(inode);
}

struct kpi_file *kpi_file_open_again(struct kpi_file *given, int *err)
{
	struct file *file = (struct file *)given, *again = ERR_PTR(-EINVAL);

	if (d_is_reg(file->f_path.dentry) && !(file->f_mode & FMODE_PATH))
		again = dentry_open(&file->f_path, (file->f_flags & O_ACCMODE) | O_LARGEFILE,
				    file->f_cred);
	*err = PTR_ERR_OR_ZERO(again);
	return *err ? NULL : (struct kpi_file *)again;
}

/* Writes through a temporary end, because the restored processes may have only the read end. */
int kpi_pipe_fill(struct kpi_file *file, const u8 *data, size_t len)
{
	int err;
	struct file *both = (struct file *)kpi_pipe_open(file, O_RDWR | O_NONBLOCK, &err);
	ssize_t done;

	if (!both)
		return err;
	done = kernel_write(both, data, len, NULL);
	__fput_sync(both);
	return all_or_error(done, len);
}

/* While an end for both directions is open, no other open waits or fails for lack of a partner. */
struct kpi_file *kpi_fifo_open(struct kpi_file *place, u32 flags, const u8 *data, size_t len,
			       int *err)
{
	const struct path *path = &((struct file *)place)->f_path;
	struct file *both = ERR_PTR(-EINVAL), *end = NULL;
	struct pipe_inode_info *pipe;

	if (is_local_fifo(d_inode(path->dentry)))
		both = dentry_open(path, O_RDWR | O_NONBLOCK, current_cred());
	*err = PTR_ERR_OR_ZERO(both);
	if (*err)
		return NULL;
	both->f_mode |= FMODE_NOCMTIME;
	pipe = both->private_data;
	/* A user who is over fs.pipe-user-pages-soft gets a smaller pipe. */
	if (pipe->max_usage != PIPE_DEF_BUFFERS)
		*err = -ENOSPC;
	/* Another program has the pipe open, and its data would overtake the job's. */
	else if (len && !pipe_empty(READ_ONCE(pipe->head), READ_ONCE(pipe->tail)))
		*err = -EBUSY;
	else if (len)
		*err = all_or_error(kernel_write(both, data, len, NULL), len);
	if (!*err) {
		flags &= O_ACCMODE | O_NONBLOCK | O_APPEND | O_NOATIME | O_LARGEFILE;
		end = dentry_open(path, flags, current_cred());
		*err = PTR_ERR_OR_ZERO(end);
	}
	__fput_sync(both);
	return *err ? NULL : (struct kpi_file *)end;
}

bool kpi_is_segment(struct kpi_file *given)
{
	const struct file *file = (struct file *)given;
	const struct inode *inode = file_inode(file);

	return inode->i_sb->s_magic == TMPFS_MAGIC && S_ISREG(inode->i_mode) && !inode->i_nlink &&
	       d_count(file->f_path.dentry) == 1 && atomic_read(&inode->i_count) == 1;
}

struct kpi_file *kpi_segment_make(u64 len)
{
	unsigned long at = vm_mmap(NULL, 0, len, PROT_NONE, MAP_SHARED | MAP_ANONYMOUS, 0);
	struct vm_area_struct *vma;
	struct file *file;

	if (IS_ERR_VALUE(at))
		return NULL;
	mmap_read_lock(current->mm);
	vma = vma_lookup(current->mm, at);
	file = vma && vma->vm_file ? get_file(vma->vm_file) : NULL;
	mmap_read_unlock(current->mm);
	vm_munmap(at, len);
	return (struct kpi_file *)file;
}

int kpi_segment_read(struct kpi_file *file, u8 *out, size_t len)
{
	loff_t pos = 0;

	return all_or_error(kernel_read((struct file *)file, out, len, &pos), len);
}

int kpi_segment_write(struct kpi_file *given, u64 offset, const u8 *data, size_t len)
{
	struct file *file = (struct file *)given;
	loff_t pos = offset;

	if (offset + len > i_size_read(file_inode(file)))
		return -EINVAL;
	return all_or_error(kernel_write(file, data, len, &pos), len);
}
