// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Reads and restores io_uring instances that have no requests in flight and no registered
 * resources, and shows the system call guard the requests that are about to be submitted.
 */
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/io_uring_types.h>
#include <linux/kref.h>
#include <linux/kthread.h>
#include <linux/magic.h>
#include <linux/mman.h>
#include <linux/module.h>
#include <linux/nospec.h>
#include <linux/poll.h>
#include <linux/sched/signal.h>
#include <linux/sched/user.h>

#include "../task/task_work.h"
#include "kpi.h"

/* A program keeps the offsets that io_uring_setup(2) has reported, also under another kernel. */
#define RING_HAS(field, offset) (offsetof(struct io_rings, field) == (offset))
static_assert(RING_HAS(sq.head, 0) && RING_HAS(sq.tail, 4) && RING_HAS(cq.head, 8) &&
	      RING_HAS(cq.tail, 12) && RING_HAS(sq_ring_mask, 16) && RING_HAS(cq_ring_mask, 20) &&
	      RING_HAS(sq_ring_entries, 24) && RING_HAS(cq_ring_entries, 28) &&
	      RING_HAS(sq_dropped, 32) && RING_HAS(sq_flags, 36) && RING_HAS(cq_flags, 40) &&
	      RING_HAS(cq_overflow, 44) && RING_HAS(cqes, 64));

static_assert(KPI_RINGS_REGISTERED_MAX == IO_RINGFD_REG_MAX);

/*
 * A ring that lacks its polling thread keeps that thread's settings in sq_thread_idle, which the
 * kernel then does not use: the idle time in milliseconds, and above it the CPU plus one, or 0.
 */
#define RING_IDLE_BITS 18
#define RING_IDLE_MS_MAX ((1U << RING_IDLE_BITS) - 1)
/* The guard's name for the first entry of such a ring. */
#define RING_OP_WAKE_POLLER U8_MAX

/*
 * The kernel's private struct io_sq_data begins with a few counters, a mutex, a list and its
 * thread. The counters differ between kernels, so this many words are searched for the thread.
 */
#define RING_POLLER_WORDS (3 + (sizeof(struct mutex) + sizeof(struct list_head)) / sizeof(long))

static struct io_ring_ctx *ring_of(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	if (file_inode(file)->i_sb->s_magic != ANON_INODE_FS_MAGIC ||
	    (file->f_mode & FMODE_PATH) || strcmp(file->f_path.dentry->d_name.name, "[io_uring]"))
		return NULL;
	return file->private_data;
}

static bool ring_is_plain(struct io_ring_ctx *ctx)
{
#ifdef CONFIG_NET_RX_BUSY_POLL
	if (ctx->napi_track_mode != IO_URING_NAPI_TRACKING_INACTIVE)
		return false;
#endif
#ifdef HAVE_IO_URING_BPF_OPS
	if (ctx->bpf_ops)
		return false;
#endif
	return !ctx->file_table.data.nr && !ctx->buf_table.nr && xa_empty(&ctx->io_bl_xa) &&
	       xa_empty(&ctx->personalities) && xa_empty(&ctx->zcrx_ctxs) &&
	       !rcu_access_pointer(ctx->io_ev_fd) && !ctx->param_region.nr_pages &&
	       !memchr_inv(&ctx->restrictions, 0, sizeof(ctx->restrictions));
}

static bool ring_lacks_poller(const struct io_ring_ctx *ctx)
{
	return !(ctx->flags & IORING_SETUP_SQPOLL) && ctx->sq_thread_idle;
}

/* Under RCU: the polling thread of a ring, or NULL if that is not in this process. */
static struct task_struct *ring_find_poller(const struct io_ring_ctx *ctx, struct task_struct *task)
{
	void *const *words = (void *)ctx->sq_data;
	struct task_struct *thread;

	if (!words || !pid_alive(task))
		return NULL;
	for_each_thread(task, thread)
		for (int i = 0; (thread->flags & PF_IO_WORKER) && i < RING_POLLER_WORDS; i++)
			if (READ_ONCE(words[i]) == thread)
				return thread;
	return NULL;
}

