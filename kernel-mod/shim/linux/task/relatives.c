// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Finds threads and descendants. The child lists need tasklist_lock, which is not exported. */
#include <linux/mm.h>
#include <linux/pid_namespace.h>
#include <linux/posix-timers.h>
#include <linux/rculist.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>

#include "job_namespaces.h"
#include "kpi.h"
#include "vfork.h"

/* More than a tree may have members. */
#define GENERATIONS_MAX 1100

bool kpi_task_is_within(struct task_struct *task, struct task_struct *root)
{
	guard(rcu)();
	for (int i = 0; i < GENERATIONS_MAX && task->pid && pid_alive(task); i++) {
		if (same_thread_group(task, root))
			return true;
		task = rcu_dereference(task->real_parent);
	}
	return false;
}

static bool is_orphan(struct task_struct *task)
{
	struct pid *parent = task_tgid(rcu_dereference(task->real_parent));

	return parent && is_child_reaper(parent);
}

/*
 * Whether the process leads its group, or is the oldest member of a group that a restore has
 * created for it. Such a group has no leader and lies in the session of the job's init.
 */
static bool owns_group(struct task_struct *root)
{
	struct pid *group = task_pgrp(root);
	struct task_struct *other;

	if (group == task_tgid(root))
		return true;
	if (!group || pid_task(group, PIDTYPE_TGID) ||
	    task_session(root) != task_session(rcu_dereference(root->real_parent)))
		return false;
	holon_for_each_in_group(group, other) {
		if (other->start_time < root->start_time)
			return false;
	}
	return true;
}

/* The caller of kpi_companion_add() holds references to both tasks. */
struct kpi_companion {
	struct list_head node;
	struct rcu_head rcu;
	const struct signal_struct *orphan, *root; /* only compared */
};

static LIST_HEAD(companions);
static DEFINE_SPINLOCK(companions_lock);

struct kpi_companion *kpi_companion_add(struct task_struct *orphan, struct task_struct *root)
{
	struct kpi_companion *new = kzalloc(sizeof(*new), GFP_KERNEL);

	if (!new)
		return NULL;
	new->orphan = orphan->signal;
	new->root = root->signal;
	guard(spinlock)(&companions_lock);
	list_add_rcu(&new->node, &companions);
	return new;
}

void kpi_companion_remove(struct kpi_companion *companion)
{
	scoped_guard(spinlock, &companions_lock)
		list_del_rcu(&companion->node);
	kfree_rcu(companion, rcu);
}

static bool is_companion(const struct task_struct *orphan, const struct task_struct *root)
{
	const struct kpi_companion *it;

	list_for_each_entry_rcu(it, &companions, node)
		if (it->orphan == orphan->signal && it->root == root->signal)
			return true;
	return false;
}

static bool is_orphan_of_group(struct task_struct *orphan, struct task_struct *root)
{
	return task_pgrp(orphan) == task_pgrp(root) &&
	       orphan->group_leader->start_time > root->start_time && owns_group(root);
}

/*
 * A tree whose root is a child of the init includes the orphans of the root's process group, and
 * its companions.
 */
bool kpi_task_in_tree(struct task_struct *task, struct task_struct *root)
{
	guard(rcu)();
	for (int i = 0; i < GENERATIONS_MAX && task->pid && pid_alive(task); i++) {
		struct task_struct *parent = rcu_dereference(task->real_parent);

		if (same_thread_group(task, root))
			return true;
		if (parent == rcu_access_pointer(root->real_parent))
			return is_orphan(task) &&
			       (is_orphan_of_group(task, root) || is_companion(task, root));
		task = parent;
	}
	return false;
}

static bool is_descendant_id(struct pid *id, struct task_struct *root)
{
	struct task_struct *owner = pid_task(id, PIDTYPE_PID);

	return owner && !same_thread_group(owner, root) && kpi_task_in_tree(owner, root);
}

bool kpi_task_has_outside_followers(struct task_struct *root)
{
	struct task_struct *process;
	struct pid_namespace *ns;

	guard(rcu)();
	ns = task_active_pid_ns(root);
	for_each_process(process) {
		if (!ns || !task_pid_nr_ns(process, ns))
			continue;
		/* The root's surrogate stays in its group. */
		if (kpi_task_in_tree(process, root) && !same_thread_group(process, root))
			continue;
		if (is_descendant_id(task_pgrp(process), root) ||
		    is_descendant_id(task_session(process), root))
			return true;
	}
	return false;
}

bool kpi_task_is_orphan(struct task_struct *task)
{
	guard(rcu)();
	return pid_alive(task) && is_orphan(task);
}

/* Without an exec since its fork, any of its pages may be its parent's too. */
u64 kpi_task_own_pages(struct task_struct *task)
{
	u64 pages = 0;

	task_lock(task);
	if (task->mm && !(task->flags & PF_FORKNOEXEC))
		pages = get_mm_counter(task->mm, MM_ANONPAGES);
	task_unlock(task);
	return pages;
}

