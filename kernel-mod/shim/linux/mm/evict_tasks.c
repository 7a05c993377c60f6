// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Finds the processes that are eligible for remote swap, and the owner of an address space. */
#include <linux/mm.h>
#include <linux/oom.h>
#include <linux/pid_namespace.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>

#include "../task/job_namespaces.h"
#include "internal.h"

/*
 * Losing a holder can kill a process. So this excludes processes that are exempt from the OOM
 * killer, and the init of any PID namespace, whose death would kill the whole namespace.
 */
static bool task_is_evictable(struct task_struct *task)
{
	struct pid *pid = task_tgid(task);

	return !(task->flags & (PF_KTHREAD | PF_EXITING)) && pid && !is_child_reaper(pid) &&
	       task->signal->oom_score_adj != OOM_SCORE_ADJ_MIN;
}

/* The caller holds the RCU read lock. `mm` is never dereferenced, so it may have been freed. */
static struct task_struct *find_task_of_mm(u64 mm)
{
	struct task_struct *process, *task;

	if (!(current->flags & PF_KTHREAD) && (unsigned long)current->mm == mm)
		return current;
	for_each_process_thread(process, task)
		if (!(task->flags & PF_KTHREAD) && (unsigned long)READ_ONCE(task->mm) == mm)
			return task;
	return NULL;
}

void kpi_mm_find_owner(u64 mm, struct kpi_mm_owner *out)
{
	struct pid_namespace *ns;
	struct task_struct *task;

	guard(rcu)();
	task = find_task_of_mm(mm);
	if (!task || !pid_alive(task))
		return;
	out->pid = task_tgid_nr(task);
	out->is_current = task == current;
	kpi_task_comm(READ_ONCE(task->group_leader), out->comm);
	/* A program may have created PID namespaces within its job's. */
	for (ns = task_active_pid_ns(task); ns; ns = ns->parent) {
		out->job = holon_job_number(ns);
		if (out->job) {
			out->job_pid = task_tgid_nr_ns(task, ns);
			out->is_child_of_init = task_ppid_nr_ns(task, ns) == 1;
			return;
		}
	}
}

bool kpi_process_get(struct task_struct *task, struct kpi_process *out)
{
	struct mm_struct *mm;

	guard(rcu)();
	if (!pid_alive(task) || !task_is_evictable(task))
		return false;
	task_lock(task);
	mm = task->mm;
	if (mm)
		mmgrab(mm);
	task_unlock(task);
	if (!mm)
		return false;
	out->mm = mm;
	out->pid = task_tgid_nr(task);
	out->pid_ns = task_active_pid_ns(task);
	return true;
}

long kpi_processes(struct kpi_process *out, u64 max)
{
	struct task_struct *task;
	u64 n = 0;

	guard(rcu)();
	for_each_process(task) {
		if (n == max)
			break;
		if (kpi_process_get(task, &out[n]))
			n++;
	}
	return n;
}