s32 kpi_ring_poller_cpu(struct kpi_file *f, struct task_struct *task)
{
	const struct io_ring_ctx *ctx = ring_of(f);
	const struct task_struct *thread;

	guard(rcu)();
	thread = ctx ? ring_find_poller(ctx, task) : NULL;
	return thread ? cpumask_first(&thread->cpus_mask) : -ESRCH;
}

/* The thread may exit and free its context meanwhile, which only makes the answer meaningless. */
void kpi_rings_registered(struct task_struct *thread, u64 *out)
{
	const struct io_uring_task *context = READ_ONCE(thread->io_uring);
	const size_t len = sizeof(context->registered_rings);

	if (!context || copy_from_kernel_nofault(out, context->registered_rings, len))
		memset(out, 0, len);
}

/* Such a thread cannot park, and would take a SIGSTOP that has to move with the process. */
void kpi_ring_threads_block_stop(void)
{
	struct task_struct *thread;

	if (!thread_group_leader(current))
		return;
	guard(spinlock_irq)(&current->sighand->siglock);
	guard(rcu)();
	for_each_thread(current, thread)
		if (thread->flags & PF_IO_WORKER)
			sigaddset(&thread->blocked, SIGSTOP);
}

/*
 * A request that has completed returns to the ring's own free list. A polling thread runs on during
 * a freeze, so it must have nothing to take.
 */
static bool ring_is_idle(struct io_ring_ctx *ctx)
{
	const struct io_wq_work_node *node;
	unsigned int free = 0;

	if ((ctx->flags & IORING_SETUP_SQPOLL) && !(ctx->flags & IORING_SETUP_R_DISABLED) &&
	    smp_load_acquire(&ctx->rings->sq.tail) != ctx->cached_sq_head)
		return false;
	for (node = ctx->submit_state.free_list.next; node; node = node->next)
		free++;
	return free == ctx->nr_req_allocated && list_empty(&ctx->cq_overflow_list);
}

static size_t ring_region_len(const struct io_mapped_region *region)
{
	return (size_t)region->nr_pages << PAGE_SHIFT;
}

/*
 * The most pages that a kernel subtracts from the user's locked memory when it frees the region.
 * Some count only the pages in use, or none, and their headers do not tell. A charge that is too
 * high lasts until the user's last process exits, but one that is too low makes the count wrap.
 */
static long ring_charge(const struct io_mapped_region *region)
{
	return max_t(long, region->nr_pages, folio_nr_pages(page_folio(region->pages[0])));
}

static size_t ring_memory_len(const struct io_ring_ctx *ctx)
{
	return ring_region_len(&ctx->ring_region) + ring_region_len(&ctx->sq_region);
}

static struct kpi_ring ring_state(struct io_ring_ctx *ctx)
{
	struct kpi_ring ring = {
		/* Sharing a polling thread with another ring changes no result. */
		.flags = ctx->flags & ~IORING_SETUP_ATTACH_WQ,
		.sq_entries = ctx->sq_entries,
		.cq_entries = ctx->cq_entries,
		.sq_head = ctx->cached_sq_head,
		.cq_tail = ctx->cached_cq_tail,
		.poll_idle_ms = jiffies_to_msecs(ctx->sq_thread_idle),
		.uses_boot_time = ctx->clockid == CLOCK_BOOTTIME,
		.workers_max = { ctx->iowq_limits[0], ctx->iowq_limits[1] },
		.len = ring_memory_len(ctx),
		.poller = (unsigned long)ctx->sq_data,
		.issuer = (unsigned long)READ_ONCE(ctx->submitter_task),
		.lacks_poller = ring_lacks_poller(ctx),
	};

	if (ring.lacks_poller) {
		const u32 cpu = ctx->sq_thread_idle >> RING_IDLE_BITS;

		ring.flags |= IORING_SETUP_SQPOLL | (cpu ? IORING_SETUP_SQ_AFF : 0);
		ring.poll_idle_ms = ctx->sq_thread_idle & RING_IDLE_MS_MAX;
		ring.poll_cpu = cpu ? cpu - 1 : 0;
	}
	return ring;
}

