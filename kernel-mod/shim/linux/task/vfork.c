// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Freezes and restores the two sides of a vfork.
 *
 * The parent sleeps in its system call until the child signals the completion in child->vfork_done,
 * and runs no task work meanwhile. So that completion is replaced by one of ours. The call then
 * returns, and the parent goes on waiting in task work, which gives way to a freeze but never lets
 * it reach user mode. The child notices nothing, and a failed move has nothing to undo.
 */
#include <linux/bottom_half.h>
#include <linux/completion.h>
#include <linux/kthread.h>
#include <linux/module.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>

#include "../compat.h"
#include "kpi.h"
#include "task_work.h"
#include "vfork.h"

struct vfork_wait {
	struct callback_head work;
	struct completion done;
	struct list_head node;
	struct task_struct *child;
	struct task_struct *waiter; /* runs the work before it exits */
};

static LIST_HEAD(vfork_waits);
static DEFINE_SPINLOCK(vfork_waits_lock); /* nests inside task_lock() */

/* The kernel's own completion is on the stack of the thread that waits for it. */
static bool vfork_waits_in_call(const struct task_struct *thread, const struct completion *done)
{
	return (unsigned long)done - (unsigned long)READ_ONCE(thread->stack) < THREAD_SIZE;
}

/* The caller holds the RCU lock and the child's task_lock(). */
static struct task_struct *vfork_waiter(struct task_struct *child)
{
	struct task_struct *parent;
	struct vfork_wait *wait;

	if (!child->vfork_done || !pid_alive(child) || !thread_group_leader(child))
		return NULL;
	/* The completion of a new task may not be initialized yet. */
	if (smp_load_acquire(&child->__state) == TASK_NEW)
		return NULL;
	parent = rcu_dereference(child->real_parent);
	/* A restore could not share these. */
	if (READ_ONCE(parent->files) == child->files || READ_ONCE(parent->fs) == child->fs ||
	    rcu_access_pointer(parent->sighand) == rcu_access_pointer(child->sighand))
		return NULL;
	if (vfork_waits_in_call(parent, child->vfork_done))
		return parent;
	guard(spinlock)(&vfork_waits_lock);
	list_for_each_entry(wait, &vfork_waits, node)
		if (&wait->done == child->vfork_done)
			return wait->waiter;
	return NULL;
}

u32 holon_vfork_waiter(struct task_struct *child, struct pid_namespace *ns)
{
	struct task_struct *waiter;
	u32 id;

	if (!READ_ONCE(child->vfork_done))
		return 0;
	guard(rcu)();
	task_lock(child);
	waiter = vfork_waiter(child);
	id = waiter ? task_pid_nr_ns(waiter, ns) : 0;
	task_unlock(child);
	return id;
}

bool kpi_vfork_has_waiter(void)
{
	return holon_vfork_waiter(current, task_active_pid_ns(current));
}

static void vfork_wait_free(struct vfork_wait *wait)
{
	/* The child signals the completion under this lock. */
	task_lock(wait->child);
	if (wait->child->vfork_done == &wait->done)
		wait->child->vfork_done = NULL;
	scoped_guard(spinlock, &vfork_waits_lock)
		list_del(&wait->node);
	task_unlock(wait->child);
	put_task_struct(wait->child);
	kfree(wait);
	module_put(THIS_MODULE);
}

static void vfork_wait_run(struct callback_head *work)
{
	struct vfork_wait *wait = container_of(work, struct vfork_wait, work);

	while (READ_ONCE(wait->child->vfork_done) == &wait->done && !kpi_current_exiting()) {
		/* The kernel runs task work until none is left, so this one comes back. */
		if ((work->next || READ_ONCE(current->task_works)) &&
		    !holon_task_work_add(current, work, TWA_RESUME))
			return;
		if (wait_for_completion_state(&wait->done, TASK_KILLABLE | TASK_FREEZABLE))
			break;
	}
	vfork_wait_free(wait);
}

static struct vfork_wait *vfork_wait_alloc(struct task_struct *child)
{
	struct vfork_wait *wait = kzalloc(sizeof(*wait), GFP_KERNEL);

