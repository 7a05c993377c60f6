// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The state of epoll instances, eventfds, timerfds, signalfds and pidfds. */
#include <linux/eventpoll.h>
#include <linux/fdtable.h>
#include <linux/fs.h>
#include <linux/hrtimer.h>
#include <linux/magic.h>
#include <linux/pid_namespace.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/seq_file.h>
#include <linux/slab.h>
#include <linux/uaccess.h>
#include <uapi/linux/pidfd.h>
/* Without this header, hrtimer.h defines the clock bases. */
#if __has_include(<linux/hrtimer_bases.h>)
#include <linux/hrtimer_bases.h>
#endif

#include "../base/user_scratch.h"
#include "kpi.h"

s64 kpi_file_fdinfo(struct kpi_file *given, u8 *out, size_t len)
{
	struct file *file = (struct file *)given;
	struct seq_file text = { .buf = out, .size = len };

	/* The callbacks of other files may use more of the seq_file than its buffer. */
	if (file_inode(file)->i_sb->s_magic != ANON_INODE_FS_MAGIC || !file->f_op->show_fdinfo)
		return -EINVAL;
	file->f_op->show_fdinfo(&text, file);
	return seq_has_overflowed(&text) ? -EOVERFLOW : (s64)text.count;
}

/* The expected layout of a private epoll entry, around its link in the list of the watched file. */
struct epoll_entry_view {
	struct file *file;
	int fd;
	void *queues, *instance;
	struct hlist_node link;
	void *wakeup_source;
	struct epoll_event event;
};

/* Finds the newest such entry. It matches only if the layout is right. Needs file->f_lock. */
static struct epoll_entry_view *epoll_entry_find(struct file *instance, struct file *file,
						 const struct kpi_epoll_entry *wanted)
{
	struct epoll_entry_view *entry, seen;

	if (!file->f_ep)
		return NULL;
	hlist_for_each_entry(entry, file->f_ep, link)
		if (!get_kernel_nofault(seen, entry) && seen.instance == instance->private_data &&
		    seen.file == file && seen.fd == wanted->fd && seen.event.data == wanted->data &&
		    (__force u32)seen.event.events == wanted->events)
			return entry;
	return NULL;
}

bool kpi_epoll_has(struct kpi_file *instance, struct kpi_file *watched,
		   const struct kpi_epoll_entry *entry)
{
	struct file *file = (struct file *)watched;

	guard(spinlock)(&file->f_lock);
	return epoll_entry_find((struct file *)instance, file, entry);
}

bool kpi_epoll_amend(struct kpi_file *instance, struct kpi_file *watched,
		     const struct kpi_epoll_entry *added, u32 fd, u32 events)
{
	struct file *file = (struct file *)watched;
	struct epoll_entry_view *entry;

	guard(spinlock)(&file->f_lock);
	entry = epoll_entry_find((struct file *)instance, file, added);
	if (entry) {
		entry->fd = fd;
		entry->event.events &= (__force __poll_t)events;
	}
	return entry;
}

static bool is_timerfd(const struct file *file)
{
	return file_inode(file)->i_sb->s_magic == ANON_INODE_FS_MAGIC && file->private_data &&
	       !strcmp(file->f_path.dentry->d_name.name, "[timerfd]");
}

/*
 * fdinfo shows no expiry for a timer that has fired, although the phase of a periodic timer and its
 * unread expirations follow from it. The timerfd's private structure begins with its hrtimer. That
 * is verified by following the pointer to the clock base and back.
 *
 * A concurrent timerfd_settime() clears the hrtimer for a moment, so timer->base is read only once.
 * That rules out hrtimer_active().
 */
int kpi_timerfd_state(struct kpi_file *given, struct kpi_timerfd *out)
{
	struct file *file = (struct file *)given;
	struct hrtimer *timer = file->private_data;
	struct hrtimer_cpu_base *cpu;
	struct hrtimer_clock_base *base;
	unsigned int index;

	if (!is_timerfd(file))
		return -EINVAL;
	base = READ_ONCE(timer->base);
	if (get_kernel_nofault(cpu, &base->cpu_base) || get_kernel_nofault(index, &base->index))
		return -EOPNOTSUPP;
	/* A timer that is being moved to another CPU has a placeholder as its base. */
	if (index >= HRTIMER_MAX_CLOCK_BASES || base != &cpu->clock_base[index])
		return -EAGAIN;
	out->is_queued = hrtimer_is_queued(timer);
	/* The timer becomes base->running before it is dequeued. */
	smp_rmb();
	if (!out->is_queued && READ_ONCE(base->running) == timer)
		return -EAGAIN;
	out->expiry_ns = max_t(s64, hrtimer_get_softexpires(timer), 0);
	return 0;
}

/* The expected layout of a timerfd's private state from its wait queue on, which poll reveals. */
struct timerfd_view {
	wait_queue_head_t queue;
	u64 count;
	u32 clock;
	u16 has_fired, flags;
};

struct timerfd_finder {
	poll_table table;
	struct timerfd_view *view;
};

static void timerfd_found(struct file *file, wait_queue_head_t *queue, poll_table *table)
{
	container_of(table, struct timerfd_finder, table)->view = (struct timerfd_view *)queue;
}

