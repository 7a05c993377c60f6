// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Heap allocation and memory statistics. */
#include <linux/mm.h>
#include <linux/sched/mm.h>
#include <linux/slab.h>
#include <linux/vmalloc.h>
#include <linux/vmstat.h>

#include "kpi.h"

void *kpi_alloc(size_t size, bool zeroed)
{
	const gfp_t flags = GFP_KERNEL | (zeroed ? __GFP_ZERO : 0);

	/* kvmalloc() stops at 2 GiB, which a list of the pages of a large process can exceed. */
	return size > INT_MAX ? __vmalloc(size, flags | __GFP_NOWARN) : kvmalloc(size, flags);
}

void *kpi_alloc_charged(size_t size)
{
	return kvmalloc(size, GFP_KERNEL_ACCOUNT);
}

void *kpi_alloc_nowait(size_t size)
{
	return kmalloc(size, GFP_NOWAIT | __GFP_NOWARN | __GFP_NOMEMALLOC);
}

void *kpi_realloc(void *old, size_t size)
{
	return kvrealloc(old, size, GFP_KERNEL);
}

void kpi_free(const void *p)
{
	kvfree(p);
}

u32 kpi_noreclaim_enter(void)
{
	return memalloc_noreclaim_save();
}

void kpi_noreclaim_exit(u32 cookie)
{
	memalloc_noreclaim_restore(cookie);
}

/* The pages of a zone that are unavailable to user allocations. */
static unsigned long zone_reserved_pages(const struct zone *zone)
{
	unsigned long reserved = 0;
	int i;

	for (i = zone_idx(zone); i < MAX_NR_ZONES; i++)
		reserved = max_t(unsigned long, reserved, zone->lowmem_reserve[i]);
	return min(reserved + high_wmark_pages(zone), zone_managed_pages(zone));
}

u64 kpi_memory_file_pages(void)
{
	return global_node_page_state(NR_ACTIVE_FILE) + global_node_page_state(NR_INACTIVE_FILE);
}

/*
 * Like si_mem_available(), but includes the per-CPU page lists. Pages that are freed one at a time
 * while kswapd sleeps collect there, up to the low watermark, and are the first to be reused.
 */
u64 kpi_memory_available(void)
{
	unsigned long low = 0, reserved = 0, free, files, slab;
	int nid, i, cpu;

	free = global_zone_page_state(NR_FREE_PAGES);
	for_each_online_node(nid) {
		for (i = 0; i < MAX_NR_ZONES; i++) {
			struct zone *zone = &NODE_DATA(nid)->node_zones[i];

			if (!populated_zone(zone))
				continue;
			low += low_wmark_pages(zone);
			reserved += zone_reserved_pages(zone);
			for_each_online_cpu(cpu)
				free += READ_ONCE(per_cpu_ptr(zone->per_cpu_pageset, cpu)->count);
		}
	}
	files = kpi_memory_file_pages();
	slab = global_node_page_state_pages(NR_SLAB_RECLAIMABLE_B) +
	       global_node_page_state(NR_KERNEL_MISC_RECLAIMABLE);
	free += files - min(files / 2, low) + slab - min(slab / 2, low);
	return free > reserved ? (u64)(free - reserved) << PAGE_SHIFT : 0;
}

u64 kpi_memory_total(void)
{
	return (u64)totalram_pages() << PAGE_SHIFT;
}

u64 kpi_memory_file_refaults(void)
{
	return global_node_page_state(WORKINGSET_REFAULT_FILE);
}