struct task_struct *kpi_task_parent(struct task_struct *task)
{
	guard(rcu)();
	if (!pid_alive(task))
		return NULL;
	return get_task_struct(READ_ONCE(rcu_dereference(task->real_parent)->group_leader));
}

void kpi_bypass_subreapers(void)
{
	guard(rcu)();
	rcu_dereference(current->real_parent)->signal->has_child_subreaper = 0;
}

static u32 life_of(struct task_struct *thread)
{
	const struct signal_struct *sig = thread->signal;
	bool all_end = (READ_ONCE(sig->flags) & SIGNAL_GROUP_EXIT) ||
		       READ_ONCE(sig->group_exec_task) || !atomic_read(&sig->live);

	/* A new task is on the list before its vfork_done is set. */
	if (smp_load_acquire(&thread->__state) == TASK_NEW)
		return KPI_LIFE_VFORKED;
	if (!kpi_task_dead(thread) && !all_end)
		return READ_ONCE(thread->vfork_done) ? KPI_LIFE_VFORKED : KPI_LIFE_RUNS;
	/* Only a zombie in TASK_DEAD is certain to have notified its parent. */
	if (READ_ONCE(thread->exit_state) != EXIT_ZOMBIE || READ_ONCE(thread->__state) != TASK_DEAD)
		return KPI_LIFE_ENDING;
	if (thread_group_empty(thread))
		return is_orphan(thread) ? KPI_LIFE_ENDING : KPI_LIFE_ZOMBIE;
	return all_end ? KPI_LIFE_ENDING : KPI_LIFE_OUTLIVED;
}

static struct kpi_relative relative_of(struct task_struct *thread, struct pid_namespace *ns)
{
	struct task_struct *parent = rcu_dereference(thread->real_parent);
	const struct signal_struct *sig = thread->signal;

	return (struct kpi_relative){
		.tid = task_pid_nr_ns(thread, ns),
		.pid = task_tgid_nr_ns(thread, ns),
		.parent = task_tgid_nr_ns(parent, ns),
		.group = task_pgrp_nr_ns(thread, ns),
		.session = task_session_nr_ns(thread, ns),
		.life = life_of(thread),
		.vfork_waiter = holon_vfork_waiter(thread, ns),
		.status = sig->flags & SIGNAL_GROUP_EXIT ? sig->group_exit_code : thread->exit_code,
		.exit_signal = thread->group_leader->exit_signal,
		.odd_exit_signal = thread->group_leader->exit_signal != SIGCHLD,
		.odd_death_signal = thread->pdeath_signal && !thread_group_leader(parent),
	};
}

/* A process in a sandbox has a PID namespace below its job's, where its ID is another. */
static struct pid_namespace *enclosing_job_namespace(struct pid_namespace *own)
{
	for (struct pid_namespace *ns = own; ns; ns = ns->parent)
		if (holon_job_number(ns))
			return ns;
	return own;
}

/*
 * The process list is in order of creation, so parents come before their children. The tree of a
 * job's init consists of all programs of the job. io_uring's threads are left out, because they
 * never run the program.
 */
u32 kpi_relatives(struct task_struct *root, struct task_struct **tasks, struct kpi_relative *out,
		  u32 count_max)
{
	struct task_struct *process, *thread;
	struct pid_namespace *ns;
	u32 n = 0;

	guard(rcu)();
	ns = enclosing_job_namespace(ns_of_pid(READ_ONCE(root->signal->pids[PIDTYPE_TGID])));
	for_each_process(process) {
		if (!ns || !task_pid_nr_ns(process, ns) || !kpi_task_in_tree(process, root))
			continue;
		if (task_tgid_nr_ns(root, ns) == 1 && holon_job_is_init_or_fork(process))
			continue;
		for_each_thread(process, thread) {
			if (thread->flags & PF_IO_WORKER)
				continue;
			if (n < count_max) {
				tasks[n] = get_task_struct(thread);
				out[n] = relative_of(thread, ns);
			}
			n++;
		}
	}
	return n;
}

struct task_struct *kpi_thread_find(struct pid_namespace *ns, s32 tid)
{
	guard(rcu)();
	return get_pid_task(find_pid_ns(tid, ns), PIDTYPE_PID);
}

s32 kpi_thread_id_here(struct task_struct *thread)
{
	return task_pid_vnr(thread);
}

u32 kpi_thread_id(void)
{
	return task_pid_vnr(current);
}

void kpi_leftovers(struct kpi_leftovers *out)
{
	struct signal_struct *sig = current->signal;
	struct k_itimer *timer;

	guard(spinlock_irq)(&current->sighand->siglock);
	timer = hlist_entry_safe(sig->posix_timers.first, struct k_itimer, list);
	*out = (struct kpi_leftovers){
		.threads = get_nr_threads(current) - 1,
		.children = !list_empty(&current->children),
		.interval_timers = (hrtimer_active(&sig->real_timer) || sig->it_real_incr) |
				   !!sig->it[CPUCLOCK_VIRT].expires << ITIMER_VIRTUAL |
				   !!sig->it[CPUCLOCK_PROF].expires << ITIMER_PROF,
		.posix_timer = timer ? timer->it_id : -1,
	};
}
