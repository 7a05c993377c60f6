// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Kills jobs when the node's lease lapses. A timer interrupt does that, because any thread may be
 * starved, and a panic can leave the locks of the Rust code held.
 */
#include <linux/hrtimer.h>
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>

#include "kpi.h"
#include "../net/address.h"
#include "fence.h"

struct kpi_fence {
	struct list_head link; /* empty once the job has been killed */
	struct task_struct *init;
	struct pid_namespace *ns;
	struct net *net;
};

static struct hrtimer fence_timer;
/* Protects the variables below. */
static DEFINE_SPINLOCK(fence_lock);
static LIST_HEAD(fence_jobs);
static struct kpi_fence_status fence_status;
static u64 fence_expiry_ns;

/*
 * A killed init does this too, but only when it gets to run. A concurrent fork either fails, or
 * appends its child to the list of processes.
 */
void kpi_fence_kill_all(struct pid_namespace *ns)
{
	struct task_struct *process;

	rcu_read_lock();
	for_each_process(process)
		if (task_tgid_nr_ns(process, ns))
			kpi_kill(process);
	rcu_read_unlock();
}

static void fence_check(void)
{
	const bool was_held = fence_status.is_held;
	struct kpi_fence *fence, *next;

	fence_status.is_held = ktime_get_ns() < fence_expiry_ns;
	if (fence_status.is_held || !was_held)
		return;
	fence_status.lapses++;
	/* An init dies first, so that it cannot report the command's death as the job's end. */
	list_for_each_entry(fence, &fence_jobs, link) {
		kpi_kill(fence->init);
		holon_address_fence(fence->net);
	}
	list_for_each_entry_safe(fence, next, &fence_jobs, link) {
		kpi_fence_kill_all(fence->ns);
		list_del_init(&fence->link);
		fence_status.killed++;
	}
}

static enum hrtimer_restart fence_on_timer(struct hrtimer *timer)
{
	guard(spinlock_irqsave)(&fence_lock);
	fence_check();
	return HRTIMER_NORESTART;
}

void kpi_fence_set_expiry(u64 expiry_ns, struct kpi_fence_status *out)
{
	guard(spinlock_irqsave)(&fence_lock);
	/* A renewal that comes too late must not overtake the timer. */
	fence_check();
	fence_expiry_ns = expiry_ns;
	fence_check();
	if (fence_status.is_held && expiry_ns < KTIME_MAX)
		hrtimer_start(&fence_timer, ns_to_ktime(expiry_ns), HRTIMER_MODE_ABS);
	*out = fence_status;
	out->has_jobs = !list_empty(&fence_jobs);
}

static bool fence_add(struct kpi_fence *fence, u64 lapses)
{
	guard(spinlock_irqsave)(&fence_lock);
	fence_check();
	if (!fence_status.is_held || fence_status.lapses != lapses)
		return false;
	list_add(&fence->link, &fence_jobs);
	return true;
}

int kpi_fence_new(struct task_struct *init, struct pid_namespace *ns, u64 lapses,
		  struct kpi_fence **out)
{
	struct kpi_fence *fence = kzalloc(sizeof(*fence), GFP_KERNEL);

	if (!fence)
		return -ENOMEM;
	fence->net = holon_task_get_net(init);
	if (!fence->net) {
		kfree(fence);
		return -ESRCH;
	}
	INIT_LIST_HEAD(&fence->link);
	fence->init = get_task_struct(init);
	fence->ns = get_pid_ns(ns);
	if (!fence_add(fence, lapses)) {
		kpi_fence_free(fence);
		return -ENOLCK;
	}
	*out = fence;
	return 0;
}

void kpi_fence_free(struct kpi_fence *fence)
{
	scoped_guard(spinlock_irqsave, &fence_lock)
		list_del_init(&fence->link);
	put_net(fence->net);
	put_pid_ns(fence->ns);
	put_task_struct(fence->init);
	kfree(fence);
}

void holon_fence_init(void)
{
	hrtimer_setup(&fence_timer, fence_on_timer, CLOCK_MONOTONIC, HRTIMER_MODE_ABS);
}

void holon_fence_exit(void)
{
	hrtimer_cancel(&fence_timer);
}
