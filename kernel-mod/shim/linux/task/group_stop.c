// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Processes that a signal has stopped.
 *
 * The parent, wait(2) and SIGCONT go by SIGNAL_STOP_STOPPED in the signal_struct, and not by the
 * states of the threads. A thread can therefore be woken to run module code without anybody being
 * notified. It stops again by JOBCTL_STOP_PENDING, as a thread does that is born during a stop.
 */
#include <linux/module.h>
#include <linux/sched/jobctl.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>

#include "signal.h"
#include "task_work.h"

/* What a stopped thread changes between its wake-up and its task work. */
struct stop_saved {
	struct callback_head work;
	unsigned long ax, ip;
	sigset_t blocked;
	bool restores_mask;
};

/* The static functions need the siglock, except for stop_undo_wake(). */
static bool stop_has_pending(struct task_struct *task, int signo)
{
	struct task_struct *thread;

	guard(rcu)();
	for_each_thread(task, thread)
		if (sigismember(&thread->pending.signal, signo))
			return true;
	return sigismember(&task->signal->shared_pending.signal, signo);
}

static struct kpi_group_stop stop_read(struct task_struct *task)
{
	const struct signal_struct *sig = task->signal;
	struct kpi_group_stop stop = { .signo = task->jobctl & JOBCTL_STOP_SIGMASK ?: SIGSTOP };

	if (sig->flags & SIGNAL_STOP_STOPPED)
		stop.phase = sig->group_exit_code ? KPI_STOP_NOTIFIED : KPI_STOP_REPORTED;
	else if (sig->group_stop_count)
		stop.phase = KPI_STOP_BEGUN;
	else if (stop_has_pending(task, SIGSTOP))
		stop = (struct kpi_group_stop){ KPI_STOP_BEGUN, SIGSTOP };
	else if (sig->flags & SIGNAL_CLD_CONTINUED)
		stop.phase = KPI_STOP_CONTINUED;
	return stop;
}

struct kpi_group_stop kpi_group_stop_get(struct task_struct *task)
{
	spinlock_t *held = holon_signals_lock(task);
	struct kpi_group_stop stop = {};

	if (held) {
		stop = stop_read(task);
		spin_unlock_irq(held);
	}
	return stop;
}

static bool stop_is_in_effect(const struct signal_struct *sig)
{
	return (sig->flags & SIGNAL_STOP_STOPPED) || sig->group_stop_count;
}

void kpi_group_stop_set(struct kpi_group_stop stop)
{
	const bool notifies = stop.phase == KPI_STOP_BEGUN;
	struct signal_struct *sig = current->signal;
	struct task_struct *thread;

	guard(spinlock_irq)(&current->sighand->siglock);
	if (stop.phase == KPI_STOP_NONE || (sig->flags & SIGNAL_GROUP_EXIT) ||
	    stop_is_in_effect(sig))
		return;
	if (stop.phase == KPI_STOP_CONTINUED || stop_has_pending(current, SIGCONT)) {
		if (!notifies)
			signal_set_stop_flags(sig, SIGNAL_CLD_CONTINUED | SIGNAL_STOP_CONTINUED);
		set_thread_flag(TIF_SIGPENDING);
		return;
	}
	if (!sig_kernel_stop(stop.signo))
		stop.signo = SIGSTOP;
	sig->group_exit_code = stop.phase == KPI_STOP_REPORTED ? 0 : stop.signo;
	if (!notifies)
		signal_set_stop_flags(sig, SIGNAL_STOP_STOPPED);
	guard(rcu)();
	for_each_thread(current, thread) {
		if (thread->flags & PF_EXITING)
			continue;
		thread->jobctl &= ~JOBCTL_STOP_SIGMASK;
		thread->jobctl |= JOBCTL_STOP_PENDING | (notifies ? JOBCTL_STOP_CONSUME : 0) |
				  stop.signo;
		sig->group_stop_count += notifies;
		set_tsk_thread_flag(thread, TIF_SIGPENDING);
		/* The program's threads are parked, but nothing else would wake this one. */
		if (thread->flags & PF_IO_WORKER)
			holon_task_interrupt(thread);
	}
}

