// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Start time, CPU time and the other resource usage of threads and processes. */
#include <linux/mm.h>
#include <linux/sched/cputime.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/task_io_accounting_ops.h>

#include "kpi.h"

/* Indexes of kpi_usage.counters. All but the peak are sums. */
enum {
	USED_PEAK_PAGES,
	USED_MINOR_FAULTS,
	USED_MAJOR_FAULTS,
	USED_WAITS,
	USED_PREEMPTIONS,
	USED_BLOCKS_IN,
	USED_BLOCKS_OUT,
	USED_IO, /* and the following ones: the words of struct task_io_accounting */
};

static_assert(USED_IO * sizeof(u64) + sizeof(struct task_io_accounting) <=
	      sizeof_field(struct kpi_usage, counters));

static void counters_add(u64 *sum, const u64 *more)
{
	sum[USED_PEAK_PAGES] = max(sum[USED_PEAK_PAGES], more[USED_PEAK_PAGES]);
	for (int i = USED_PEAK_PAGES + 1; i < KPI_COUNTERS; i++)
		sum[i] += more[i];
}

static void counters_of_thread(const struct task_struct *thread, u64 *out)
{
	memset(out, 0, KPI_COUNTERS * sizeof(*out));
	out[USED_MINOR_FAULTS] = thread->min_flt;
	out[USED_MAJOR_FAULTS] = thread->maj_flt;
	out[USED_WAITS] = thread->nvcsw;
	out[USED_PREEMPTIONS] = thread->nivcsw;
	out[USED_BLOCKS_IN] = task_io_get_inblock(thread);
	out[USED_BLOCKS_OUT] = task_io_get_oublock(thread);
	memcpy(out + USED_IO, &thread->ioac, sizeof(thread->ioac));
}

/* The sums over the living threads of a process. */
struct usage_of_threads {
	struct task_cputime time;
	u64 counters[KPI_COUNTERS];
};

static void usage_of_threads(struct task_struct *task, struct usage_of_threads *sum)
{
	struct task_struct *thread;
	u64 counters[KPI_COUNTERS];

	memset(sum, 0, sizeof(*sum));
	guard(rcu)();
	for_each_thread(task, thread) {
		sum->time.utime += thread->utime;
		sum->time.stime += thread->stime;
		sum->time.sum_exec_runtime += READ_ONCE(thread->se.sum_exec_runtime);
		counters_of_thread(thread, counters);
		counters_add(sum->counters, counters);
	}
}

/*
 * As the kernel does, this splits the exact run time in the proportion of the ticks, and keeps both
 * parts from falling below what was last reported.
 */
static void usage_of_process(struct task_struct *task, struct kpi_usage *out)
{
	const struct signal_struct *sig = task->signal;
	u64 told_user = sig->prev_cputime.utime, told_system = sig->prev_cputime.stime;
	struct usage_of_threads sum;
	u64 ran, system, ticked;

	usage_of_threads(task, &sum);
	ran = max(sum.time.sum_exec_runtime + sig->sum_sched_runtime, told_user + told_system);
	system = sum.time.stime + sig->stime;
	ticked = system + sum.time.utime + sig->utime;
	system = ticked > system ? mul_u64_u64_div_u64(ran, system, ticked) : system;
	system = clamp(system, told_system, ran - told_user);
	*out = (struct kpi_usage){ ran - system, system, {
		[USED_PEAK_PAGES] = sig->maxrss,
		[USED_MINOR_FAULTS] = sig->min_flt,
		[USED_MAJOR_FAULTS] = sig->maj_flt,
		[USED_WAITS] = sig->nvcsw,
		[USED_PREEMPTIONS] = sig->nivcsw,
		[USED_BLOCKS_IN] = sig->inblock,
		[USED_BLOCKS_OUT] = sig->oublock,
	} };
	memcpy(out->counters + USED_IO, &sig->ioac, sizeof(sig->ioac));
	counters_add(out->counters, sum.counters);
}

/* The kernel adds the I/O of children to that of the process itself. */
static void usage_of_children(const struct signal_struct *sig, struct kpi_usage *out)
{
	*out = (struct kpi_usage){ sig->cutime, sig->cstime, {
		[USED_PEAK_PAGES] = sig->cmaxrss,
		[USED_MINOR_FAULTS] = sig->cmin_flt,
		[USED_MAJOR_FAULTS] = sig->cmaj_flt,
		[USED_WAITS] = sig->cnvcsw,
		[USED_PREEMPTIONS] = sig->cnivcsw,
		[USED_BLOCKS_IN] = sig->cinblock,
		[USED_BLOCKS_OUT] = sig->coublock,
	} };
}

void kpi_thread_usage_get(struct task_struct *thread, struct kpi_usage *out)
{
	task_cputime_adjusted(thread, &out->user_ns, &out->system_ns);
	counters_of_thread(thread, out->counters);
}

void kpi_total_usage_get(struct task_struct *task, struct kpi_usage *out)
{
	struct kpi_usage children;

	usage_of_process(task, out);
	usage_of_children(task->signal, &children);
	out->user_ns += children.user_ns;
	out->system_ns += children.system_ns;
	counters_add(out->counters, children.counters);
}

/* A zombie has left its time namespace, which was its parent's. */
u64 kpi_started_get(struct task_struct *thread)
{
	struct task_struct *living = thread;

	guard(rcu)();
	if (READ_ONCE(thread->exit_state) && pid_alive(thread))
		living = rcu_dereference(thread->real_parent);
	return thread->start_boottime + kpi_clock_offset(living, CLOCK_BOOTTIME);
}

/*
 * This wraps for a process that is older than the node, and /proc wraps it back for readers in the
 * job. The task's start_time stays as it is: it orders the tasks of this node by their creation.
 */
