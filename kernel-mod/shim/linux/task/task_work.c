// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Queues task work, with a fallback for kernels that do not export task_work_add().
 *
 * task->task_works is a lock-free stack, which anybody may push onto with a compare-and-swap. An
 * exiting task closes it by swapping in a marker. Only that marker's address is private to the
 * kernel, so the fallback reads it from a thread that has exited.
 */
#include <linux/kthread.h>
#include <linux/moduleparam.h>
#include <linux/resume_user_mode.h>
#include <linux/sched/task.h>
#include <linux/wait.h>

#include "probed.h"
#include "task_work.h"

static bool task_work_fallback;
module_param(task_work_fallback, bool, 0444);
MODULE_PARM_DESC(task_work_fallback, "Do not use task_work_add even if it is exported (for tests)");

static struct callback_head *task_work_closed __ro_after_init;

static int task_work_empty_thread(void *unused)
{
	return 0;
}

int holon_task_work_init(void)
{
	struct task_struct *thread;

#ifdef HAVE_TASK_WORK_ADD
	if (!task_work_fallback)
		return 0;
#endif
	task_work_fallback = true;
	thread = kthread_create(task_work_empty_thread, NULL, "holon-probe");
	if (IS_ERR(thread))
		return PTR_ERR(thread);
	get_task_struct(thread);
	/* This returns before the thread closes its stack, and no later event can be waited for. */
	kthread_stop(thread);
	while (!smp_load_acquire(&thread->exit_state))
		schedule_timeout_uninterruptible(1);
	task_work_closed = READ_ONCE(thread->task_works);
	put_task_struct(thread);
	if (task_work_closed)
		return 0;
	pr_err("holon: unknown form of task work; use a kernel that exports task_work_add\n");
	return -EOPNOTSUPP;
}

bool holon_task_work_is_emulated(void)
{
	return task_work_fallback;
}

/* A successful cmpxchg() is a full barrier, so a task that sees the notification finds the work. */
static bool task_work_push(struct task_struct *task, struct callback_head *work)
{
	struct callback_head *top;

	while ((top = READ_ONCE(task->task_works)) != task_work_closed) {
		work->next = top;
		if (cmpxchg(&task->task_works, top, work) == top)
			return true;
	}
	return false;
}

/* set_notify_signal() needs wake_up_state(), which is not exported either. */
void holon_task_interrupt(struct task_struct *task)
{
	struct wait_queue_entry sleeper = { .private = task };

	if (test_and_set_tsk_thread_flag(task, TIF_NOTIFY_SIGNAL))
		return;
	if (!default_wake_function(&sleeper, TASK_INTERRUPTIBLE, 0, NULL))
		kick_process(task);
}

int holon_task_work_add(struct task_struct *task, struct callback_head *work,
			enum task_work_notify_mode mode)
{
#ifdef HAVE_TASK_WORK_ADD
	if (!task_work_fallback)
		return task_work_add(task, work, mode);
#endif
	if (!task_work_push(task, work))
		return -ESRCH;
	if (mode == TWA_SIGNAL)
		holon_task_interrupt(task);
	else if (mode == TWA_RESUME)
		set_notify_resume(task);
	return 0;
}

bool holon_task_work_has(bool (*matches)(const struct callback_head *, void *), void *arg)
{
	/* Others remove work only under this lock. */
	guard(raw_spinlock_irq)(&current->pi_lock);
	for (const struct callback_head *it = READ_ONCE(current->task_works); it; it = it->next)
		if (matches(it, arg))
			return true;
	return false;
}

static bool task_work_runs(const struct callback_head *work, void *run)
{
	return work->func == run;
}

bool holon_task_work_is_queued(task_work_func_t run)
{
	return holon_task_work_has(task_work_runs, run);
}

/* A direct call in a later shim would build on Debian's kernel, and fail only on others. */
#pragma GCC poison task_work_add