struct kpi_group_stop kpi_group_stop_take(void)
{
	struct signal_struct *sig = current->signal;
	struct kpi_group_stop stop = {};

	guard(spinlock_irq)(&current->sighand->siglock);
	if (!(sig->flags & SIGNAL_STOP_STOPPED))
		return stop;
	stop = stop_read(current);
	signal_set_stop_flags(sig, 0);
	sig->group_exit_code = 0;
	return stop;
}

static bool stop_rejoin(void)
{
	/* A tracer decides by itself when its tracee runs. */
	if (!stop_is_in_effect(current->signal) || (current->flags & PF_EXITING) || current->ptrace)
		return false;
	current->jobctl |= JOBCTL_STOP_PENDING;
	set_thread_flag(TIF_SIGPENDING);
	return true;
}

bool kpi_group_stop_rejoin(void)
{
	guard(spinlock_irq)(&current->sighand->siglock);
	return stop_rejoin();
}

/* wake_up_state() is not exported. */
static void stop_wake(struct task_struct *task)
{
	struct wait_queue_entry entry = { .private = task };

	task->jobctl &= ~JOBCTL_STOPPED;
	default_wake_function(&entry, __TASK_STOPPED, 0, NULL);
}

void kpi_group_stop_suspend(struct task_struct *task)
{
	spinlock_t *held = holon_signals_lock(task);

	if (!held)
		return;
	/* With JOBCTL_STOP_CONSUME, the group stop still waits for this thread. */
	if (!task->ptrace && !(task->jobctl & JOBCTL_STOP_CONSUME)) {
		task->jobctl &= ~JOBCTL_STOP_PENDING;
		if (task_is_stopped(task))
			stop_wake(task);
	}
	spin_unlock_irq(held);
}

/*
 * The woken thread has found no signal to deliver, and has prepared to restart its system call.
 * That decision belongs after the SIGCONT, when a handler may have to interrupt the call.
 */
static void stop_undo_wake(struct callback_head *work)
{
	struct stop_saved *saved = container_of(work, struct stop_saved, work);

	current_pt_regs()->ax = saved->ax;
	current_pt_regs()->ip = saved->ip;
	if (saved->restores_mask)
		set_restore_sigmask();
	scoped_guard(spinlock_irq, &current->sighand->siglock) {
		current->blocked = saved->blocked;
		stop_rejoin();
		set_thread_flag(TIF_SIGPENDING);
	}
	kfree(saved);
	module_put(THIS_MODULE);
}

int kpi_group_stop_run_work(struct task_struct *task)
{
	struct stop_saved *saved;
	spinlock_t *held;

	if (!task_is_stopped(task))
		return 0;
	saved = kmalloc(sizeof(*saved), GFP_KERNEL);
	if (!saved)
		return -ENOMEM;
	init_task_work(&saved->work, stop_undo_wake);
	/* A stopped thread takes this lock before it does anything else. */
	held = holon_signals_lock(task);
	if (held && task_is_stopped(task) && !task->ptrace &&
	    !holon_task_work_add(task, &saved->work, TWA_SIGNAL)) {
		__module_get(THIS_MODULE);
		saved->ax = task_pt_regs(task)->ax;
		saved->ip = task_pt_regs(task)->ip;
		saved->blocked = task->blocked;
		saved->restores_mask = test_tsk_restore_sigmask(task);
		saved = NULL;
		/* Its pending signals must stay pending until it is really continued. */
		siginitsetinv(&task->blocked, sigmask(SIGKILL));
		stop_wake(task);
	}
	if (held)
		spin_unlock_irq(held);
	kfree(saved);
	return 0;
}
