// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The memory limit of the current task's cgroup. */
#include <linux/memcontrol.h>
#include <linux/page_counter.h>
#include <linux/sched.h>

#include "kpi.h"

u64 kpi_memcg_max_pages(void)
{
	unsigned long max = PAGE_COUNTER_MAX;
#ifdef CONFIG_MEMCG
	struct page_counter *counter;
	struct mem_cgroup *memcg;

	rcu_read_lock();
	memcg = mem_cgroup_from_task(current);
	for (counter = memcg ? &memcg->memory : NULL; counter; counter = counter->parent)
		max = min(max, READ_ONCE(counter->max));
	rcu_read_unlock();
#endif
	return max;
}