int kpi_ring_get(struct kpi_file *f, struct kpi_ring *out, u8 *memory, size_t len)
{
	struct io_ring_ctx *ctx = ring_of(f);
	int rc = 0;

	if (!ctx)
		return -EINVAL;
	/* A request of the program may hold the lock for any time. */
	if (!mutex_trylock(&ctx->uring_lock))
		return -EBUSY;
	*out = ring_state(ctx);
	if (!ring_is_plain(ctx)) {
		rc = -EOPNOTSUPP;
	} else if (!ring_is_idle(ctx)) {
		rc = -EBUSY;
	} else if (len == out->len) {
		const size_t first = ring_region_len(&ctx->ring_region);

		memcpy(memory, ctx->ring_region.ptr, first);
		memcpy(memory + first, ctx->sq_region.ptr, len - first);
	}
	mutex_unlock(&ctx->uring_lock);
	return rc;
}

/* The program has to find the flag set whenever it submits, so that it makes a system call. */
static void ring_omit_poller(struct io_ring_ctx *ctx, const struct kpi_ring *state)
{
	const u32 cpu = state->flags & IORING_SETUP_SQ_AFF ? state->poll_cpu + 1 : 0;
	const u32 idle_ms = clamp(state->poll_idle_ms, 1, RING_IDLE_MS_MAX);

	ctx->sq_thread_idle = cpu << RING_IDLE_BITS | idle_ms;
	atomic_set(&ctx->rings->sq_flags, IORING_SQ_NEED_WAKEUP);
}

/*
 * The kernel trusts nothing in this memory, because the program can write to all of it. The flags
 * of the submission queue are left out, because they describe the threads of the old ring.
 */
int kpi_ring_set(struct kpi_file *f, const struct kpi_ring *state, const u8 *memory, size_t len)
{
	const size_t rest = offsetofend(struct io_rings, sq_flags);
	struct io_ring_ctx *ctx = ring_of(f);
	size_t first;

	if (!ctx)
		return -EINVAL;
	guard(mutex)(&ctx->uring_lock);
	if (!ring_is_plain(ctx) || ctx->nr_req_allocated || len != ring_memory_len(ctx))
		return -EINVAL;
	/*
	 * A helper with root's capabilities has created it, which exempts a ring from
	 * RLIMIT_MEMLOCK for life. The caller now has the credentials of the process.
	 */
	if (!ctx->user && !ns_capable_noaudit(&init_user_ns, CAP_IPC_LOCK)) {
		ctx->user = get_uid(current_user());
		atomic_long_add(ring_charge(&ctx->ring_region) + ring_charge(&ctx->sq_region),
				&ctx->user->locked_vm);
	}
	first = ring_region_len(&ctx->ring_region);
	memcpy(ctx->ring_region.ptr, memory, offsetof(struct io_rings, sq_flags));
	memcpy(ctx->ring_region.ptr + rest, memory + rest, first - rest);
	memcpy(ctx->sq_region.ptr, memory + first, len - first);
	ctx->cached_sq_head = state->sq_head;
	ctx->cached_cq_tail = state->cq_tail;
	ctx->cq_last_tm_flush = state->cq_tail;
	if (state->flags & ~ctx->flags & IORING_SETUP_SQPOLL)
		ring_omit_poller(ctx, state);
	return 0;
}

/* The polling thread has a reference too, because the caller may be killed while it waits. */
struct ring_adoption {
	struct callback_head work;
	struct kref users;
	struct file *file;
	struct cred *creds;
	int nice;
	struct completion done;
};

/* kpi_park_quiesce() covers the last instructions of the work at unload. */
static void ring_adoption_free(struct kref *users)
{
	struct ring_adoption *it = container_of(users, struct ring_adoption, users);

	if (it->file)
		fput(it->file);
	kfree(it);
	module_put(THIS_MODULE);
}

/* Runs in the polling thread, which is the only user of sq_creds and is between two rounds. */
static void ring_adopt(struct callback_head *work)
{
	struct ring_adoption *it = container_of(work, struct ring_adoption, work);
	struct io_ring_ctx *ctx = it->file->private_data;

	put_cred(xchg(&ctx->sq_creds, get_cred(it->creds)));
	if (kpi_current_exiting()) {
		abort_creds(it->creds);
	} else {
		kpi_creds_commit(it->creds, kpi_dumpable_set(0), false);
		set_user_nice(current, it->nice);
	}
	/* A reference that outlasts the wait would look like a user outside the tree. */
	fput(xchg(&it->file, NULL));
	complete(&it->done);
	kref_put(&it->users, ring_adoption_free);
}

