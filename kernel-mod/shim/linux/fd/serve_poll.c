// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Runs a served file's worker when the file changes, through entries on its poll wait queues. */
#include <linux/file.h>
#include <linux/major.h>
#include <linux/poll.h>
#include <linux/slab.h>
#include <linux/string.h>
#include <linux/wait.h>
#include <linux/workqueue.h>

#include "remote.h"
#include "../net/socket.h"

/* Pipes, terminals and sockets have two at most. */
#define QUEUES_MAX 4
#define WORKERS_MAX 64

struct entry {
	wait_queue_entry_t e;
	wait_queue_head_t *q;
	struct kpi_watch *watch;
};

struct kpi_watch {
	struct file *file;
	struct workqueue_struct *workers;
	u64 id;
	struct work_struct work;
	struct delayed_work later;
	struct work_struct end;
	poll_table table;
	struct entry entries[QUEUES_MAX];
	u32 entries_len;
	struct list_head closing;
	bool hooked, is_of_master;
	atomic_t armed;
};

/* A FUSE server may never reply, so its files get a workqueue where they block no others. */
static struct workqueue_struct *workers, *fuse_workers;

int kpi_watch_init(void)
{
	workers = alloc_workqueue("holon_file", WQ_UNBOUND, WORKERS_MAX);
	fuse_workers = alloc_workqueue("holon_file_fuse", WQ_UNBOUND, WORKERS_MAX);
	if (workers && fuse_workers)
		return 0;
	if (workers)
		destroy_workqueue(workers);
	if (fuse_workers)
		destroy_workqueue(fuse_workers);
	return -ENOMEM;
}

void kpi_watch_exit(void)
{
	destroy_workqueue(workers);
	destroy_workqueue(fuse_workers);
	kpi_socket_step_fini();
}

/* Called with the wait queue locked, interrupts off. */
static int changed(wait_queue_entry_t *e, unsigned int mode, int sync, void *key)
{
	struct kpi_watch *w = container_of(e, struct entry, e)->watch;

	if (atomic_xchg(&w->armed, 0))
		queue_work(w->workers, &w->work);
	return 1;
}

static void hook(struct file *file, wait_queue_head_t *q, poll_table *table)
{
	struct kpi_watch *w = container_of(table, struct kpi_watch, table);
	struct entry *entry;

	if (WARN_ON_ONCE(w->entries_len == QUEUES_MAX))
		return;
	entry = &w->entries[w->entries_len++];
	entry->watch = w;
	entry->q = q;
	init_waitqueue_func_entry(&entry->e, changed);
	add_wait_queue(q, &entry->e);
}

static void watch_run(struct work_struct *work)
{
	kapi_watch_run(container_of(work, struct kpi_watch, work)->id);
}

static void run_later(struct work_struct *work)
{
	kpi_watch_kick(container_of(to_delayed_work(work), struct kpi_watch, later));
}

/* The watches of files that no node uses any more, and that a worker has yet to close. */
static LIST_HEAD(watches_closing);
static DEFINE_SPINLOCK(watches_closing_lock);
static DECLARE_WAIT_QUEUE_HEAD(watches_closed);

void kpi_watch_begin_close(struct kpi_watch *w)
{
	guard(spinlock)(&watches_closing_lock);
	list_move(&w->closing, &watches_closing);
}

/* The ID 0 stands for the masters of all pseudo-terminals. */
static bool watch_is_closing(u64 id)
{
	struct kpi_watch *w;

	guard(spinlock)(&watches_closing_lock);
	list_for_each_entry(w, &watches_closing, closing)
		if (id ? w->id == id : w->is_of_master)
			return true;
	return false;
}

void kpi_watch_await_close(u64 id)
{
	wait_event_idle_timeout(watches_closed, !watch_is_closing(id), HZ);
}

void kpi_terminal_await_closes(void)
{
	kpi_watch_await_close(0);
}

static void end(struct work_struct *work)
{
	struct kpi_watch *w = container_of(work, struct kpi_watch, end);
	u32 i;

	for (i = 0; i < w->entries_len; i++)
		remove_wait_queue(w->entries[i].q, &w->entries[i].e);
	cancel_delayed_work_sync(&w->later);
	cancel_work_sync(&w->work);
	if (holon_real_socket(w->file))
		holon_socket_close_finish(w->file);
	else
		__fput_sync(w->file); /* in a kernel thread, fput() would put the close off */
	scoped_guard(spinlock, &watches_closing_lock)
		list_del(&w->closing);
	wake_up_all(&watches_closed);
	kfree(w);
}

struct kpi_watch *kpi_watch_new(struct kpi_file *f, u64 id)
{
	struct kpi_watch *w = kzalloc(sizeof(*w), GFP_KERNEL);

	if (!w)
		return NULL;
	w->file = get_file((struct file *)f);
	w->workers = strcmp(file_inode(w->file)->i_sb->s_type->name, "fuse") ? workers :
									       fuse_workers;
	w->id = id;
	w->is_of_master = holon_file_kind(w->file) == KPI_FILE_TTY &&
			  file_inode(w->file)->i_rdev == MKDEV(TTYAUX_MAJOR, 2);
	INIT_LIST_HEAD(&w->closing);
	INIT_WORK(&w->work, watch_run);
	INIT_DELAYED_WORK(&w->later, run_later);
	INIT_WORK(&w->end, end);
	return w;
}

void kpi_watch_kick(struct kpi_watch *w)
{
	queue_work(w->workers, &w->work);
}

void kpi_watch_kick_after(struct kpi_watch *w, u32 delay_ms)
{
	mod_delayed_work(w->workers, &w->later, msecs_to_jiffies(delay_ms));
}

bool kpi_watch_arm(struct kpi_watch *w)
{
	bool was_armed = atomic_xchg(&w->armed, 1); /* a full barrier before the caller polls */

	if (w->hooked)
		return !was_armed;
	w->hooked = true;
	init_poll_funcptr(&w->table, hook);
	vfs_poll(w->file, &w->table);
	return false;
}

void kpi_watch_free(struct kpi_watch *w)
{
	if (holon_real_socket(w->file))
		holon_socket_close_begin();
	queue_work(w->workers, &w->end);
}
