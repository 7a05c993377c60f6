// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Reads the semaphore adjustments (SEM_UNDO) of a frozen process, which no interface shows.
 *
 * The structures are private to ipc/sem.c, so these views of them are checked against their back
 * pointers. A process that is killed frees its list without a grace period, so nothing is
 * dereferenced directly.
 */
#include <linux/ipc.h>
#include <linux/ipc_namespace.h>
#include <linux/nsproxy.h>
#include <linux/sched/signal.h>
#include <linux/uaccess.h>

#include "job_namespaces.h"

struct undo_list_view {
	refcount_t users;
	spinlock_t lock;
	struct list_head entries;
};

struct undo_view {
	struct list_head of_process;
	struct rcu_head rcu;
	struct undo_list_view *list;
	struct list_head of_set;
	int id;
	short amounts[];
};

struct sem_set_view {
	struct kern_ipc_perm perm;
	time64_t changed;
	struct list_head waiting[2];
	struct list_head undos;
	int count;
};

/* The most links and semaphores to visit under the task's lock. A freed list may have no end. */
#define UNDO_STEPS_MAX (1 << 18)

/* The index takes the low 15 bits of an ID, or 24 with the boot option ipcmni_extend. */
static struct sem_set_view *undo_find_set(struct ipc_namespace *ns, int id)
{
	struct idr *sets = &ns->ids[JOB_IPC_SEM].ipcs_idr;
	struct sem_set_view *set = idr_find(sets, id & GENMASK(14, 0));

	if (!set || set->perm.id != id)
		set = idr_find(sets, id & GENMASK(23, 0));
	return set && set->perm.id == id ? set : NULL;
}

/* The number of semaphores in an entry's set, or 0 if the views do not fit or no step is left. */
static int undo_set_size(struct ipc_namespace *ns, const struct undo_view *entry, int *steps_left)
{
	struct sem_set_view *set = undo_find_set(ns, entry->id);
	struct list_head *at = entry->of_set.next;
	int count;

	if (!set || get_kernel_nofault(count, &set->count) || count < 0 || count > ns->used_sems)
		return 0;
	while (at != &set->undos)
		if (--*steps_left < 0 || get_kernel_nofault(at, &at->next))
			return 0;
	*steps_left -= count;
	return *steps_left < 0 ? 0 : count;
}

static s64 undo_read(struct ipc_namespace *ns, struct undo_list_view *list,
		     struct kpi_adjustment *out, size_t room)
{
	int count, steps_left = UNDO_STEPS_MAX;
	struct undo_view entry, *original;
	struct list_head *at;
	size_t found = 0;
	short amount;

	if (get_kernel_nofault(at, &list->entries.next))
		return -EOPNOTSUPP;
	for (; at != &list->entries; at = entry.of_process.next) {
		original = container_of(at, struct undo_view, of_process);
		if (get_kernel_nofault(entry, original) || entry.list != list ||
		    !(count = undo_set_size(ns, &entry, &steps_left)))
			return -EOPNOTSUPP;
		for (int index = 0; index < count; index++) {
			if (get_kernel_nofault(amount, &original->amounts[index]))
				return -EOPNOTSUPP;
			if (amount && found++ < room)
				*out++ = (struct kpi_adjustment){ entry.id, index, amount };
		}
	}
	return found;
}

s64 kpi_sem_adjustments(struct task_struct *task, struct kpi_adjustment *out, size_t room)
{
	struct undo_list_view *list = (void *)READ_ONCE(task->sysvsem.undo_list);
	refcount_t users;
	s64 found;

	if (!list)
		return 0;
	guard(rcu)();
	task_lock(task);
	found = task->nsproxy ? undo_read(task->nsproxy->ipc_ns, list, out, room) : -ESRCH;
	task_unlock(task);
	if (found > 0 && (get_kernel_nofault(users, &list->users) ||
			  refcount_read(&users) > get_nr_threads(task)))
		return -EOPNOTSUPP;
	return found;
}