static struct task_struct *ring_own_poller(const struct io_ring_ctx *ctx)
{
	struct task_struct *thread;

	guard(rcu)();
	thread = ring_find_poller(ctx, current);
	return thread ? get_task_struct(thread) : NULL;
}

static int ring_adopt_in(struct task_struct *thread, struct file *file, int nice)
{
	struct ring_adoption *it = kmalloc(sizeof(*it), GFP_KERNEL);
	int rc;

	if (!it)
		return -ENOMEM;
	*it = (struct ring_adoption){ .work.func = ring_adopt, .users = KREF_INIT(2),
				      .file = get_file(file), .creds = prepare_creds(),
				      .nice = nice };
	init_completion(&it->done);
	__module_get(THIS_MODULE);
	rc = it->creds ? holon_task_work_add(thread, &it->work, TWA_SIGNAL) : -ENOMEM;
	if (rc) {
		if (it->creds)
			abort_creds(it->creds);
		ring_adoption_free(&it->users);
		return rc;
	}
	/* Without memory for this, a stopped thread answers when it is continued. */
	kpi_group_stop_run_work(thread);
	rc = wait_for_completion_killable(&it->done) ? -EINTR : 0;
	kref_put(&it->users, ring_adoption_free);
	return rc;
}

int kpi_ring_adopt_poller(struct kpi_file *f, s32 nice)
{
	const struct io_ring_ctx *ctx = ring_of(f);
	struct task_struct *thread;
	int rc;

	if (!ctx || !(ctx->flags & IORING_SETUP_SQPOLL))
		return 0;
	thread = ring_own_poller(ctx);
	if (!thread)
		return -EOPNOTSUPP;
	kpi_ring_threads_block_stop();
	rc = ring_adopt_in(thread, (struct file *)f, clamp(nice, MIN_NICE, MAX_NICE));
	put_task_struct(thread);
	return rc;
}

static int ring_never_runs(void *unused)
{
	return 0;
}

/* A reference to a thread of the calling process, or for the ID 0 to a task that is exiting. */
static struct task_struct *ring_issuer_get(u32 tid)
{
	struct task_struct *thread;

	if (!tid) {
		thread = kthread_create(ring_never_runs, NULL, "holon-issuer");
		if (!IS_ERR(thread))
			kthread_stop(get_task_struct(thread));
		return thread;
	}
	guard(rcu)();
	thread = pid_task(find_vpid(tid), PIDTYPE_PID);
	if (!thread || !same_thread_group(thread, current) || (thread->flags & PF_IO_WORKER))
		return ERR_PTR(-EINVAL);
	return get_task_struct(thread);
}

int kpi_ring_set_issuer(struct kpi_file *f, u32 tid)
{
	struct io_ring_ctx *ctx = ring_of(f);
	struct task_struct *thread;

	if (!ctx || ctx->submitter_task)
		return -EINVAL;
	scoped_guard(rcu)
		if (ctx->sq_data && !ring_find_poller(ctx, current))
			return -EOWNERDEAD;
	if (!(ctx->flags & IORING_SETUP_SINGLE_ISSUER))
		return 0;
	thread = ring_issuer_get(tid);
	if (!IS_ERR(thread))
		WRITE_ONCE(ctx->submitter_task, thread);
	return PTR_ERR_OR_ZERO(thread);
}

void kpi_ring_enable(struct kpi_file *f)
{
	struct io_ring_ctx *ctx = ring_of(f);

	if (!ctx)
		return;
	scoped_guard(mutex, &ctx->uring_lock) {
		/* The kernel relies on an enabled ring having its issuer. */
		if ((ctx->flags & IORING_SETUP_SINGLE_ISSUER) && !ctx->submitter_task)
			return;
		smp_store_release(&ctx->flags, ctx->flags & ~IORING_SETUP_R_DISABLED);
	}
	/* With deferred task work, it wakes epoll only after a poll that has found an issuer. */
	if (wq_has_sleeper(&ctx->poll_wq))
		vfs_poll((struct file *)f, NULL);
}

