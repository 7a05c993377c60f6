// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads the NUMA memory policies of threads and mappings. */
#include <linux/cpuset.h>
#include <linux/mempolicy.h>
#include <linux/nodemask.h>
#include <linux/sched/task.h>

#include "internal.h"

#ifdef CONFIG_NUMA
/* Images carry these numbers to other kernels. */
static_assert(MPOL_PREFERRED == 1 && MPOL_BIND == 2 && MPOL_INTERLEAVE == 3 && MPOL_LOCAL == 4 &&
	      MPOL_PREFERRED_MANY == 5 && MPOL_WEIGHTED_INTERLEAVE == 6);

static u64 nodes_with_memory(const nodemask_t *nodes)
{
	return nodes_addr(*nodes)[0] & nodes_addr(node_states[N_MEMORY])[0];
}

static void describe_memory_policy(const struct mempolicy *policy, struct kpi_memory_policy *out)
{
	*out = (struct kpi_memory_policy){};
	if (!policy)
		return;
	out->mode = policy->mode | (policy->flags & MPOL_MODE_FLAGS);
	out->has_home_node = policy->home_node != NUMA_NO_NODE;
	/* The kernel leaves the masks of this mode uninitialized. */
	if (policy->mode == MPOL_LOCAL)
		return;
	out->nodes = nodes_addr(policy->nodes)[0];
	out->allowed = nodes_with_memory(&policy->w.cpuset_mems_allowed);
}

void holon_vma_memory_policy(struct vm_area_struct *vma, struct kpi_memory_policy *out)
{
	describe_memory_policy(vma->vm_policy, out);
}

void kpi_memory_policy_get(struct task_struct *thread, struct kpi_memory_policy *out)
{
	task_lock(thread);
	describe_memory_policy(thread->mempolicy, out);
	task_unlock(thread);
}

u64 kpi_numa_nodes_allowed(void)
{
	return nodes_with_memory(&cpuset_current_mems_allowed);
}
#else
void holon_vma_memory_policy(struct vm_area_struct *vma, struct kpi_memory_policy *out)
{
	*out = (struct kpi_memory_policy){};
}

void kpi_memory_policy_get(struct task_struct *thread, struct kpi_memory_policy *out)
{
	*out = (struct kpi_memory_policy){};
}

u64 kpi_numa_nodes_allowed(void)
{
	return 0;
}
#endif