void kpi_started_set(u64 started_ns)
{
	current->start_boottime = started_ns - kpi_clock_offset(current, CLOCK_BOOTTIME);
}

void kpi_times_get(struct task_struct *task, struct kpi_times *out)
{
	u64 *peak = &out->own.counters[USED_PEAK_PAGES];

	usage_of_process(task, &out->own);
	usage_of_children(task->signal, &out->children);
	out->started_ns = kpi_started_get(task);
	task_lock(task);
	out->peak_resident_pages = task->mm ? get_mm_hiwater_rss(task->mm) : 0;
	out->peak_mapped_pages = task->mm ? get_mm_hiwater_vm(task->mm) : 0;
	task_unlock(task);
	*peak = max(*peak, out->peak_resident_pages);
}

static void times_told(struct prev_cputime *told, u64 user_ns, u64 system_ns)
{
	guard(raw_spinlock_irqsave)(&told->lock);
	told->utime = user_ns;
	told->stime = system_ns;
}

/* cputime_adjust() keeps reporting these values until the real run time exceeds their sum. */
void kpi_cpu_time_show(struct task_struct *task, u64 user_ns, u64 system_ns)
{
	struct prev_cputime *told = &task->signal->prev_cputime;

	guard(raw_spinlock_irqsave)(&told->lock);
	told->utime = max(told->utime, user_ns);
	told->stime = max(told->stime, system_ns);
}

/*
 * Another CPU may be adding to the run time right now, under the lock of our run queue, which
 * modules cannot take. It would then overwrite the new value. schedule() takes that lock, so
 * afterwards any such update has finished and can be detected.
 */
static void set_run_time(u64 ran_ns)
{
	struct sched_entity *entity = &current->se;

	do {
		scoped_guard(irq) {
			WRITE_ONCE(entity->sum_exec_runtime, ran_ns);
			entity->prev_sum_exec_runtime = ran_ns;
		}
		schedule();
	} while (READ_ONCE(entity->sum_exec_runtime) < ran_ns);
}

void kpi_thread_usage_set(const struct kpi_usage *in)
{
	set_run_time(in->user_ns + in->system_ns);
	guard(irq)();
	current->utime = in->user_ns;
	current->stime = in->system_ns;
	times_told(&current->prev_cputime, in->user_ns, in->system_ns);
	current->min_flt = in->counters[USED_MINOR_FAULTS];
	current->maj_flt = in->counters[USED_MAJOR_FAULTS];
	current->nvcsw = in->counters[USED_WAITS];
	current->nivcsw = in->counters[USED_PREEMPTIONS];
	memcpy(&current->ioac, in->counters + USED_IO, sizeof(current->ioac));
}

/* The signal_struct holds what the living threads do not account for. */
static void set_process_usage(const struct kpi_usage *own, const struct kpi_usage *children)
{
	struct signal_struct *sig = current->signal;
	struct task_cputime_atomic *timed = &sig->cputimer.cputime_atomic;
	struct usage_of_threads sum;
	u64 rest[KPI_COUNTERS], ran;

	usage_of_threads(current, &sum);
	ran = max(own->user_ns + own->system_ns, sum.time.sum_exec_runtime);
	for (int i = 0; i < KPI_COUNTERS; i++)
		rest[i] = max(own->counters[i], sum.counters[i]) - sum.counters[i];
	write_seqlock_irq(&sig->stats_lock);
	sig->utime = max(own->user_ns, sum.time.utime) - sum.time.utime;
	sig->stime = max(own->system_ns, sum.time.stime) - sum.time.stime;
	sig->sum_sched_runtime = ran - sum.time.sum_exec_runtime;
	sig->maxrss = rest[USED_PEAK_PAGES];
	sig->min_flt = rest[USED_MINOR_FAULTS];
	sig->maj_flt = rest[USED_MAJOR_FAULTS];
	sig->nvcsw = rest[USED_WAITS];
	sig->nivcsw = rest[USED_PREEMPTIONS];
	sig->inblock = rest[USED_BLOCKS_IN];
	sig->oublock = rest[USED_BLOCKS_OUT];
	memcpy(&sig->ioac, rest + USED_IO, sizeof(sig->ioac));
	sig->cutime = children->user_ns;
	sig->cstime = children->system_ns;
	sig->cmaxrss = children->counters[USED_PEAK_PAGES];
	sig->cmin_flt = children->counters[USED_MINOR_FAULTS];
	sig->cmaj_flt = children->counters[USED_MAJOR_FAULTS];
	sig->cnvcsw = children->counters[USED_WAITS];
	sig->cnivcsw = children->counters[USED_PREEMPTIONS];
	sig->cinblock = children->counters[USED_BLOCKS_IN];
	sig->coublock = children->counters[USED_BLOCKS_OUT];
	write_sequnlock_irq(&sig->stats_lock);
	times_told(&sig->prev_cputime, own->user_ns, own->system_ns);
	/* With a limit or a timer, the process's clock is a count of its own. */
	atomic64_set(&timed->utime, sig->utime + sum.time.utime);
	atomic64_set(&timed->stime, sig->stime + sum.time.stime);
	atomic64_set(&timed->sum_exec_runtime, ran);
}

void kpi_times_set(const struct kpi_times *in)
{
	set_process_usage(&in->own, &in->children);
	kpi_started_set(in->started_ns);
	current->mm->hiwater_rss = in->peak_resident_pages;
	current->mm->hiwater_vm = in->peak_mapped_pages;
}

void kpi_total_usage_set(const struct kpi_usage *in)
{
	kpi_thread_usage_set(in);
	set_process_usage(in, &(struct kpi_usage){});
	current->mm->hiwater_rss = 0;
}