	if (!wait)
		return NULL;
	__module_get(THIS_MODULE);
	init_task_work(&wait->work, vfork_wait_run);
	init_completion(&wait->done);
	INIT_LIST_HEAD(&wait->node);
	wait->child = get_task_struct(child);
	return wait;
}

/* The caller holds the child's task_lock(). The waiter must not be able to run task work yet. */
static int vfork_wait_start(struct vfork_wait *wait, struct task_struct *waiter)
{
	int rc = holon_task_work_add(waiter, &wait->work, TWA_RESUME);

	if (rc)
		return rc;
	wait->waiter = waiter;
	scoped_guard(spinlock, &vfork_waits_lock)
		list_add(&wait->node, &vfork_waits);
	WRITE_ONCE(wait->child->vfork_done, &wait->done);
	return 0;
}

int kpi_vfork_interrupt(struct task_struct *child)
{
	struct vfork_wait *spare = vfork_wait_alloc(child);
	struct task_struct *waiter;
	struct completion *done;

	if (!spare)
		return -ENOMEM;
	rcu_read_lock();
	task_lock(child);
	waiter = vfork_waiter(child);
	done = child->vfork_done;
	if (waiter && !vfork_waits_in_call(waiter, done)) {
		complete(done);
	} else if (waiter && !vfork_wait_start(spare, waiter)) {
		spare = NULL;
		complete(done);
	}
	task_unlock(child);
	rcu_read_unlock();
	if (spare)
		vfork_wait_free(spare);
	return 0;
}

int kpi_vfork_wait(struct task_struct *child)
{
	struct vfork_wait *wait = vfork_wait_alloc(child);
	int rc;

	if (!wait)
		return -ENOMEM;
	task_lock(child);
	rc = child->vfork_done ? -EBUSY : vfork_wait_start(wait, current);
	/* An exiting task first looks at vfork_done without the lock. */
	smp_mb();
	if (!rc && (READ_ONCE(child->flags) & PF_EXITING))
		child->vfork_done = NULL;
	task_unlock(child);
	if (rc)
		vfork_wait_free(wait);
	return rc;
}

/* The exec of the parent's image would otherwise turn the exit signal into SIGCHLD. */
void kpi_vfork_ignore_parent_exec(void)
{
	guard(rcu)();
	current->parent_exec_id = READ_ONCE(rcu_dereference(current->real_parent)->self_exec_id);
}

/* A parent stops waiting before it gives up its children, whose next parent expects SIGCHLD. */
void kpi_vfork_set_exit_signal(u8 signal)
{
	if (!valid_signal(signal) || !thread_group_leader(current))
		return;
	task_lock(current);
	if (current->vfork_done)
		WRITE_ONCE(current->exit_signal, signal);
	task_unlock(current);
}

bool kpi_vfork_shares_dumpable(void)
{
	return HOLON_DUMPABLE_IN_MM;
}

/*
 * Only clone() gives a user task the address space of another, but a restore helper has to exist
 * before that of its parent is built. The two functions for kernel threads are the only exported
 * ones that switch it. This is done within an exec, where the task has no concurrency ID, no futex
 * state and no rseq area, and the kernel sets these up afterwards for the mm that it then finds.
 */
int kpi_bprm_share_mm(struct linux_binprm *bprm, struct task_struct *lender)
{
	struct mm_struct *own = current->mm, *mm = get_task_mm(lender);

	if (!mm)
		return -ESRCH;
	/* The pair keeps a reference for as long as the mm is in use, which a user task lacks. */
	mmgrab(own);
	/* Neither a context switch nor a softirq saves the FPU registers of a kernel thread. */
	local_bh_disable();
	current->flags |= PF_KTHREAD;
	kthread_unuse_mm(own);
	kthread_use_mm(mm);
	current->flags &= ~PF_KTHREAD;
	local_bh_enable();
	mmdrop(mm);
#ifdef CONFIG_MEMCG
	/* A reader of /proc may keep it for longer than this task exists. */
	WRITE_ONCE(own->owner, NULL);
#endif
	mmput(own);
	return 0;
}