/*
 * io_uring refuses a given address, and takes the highest free range below mmap_base. That is the
 * wanted one while mmap_base is its end. The caller's other threads are parked.
 */
int kpi_ring_map(struct kpi_file *f, u64 start, u64 len, u64 prot, u64 page_off)
{
	struct mm_struct *mm = current->mm;
	const bool was_topdown = mm_flags_test(MMF_TOPDOWN, mm);
	unsigned long base = start + len, got;

	if (!ring_of(f) || base > TASK_SIZE)
		return -EINVAL;
	swap(mm->mmap_base, base);
	mm_flags_set(MMF_TOPDOWN, mm);
	got = vm_mmap((struct file *)f, 0, len, prot, MAP_SHARED, page_off << PAGE_SHIFT);
	if (!was_topdown)
		mm_flags_clear(MMF_TOPDOWN, mm);
	mm->mmap_base = base;
	return IS_ERR_VALUE(got) ? got : got == start ? 0 : -EEXIST;
}

/*
 * These two system calls run task work themselves, so a thread can park in the middle of them. Its
 * requests may also be on a ring that its process no longer has open.
 */
bool kpi_ring_caller_is_busy(void)
{
	const struct pt_regs *regs = current_pt_regs();
	struct io_uring_task *context = current->io_uring;

	if (regs->ax == -ENOSYS &&
	    (regs->orig_ax == __NR_io_uring_enter || regs->orig_ax == __NR_io_uring_register))
		return true;
	return context && percpu_counter_sum(&context->inflight) > context->cached_refs;
}

static struct file *ring_file_get(u32 fd, bool is_registered)
{
	const struct io_uring_task *context = current->io_uring;
	struct file *file;

	if (!is_registered)
		return fget(fd);
	if (!context || fd >= IO_RINGFD_REG_MAX)
		return NULL;
	file = context->registered_rings[array_index_nospec(fd, IO_RINGFD_REG_MAX)];
	return file ? get_file(file) : NULL;
}

/* The slot of the entry at this distance from the head of the submission queue, or U32_MAX. */
static u32 ring_queued_slot(const struct io_ring_ctx *ctx, u32 index)
{
	const u32 head = READ_ONCE(ctx->cached_sq_head);
	const u32 position = (head + index) & (ctx->sq_entries - 1);

	if (ctx->flags & IORING_SETUP_SQ_REWIND)
		return index;
	if (index >= min(smp_load_acquire(&ctx->rings->sq.tail) - head, ctx->sq_entries))
		return U32_MAX;
	return ctx->flags & IORING_SETUP_NO_SQARRAY ? position : READ_ONCE(ctx->sq_array[position]);
}

bool kpi_ring_queued(u32 fd, bool is_registered, u32 index, struct kpi_ring_request *out)
{
	struct file *file __free(fput) = ring_file_get(fd, is_registered);
	struct io_ring_ctx *ctx = file ? ring_of((struct kpi_file *)file) : NULL;
	const struct io_uring_sqe *entry;
	u32 slot;

	if (!ctx)
		return false;
	if (ring_lacks_poller(ctx)) {
		*out = (struct kpi_ring_request){ .opcode = RING_OP_WAKE_POLLER };
		return !index;
	}
	/* This excludes a resize of the queues. Unlike uring_lock, it is not held during I/O. */
	guard(mutex)(&ctx->mmap_lock);
	slot = ring_queued_slot(ctx, index);
	if (slot >= ctx->sq_entries)
		return false;
	slot = array_index_nospec(slot, ctx->sq_entries);
	entry = &ctx->sq_sqes[ctx->flags & IORING_SETUP_SQE128 ? 2 * slot : slot];
	*out = (struct kpi_ring_request){
		.off = READ_ONCE(entry->off),
		.addr = READ_ONCE(entry->addr),
		.fd = READ_ONCE(entry->fd),
		.len = READ_ONCE(entry->len),
		.opcode = READ_ONCE(entry->opcode),
		.is_fixed_file = READ_ONCE(entry->flags) & IOSQE_FIXED_FILE,
	};
	return true;
}
