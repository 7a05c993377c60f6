// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The size and fill level of a pipe, on behalf of a process on another node. A splice can sleep
 * indefinitely with the pipe's mutex held, so these return -EAGAIN instead of waiting for it.
 */
#include <linux/pipe_fs_i.h>
#include <linux/sched/user.h>
#include <linux/slab.h>

#include "remote.h"

static struct pipe_inode_info *served_pipe(struct file *file)
{
	const u32 kind = holon_file_kind(file);

	return kind == KPI_FILE_PIPE || kind == KPI_FILE_FIFO ? file->private_data : NULL;
}

s64 holon_pipe_unread(struct file *file)
{
	struct pipe_inode_info *pipe = served_pipe(file);
	s64 sum = 0;

	if (!pipe)
		return -ENOTTY;
	if (!mutex_trylock(&pipe->mutex))
		return -EAGAIN;
	for (u32 slot = pipe->tail; !pipe_empty(pipe->head, slot); slot++)
		sum += pipe_buf(pipe, slot)->len;
	mutex_unlock(&pipe->mutex);
	return sum;
}

/* The variables of the fs.pipe-* sysctls are static. A limit that cannot be read is exceeded. */
static bool served_pipe_exceeds(const char *sysctl, unsigned long value)
{
	unsigned long limit;
	struct kpi_path root;
	struct file *file;
	char text[24] = {};
	loff_t pos = 0;

	kpi_machine_root(&root);
	file = file_open_root((struct path *)&root, sysctl, O_RDONLY, 0);
	kpi_path_put(&root);
	if (IS_ERR(file))
		return true;
	kernel_read(file, text, sizeof(text) - 1, &pos);
	fput(file);
	return kstrtoul(text, 10, &limit) || (limit && value > limit);
}

/* Each buffer keeps its index, so the head and the tail stay valid for lockless readers. */
static int served_pipe_replace_ring(struct pipe_inode_info *pipe, u32 slots)
{
	struct pipe_buffer *ring;

	if (pipe_occupancy(pipe->head, pipe->tail) > slots)
		return -EBUSY;
	ring = kcalloc(slots, sizeof(*ring), GFP_KERNEL | __GFP_NOWARN);
	if (!ring)
		return -ENOMEM;
	for (u32 slot = pipe->tail; !pipe_empty(pipe->head, slot); slot++)
		ring[slot & (slots - 1)] = *pipe_buf(pipe, slot);
	scoped_guard(spinlock_irq, &pipe->rd_wait.lock) {
		swap(pipe->bufs, ring);
		pipe->ring_size = slots;
		pipe->nr_accounted = slots;
		WRITE_ONCE(pipe->max_usage, slots);
	}
	kfree(ring);
	wake_up_interruptible(&pipe->wr_wait);
	return 0;
}

/* As F_SETPIPE_SZ by an unprivileged caller. No exported function resizes a pipe. */
static s64 served_pipe_resize(struct pipe_inode_info *pipe, u64 size)
{
	long slots, growth, total;
	int rc = -EPERM;

	if (pipe_has_watch_queue(pipe))
		return -EBUSY;
	if (size > SZ_2G)
		return -EINVAL;
	size = roundup_pow_of_two(max_t(u64, size, PAGE_SIZE));
	slots = size / PAGE_SIZE;
	if (!mutex_trylock(&pipe->mutex))
		return -EAGAIN;
	growth = slots - pipe->nr_accounted;
	total = atomic_long_add_return(growth, &pipe->user->pipe_bufs);
	if (growth <= 0 || !(served_pipe_exceeds("proc/sys/fs/pipe-max-size", size) ||
			     served_pipe_exceeds("proc/sys/fs/pipe-user-pages-soft", total) ||
			     served_pipe_exceeds("proc/sys/fs/pipe-user-pages-hard", total)))
		rc = served_pipe_replace_ring(pipe, slots);
	if (rc)
		atomic_long_sub(growth, &pipe->user->pipe_bufs);
	mutex_unlock(&pipe->mutex);
	return rc ?: (s64)size;
}

s64 holon_pipe_control(struct file *file, u32 control, u64 arg)
{
	struct pipe_inode_info *pipe = served_pipe(file);
	u32 slots, tail;

	if (!pipe)
		return -EBADF;
	if (control == KPI_CONTROL_RESIZE_PIPE)
		return served_pipe_resize(pipe, arg);
	slots = READ_ONCE(pipe->max_usage);
	if (control == KPI_CONTROL_PIPE_SIZE)
		return slots * PAGE_SIZE;
	if (!READ_ONCE(pipe->readers))
		return -EPIPE;
	tail = smp_load_acquire(&pipe->tail); /* so that it is not ahead of the head */
	return (slots - min(slots, pipe_occupancy(READ_ONCE(pipe->head), tail))) * PAGE_SIZE;
}
