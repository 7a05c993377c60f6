// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Keeps the IDs of threads and descendants that have left free for their return. A module cannot
 * allocate a PID, so each fork moves the allocator's cursor past those that it is about to reach.
 */
#include <linux/idr.h>
#include <linux/pid_namespace.h>
#include <linux/rculist.h>
#include <linux/slab.h>
#include <linux/sort.h>
#include <linux/tracepoint.h>

#include "job_namespaces.h"

/* The free IDs that must lie ahead, for the forks that allocate one before the next is seen. */
#define RESERVED_MARGIN (8 + 2 * num_online_cpus())

struct kpi_reserved_pids {
	struct list_head node;
	struct rcu_head rcu;
	struct pid *root; /* keeps the namespace alive */
	const struct pid_namespace *ns; /* only compared, since a reader may outlast root */
	u32 count;
	u32 ids[]; /* ascending */
};

/* Forks read it under RCU. */
static LIST_HEAD(reserved_all);
static DEFINE_SPINLOCK(reserved_lock);
static struct tracepoint *reserved_fork_point;

/* The highest reserved ID from first up to, but excluding, end. 0 if there is none. */
static u32 reserved_last(const struct pid_namespace *ns, u32 first, u32 end)
{
	const struct kpi_reserved_pids *it;
	u32 last = 0;

	list_for_each_entry_rcu(it, &reserved_all, node) {
		if (it->ns != ns || it->ids[it->count - 1] < first)
			continue;
		for (u32 i = 0; i < it->count && it->ids[i] < end; i++)
			if (it->ids[i] >= first)
				last = max(last, it->ids[i]);
	}
	return last;
}

static void reserved_skip(struct pid_namespace *ns)
{
	for (;;) {
		const u32 next = idr_get_cursor(&ns->idr);
		u32 end = next, last;

		for (u32 free = 0; free < RESERVED_MARGIN; end++)
			free += !idr_find(&ns->idr, end);
		last = reserved_last(ns, next, end);
		if (!last)
			return;
		idr_set_cursor(&ns->idr, last + 1);
	}
}

/* A process in a nested namespace takes an ID of its job's too. */
static void reserved_on_fork(void *unused, struct task_struct *child, u64 clone_flags)
{
	if (list_empty(&reserved_all))
		return;
	guard(rcu)();
	for (struct pid_namespace *ns = task_active_pid_ns(child); ns; ns = ns->parent)
		if (holon_job_number(ns))
			reserved_skip(ns);
}

static int reserved_compare(const void *one, const void *other)
{
	return (int)*(const u32 *)one - (int)*(const u32 *)other;
}

struct kpi_reserved_pids *kpi_pids_reserve(struct task_struct *root, const u32 *ids, u32 count)
{
	struct kpi_reserved_pids *new;

	new = count ? kmalloc(struct_size(new, ids, count), GFP_KERNEL) : NULL;
	if (!new)
		return NULL;
	new->root = get_task_pid(root, PIDTYPE_PID);
	new->ns = ns_of_pid(new->root);
	new->count = count;
	memcpy(new->ids, ids, count * sizeof(*ids));
	sort(new->ids, count, sizeof(*ids), reserved_compare, NULL);
	guard(spinlock)(&reserved_lock);
	list_add_rcu(&new->node, &reserved_all);
	return new;
}

void kpi_pids_release(struct kpi_reserved_pids *reserved)
{
	scoped_guard(spinlock, &reserved_lock)
		list_del_rcu(&reserved->node);
	put_pid(reserved->root);
	kfree_rcu(reserved, rcu);
}

static void reserved_match(struct tracepoint *point, void *unused)
{
	if (!strcmp(point->name, "task_newtask"))
		reserved_fork_point = point;
}

/* Without the probe, a return merely has to wait if one of its IDs is taken. */
void holon_reserved_init(void)
{
	for_each_kernel_tracepoint(reserved_match, NULL);
	if (reserved_fork_point &&
	    tracepoint_probe_register(reserved_fork_point, reserved_on_fork, NULL))
		reserved_fork_point = NULL;
}

void holon_reserved_fini(void)
{
	if (reserved_fork_point)
		tracepoint_probe_unregister(reserved_fork_point, reserved_on_fork, NULL);
}
