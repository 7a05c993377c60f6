// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Processor time of threads and processes. */
#include <linux/sched/cputime.h>
#include <linux/sched/signal.h>

#include "kpi.h"

void kpi_thread_times_get(struct task_struct *thread, struct kpi_times *out)
{
	task_cputime_adjusted(thread, &out->user_ns, &out->system_ns);
}

static struct task_cputime times_of_threads(struct task_struct *task)
{
	struct task_cputime sum = {};
	struct task_struct *thread;

	guard(rcu)();
	for_each_thread(task, thread) {
		sum.utime += thread->utime;
		sum.stime += thread->stime;
		sum.sum_exec_runtime += READ_ONCE(thread->se.sum_exec_runtime);
	}
	return sum;
}

/* The time that it ran, split as the ticks were, and neither part below what it was last told. */
void kpi_times_get(struct task_struct *task, struct kpi_times *out)
{
	const struct signal_struct *sig = task->signal;
	struct task_cputime sum = times_of_threads(task);
	u64 told_user = sig->prev_cputime.utime, told_system = sig->prev_cputime.stime;
	u64 ran = max(sum.sum_exec_runtime + sig->sum_sched_runtime, told_user + told_system);
	u64 system = sum.stime + sig->stime, ticked = system + sum.utime + sig->utime;

	system = ticked > system ? mul_u64_u64_div_u64(ran, system, ticked) : system;
	out->system_ns = clamp(system, told_system, ran - told_user);
	out->user_ns = ran - out->system_ns;
	out->children_user_ns = sig->cutime;
	out->children_system_ns = sig->cstime;
}

static void times_told(struct prev_cputime *told, u64 user_ns, u64 system_ns)
{
	guard(raw_spinlock_irqsave)(&told->lock);
	told->utime = user_ns;
	told->stime = system_ns;
}

void kpi_thread_times_set(u64 user_ns, u64 system_ns)
{
	struct sched_entity *entity = &current->se;

	guard(irq)();
	current->utime = user_ns;
	current->stime = system_ns;
	WRITE_ONCE(entity->sum_exec_runtime, user_ns + system_ns);
	entity->prev_sum_exec_runtime = user_ns + system_ns;
	times_told(&current->prev_cputime, user_ns, system_ns);
}

void kpi_times_set(const struct kpi_times *in)
{
	struct signal_struct *sig = current->signal;
	struct task_cputime_atomic *timed = &sig->cputimer.cputime_atomic;
	struct task_cputime sum = times_of_threads(current);
	u64 ran = max(in->user_ns + in->system_ns, sum.sum_exec_runtime);

	write_seqlock_irq(&sig->stats_lock);
	sig->utime = max(in->user_ns, sum.utime) - sum.utime;
	sig->stime = max(in->system_ns, sum.stime) - sum.stime;
	sig->sum_sched_runtime = ran - sum.sum_exec_runtime;
	sig->cutime = in->children_user_ns;
	sig->cstime = in->children_system_ns;
	write_sequnlock_irq(&sig->stats_lock);
	times_told(&sig->prev_cputime, in->user_ns, in->system_ns);
	/* With a limit or a timer, the process's clock is a count of its own. */
	atomic64_set(&timed->utime, sig->utime + sum.utime);
	atomic64_set(&timed->stime, sig->stime + sum.stime);
	atomic64_set(&timed->sum_exec_runtime, ran);
}
