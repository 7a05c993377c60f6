// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Ends io_uring's threads, and any single thread on a kernel that does not export do_exit().
 *
 * While signal->group_exec_task is set, a thread that looks for a signal exits without affecting
 * the others. That is how an exec ends threads. It applies to every thread of the process, so one
 * that is to end first *retires*: it sleeps until the main thread, at a point where no thread that
 * stays can look for a signal, sets the field and waits for the exits.
 */
#include <linux/sched/signal.h>
#include <linux/wait.h>

#include "kpi.h"
#include "task_work.h"
#include "thread_exit.h"

static DECLARE_WAIT_QUEUE_HEAD(retired_threads);

static bool retired_may_exit(void)
{
	struct signal_struct *sig = current->signal;

	guard(spinlock_irq)(&current->sighand->siglock);
	/* A real exec has sent this signal, and has counted the thread itself. */
	if (fatal_signal_pending(current))
		return true;
	if (!sig->group_exec_task)
		return false;
	/* The field stays set until the exit has undone this, or the signal would kill all. */
	sig->notify_count++;
	sigaddset(&current->pending.signal, SIGKILL);
	set_thread_flag(TIF_SIGPENDING);
	return true;
}

void holon_thread_retire(void)
{
	wait_event_killable(retired_threads, retired_may_exit());
}

static u32 io_threads_count(void)
{
	struct task_struct *thread;
	u32 count = 0;

	guard(rcu)();
	for_each_thread(current, thread)
		count += !!(thread->flags & PF_IO_WORKER);
	return count;
}

/* Has them look for a signal, even if they are stopped. */
static void io_threads_interrupt(void)
{
	struct task_struct *thread;

	guard(rcu)();
	for_each_thread(current, thread) {
		if (!(thread->flags & PF_IO_WORKER))
			continue;
		set_tsk_thread_flag(thread, TIF_SIGPENDING);
		kpi_group_stop_suspend(thread);
		holon_task_interrupt(thread);
	}
}

static bool has_more_threads(u32 staying, bool ends_io)
{
	return get_nr_threads(current) > staying + (ends_io ? 0 : io_threads_count());
}

void kpi_threads_reap(u32 staying, bool ends_io)
{
	struct signal_struct *sig = current->signal;
	spinlock_t *siglock = &current->sighand->siglock;

	if ((HOLON_HAS_DO_EXIT && !(ends_io && io_threads_count())) ||
	    !has_more_threads(staying, ends_io))
		return;
	spin_lock_irq(siglock);
	if (sig->group_exec_task || (sig->flags & SIGNAL_GROUP_EXIT)) {
		spin_unlock_irq(siglock);
		return;
	}
	sig->group_exec_task = current;
	spin_unlock_irq(siglock);
	wake_up_all(&retired_threads);
	spin_lock_irq(siglock);
	while ((has_more_threads(staying, ends_io) || sig->notify_count) &&
	       !fatal_signal_pending(current)) {
		__set_current_state(TASK_KILLABLE);
		spin_unlock_irq(siglock);
		if (ends_io)
			io_threads_interrupt();
		/* Nothing announces the exit of a thread that has not retired. */
		schedule_timeout(1);
		spin_lock_irq(siglock);
	}
	sig->group_exec_task = NULL;
	sig->notify_count = 0;
	spin_unlock_irq(siglock);
}