bool kpi_timerfd_swap_flags(struct kpi_file *given, u32 clock, u32 from, u32 to)
{
	struct file *file = (struct file *)given;
	struct timerfd_finder finder = {};
	struct timerfd_view seen;

	if (!is_timerfd(file))
		return false;
	init_poll_funcptr(&finder.table, timerfd_found);
	vfs_poll(file, &finder.table);
	if (!finder.view)
		return false;
	guard(spinlock_irq)(&finder.view->queue.lock);
	if (get_kernel_nofault(seen, finder.view) || seen.clock != clock || seen.has_fired > 1 ||
	    seen.flags != from)
		return false;
	finder.view->flags = to;
	return true;
}

u32 kpi_pidfd_process(struct kpi_file *given, struct task_struct *viewer)
{
	const struct inode *inode = file_inode((struct file *)given);
	struct pid_namespace *ns;
	struct pid *pid = inode->i_private;

	if (inode->i_sb->s_magic != PID_FS_MAGIC || !pid)
		return 0;
	guard(rcu)();
	ns = task_active_pid_ns(viewer);
	/* The number of a process that has been reaped may belong to another one by now. */
	return ns && pid_has_task(pid, PIDTYPE_TGID) ? pid_nr_ns(pid, ns) : 0;
}

bool kpi_pidfd_is_reaped(struct kpi_file *given)
{
	const struct inode *inode = file_inode((struct file *)given);

	return inode->i_sb->s_magic == PID_FS_MAGIC && inode->i_private &&
	       !pid_has_task(inode->i_private, PIDTYPE_PID);
}

int kpi_pidfd_exit_status(struct kpi_file *given, struct task_struct *init)
{
	struct file *file = (struct file *)given;
	struct pidfd_info __user *info;
	struct holon_scratch scratch;
	int status = 0, rc;

	if (!kpi_pidfd_is_reaped(given) || !file->f_op->unlocked_ioctl)
		return -EINVAL;
	rc = holon_scratch_begin(&scratch, init, sizeof(*info));
	if (rc)
		return rc;
	info = (void __user *)scratch.at;
	rc = put_user(PIDFD_INFO_EXIT, &info->mask) ?:
	     file->f_op->unlocked_ioctl(file, PIDFD_GET_INFO, (unsigned long)info) ?:
	     get_user(status, &info->exit_code);
	holon_scratch_end(&scratch);
	return rc ?: status & U16_MAX;
}

bool kpi_file_is_polled(struct kpi_file *file)
{
	return READ_ONCE(((struct file *)file)->f_ep);
}

static int is_that_file(const void *wanted, struct file *file, unsigned int fd)
{
	return file == wanted;
}

/* It takes no reference to a file, which another inspection would count. */
bool kpi_file_is_open_outside(struct kpi_file *file, struct task_struct *root)
{
	struct task_struct *process;
	struct pid_namespace *ns;
	bool found = false;

	guard(rcu)();
	ns = task_active_pid_ns(root);
	for_each_process(process) {
		if (found || !ns)
			break;
		if (!task_pid_nr_ns(process, ns) || kpi_task_in_tree(process, root))
			continue;
		task_lock(process);
		found = iterate_fd(process->files, 0, is_that_file, file);
		task_unlock(process);
	}
	return found;
}

/* The pidfds of a task share a dentry, to which each open file holds one reference. */
static u32 count_pidfds_below(struct task_struct *root)
{
	struct task_struct *process, *thread;
	struct dentry *dentry;
	struct pid *pid;
	u32 count = 0;

	guard(rcu)();
	for_each_process_thread(process, thread) {
		pid = READ_ONCE(thread->thread_pid);
		dentry = pid ? READ_ONCE(pid->stashed) : NULL;
		if (dentry && thread != root && kpi_task_in_tree(thread, root))
			count += max((int)READ_ONCE(dentry->d_lockref.count), 0);
	}
	return count;
}

struct pidfd_search {
	struct task_struct *root;
	bool is_outside; /* whether the process being scanned is in the job, but not the tree */
	u32 count, count_max;
	const struct file **seen; /* only compared */
};

static int is_outside_pidfd(const void *data, struct file *file, unsigned int fd)
{
	struct pidfd_search *search = (struct pidfd_search *)data;
	const struct inode *inode = file_inode(file);
	struct task_struct *task;

	if (inode->i_sb->s_magic != PID_FS_MAGIC)
		return 0;
	task = pid_task(inode->i_private, PIDTYPE_PID);
	if (!task || task == search->root || !kpi_task_in_tree(task, search->root))
		return 0;
	if (search->is_outside || search->count == search->count_max)
		return search->is_outside;
	for (u32 i = 0; i < search->count; i++)
		if (search->seen[i] == file)
			return 0;
	search->seen[search->count++] = file;
	return 0;
}

/*
 * An open file that no descriptor refers to is in flight, and anyone may receive it. Services
 * outside the job, such as D-Bus, hold pidfds of their clients, and do not count.
 */
bool kpi_task_has_outside_pidfd(struct task_struct *root)
{
	struct pidfd_search search = { .root = root, .count_max = count_pidfds_below(root) };
	struct task_struct *process;
	struct pid_namespace *ns;
	bool found = false;

	if (!search.count_max)
		return false;
	search.seen = kvcalloc(search.count_max, sizeof(*search.seen), GFP_KERNEL);
	if (!search.seen)
		return true;
	rcu_read_lock();
	ns = task_active_pid_ns(root);
	for_each_process(process) {
		if (found || !ns)
			break;
		search.is_outside = task_pid_nr_ns(process, ns) && !kpi_task_in_tree(process, root);
		task_lock(process);
		found = iterate_fd(process->files, 0, is_outside_pidfd, &search);
		task_unlock(process);
	}
	rcu_read_unlock();
	kvfree(search.seen);
	return found || search.count < search.count_max;
}
